//! How programs are told to end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::exit::{Exit, INTERRUPTED, KILLED, TERMINATED};

/// How a process is told to end. Clones are the same process's.
#[derive(Debug, Clone, Default)]
pub(crate) struct Signals {
    /// To end when it is convenient. A guest that serves requests finishes those it has, one
    /// that listens does as it likes; any other ends at once, as a process without a handler
    /// does.
    pub(crate) terminate: CancellationToken,
    /// Whether a guest listens to that.
    has_handler: Arc<AtomicBool>,
    /// To end now, by the user at its terminal.
    pub(crate) interrupt: CancellationToken,
    /// To end now.
    pub(crate) kill: CancellationToken,
    /// The signals of those that it has started and waits for.
    foreground: Arc<Mutex<Vec<Self>>>,
}

impl Signals {
    /// For a guest that listens: it ends by itself from now on.
    pub(crate) fn handle_termination(&self) -> CancellationToken {
        self.has_handler.store(true, Ordering::Release);
        self.terminate.clone()
    }

    /// Those of a program that this one starts: it is killed with it.
    pub(crate) fn for_child(&self) -> Self {
        Self { kill: self.kill.child_token(), ..Self::default() }
    }

    /// Counts a program as the one that this one waits for, until what is given is dropped.
    pub(crate) fn push_foreground(&self, child: &Self) -> ForegroundGuard {
        self.foreground.lock().push(child.clone());
        ForegroundGuard { parent: self.clone(), child: child.clone() }
    }

    /// The user at the terminal wants an end: of the programs that this one waits for, else of itself.
    pub(crate) fn interrupt_foreground(&self) {
        let children = self.foreground.lock().clone();
        children.iter().for_each(Self::interrupt_foreground);
        if children.is_empty() {
            self.interrupt.cancel();
            // A server of requests hears only this one.
            self.terminate.cancel();
        }
    }

    async fn terminated(&self) {
        self.terminate.cancelled().await;
        if self.has_handler.load(Ordering::Acquire) {
            std::future::pending::<()>().await;
        }
    }

    /// The exit of a guest that does not end by itself, once there is a signal.
    pub(crate) async fn received(&self) -> Exit {
        let code = tokio::select! {
            biased;
            () = self.kill.cancelled() => KILLED,
            () = self.interrupt.cancelled() => INTERRUPTED,
            () = self.terminated() => TERMINATED,
        };
        Exit::signalled(code)
    }
}

/// A program that another waits for.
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
