//! One end of a socket pair, for both asynchronous and blocking use.
//!
//! The socket stays in blocking mode, and asynchronous operations pass `MSG_DONTWAIT`. A peer that has kept a copy
//! of the descriptor could change the mode at any time.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, ready};

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags, Shutdown};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

use super::frame::{Incoming, Outgoing};
use super::is_violation;

/// One end of a connection between two processes. Dropping it closes the connection.
///
/// Any number of tasks can dial at once. Otherwise, only one may send and one may receive at a time, and neither is
/// cancel safe. After its messages, a channel can carry plain bytes. It belongs to the Tokio runtime of its first
/// asynchronous operation.
#[derive(Debug)]
pub struct Channel {
    socket: Arc<OwnedFd>,
    registration: OnceLock<AsyncFd<Arc<OwnedFd>>>,
    registering: Mutex<()>,
}

impl Channel {
    /// Creates a channel, and the descriptor of its other end.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub fn pair() -> io::Result<(Self, OwnedFd)> {
        let (near, far) = UnixStream::pair()?;
        Ok((OwnedFd::from(near).into(), far.into()))
    }

    /// Sends a message, with copies of up to [`super::DESCRIPTORS_MAX`] descriptors.
    ///
    /// # Errors
    /// If the peer has closed the channel.
    pub async fn send(&self, message: &impl Serialize, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let mut outgoing = Outgoing::new(message, descriptors)?;
        self.retry(Interest::WRITABLE, &mut || outgoing.send(self.as_fd(), SendFlags::DONTWAIT)).await
    }

    /// Like [`Self::send`], but blocks the thread.
    ///
    /// # Errors
    /// As [`Self::send`].
    pub fn send_blocking(&self, message: &impl Serialize, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        Outgoing::new(message, descriptors)?.send(self.as_fd(), SendFlags::empty())
    }

    /// Receives a message of up to `bytes_max` encoded bytes, and its descriptors.
    ///
    /// # Errors
    /// If the peer has closed the channel. A larger or malformed message is a [violation](is_violation).
    pub async fn receive<T: DeserializeOwned>(&self, bytes_max: usize) -> io::Result<(T, Vec<OwnedFd>)> {
        self.receive_frame(bytes_max).await?.decode()
    }

    /// Like [`Self::receive`], but blocks the thread.
    ///
    /// # Errors
    /// As [`Self::receive`].
    pub fn receive_blocking<T: DeserializeOwned>(&self, bytes_max: usize) -> io::Result<(T, Vec<OwnedFd>)> {
        // On Linux, a thread that waits in `recvmsg` is also woken when the peer reads its request.
        retry_on_intr(|| poll(&mut [PollFd::new(self, PollFlags::IN)], None))?;

        let mut incoming = Incoming::new(bytes_max);
        incoming.receive(self.as_fd(), RecvFlags::empty())?;
        incoming.decode()
    }

    /// Opens a new channel to a peer that [serves](Self::serve) this one. Cancel safe, because the kernel does not
    /// split so short a message.
    ///
    /// # Errors
    /// If the peer has closed this channel, or the process has too many open files.
    pub async fn dial(&self) -> io::Result<Self> {
        let (near, far) = Self::pair()?;
        self.send(&(), &[far.as_fd()]).await.map(|()| near)
    }

    /// Like [`Self::dial`], but blocks the thread.
    ///
    /// # Errors
    /// As [`Self::dial`].
    pub fn dial_blocking(&self) -> io::Result<Self> {
        let (near, far) = Self::pair()?;
        self.send_blocking(&(), &[far.as_fd()]).map(|()| near)
    }

    /// Runs `handle` for each channel that the peer dials, until the peer closes this one. While `calls_max` calls
    /// are in progress, further ones wait. The calls are dropped when this future ends.
    ///
    /// # Errors
    /// The first [violation](is_violation), on this channel or from a call. Other errors only end their call.
    pub async fn serve<'a>(
        &self,
        calls_max: usize,
        handle: &(dyn Fn(Self) -> BoxFuture<'a, io::Result<()>> + Sync),
    ) -> io::Result<()> {
        let mut calls = FuturesUnordered::new();
        let mut next = pin!(self.receive_frame(0));
        loop {
            tokio::select! {
                biased;
                Some(result) = calls.next() => match result {
                    Err(error) if is_violation(&error) => return Err(error),
                    _ => {}
                },
                dial = &mut next, if calls.len() < calls_max => {
                    match dial.and_then(Incoming::into_dialed) {
                        Ok(socket) => calls.extend(socket.map(|socket| handle(socket.into()))),
                        Err(error) if is_violation(&error) => return Err(error),
                        Err(_) => return Ok(()),
                    }
                    next.set(self.receive_frame(0));
                }
            }
        }
    }

    /// Waits until the peer sends something or closes the channel. Consumes nothing, and is cancel safe.
    pub async fn readable(&self) {
        let flags = RecvFlags::DONTWAIT | RecvFlags::PEEK;
        let mut peek = || Ok(rustix::net::recv(self, &mut [0], flags).map(drop)?);
        // After an error, a receive would not wait either.
        let _ = self.retry(Interest::READABLE, &mut peek).await;
    }

    /// Runs `work` for a peer that is waiting for the reply.
    ///
    /// # Errors
    /// If the peer closes the channel or sends something first, which cancels `work`.
    pub fn unless_closed<T>(&self, work: impl Future<Output = T>) -> impl Future<Output = io::Result<T>> {
        // Boxed, so that a large operation does not inflate every call.
        let work = Box::pin(work);
        async {
            tokio::select! {
                biased;
                output = work => Ok(output),
                () = self.readable() => Err(io::ErrorKind::ConnectionAborted.into()),
            }
        }
    }

    /// Closes the connection, which also ends the operations of other tasks and threads.
    pub fn close(&self) {
        // Fails only if there is no connection.
        let _ = rustix::net::shutdown(self, Shutdown::Both);
    }

    /// Tells the peer that nothing more will be sent. It can still reply.
    pub fn close_write(&self) {
        // Fails only if there is no connection.
        let _ = rustix::net::shutdown(self, Shutdown::Write);
    }

    async fn receive_frame(&self, bytes_max: usize) -> io::Result<Incoming> {
        let mut incoming = Incoming::new(bytes_max);
        self.retry(Interest::READABLE, &mut || incoming.receive(self.as_fd(), RecvFlags::DONTWAIT)).await?;
        Ok(incoming)
    }

    async fn retry(
        &self,
        interest: Interest,
        operation: &mut (dyn FnMut() -> io::Result<()> + Send),
    ) -> io::Result<()> {
        // A peer that is always ready must not keep the thread from other tasks.
        tokio::task::coop::consume_budget().await;
        match operation() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.registered()?.async_io(interest, |_| operation()).await
            }
            result => result,
        }
    }

    fn registered(&self) -> io::Result<&AsyncFd<Arc<OwnedFd>>> {
        let _guard = self.registration.get().is_none().then(|| self.registering.lock());
        if let Some(registration) = self.registration.get() {
            return Ok(registration);
        }
        #[expect(unsafe_code, reason = "tokio cannot know that the descriptor stays open")]
        // SAFETY: the `AsyncFd` holds a reference to the descriptor, which is never replaced.
        let registration = unsafe { AsyncFd::register(Arc::clone(&self.socket)) }?;
        Ok(self.registration.get_or_init(|| registration))
    }
}

impl From<OwnedFd> for Channel {
    fn from(socket: OwnedFd) -> Self {
        Self { socket: Arc::new(socket), registration: OnceLock::new(), registering: Mutex::new(()) }
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl AsyncRead for Channel {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            let mut ready = ready!(self.registered()?.poll_read_ready(cx))?;
            let read = |_: &_| Ok(rustix::net::recv(&*self, buf.initialize_unfilled(), RecvFlags::DONTWAIT)?);
            if let Ok(result) = ready.try_io(read) {
                return Poll::Ready(result.map(|(count, _)| buf.advance(count)));
            }
        }
    }
}

impl AsyncWrite for Channel {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let parts = [IoSlice::new(data)];
        let mut control = SendAncillaryBuffer::default();
        loop {
            let mut ready = ready!(self.registered()?.poll_write_ready(cx))?;
            let write = |_: &_| Ok(rustix::net::sendmsg(&*self, &parts, &mut control, SendFlags::DONTWAIT)?);
            if let Ok(result) = ready.try_io(write) {
                return Poll::Ready(result);
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(rustix::net::shutdown(&*self, Shutdown::Write)?))
    }
}
