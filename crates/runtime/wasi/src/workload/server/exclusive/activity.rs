//! Observes whether an instance is computing, or waiting for something such as the network.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

/// The activity of one instance.
#[derive(Default)]
pub(super) struct Activity {
    /// How long the current call has run on a thread.
    busy: Mutex<Duration>,
    is_suspended: AtomicBool,
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Activity {
    /// Runs a call of the instance.
    pub(super) async fn observe<T>(self: &Arc<Self>, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        let waker = Waker::from(Arc::clone(self));
        let output = poll_fn(|cx| {
            self.task.register(cx.waker());
            self.is_suspended.store(false, Ordering::Relaxed);
            self.is_woken.store(false, Ordering::Relaxed);
            let resumed_at = Instant::now();
            let polled = call.as_mut().poll(&mut Context::from_waker(&waker));
            *self.busy.lock() += resumed_at.elapsed();
            self.is_suspended.store(polled.is_pending(), Ordering::Relaxed);
            polled
        })
        .await;
        *self.busy.lock() = Duration::ZERO;
        output
    }

    /// How long the current call has computed, or `None` if it is waiting for something other than the CPU.
    pub(super) fn computing_time(&self) -> Option<Duration> {
        let is_runnable = !self.is_suspended.load(Ordering::Relaxed) || self.is_woken.load(Ordering::Relaxed);
        is_runnable.then(|| *self.busy.lock())
    }
}

impl Wake for Activity {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Relaxed);
        self.task.wake();
    }
}
