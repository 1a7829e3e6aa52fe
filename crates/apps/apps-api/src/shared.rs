//! The state that all requests to one server share.

use std::sync::Arc;

use coracle_util::fair::Turns;

use crate::backends::{KeyValues, VolumeBackups};
use crate::image_stores::ImageConfigs;
use crate::uploads::Uploads;

/// Requests that hold lists of objects in memory at a time, in total and for one namespace. Others wait.
const LISTS_MAX: usize = 8;
const LISTS_PER_NAMESPACE_MAX: usize = 2;
/// Runs that are being created at a time. Those of one namespace take turns, so that they can be counted.
const RUN_STARTS_MAX: usize = 16;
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
    pub(crate) run_starts: Turns,
    pub(crate) sql_requests: Turns,
}

impl Shared {
    pub(crate) fn new(key_values: Arc<dyn KeyValues>, backups: Arc<dyn VolumeBackups>) -> Self {
        Self {
            key_values,
            backups,
            uploads: Uploads::new(),
            image_configs: ImageConfigs::new(),
            lists: Turns::new(LISTS_MAX, LISTS_PER_NAMESPACE_MAX),
            run_starts: Turns::new(RUN_STARTS_MAX, 1),
            sql_requests: Turns::new(SQL_REQUESTS_MAX, SQL_REQUESTS_PER_NAMESPACE_MAX),
        }
    }
}
