//! Observes whether an instance is computing, or waiting for something such as the network.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

/// A request that has taken this long might not end soon, so others do not wait for its instance.
const LONG_REQUEST: Duration = Duration::from_millis(250);

/// The activity of one instance.
#[derive(Default)]
pub(super) struct Activity {
    /// When the current call started.
    started_at: Mutex<Option<Instant>>,
    is_polling: AtomicBool,
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Activity {
    /// Runs a call of the instance.
    pub(super) async fn observe<T>(self: &Arc<Self>, call: impl Future<Output = T>) -> T {
        let (mut call, waker) = (pin!(call), Waker::from(Arc::clone(self)));
        *self.started_at.lock() = Some(Instant::now());
        let output = poll_fn(|cx| {
            self.task.register(cx.waker());
            self.is_polling.store(true, Ordering::Relaxed);
            self.is_woken.store(false, Ordering::Relaxed);
            let polled = call.as_mut().poll(&mut Context::from_waker(&waker));
            self.is_polling.store(false, Ordering::Relaxed);
            polled
        })
        .await;
        *self.started_at.lock() = None;
        output
    }

    /// Whether the instance needs only a little CPU time to become free, as far as can be known.
    pub(super) fn is_computing(&self) -> bool {
        let is_runnable = self.is_polling.load(Ordering::Relaxed) || self.is_woken.load(Ordering::Relaxed);
        self.started_at.lock().is_none_or(|at| is_runnable && at.elapsed() < LONG_REQUEST)
    }
}

impl Wake for Activity {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Relaxed);
        self.task.wake();
    }
}
