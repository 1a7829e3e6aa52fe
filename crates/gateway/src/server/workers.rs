//! The gateway's threads, each with a runtime and a pool of its own. They are apart from the control plane's, which a
//! flood of requests must not starve, and end when this is dropped.

use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::upstream::Pool;

/// One for each processor, up to this many: guests need the others.
const THREADS_MAX: usize = 8;

/// See the module.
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
                    tracing::debug!(%error, "the gateway's thread keeps the usual time slice");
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

    /// Runs `work` so that its sockets and tasks are the first thread's.
    pub(super) fn in_runtime<T>(&self, f: impl FnOnce() -> T) -> T {
        let _entered = self.first.runtime.enter();
        f()
    }

    pub(super) fn handles(&self) -> Vec<Worker> {
        self.others.iter().chain([&self.first]).cloned().collect()
    }
}
