//! Throttles and interrupts a running statement.
//!
//! SQLite calls the host only in loops, for allocations, and for replaced functions. CPU time between two such
//! points is charged at the second one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::Container;

/// Shared by a statement and its caller. By default, the statement is never throttled.
#[derive(Default)]
pub(super) struct Control {
    is_stopped: AtomicBool,
    container: Option<Arc<dyn Container>>,
}

impl Control {
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Blocks until the container is within its CPU limit, or the statement is stopped.
    pub(super) fn throttle(&self) {
        let Some(container) = &self.container else { return };
        while !self.is_stopped() && container.throttle_job() {}
    }
}

/// Interrupts a statement when its caller stops waiting.
pub(super) struct StopOnDrop(pub(super) Arc<Control>);

impl StopOnDrop {
    pub(super) fn new(container: Arc<dyn Container>) -> Self {
        Self(Arc::new(Control { is_stopped: AtomicBool::new(false), container: Some(container) }))
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop();
    }
}
