//! The standard streams of instances. A main process is connected to its log and attached clients, an exec
//! process to its client.

mod capture;
mod console;
mod lines;

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use wasmtime_wasi::cli::{IsTerminal, StdinStream, StdoutStream};
use wasmtime_wasi::p2::{
    DynInputStream, DynOutputStream, InputStream, OutputStream, Pollable, StreamError, StreamResult,
};
use wasmtime_wasi::{WasiCtxBuilder, async_trait};

pub(crate) use capture::Capture;
pub use console::{Attachment, Console};
pub use coracle_streams::pipe::{Closed, PIPE_BYTES, Pipe};
pub(crate) use coracle_streams::pipe::{PipeReader, PipeWriter, pipe_pair};
pub(crate) use lines::LineBuffer;

use crate::blocking::charged;
use crate::files::{OpenFile, OpenPermit};
use crate::log::LogStream;

/// How often a blocked writer polls again.
const REPOLL_PERIOD: Duration = Duration::from_secs(5);

/// The standard streams of one instance.
#[derive(Clone)]
pub struct Stdio {
    /// Standard input.
    pub stdin: Stdin,
    /// Standard output.
    pub stdout: Sink,
    /// Standard error.
    pub stderr: Sink,
    /// Whether the streams that are not redirected are a terminal.
    pub tty: bool,
}

/// The source of an instance's stdin.
#[derive(Clone)]
pub enum Stdin {
    /// Always at EOF.
    Empty,
    /// Input from a client.
    Pipe(Pipe),
    /// A pipe from other processes.
    Shared(PipeReader),
    /// Redirected from a file.
    File(SharedInput),
}

/// The destination of an instance's stdout or stderr.
#[derive(Clone)]
pub enum Sink {
    /// To the container's log and attached clients.
    Console(Arc<Console>, LogStream),
    /// The console, shared with concurrent instances.
    Lines(Arc<LineBuffer>),
    /// To a client.
    Pipe(Pipe),
    /// A pipe to other processes.
    Shared(PipeWriter),
    /// Appended to a file. Pending writes are charged to the permit.
    File(OpenFile, OpenPermit),
    /// Like `/dev/null`.
    Discarded,
}

impl Stdio {
    /// Installs the streams in a WASI context.
    pub(crate) fn attach_to(&self, wasi: &mut WasiCtxBuilder) {
        let tty = self.tty;
        if !matches!(self.stdin, Stdin::Empty) {
            wasi.stdin(Input { stdin: self.stdin.clone(), tty });
        }
        wasi.stdout(Output { sink: self.stdout.clone(), tty });
        wasi.stderr(Output { sink: self.stderr.clone(), tty });
    }

    /// Writes a message from the runtime to the guest's stderr.
    pub fn log_error(&self, message: &str) {
        self.stderr.write(format!("coracle: {message}\n").into());
    }
}

impl Stdin {
    /// Reads `file` from `offset` on.
    pub(crate) fn file(file: OpenFile, offset: u64) -> Self {
        Self::File(SharedInput(Arc::new(tokio::sync::Mutex::new(file.reader(offset)))))
    }

    /// Converts to a WASI input stream. `tty` indicates whether client input comes from a terminal.
    pub(crate) fn stream(self, tty: bool) -> DynInputStream {
        match self {
            Self::File(shared) => Box::new(shared),
            stdin => Box::new(Input { stdin, tty }),
        }
    }

    /// The underlying pipe, if any.
    fn pipe(&self) -> Option<&Pipe> {
        match self {
            Self::Pipe(pipe) => Some(pipe),
            Self::Shared(reader) => Some(reader.pipe()),
            Self::Empty | Self::File(_) => None,
        }
    }
}

/// A file that several processes read with a shared offset.
#[derive(Clone)]
pub struct SharedInput(Arc<tokio::sync::Mutex<DynInputStream>>);

#[async_trait]
impl Pollable for SharedInput {
    async fn ready(&mut self) {
        self.0.lock().await.ready().await;
    }
}

#[async_trait]
impl InputStream for SharedInput {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        // While another process is reading, report no data yet.
        self.0.try_lock().map_or(Ok(Bytes::new()), |mut stream| stream.read(size))
    }

    async fn blocking_read(&mut self, size: usize) -> StreamResult<Bytes> {
        self.0.lock().await.blocking_read(size).await
    }
}

impl Sink {
    /// Converts to a WASI output stream. `tty` indicates whether the client is a terminal.
    pub(crate) fn stream(self, tty: bool) -> DynOutputStream {
        match self {
            Self::File(file, permit) => file.appender(permit),
            sink => Box::new(Output { sink, tty }),
        }
    }

    /// Waits until there is capacity, or nothing reads any more.
    pub async fn writable(&self) {
        // Poll periodically, so that the console can detach stalled clients.
        while tokio::time::timeout(REPOLL_PERIOD, poll_fn(|cx| self.poll_writable(cx))).await.is_err() {}
    }

