//! Limits and tracks the blocking jobs of a pod.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

/// Blocking threads that one pod can occupy. Its further operations wait.
const POD_THREADS_MAX: usize = 8;

/// A pod's share of the blocking pool.
#[derive(Debug)]
pub(crate) struct ThreadShare {
    pub(crate) permits: Arc<Semaphore>,
    pub(crate) running: TaskTracker,
}

impl Default for ThreadShare {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(POD_THREADS_MAX)), running: TaskTracker::new() }
    }
}

impl ThreadShare {
    pub(crate) async fn wait_until_idle(&self) {
        // A closed tracker still accepts jobs.
        self.running.close();
        self.running.wait().await;
    }
}
