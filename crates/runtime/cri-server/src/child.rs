//! The entry point of the runtime's child processes.

use std::io::Write as _;
use std::process::ExitCode;

use coracle_engine::{compiler, reexec};
use coracle_wasi::inspection;

/// Call this first in a program that runs containers, before it starts a thread. In a compiler or worker process,
/// it does that work and returns the code that the program must exit with.
///
/// Programs that never call it cannot be their own workers. They unpack and compile in-process, and reject modules
/// that would take too long.
///
/// A worker calls `purge_heap` to return free memory to the system, since it is killed for what it retains.
#[must_use]
pub fn run_if_child(purge_heap: fn()) -> Option<ExitCode> {
    let role = std::env::args_os().next().unwrap_or_default();
    if role != coracle_confinement::job::ARG0 && role != coracle_worker::ARG0 {
        coracle_confinement::job::set_available();
        return None;
    }
    let result = if role == coracle_worker::ARG0 {
        reexec::inherit_settings();
        coracle_worker::main(purge_heap).map_err(|error| format!("{error:#}"))
    } else {
        let jobs = [&compiler::JOBS[..], &inspection::JOBS, &coracle_images::JOBS].concat();
        coracle_confinement::job::child_main(&jobs).map_err(|error| error.to_string())
    };
    let Err(error) = result else { return Some(ExitCode::SUCCESS) };
    // The parent may have exited.
    let _ = write!(std::io::stderr(), "{error}");
    Some(ExitCode::FAILURE)
}
