//! The standard streams of a container's main process: output goes to the log and to all attached clients,
//! and their input becomes its stdin.
//!
//! A slow client applies backpressure so that it misses no output, but only for [`STALL_MAX`], so that it
//! cannot block the process indefinitely. In a session, the process exists only for its one client, which may therefore
//! be as slow as it likes. So may the [`Capture`] of a run.

use std::sync::OnceLock;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Capture, PIPE_BYTES, Pipe};
use crate::log::{ContainerLog, LogStream};

/// How long a client's pipe may stay full before the client is detached.
const STALL_MAX: Duration = Duration::from_secs(30);
/// Maximum clients attached to one container. Further clients are rejected.
const ATTACHED_MAX: usize = 32;

/// A container's console.
#[derive(Debug)]
pub struct Console {
    log: ContainerLog,
    stdin: Option<Pipe>,
    tty: bool,
    /// `None` once the process has exited.
    clients: Mutex<Option<Vec<Client>>>,
    session: Option<Session>,
    /// The standard output and error of a run, which has no clients.
    captures: OnceLock<[Capture; 2]>,
}

/// The events of a console that belongs to one client.
#[derive(Debug, Default)]
pub(crate) struct Session {
    pub(crate) attached: CancellationToken,
    pub(crate) detached: CancellationToken,
}

/// The output streams of one attached client. Dropping this detaches it.
#[derive(Debug)]
pub struct Attachment {
    /// Standard output since the client attached.
    pub stdout: Pipe,
    /// Standard error since the client attached.
    pub stderr: Pipe,
    /// In a session, dropping this tells the process that its client has all output or has disconnected.
    pub session: Option<DropGuard>,
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.stdout.close_read();
        self.stderr.close_read();
    }
}

#[derive(Debug, Default)]
struct Pipes {
    stdout: Pipe,
    stderr: Pipe,
}

#[derive(Debug)]
struct Client {
    pipes: Pipes,
    /// When the process started waiting for this client.
    full_since: Option<Instant>,
}

impl Pipes {
    fn pipe(&self, source: LogStream) -> &Pipe {
        match source {
            LogStream::Stdout => &self.stdout,
            LogStream::Stderr => &self.stderr,
        }
    }

    fn close(&self) {
        self.stdout.close_read();
        self.stderr.close_read();
    }
}

impl Console {
    /// If `stdin` is set, the console has an input that stays open until explicitly ended.
    pub fn new(log: ContainerLog, stdin: bool, tty: bool) -> Self {
        let clients = Mutex::new(Some(Vec::new()));
        Self { log, stdin: stdin.then(Pipe::default), tty, clients, session: None, captures: OnceLock::new() }
    }

    /// Makes the console accept only one client. Its output is not logged, since it may contain that client's secrets.
    #[must_use]
    pub fn into_session(self) -> Self {
        Self { session: Some(Session::default()), ..self }
    }

