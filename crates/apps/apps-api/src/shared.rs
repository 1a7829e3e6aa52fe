//! The state that all requests to one server share.

use std::sync::{Arc, OnceLock};

use coracle_util::fair::{Quota, Turns};

use crate::backends::{KeyValues, VolumeBackups};
use crate::image_stores::ImageConfigs;
use crate::run_caches::RunCaches;
use crate::uploads::Uploads;

/// Requests that hold lists of objects in memory at a time, in total and for one namespace. Others wait.
const LISTS_MAX: usize = 8;
const LISTS_PER_NAMESPACE_MAX: usize = 2;
/// The bytes of the files that requests for runs are sending. A namespace gets up to half of what is free, and 429
/// beyond that.
const RUN_FILES_BYTES_MAX: usize = 1 << 30;
/// The same for the part of their bodies that is in memory.
const RUN_BODIES_BYTES_MAX: usize = 512 << 20;
/// SQL requests in progress, in total and for one namespace. Others wait before their body is read.
const SQL_REQUESTS_MAX: usize = 32;
const SQL_REQUESTS_PER_NAMESPACE_MAX: usize = 2;

/// The server's back ends, and the limits on concurrent requests.
pub(crate) struct Shared {
    pub(crate) key_values: Arc<dyn KeyValues>,
    pub(crate) backups: Arc<dyn VolumeBackups>,
    pub(crate) uploads: Uploads,
    pub(crate) image_configs: ImageConfigs,
    pub(crate) lists: Turns,
    pub(crate) runs: Arc<OnceLock<coracle_runs::Runs>>,
    pub(crate) run_files: Quota,
    pub(crate) run_bodies: Quota,
    pub(crate) run_caches: RunCaches,
    pub(crate) sql_requests: Turns,
}

impl Shared {
    pub(crate) fn new(
        key_values: Arc<dyn KeyValues>,
        backups: Arc<dyn VolumeBackups>,
        runs: Arc<OnceLock<coracle_runs::Runs>>,
    ) -> Self {
        Self {
            key_values,
            backups,
            uploads: Uploads::new(),
            image_configs: ImageConfigs::new(),
            lists: Turns::new(LISTS_MAX, LISTS_PER_NAMESPACE_MAX),
            runs,
            run_files: Quota::new(RUN_FILES_BYTES_MAX),
            run_bodies: Quota::new(RUN_BODIES_BYTES_MAX),
            run_caches: RunCaches::new(),
            sql_requests: Turns::new(SQL_REQUESTS_MAX, SQL_REQUESTS_PER_NAMESPACE_MAX),
        }
    }
}
