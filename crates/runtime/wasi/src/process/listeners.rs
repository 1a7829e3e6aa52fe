//! The connections of a listening socket, which a process shares with its children.
//!
//! WASI cannot pass a socket to another process, as servers with several workers do. Instead, a child that binds the
//! address of its parent's listener gets that listener. Polling takes no connection away from the other processes, so
//! one that is busy delays only those that it has accepted.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use coracle_pod_network::{Error, Listener, Stream};
use parking_lot::Mutex;

/// The listeners of one process.
#[derive(Debug, Default)]
pub(crate) struct Listeners(Mutex<Vec<Weak<Incoming>>>);

impl Listeners {
    pub(crate) fn add(&self, incoming: &Arc<Incoming>) {
        let mut listeners = self.0.lock();
        listeners.retain(|listener| listener.strong_count() > 0);
        listeners.push(Arc::downgrade(incoming));
    }

    pub(crate) fn find(&self, address: SocketAddr) -> Option<Arc<Incoming>> {
        self.0.lock().iter().filter_map(Weak::upgrade).find(|incoming| incoming.address == address)
    }
}

pub(crate) struct Incoming {
    pub(crate) address: SocketAddr,
    /// The listener wakes only the task that polled it last, so the processes take turns.
    listener: tokio::sync::Mutex<Listener>,
    /// A connection that a poll found, for the next `accept`.
    waiting: Mutex<Option<Result<Box<Stream>, Error>>>,
}

impl Incoming {
    pub(crate) fn new(listener: Listener) -> Arc<Self> {
        let address = listener.local_addr();
        Arc::new(Self { address, listener: listener.into(), waiting: Mutex::default() })
    }

    /// Waits for a connection, which another process may then accept first. Cancel safe.
    pub(crate) async fn ready(&self) {
        if self.waiting.lock().is_none() {
            let mut listener = self.listener.lock().await;
            poll_fn(|cx| self.poll(&mut listener, cx)).await;
        }
    }

    /// Returns `None` if no connection is waiting.
    pub(crate) fn accept(&self) -> Option<Result<Box<Stream>, Error>> {
        if let Ok(mut listener) = self.listener.try_lock() {
            let _ = self.poll(&mut listener, &mut Context::from_waker(Waker::noop()));
        }
        self.waiting.lock().take()
    }

    fn poll(&self, listener: &mut Listener, cx: &mut Context<'_>) -> Poll<()> {
        let mut waiting = self.waiting.lock();
        if waiting.is_some() {
            return Poll::Ready(());
        }
        listener.poll_accept(cx).map(|next| *waiting = Some(next.map(Box::new)))
    }
}
