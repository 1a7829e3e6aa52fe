//! Persists which credentials each image was pulled with, across kubelet restarts. The access decisions are
//! in `coracle_plan::kubelet::image_pulls`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use coracle_plan::kubelet::image_pulls::{HashedCredential, Pulls};
use parking_lot::Mutex;

use crate::disk;

/// Pull records of one image store. Clones share state, for kubelets that share a store.
#[derive(Debug, Clone, Default)]
pub struct ImagePulls {
    pulls: Arc<Mutex<Pulls>>,
    /// `None` keeps the records in memory only.
    file: Option<PathBuf>,
}

impl ImagePulls {
    /// Loads the records from `file`, where later changes are also saved.
    #[must_use]
    pub fn open(file: PathBuf) -> Self {
        let pulls: Pulls = disk::load_json(&file).unwrap_or_default();
        Self { pulls: Arc::new(Mutex::new(pulls)), file: Some(file) }
    }

    /// Whether a pod with these credentials may use an image that is already present.
    pub(crate) fn may_use_cached(&self, id: &str, image: &str, credentials: &[HashedCredential]) -> bool {
        self.pulls.lock().is_accessible(id, image, credentials)
    }

    /// Updates the records, and saves them if `change` returns `true`.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Pulls) -> bool) {
        let mut pulls = self.pulls.lock();
        if change(&mut pulls)
            && let Some(file) = &self.file
        {
            disk::save_json(file, &*pulls);
        }
    }

    /// IDs of the images that have a record.
    pub(crate) fn ids(&self) -> BTreeSet<String> {
        self.pulls.lock().ids()
    }
}
