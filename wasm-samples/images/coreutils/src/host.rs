//! What Coracle tells programs beyond WASI. The interfaces are documented in `crates/runtime/wit`, of which `wit/` has
//! copies.

use std::io::{self, Read, Write};

wit_bindgen::generate!({ path: "wit", world: "coreutils", generate_all });

pub use coracle::permissions::permissions;
use coracle::process::processes::{self, Command, ErrorCode};
pub use coracle::process::processes::{Input, Output, Pipe, Process};
use wasi::io::streams::{InputStream, OutputStream};

/// The variable by which processes know what the module with the shell is called, and its usual name.
const TOOLBOX: (&str, &str) = ("CORACLE_TOOLBOX", "toolbox");
/// Bytes that a stream takes at a time, by WASI.
const WRITE_BYTES_MAX: usize = 4096;

/// The end of a pipe from which this program reads.
pub struct PipeReader(pub InputStream);

/// The end of a pipe to which it writes.
pub struct PipeWriter(pub OutputStream);

impl Read for PipeReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // Its end is told as an error.
        let bytes = self.0.blocking_read(buffer.len() as u64).unwrap_or_default();
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }
}

impl Write for PipeWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(WRITE_BYTES_MAX)];
        self.0.blocking_write_and_flush(piece).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts a shell for a command.
pub fn shell(command: &str, stdin: Input<'_>, stdout: Output<'_>) -> io::Result<Process> {
    let toolbox = std::env::var(TOOLBOX.0).unwrap_or_else(|_| TOOLBOX.1.to_owned());
    let command = Command {
        arguments: vec![toolbox, "sh".to_owned(), "-c".to_owned(), command.to_owned()],
        environment: std::env::vars().collect(),
        working_directory: std::env::var("PWD").unwrap_or_else(|_| "/".to_owned()),
        stdin,
        stdout,
        stderr: Output::Stderr,
    };
    processes::spawn(&command).map_err(|code| match code {
        ErrorCode::TooManyProcesses => io::Error::other("the container has too many processes"),
        _ => io::Error::other("a shell cannot be started"),
    })
}

/// Waits for the end of a process; its exit code.
pub fn wait(process: &Process) -> u8 {
    loop {
        if let Some(code) = process.exit_code() {
            return code;
        }
        process.subscribe().block();
    }
}
