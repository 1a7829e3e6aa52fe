//! The gateway's worker threads, each with its own runtime and connection pool. They are separate from the
//! control plane's, which a flood of requests must not starve.

use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::upstream::Pool;

/// One thread per CPU up to this limit, leaving the rest to guests.
const THREADS_MAX: usize = 8;

/// The worker threads. They stop when this is dropped.
pub(super) struct Workers {
    first: Worker,
    others: Vec<Worker>,
    _stop: DropGuard,
}

/// One thread.
#[derive(Clone)]
pub(super) struct Worker {
    pub(super) runtime: Handle,
    pub(super) pool: Arc<Pool>,
}

impl Workers {
    pub(super) fn start() -> io::Result<Self> {
        let stop = CancellationToken::new();
        let guard = stop.clone().drop_guard();
        let start = || {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let worker = Worker { runtime: runtime.handle().clone(), pool: Arc::default() };
            let stop = stop.clone();
            std::thread::Builder::new().name("gateway".to_owned()).spawn(move || {
                #[cfg(target_os = "linux")]
                if let Err(error) = super::time_slice::shorten() {
                    tracing::debug!(%error, "failed to shorten gateway thread time slice");
                }
                runtime.block_on(stop.cancelled());
            })?;
            Ok(worker)
        };
        let threads = std::thread::available_parallelism().map_or(1, NonZeroUsize::get).min(THREADS_MAX);
        Ok(Self {
            first: start()?,
            others: (1..threads).map(|_| start()).collect::<io::Result<_>>()?,
            _stop: guard,
        })
    }

    /// Runs `f` in the first worker's runtime context, which then owns its sockets and tasks.
    pub(super) fn in_runtime<T>(&self, f: impl FnOnce() -> T) -> T {
        let _entered = self.first.runtime.enter();
        f()
    }

    pub(super) fn handles(&self) -> Vec<Worker> {
        self.others.iter().chain([&self.first]).cloned().collect()
    }
}