    pub(crate) fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }

    /// Sends all later output to these streams, in addition to the log.
    pub(crate) fn start_capture(&self, stdout: Capture, stderr: Capture) {
        self.captures.get_or_init(|| [stdout, stderr]);
    }

    pub(crate) fn capture(&self, source: LogStream) -> Option<&Capture> {
        let [stdout, stderr] = self.captures.get()?;
        Some(match source {
            LogStream::Stdout => stdout,
            LogStream::Stderr => stderr,
        })
    }

    /// The log file that receives all output.
    pub fn log(&self) -> &ContainerLog {
        &self.log
    }

    /// The input that attached clients share, if the container has one.
    pub fn stdin(&self) -> Option<&Pipe> {
        self.stdin.as_ref()
    }

    /// Whether the container has a terminal.
    pub fn tty(&self) -> bool {
        self.tty
    }

    /// Attaches a client, which receives all output from now on.
    ///
    /// # Errors
    /// If too many clients are attached, or the process has exited.
    pub fn attach(&self) -> Result<Attachment, &'static str> {
        let mut clients = self.clients.lock();
        let clients = clients.as_mut().ok_or("the container has exited")?;
        clients.retain(|client| {
            client.pipes.stdout.writable_bytes().is_ok() || client.pipes.stderr.writable_bytes().is_ok()
        });
        if clients.len() >= ATTACHED_MAX {
            return Err("too many clients are attached to the container");
        }
        if let Some(session) = &self.session {
            if session.attached.is_cancelled() {
                return Err("another client has attached to the container");
            }
            session.attached.cancel();
        }

        let pipes = Pipes::default();
        let attached = Attachment {
            stdout: pipes.stdout.clone(),
            stderr: pipes.stderr.clone(),
            session: self.session.as_ref().map(|session| session.detached.clone().drop_guard()),
        };
        clients.push(Client { pipes, full_since: None });
        Ok(attached)
    }

    /// Writes to the log and to all attached clients. A guest that ignores backpressure detaches those that lag.
    pub(crate) fn write(&self, source: LogStream, bytes: &Bytes) {
        if self.session.is_none() {
            self.log.write(source, bytes);
        }
        if let Some(capture) = self.capture(source) {
            capture.write(bytes);
        }
        for Client { pipes, .. } in self.clients.lock().iter().flatten() {
            if pipes.pipe(source).would_overflow(bytes.len()) {
                pipes.close();
            }
            pipes.pipe(source).push(bytes.clone());
        }
    }

    /// As [`Pipe::writable_bytes`] of the fullest pipe.
    pub(super) fn writable_bytes(&self, source: LogStream) -> usize {
        if let Some(capture) = self.capture(source) {
            return capture.pipe().writable_bytes().unwrap_or(PIPE_BYTES);
        }
        let clients = self.clients.lock();
        clients
            .iter()
            .flatten()
            .filter_map(|client| client.pipes.pipe(source).writable_bytes().ok())
            .min()
            .unwrap_or(PIPE_BYTES)
    }

    /// Ready once every client has buffer space or is detached. Stalls are only detected when this is polled
    /// again.
    pub(super) fn poll_writable(&self, source: LogStream, cx: &Context<'_>) -> Poll<()> {
        if let Some(capture) = self.capture(source) {
            return capture.pipe().poll_writable(cx);
        }
        let mut waiting = false;
        for client in self.clients.lock().iter_mut().flatten() {
            if client.pipes.pipe(source).poll_writable(cx).is_ready() {
                client.full_since = None;
                continue;
            }
            let since = *client.full_since.get_or_insert_with(Instant::now);
            if self.session.is_none() && since.elapsed() >= STALL_MAX {
                client.pipes.close();
            } else {
                waiting = true;
            }
        }
        if waiting { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Flushes the log and ends all streams after the process has exited.
    pub fn finish(&self) {
        // Runs share the log of their runner.
        self.log.flush_partial_lines(self.captures.get().is_some());
        if let Some(stdin) = &self.stdin {
            stdin.close_read();
        }
        for capture in self.captures.get().into_iter().flatten() {
            capture.pipe().close_write();
        }
        for client in self.clients.lock().take().into_iter().flatten() {
            client.pipes.stdout.close_write();
            client.pipes.stderr.close_write();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    fn console() -> Console {
        Console::new(ContainerLog::open(None).unwrap(), false, false)
    }

    #[tokio::test]
    async fn attached_clients_receive_subsequent_output() {
        let console = console();
        console.write(LogStream::Stdout, &"before".into());
        let a = console.attach().unwrap();
        let b = console.attach().unwrap();
        console.write(LogStream::Stdout, &"out".into());
        console.write(LogStream::Stderr, &"err".into());
        drop(b);
        console.write(LogStream::Stdout, &"more".into());
        console.finish();
        assert_eq!(
            [a.stdout.recv(99).await, a.stdout.recv(99).await],
            [Some("out".into()), Some("more".into())]
        );
        assert_eq!([a.stdout.recv(99).await, a.stderr.recv(99).await], [None, Some("err".into())]);
    }

    #[test]
    fn stalled_client_blocks_output_only_until_timeout() {
        let console = console();
        let slow = console.attach().unwrap();
        let cx = Context::from_waker(Waker::noop());
        console.write(LogStream::Stdout, &vec![0; PIPE_BYTES].into());
        assert!(
            console.writable_bytes(LogStream::Stdout) == 0
                && console.poll_writable(LogStream::Stdout, &cx).is_pending()
        );
        assert!(console.poll_writable(LogStream::Stderr, &cx).is_ready());
        console.clients.lock().as_mut().unwrap()[0].full_since = Instant::now().checked_sub(STALL_MAX);
        assert!(console.poll_writable(LogStream::Stdout, &cx).is_ready());
        assert!(console.writable_bytes(LogStream::Stdout) == PIPE_BYTES && slow.stdout.take(1).is_none());
    }

    #[test]
    fn limits_attached_clients() {
        let console = console();
        let mut all: Vec<_> = std::iter::from_fn(|| console.attach().ok()).collect();
        assert_eq!(all.len(), ATTACHED_MAX);
        all.pop();
        assert!(console.attach().is_ok());
        console.finish();
        assert_eq!(console.attach().unwrap_err(), "the container has exited");
    }

    // Threat model: Runaway guests
    #[test]
    fn ignoring_backpressure_detaches_a_stalled_client() {
        let console = console();
        let client = console.attach().unwrap();
        (0..100).for_each(|_| console.write(LogStream::Stdout, &vec![0; PIPE_BYTES].into()));
        assert_eq!(client.stdout.take(1), None);
    }
}
