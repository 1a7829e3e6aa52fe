//! The side that does the work.
//!
//! A child's arguments are the job's name and its CPU time in seconds. Its stdout is a socket for both directions, and
//! its stdin stays open while the parent exists.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{self, BufWriter, Cursor, Read, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};

use coracle_hint::Message;
use rustix::process::{Resource, Rlimit};
use serde::Serialize;

use super::wire::{self, CHUNK_BYTES, ERROR_BYTES_MAX};
use super::{Failure, Job};
use crate::{Profile, confine, prepare_child};

/// The child's nice increment: running containers take priority.
const NICENESS: i32 = 10;

/// A kind of [`Job`].
#[derive(Clone, Copy)]
pub struct Entry {
    pub(super) name: &'static str,
    run: fn(&[u8], &Parent) -> Result<(), Failure>,
}

/// A job's connection to the process that has started it.
pub struct Parent(RefCell<BufWriter<File>>);

/// Reads one input of a job.
struct InputReader<'a> {
    parent: &'a Parent,
    index: usize,
    offset: u64,
    chunk: Cursor<Vec<u8>>,
}

/// The main function of a child, which runs one of `jobs`.
///
/// # Errors
/// If the process cannot be confined, or the parent has exited.
pub fn child_main(jobs: &[Entry]) -> Result<(), Failure> {
    prepare_child()?;
    let mut arguments = std::env::args().skip(1);
    let name = arguments.next().unwrap_or_default();
    let entry = jobs.iter().find(|entry| entry.name == name).ok_or("unknown job")?;
    let seconds: u64 = arguments.next().unwrap_or_default().parse()?;
    let socket = io::stdout().as_fd().try_clone_to_owned()?;

    // Best effort: jobs work without these.
    let _ = rustix::process::nice(NICENESS);
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
    // The soft limit comes first, so that the parent sees SIGXCPU rather than SIGKILL.
    let limit = Rlimit { current: Some(seconds), maximum: Some(seconds + 5) };
    let _ = rustix::process::setrlimit(Resource::Cpu, limit);
    confine(Profile::Compiler)?;

    std::thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(1);
    });
    Ok(entry.serve(socket)?)
}

impl Entry {
    /// The entry of `J`.
    #[must_use]
    pub const fn of<J: Job>() -> Self {
        Self {
            name: J::NAME,
            run: |parameters, parent| {
                postcard::from_bytes::<J>(parameters).map_err(|error| error.to_string())?.run(parent)
            },
        }
    }

    pub(super) fn serve(&self, socket: OwnedFd) -> io::Result<()> {
        // A file, because a confined process may only call `read` and `write`.
        let mut socket = File::from(socket);
        let (_, parameters) = wire::read(&mut socket, usize::MAX)?;
        let parent = Parent(RefCell::new(BufWriter::with_capacity(CHUNK_BYTES, socket)));

        if let Err(error) = (self.run)(&parameters, &parent) {
            let text = Message::from_error(&*error).to_string();
            parent.write(wire::FAILURE, &text.as_bytes()[..text.floor_char_boundary(ERROR_BYTES_MAX)])?;
        }
        parent.0.into_inner().flush()
    }
}

impl Parent {
    /// Opens an input for reading from its start.
    pub fn open(&self, index: usize) -> impl Read + '_ {
        InputReader { parent: self, index, offset: 0, chunk: Cursor::default() }
    }

    /// Reads a whole input.
    ///
    /// # Errors
    /// If the parent has stopped waiting.
    pub fn read(&self, index: usize) -> io::Result<Vec<u8>> {
        let (size, mut bytes) = self.fetch(index, 0)?;
        bytes.reserve_exact((size as usize).saturating_sub(bytes.len()));

        while (bytes.len() as u64) < size {
            let (_, chunk) = self.fetch(index, bytes.len() as u64)?;
            if chunk.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }

    /// Sends a message for [`Running::receive`](super::Running::receive).
    ///
    /// # Errors
    /// If the parent has stopped waiting.
    pub fn send(&self, message: &impl Serialize) -> io::Result<()> {
        self.write(wire::MESSAGE, &encode(message)?)
    }

    /// Sends a part of a content for [`Running::receive_chunk`](super::Running::receive_chunk).
    ///
    /// # Errors
    /// If the parent has stopped waiting.
    pub fn send_data(&self, data: &[u8]) -> io::Result<()> {
        data.chunks(CHUNK_BYTES).try_for_each(|chunk| self.write(wire::DATA, chunk))
    }

    /// Ends a content.
    ///
    /// # Errors
    /// If the parent has stopped waiting.
    pub fn end_content(&self) -> io::Result<()> {
        self.write(wire::DATA, &[])
    }

    /// Sends a whole content.
    ///
    /// # Errors
    /// If the parent has stopped waiting.
    pub fn send_content(&self, content: &[u8]) -> io::Result<()> {
        self.send_data(content)?;
        self.end_content()
    }

    /// Returns the size of an input, and its bytes at `offset`.
    fn fetch(&self, index: usize, offset: u64) -> io::Result<(u64, Vec<u8>)> {
        self.write(wire::READ, &encode(&(index, offset))?)?;
        let mut socket = self.0.borrow_mut();
        socket.flush()?;

        let (_, size) = wire::read(socket.get_mut(), CHUNK_BYTES)?;
        let (_, chunk) = wire::read(socket.get_mut(), 0)?;
        Ok((postcard::from_bytes(&size).map_err(|error| io::Error::other(error.to_string()))?, chunk))
    }

    fn write(&self, tag: u8, payload: &[u8]) -> io::Result<()> {
        wire::write(&mut *self.0.borrow_mut(), tag, payload)
    }
}

impl Read for InputReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.position() == self.chunk.get_ref().len() as u64 {
            let (_, chunk) = self.parent.fetch(self.index, self.offset)?;
            self.offset += chunk.len() as u64;
            self.chunk = Cursor::new(chunk);
        }
        self.chunk.read(buffer)
    }
}

pub(super) fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    postcard::to_vec(message).map_err(|error| io::Error::other(error.to_string()))
}