    /// Writes regardless of capacity.
    pub fn write(&self, bytes: Bytes) {
        match self {
            Self::Console(console, source) => console.write(*source, &bytes),
            Self::Lines(lines) => lines.write(bytes),
            Self::Pipe(pipe) => pipe.push(bytes),
            Self::Shared(writer) => writer.pipe().push(bytes),
            Self::File(file, _) => {
                let file = file.clone();
                // Not awaited, to avoid blocking on the disk; a reader may briefly miss the data.
                tokio::task::spawn_blocking(charged(move || file.write(&bytes, None)));
            }
            Self::Discarded => {}
        }
    }

    fn would_overflow(&self, length: usize) -> bool {
        match self {
            Self::Pipe(pipe) => pipe.would_overflow(length),
            Self::Shared(writer) => writer.pipe().would_overflow(length),
            Self::Console(..) | Self::Lines(_) | Self::File(..) | Self::Discarded => false,
        }
    }

    fn writable_bytes(&self) -> Result<usize, Closed> {
        match self {
            Self::Console(console, source) => Ok(console.writable_bytes(*source)),
            Self::Lines(lines) => Ok(lines.console.writable_bytes(lines.stream)),
            Self::Pipe(pipe) => pipe.writable_bytes(),
            Self::Shared(writer) => writer.pipe().writable_bytes(),
            Self::File(..) | Self::Discarded => Ok(PIPE_BYTES),
        }
    }

    fn poll_writable(&self, cx: &Context<'_>) -> Poll<()> {
        match self {
            Self::Console(console, source) => console.poll_writable(*source, cx),
            Self::Lines(lines) => lines.console.poll_writable(lines.stream, cx),
            Self::Pipe(pipe) => pipe.poll_writable(cx),
            Self::Shared(writer) => writer.pipe().poll_writable(cx),
            Self::File(..) | Self::Discarded => Poll::Ready(()),
        }
    }
}

/// A guest's standard input.
#[derive(Clone)]
struct Input {
    stdin: Stdin,
    tty: bool,
}

impl IsTerminal for Input {
    fn is_terminal(&self) -> bool {
        self.tty && matches!(self.stdin, Stdin::Pipe(_))
    }
}

impl StdinStream for Input {
    fn async_stream(&self) -> Box<dyn AsyncRead + Send + Sync> {
        Box::new(self.clone())
    }

    fn p2_stream(&self) -> DynInputStream {
        self.stdin.clone().stream(self.tty)
    }
}

/// Required by `StdinStream`; guests use [`InputStream`].
impl AsyncRead for Input {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Some(pipe) = self.stdin.pipe() else { return Poll::Ready(Ok(())) };
        ready!(pipe.poll_readable(cx));
        if let Some(bytes) = pipe.take(buf.remaining()) {
            buf.put_slice(&bytes);
        }
        Poll::Ready(Ok(()))
    }
}

#[async_trait]
impl Pollable for Input {
    async fn ready(&mut self) {
        if let Some(pipe) = self.stdin.pipe() {
            poll_fn(|cx| pipe.poll_readable(cx)).await;
        }
    }
}

#[async_trait]
impl InputStream for Input {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        self.stdin.pipe().and_then(|pipe| pipe.take(size)).ok_or(StreamError::Closed)
    }
}

/// A guest's standard output or error.
#[derive(Clone)]
struct Output {
    sink: Sink,
    tty: bool,
}

impl IsTerminal for Output {
    fn is_terminal(&self) -> bool {
        self.tty && matches!(self.sink, Sink::Console(..) | Sink::Lines(_) | Sink::Pipe(_))
    }
}

impl StdoutStream for Output {
    fn async_stream(&self) -> Box<dyn AsyncWrite + Send + Sync> {
        Box::new(self.clone())
    }

    fn p2_stream(&self) -> DynOutputStream {
        self.sink.clone().stream(self.tty)
    }
}

/// Required by `StdoutStream`; guests use [`OutputStream`].
impl AsyncWrite for Output {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.sink.poll_writable(cx));
        let Ok(capacity) = self.sink.writable_bytes() else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        let count = bytes.len().min(capacity);
        self.sink.write(Bytes::copy_from_slice(&bytes[..count]));
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[async_trait]
impl Pollable for Output {
    async fn ready(&mut self) {
        self.sink.writable().await;
    }
}

#[async_trait]
impl OutputStream for Output {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        if bytes.len() > PIPE_BYTES || self.sink.would_overflow(bytes.len()) {
            return Err(StreamError::trap(
                "the module wrote more bytes than the stream's check-write call permitted",
            ));
        }
        self.sink.write(bytes);
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        Ok(())
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        self.sink.writable_bytes().map_err(|Closed| StreamError::Closed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_to_a_file_waits_for_a_busy_blocking_pool() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let _context = runtime.enter();
        let (release, released) = std::sync::mpsc::channel::<()>();
        runtime.spawn_blocking(move || released.recv());
        let file = Arc::new(coracle_file_quota::OpenInode::from(tempfile::tempfile().unwrap()));
        let permit =
            OpenPermit::acquire(&Arc::new(tokio::sync::Semaphore::new(1)), &Default::default()).unwrap();
        Sink::File(OpenFile::Host(Arc::clone(&file)), permit).write("trap".into());
        drop(release);
        let metadata = runtime.block_on(runtime.spawn_blocking(move || file.file().metadata()));
        assert_eq!(metadata.unwrap().unwrap().len(), 4);
    }
}
