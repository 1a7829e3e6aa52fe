//! Where tools read and write. A redirection is known by its path too, since another process opens it anew.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Cursor, Read, Seek as _, Write};
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd as _;
use std::rc::Rc;

use wasip2::cli::{stderr, stdout};
use wasip2::io::streams::StreamError;

use crate::host::{InputStream, OutputStream, Pipe, processes};
use crate::paths::told;

/// The exit code of a program that writes to a pipe which nobody reads: Linux ends it by SIGPIPE.
const UNREAD: u8 = 141;
/// Bytes that a stream takes at a time, by WASI. More are written in parts, and where a later part fails, the next write
/// finds a stream that is closed: nobody would hear of the full disk.
const STREAM_BYTES_MAX: usize = 4096;

/// A tool's three streams, and those that a shell has opened beside them.
#[derive(Clone)]
pub struct Io {
    pub input: Input,
    pub output: Output,
    pub errors: Output,
    /// By their numbers, from 3 on. Programs are not given them.
    pub others: BTreeMap<u32, Stream>,
}

/// What a number stands for in `>&3` and `<&3`.
#[derive(Clone, Default)]
pub struct Stream {
    pub input: Option<Input>,
    pub output: Option<Output>,
}

/// What can be read.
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
    /// What another process writes; only for processes.
    Pipe(Rc<Pipe>),
    /// The same for this program.
    Stream(Rc<InputStream>),
}

/// What can be written.
#[derive(Clone)]
pub enum Output {
    Standard,
    Errors,
    File {
        file: Rc<File>,
        path: Rc<str>,
    },
    Nowhere,
    /// To another process; only for processes.
    Pipe(Rc<Pipe>),
    /// The same for this program.
    Stream(Rc<OutputStream>),
}

impl Io {
    pub fn standard() -> Self {
        let others = BTreeMap::new();
        Self { input: Input::Standard, output: Output::Standard, errors: Output::Errors, others }
    }

    /// The stream of this number, if it is open.
    pub fn stream(&self, number: u32) -> Option<Stream> {
        match number {
            0 => Some(Stream { input: Some(self.input.clone()), output: None }),
            1 => Some(Stream { input: None, output: Some(self.output.clone()) }),
            2 => Some(Stream { input: None, output: Some(self.errors.clone()) }),
            other => self.others.get(&other).cloned(),
        }
    }

    /// Gives a number to a stream; none closes it. Nothing if it cannot be used so.
    pub fn set_stream(&mut self, number: u32, stream: Option<Stream>) -> Option<()> {
        match (number, stream) {
            (0, stream) => self.input = stream.map_or(Some(Input::Empty), |stream| stream.input)?,
            (1, stream) => self.output = stream.map_or(Some(Output::Nowhere), |stream| stream.output)?,
            (2, stream) => self.errors = stream.map_or(Some(Output::Nowhere), |stream| stream.output)?,
            (other, Some(stream)) => drop(self.others.insert(other, stream)),
            (other, None) => drop(self.others.remove(&other)),
        }
        Some(())
    }

    pub fn complain(&mut self, text: &str) {
        self.flush();
        let _ = writeln!(self.errors, "{text}");
    }

    /// Prints a line.
    pub fn say(&mut self, text: &str) -> Result<(), String> {
        writeln!(self.output, "{text}").map_err(told)
    }

    pub fn flush(&mut self) {
        let _ = self.output.flush();
    }
}

impl Input {
    pub fn text(bytes: Vec<u8>) -> Self {
        Self::Text(Rc::new(std::cell::RefCell::new(Cursor::new(bytes))))
    }

    /// Appends a line with its end; nothing at the end of the input. Byte by byte: the rest belongs to the commands
    /// that the line starts.
    pub fn read_line(&mut self, text: &mut String) -> usize {
        let (mut line, mut byte) = (Vec::new(), [0]);
        while line.last() != Some(&b'\n') && self.read(&mut byte).is_ok_and(|count| count > 0) {
            line.push(byte[0]);
        }
        text.push_str(&String::from_utf8_lossy(&line));
        line.len()
    }

    /// The same for a process. A here document has to be written to a pipe, which is given instead.
    pub fn of_process(&self) -> processes::Input<'_> {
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
    /// The same for a process.
    pub fn of_process(&self) -> processes::Output<'_> {
        match self {
            Self::Standard => processes::Output::Stdout,
            Self::Errors => processes::Output::Stderr,
            Self::File { path, .. } => processes::Output::File(path.to_string()),
            Self::Nowhere | Self::Stream(_) => processes::Output::Discarded,
            Self::Pipe(pipe) => processes::Output::Pipe(pipe),
        }
    }
}

/// The program's own standard input. Nothing is read ahead, since it may be another program's next.
fn stdin() -> ManuallyDrop<File> {
    // SAFETY: the descriptor is open as long as the program runs, and is not closed here.
    ManuallyDrop::new(unsafe { File::from_raw_fd(0) })
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Standard => stdin().read(buffer),
            Self::Empty | Self::Pipe(_) => Ok(0),
            Self::File { file, .. } => (&**file).read(buffer),
            Self::Text(text) => text.borrow_mut().read(buffer),
            // Its end is told as an error.
            Self::Stream(stream) => {
                let bytes = stream.blocking_read(buffer.len() as u64).unwrap_or_default();
                buffer[..bytes.len()].copy_from_slice(&bytes);
                Ok(bytes.len())
            }
        }
    }
}

/// Ends this program if nobody reads what it writes to its standard output or error. A failed write does not tell that
/// from a full disk, but the stream itself does.
fn checked<T>(done: io::Result<T>, is_output: bool) -> io::Result<T> {
    if done.is_err() {
        let stream = if is_output { stdout::get_stdout() } else { stderr::get_stderr() };
        if matches!(stream.check_write(), Err(StreamError::Closed)) {
            wasip2::cli::exit::exit_with_code(UNREAD);
        }
    }
    done
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(STREAM_BYTES_MAX)];
        match self {
            Self::Standard => checked(io::stdout().write(piece), true),
            Self::Errors => checked(io::stderr().write(piece), false),
            Self::File { file, .. } => (&**file).write(bytes),
            Self::Nowhere | Self::Pipe(_) => Ok(bytes.len()),
            Self::Stream(stream) => {
                stream.blocking_write_and_flush(piece).map_err(|_| io::ErrorKind::BrokenPipe)?;
                Ok(piece.len())
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Standard => checked(io::stdout().flush(), true),
            _ => Ok(()),
        }
    }
}
