//! With which secrets images were pulled, in a file, so that the next kubelet knows it too. What follows from
//! it is decided by `coracle_plan::kubelet::image_pulls`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use coracle_plan::kubelet::image_pulls::{HashedCredential, Pulls};
use parking_lot::Mutex;

use crate::disk;

/// What is known of the images of one store. Clones know the same: kubelets that share a store share it.
#[derive(Debug, Clone, Default)]
pub struct ImagePulls {
    pulls: Arc<Mutex<Pulls>>,
    /// None to remember it only while this process runs.
    file: Option<PathBuf>,
}

impl ImagePulls {
    /// What `file` tells, which keeps what comes to be known.
    #[must_use]
    pub fn open(file: PathBuf) -> Self {
        let pulls: Pulls = disk::load_json(&file).unwrap_or_default();
        Self { pulls: Arc::new(Mutex::new(pulls)), file: Some(file) }
    }

    /// Whether a pod that shows these may use an image that is there.
    pub(crate) fn admits(&self, id: &str, image: &str, credentials: &[HashedCredential]) -> bool {
        self.pulls.lock().is_accessible(id, image, credentials)
    }

    /// Has something noted; `change` tells whether it was news.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Pulls) -> bool) {
        let mut pulls = self.pulls.lock();
        if change(&mut pulls)
            && let Some(file) = &self.file
        {
            disk::save_json(file, &*pulls);
        }
    }

    /// Ids of the images of which something is known.
    pub(crate) fn ids(&self) -> BTreeSet<String> {
        self.pulls.lock().ids()
    }
}
