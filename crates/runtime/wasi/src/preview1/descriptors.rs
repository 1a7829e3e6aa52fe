//! A core module's file descriptor table.

use std::collections::BTreeMap;

use coracle_pod_network::BoundSocket;
use wasmtime_wasi::p2::bindings::cli::{
    stderr::Host as _, stdin::Host as _, stdout::Host as _, terminal_stderr::Host as _,
    terminal_stdin::Host as _, terminal_stdout::Host as _,
};
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream};

use super::abi::Errno;
use super::connect::Connecting;
use super::datagrams::UdpSocket;
use super::directory::Listing;
use super::sockets::{Connection, ListeningSocket};
use super::termination::Termination;
use super::{Result, View};
use crate::files::{BaseDirectory, FileDescription, OpenFile, OpenPermit, StandardStream};
use crate::spawn::Child;
use crate::stdio::{Sink, Stdin};

/// Maximum open descriptors per instance.
const DESCRIPTORS_MAX: usize = 16_384;

/// What a file descriptor refers to.
pub(super) enum Descriptor {
    /// Standard input, or the read end of a pipe.
    Input {
        stream: DynInputStream,
        is_terminal: bool,
        /// What a child process inherits; `None` for standard input, which the spawner has.
        origin: Option<Stdin>,
    },
    /// Standard output or error, or the write end of a pipe.
    Output {
        stream: DynOutputStream,
        is_terminal: bool,
        origin: Origin,
    },
    Directory(Directory),
    File(File),
    Listening(ListeningSocket),
    Connecting(Connecting),
    Connection(Connection),
    Datagrams(Box<UdpSocket>),
    /// Reports a stop request.
    Termination(Termination),
    /// A child process.
    Process(Child),
}

/// What a child process inherits for an output descriptor.
pub(super) enum Origin {
    Stdout,
    Stderr,
    Pipe(Sink),
}

impl Descriptor {
    /// The read end of a pipe.
    pub(super) fn reader(stdin: Stdin) -> Self {
        Self::Input { stream: stdin.clone().stream(false), is_terminal: false, origin: Some(stdin) }
    }

    /// The write end of a pipe.
    pub(super) fn writer(sink: Sink) -> Self {
        Self::Output { stream: sink.clone().stream(false), is_terminal: false, origin: Origin::Pipe(sink) }
    }

    /// A standard stream of the guest.
    pub(super) fn standard(guest: &mut dyn View, stream: StandardStream) -> wasmtime::Result<Self> {
        let mut cli = guest.cli();
        if stream == StandardStream::Input {
            let stream = cli.get_stdin()?;
            let terminal = cli.get_terminal_stdin()?;
            let is_terminal = terminal.map(|terminal| guest.table().delete(terminal)).transpose()?.is_some();
            let stream = guest.table().delete(stream)?;
            return Ok(Self::Input { stream, is_terminal, origin: None });
        }
        let (stream, terminal, origin) = match stream {
            StandardStream::Error => (cli.get_stderr()?, cli.get_terminal_stderr()?, Origin::Stderr),
            _ => (cli.get_stdout()?, cli.get_terminal_stdout()?, Origin::Stdout),
        };
        let is_terminal = terminal.map(|terminal| guest.table().delete(terminal)).transpose()?.is_some();
        Ok(Self::Output { stream: guest.table().delete(stream)?, is_terminal, origin })
    }
}

/// An open directory.
pub(super) struct Directory {
    pub(super) base: BaseDirectory,
    /// The guest path, if this is a preopen.
    pub(super) preopened_as: Option<&'static str>,
    /// The state of `fd_readdir`.
    pub(super) listing: Option<Listing>,
    pub(super) permit: OpenPermit,
}

/// An open file.
pub(super) struct File {
    pub(super) open: OpenFile,
    pub(super) read: bool,
    pub(super) write: bool,
    /// The file offset.
    pub(super) position: u64,
    /// `fdflags`. Only `APPEND` has an effect, and `NONBLOCK` for host devices.
    pub(super) flags: u16,
    pub(super) permit: OpenPermit,
}

/// A module's open descriptors.
#[derive(Default)]
pub(super) struct Descriptors(BTreeMap<u32, Descriptor>);

