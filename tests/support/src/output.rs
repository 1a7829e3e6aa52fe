//! Routes the output of child processes to Rust's test harness, which shows them only if a test fails.
//!
//! The harness captures `eprint!` on a test's thread and on the threads spawned from it. It does not capture writes
//! to the standard streams, which child processes inherit by default.

use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::thread;

use crate::cache_variables;

/// Returns a command that uses the shared cache. Its stderr is a pipe, so either wait for its `output` or
/// replace the pipe with [`captured`].
#[must_use]
pub fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.envs(cache_variables()).stderr(Stdio::piped());
    command
}

/// Returns a stream for a child process that leads to the test's output.
#[must_use]
pub fn captured() -> Stdio {
    let (reader, writer) = io::pipe().unwrap();
    thread::spawn(move || {
        for line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
            eprintln!("{}", String::from_utf8_lossy(&line));
        }
    });
    writer.into()
}
