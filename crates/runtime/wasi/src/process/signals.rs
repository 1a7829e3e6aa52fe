//! Termination signals for guest processes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::exit::{Exit, INTERRUPTED, KILLED, TERMINATED};

/// A shared handle to one process's signals.
#[derive(Debug, Clone, Default)]
pub struct Signals {
    /// Like SIGTERM. An HTTP component finishes its in-flight requests, and a guest with a handler decides
    /// for itself; any other exits immediately.
    pub terminate: CancellationToken,
    /// Whether the guest handles `terminate` itself.
    has_handler: Arc<AtomicBool>,
    /// Like SIGINT: Ctrl-C at the terminal ends the process immediately.
    pub(crate) interrupt: CancellationToken,
    /// Like SIGKILL: ends the process immediately.
    pub kill: CancellationToken,
    /// The signals of the children that this process is waiting for.
    foreground: Arc<Mutex<Vec<Self>>>,
}

impl Signals {
    /// Registers a handler: from now on `terminate` only notifies the guest.
    pub(crate) fn register_termination_handler(&self) -> CancellationToken {
        self.has_handler.store(true, Ordering::Release);
        self.terminate.clone()
    }

    /// Restores the default action for a `terminate` that has not been sent yet.
    pub(crate) fn unregister_termination_handler(&self) {
        self.has_handler.store(false, Ordering::Release);
    }

    /// Creates the signals of a child process, which is killed along with this one.
    pub(crate) fn for_child(&self) -> Self {
        Self { kill: self.kill.child_token(), ..Self::default() }
    }

    /// Makes `child` a foreground process until the returned guard is dropped.
    pub(crate) fn push_foreground(&self, child: &Self) -> ForegroundGuard {
        self.foreground.lock().push(child.clone());
        ForegroundGuard { parent: self.clone(), child: child.clone() }
    }

    /// Delivers Ctrl-C to the foreground children, or to this process if there are none.
    pub fn interrupt_foreground(&self) {
        let children = self.foreground.lock().clone();
        children.iter().for_each(Self::interrupt_foreground);
        if children.is_empty() {
            self.interrupt.cancel();
            // An HTTP component does not watch `interrupt`.
            self.terminate.cancel();
        }
    }

    async fn terminated(&self) {
        self.terminate.cancelled().await;
        if self.has_handler.load(Ordering::Acquire) {
            std::future::pending::<()>().await;
        }
    }

    /// Waits for a fatal signal and returns the resulting exit status.
    pub(crate) async fn wait_for_fatal(&self) -> Exit {
        let code = tokio::select! {
            biased;
            () = self.kill.cancelled() => KILLED,
            () = self.interrupt.cancelled() => INTERRUPTED,
            () = self.terminated() => TERMINATED,
        };
        Exit::signalled(code)
    }
}

/// Keeps a child in its parent's foreground until dropped.
pub(crate) struct ForegroundGuard {
    parent: Signals,
    child: Signals,
}

impl Drop for ForegroundGuard {
    fn drop(&mut self) {
        let mut foreground = self.parent.foreground.lock();
        if let Some(index) =
            foreground.iter().position(|one| Arc::ptr_eq(&one.has_handler, &self.child.has_handler))
        {
            foreground.remove(index);
        }
    }
}