impl Descriptors {
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// The standard streams, `sockets`, and the root directory.
    pub(super) fn new(guest: &mut dyn View, sockets: Vec<BoundSocket>) -> wasmtime::Result<Self> {
        let mut all = Vec::with_capacity(4 + sockets.len());
        for stream in [StandardStream::Input, StandardStream::Output, StandardStream::Error] {
            all.push(Descriptor::standard(guest, stream)?);
        }
        all.extend(sockets.into_iter().map(|bound| Descriptor::Listening(bound.into())));
        if let Some(root) = guest.root()
            && let Some(permit) = root.open_file_permit()
        {
            let base = root.root_directory();
            let root = Directory { base, preopened_as: Some("/"), listing: None, permit };
            all.push(Descriptor::Directory(root));
        }
        Ok(Self((0..).zip(all).collect()))
    }

    pub(super) fn get(&self, fd: u32) -> Result<&Descriptor> {
        self.0.get(&fd).ok_or_else(|| Errno::Badf.into())
    }

    pub(super) fn get_mut(&mut self, fd: u32) -> Result<&mut Descriptor> {
        self.0.get_mut(&fd).ok_or_else(|| Errno::Badf.into())
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (u32, &mut Descriptor)> {
        self.0.iter_mut().map(|(fd, descriptor)| (*fd, descriptor))
    }

    pub(super) fn remove(&mut self, fd: u32) -> Result<Descriptor> {
        self.0.remove(&fd).ok_or_else(|| Errno::Badf.into())
    }

    /// Stores `descriptor` at `fd`, closing any previous one.
    pub(super) fn replace(&mut self, fd: u32, descriptor: Descriptor) {
        self.0.insert(fd, descriptor);
    }

    /// Allocates the lowest free descriptor number, as POSIX requires.
    pub(super) fn add(&mut self, descriptor: Descriptor) -> Result<u32> {
        if self.0.len() >= DESCRIPTORS_MAX {
            return Err(Errno::Nomem.into());
        }
        let free = (0..).zip(self.0.keys()).find(|(number, used)| number != *used).map(|(number, _)| number);
        let fd = free.unwrap_or(self.0.len() as u32);
        self.0.insert(fd, descriptor);
        Ok(fd)
    }

    pub(super) fn add_opened(
        &mut self,
        opened: FileDescription,
        flags: u16,
        permit: OpenPermit,
    ) -> Result<u32> {
        self.add(match opened {
            FileDescription::Directory(base) => {
                Descriptor::Directory(Directory { base, preopened_as: None, listing: None, permit })
            }
            FileDescription::File { file: open, read, write } => {
                Descriptor::File(File { open, read, write, position: 0, flags, permit })
            }
        })
    }

    /// Returns `fd` as a directory to resolve paths against.
    pub(super) fn directory(&self, fd: u32) -> Result<&Directory> {
        match self.get(fd)? {
            Descriptor::Directory(directory) => Ok(directory),
            Descriptor::File(_) => Err(Errno::Notdir.into()),
            _ => Err(Errno::Badf.into()),
        }
    }

    pub(super) fn file_mut(&mut self, fd: u32) -> Result<&mut File> {
        match self.get_mut(fd)? {
            Descriptor::File(file) => Ok(file),
            _ => Err(Errno::Badf.into()),
        }
    }

    /// Returns `fd` as a seekable file; `ESPIPE` for streams and sockets.
    pub(super) fn seekable(&mut self, fd: u32) -> Result<&mut File> {
        match self.get_mut(fd)? {
            Descriptor::File(file) => Ok(file),
            Descriptor::Directory(_) => Err(Errno::Badf.into()),
            _ => Err(Errno::Spipe.into()),
        }
    }

    /// Returns the open file or directory behind `fd`.
    pub(super) fn description(&self, fd: u32) -> Result<FileDescription> {
        match self.get(fd)? {
            Descriptor::Directory(directory) => Ok(FileDescription::Directory(directory.base.clone())),
            Descriptor::File(file) => {
                Ok(FileDescription::File { file: file.open.clone(), read: file.read, write: file.write })
            }
            _ => Err(Errno::Badf.into()),
        }
    }
}
