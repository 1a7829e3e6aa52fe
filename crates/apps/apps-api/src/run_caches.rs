//! What this server has recently read, checked or pushed for runs, so that repeating a request costs little.

use std::sync::Arc;

use bytes::Bytes;
use coracle_apps_types::{Release, RunTask};
use coracle_images::Digest;
use coracle_util::lru::{self, LruCache};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The entries of the caches. The least recently used is evicted.
const TASKS_MAX: usize = 128;
const RELEASES_MAX: usize = 128;
const UPLOADS_MAX: usize = 1024;

pub(crate) struct RunCaches {
    /// Admitted tasks and when they were admitted, by the digest of their request.
    pub(crate) tasks: Mutex<LruCache<Digest, (Instant, Arc<RunTask>)>>,
    /// By the App's UID and the number. A serving release does not change.
    pub(crate) releases: Mutex<LruCache<(String, u32), Arc<Release>>>,
    /// By the namespace and the digest of the upload.
    pub(crate) uploads: Mutex<LruCache<(String, Digest), Pushed>>,
}

/// The last push of an uploaded module.
#[derive(Clone)]
pub(crate) struct Pushed {
    pub(crate) manifest: Bytes,
    pub(crate) at: Instant,
}

impl RunCaches {
    pub(crate) fn new() -> Self {
        Self {
            tasks: Mutex::new(lru::new(TASKS_MAX)),
            releases: Mutex::new(lru::new(RELEASES_MAX)),
            uploads: Mutex::new(lru::new(UPLOADS_MAX)),
        }
    }
}
