//! The entry point of the runtime's child processes.

use std::io::Write as _;
use std::process::ExitCode;

use crate::{compiler, reexec, worker};

/// Call this first in a program that runs containers, before it starts a thread. In a compiler or worker process,
/// it does that work and returns the code that the program must exit with.
///
/// Programs that never call it cannot be their own workers. They compile in-process, and reject modules that would
/// take too long.
#[must_use]
pub fn run_if_child() -> Option<ExitCode> {
    let main = match std::env::args_os().next().unwrap_or_default().to_str() {
        Some(compiler::ARG0) => compiler::compile_input,
        Some(worker::ARG0) => worker::main,
        _ => {
            compiler::set_available();
            return None;
        }
    };
    reexec::inherit_settings();
    let Err(error) = main() else { return Some(ExitCode::SUCCESS) };
    // The parent may have exited.
    let _ = write!(std::io::stderr(), "{error:#}");
    Some(ExitCode::FAILURE)
}
