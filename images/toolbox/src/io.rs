//! Input and output streams. File redirections also store their path, because child processes must reopen the
//! file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Cursor, Read, Seek as _, Write};
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd as _;
use std::rc::Rc;

use posix_io::WRITE_BYTES_MAX;

use crate::host::{InputStream, OutputStream, Pipe, processes};
use crate::paths::error_message;

/// A tool's standard streams, and any additional descriptors opened by the shell.
#[derive(Clone)]
pub struct Io {
    pub input: Input,
    pub output: Output,
    pub errors: Output,
    /// Descriptors 3 and above. External commands do not inherit them.
    pub others: BTreeMap<u32, Stream>,
}

/// The target of a file descriptor, as used in `>&3` and `<&3`.
#[derive(Clone, Default)]
pub struct Stream {
    pub input: Option<Input>,
    pub output: Option<Output>,
}

/// An input source.
#[derive(Clone)]
pub enum Input {
    Standard,
    Empty,
    File {
        file: Rc<File>,
        path: Rc<str>,
    },
    /// A here document.
    Text(Rc<std::cell::RefCell<Cursor<Vec<u8>>>>),
    /// A pipe to pass to a child process.
    Pipe(Rc<Pipe>),
    /// A pipe that this process reads.
    Stream(Rc<InputStream>),
}

/// An output destination.
#[derive(Clone)]
pub enum Output {
    Standard,
    Stderr,
    File {
        file: Rc<File>,
        path: Rc<str>,
    },
    Null,
    /// A pipe to pass to a child process.
    Pipe(Rc<Pipe>),
    /// A pipe that this process writes.
    Stream(Rc<OutputStream>),
}

impl Io {
    pub fn standard() -> Self {
        let others = BTreeMap::new();
        Self { input: Input::Standard, output: Output::Standard, errors: Output::Stderr, others }
    }

    /// Returns the stream for a descriptor, if it is open.
    pub fn stream(&self, number: u32) -> Option<Stream> {
        match number {
            0 => Some(Stream { input: Some(self.input.clone()), output: None }),
            1 => Some(Stream { input: None, output: Some(self.output.clone()) }),
            2 => Some(Stream { input: None, output: Some(self.errors.clone()) }),
            other => self.others.get(&other).cloned(),
        }
    }

    /// Assigns a stream to a descriptor, or closes the descriptor if `stream` is `None`. Returns `None` if
    /// the stream has the wrong direction.
    pub fn set_stream(&mut self, number: u32, stream: Option<Stream>) -> Option<()> {
        match (number, stream) {
            (0, stream) => self.input = stream.map_or(Some(Input::Empty), |stream| stream.input)?,
            (1, stream) => self.output = stream.map_or(Some(Output::Null), |stream| stream.output)?,
            (2, stream) => self.errors = stream.map_or(Some(Output::Null), |stream| stream.output)?,
            (other, Some(stream)) => drop(self.others.insert(other, stream)),
            (other, None) => drop(self.others.remove(&other)),
        }
        Some(())
    }

    /// Flushes stdout and prints a line to stderr.
    pub fn eprintln(&mut self, text: &str) {
        self.flush();
        let _ = writeln!(self.errors, "{text}");
    }

    /// Prints a line.
    pub fn println(&mut self, text: &str) -> Result<(), String> {
        writeln!(self.output, "{text}").map_err(error_message)
    }

    pub fn flush(&mut self) {
        let _ = self.output.flush();
    }
}

impl Input {
    pub fn text(bytes: Vec<u8>) -> Self {
        Self::Text(Rc::new(std::cell::RefCell::new(Cursor::new(bytes))))
    }

    /// Appends one line, including its newline, and returns its length (0 at EOF). Reads byte by byte to
    /// leave the remaining input for later commands.
    pub fn read_line(&mut self, text: &mut String) -> usize {
        let mut line = Vec::new();
        let mut byte = [0];
        while line.last() != Some(&b'\n') && self.read(&mut byte).is_ok_and(|count| count > 0) {
            line.push(byte[0]);
        }
        text.push_str(&String::from_utf8_lossy(&line));
        line.len()
    }

    /// Converts to a child process's stdin. The caller must first replace a here document with a pipe.
    pub fn for_child(&self) -> processes::Input<'_> {
        match self {
            Self::Standard => processes::Input::Inherited,
            Self::Empty | Self::Text(_) | Self::Stream(_) => processes::Input::Empty,
            Self::File { file, path } => {
                let at = (&**file).stream_position().unwrap_or(0);
                processes::Input::File((path.to_string(), at))
            }
            Self::Pipe(pipe) => processes::Input::Pipe(pipe),
        }
    }
}

impl Output {
    /// Converts to a child process's stdout or stderr.
    pub fn for_child(&self) -> processes::Output<'_> {
        match self {
            Self::Standard => processes::Output::Stdout,
            Self::Stderr => processes::Output::Stderr,
            Self::File { path, .. } => processes::Output::File(path.to_string()),
            Self::Null | Self::Stream(_) => processes::Output::Discarded,
            Self::Pipe(pipe) => processes::Output::Pipe(pipe),
        }
    }
}

/// Returns unbuffered stdin. Buffering would consume input meant for the next process.
fn stdin() -> ManuallyDrop<File> {
    // SAFETY: descriptor 0 stays open for the life of the process, and `ManuallyDrop` never closes it.
    ManuallyDrop::new(unsafe { File::from_raw_fd(0) })
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Standard => stdin().read(buffer),
            Self::Empty | Self::Pipe(_) => Ok(0),
            Self::File { file, .. } => (&**file).read(buffer),
            Self::Text(text) => text.borrow_mut().read(buffer),
            // WASI reports EOF as an error.
            Self::Stream(stream) => {
                let bytes = stream.blocking_read(buffer.len() as u64).unwrap_or_default();
                buffer[..bytes.len()].copy_from_slice(&bytes);
                Ok(bytes.len())
            }
        }
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Standard => io::stdout().write(bytes),
            Self::Stderr => io::stderr().write(bytes),
            Self::File { file, .. } => (&**file).write(bytes),
            Self::Null | Self::Pipe(_) => Ok(bytes.len()),
            Self::Stream(stream) => {
                let piece = &bytes[..bytes.len().min(WRITE_BYTES_MAX)];
                stream.blocking_write_and_flush(piece).map_err(|_| io::ErrorKind::BrokenPipe)?;
                Ok(piece.len())
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Standard => io::stdout().flush(),
            _ => Ok(()),
        }
    }
}
