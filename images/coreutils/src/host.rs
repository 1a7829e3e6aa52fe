//! Bindings for Coracle's WASI extensions. `wit/` contains copies of the runtime's interface definitions.

use std::io::{self, Read, Write};

wit_bindgen::generate!({ path: "wit", world: "coreutils", generate_all });

pub use coracle::permissions::permissions;
use coracle::process::processes::{self, Command, ErrorCode};
pub use coracle::process::processes::{Input, Output, Pipe, Process};
use wasi::io::streams::{InputStream, OutputStream};

/// The environment variable that holds the toolbox module's name, and its default value.
const TOOLBOX: (&str, &str) = ("CORACLE_TOOLBOX", "toolbox");
/// Maximum size of one blocking WASI write.
const WRITE_BYTES_MAX: usize = 4096;

/// The read end of a pipe.
pub struct PipeReader(pub InputStream);

/// The write end of a pipe.
pub struct PipeWriter(pub OutputStream);

impl Read for PipeReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // WASI reports EOF as an error.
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

/// Spawns `sh -c command`.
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
        _ => io::Error::other("failed to start a shell"),
    })
}

/// Waits for a process to exit and returns its exit code.
pub fn wait(process: &Process) -> u8 {
    loop {
        if let Some(code) = process.exit_code() {
            return code;
        }
        process.subscribe().block();
    }
}
