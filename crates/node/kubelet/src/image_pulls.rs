//! Persists the credentials and namespaces of image pulls across kubelet restarts. The access decisions are
//! in `crate::plan::image_pulls`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use coracle_util::{durable, sealed};
use parking_lot::Mutex;

use crate::disk;
use crate::plan::image_pulls::{HashedCredential, Pulls};

/// Pull records of one image store. Clones share state, for kubelets that share a store.
#[derive(Debug, Clone, Default)]
pub struct ImagePulls {
    pulls: Arc<Mutex<Pulls>>,
    /// The records on disk. Locked during a write, so that readers of `pulls` do not wait for it.
    saved: Arc<Mutex<Option<Pulls>>>,
    /// `None` keeps the records in memory only.
    file: Option<PathBuf>,
}

impl ImagePulls {
    /// Loads the records from `file` or its backup, where later changes are also saved. If both are lost, the
    /// images that `pulled_ids` returns must be pulled again. `resolve` returns the id of a cached image.
    #[must_use]
    pub fn open(
        file: PathBuf,
        pulled_ids: impl FnOnce() -> Vec<String>,
        resolve: impl Fn(&str) -> Option<String>,
    ) -> Self {
        let load = |path: &Path| disk::load_json(path, "restoring it from its copy, or pulling images again");
        let mut pulls = match (load(&file), load(&backup(&file))) {
            (Ok(Some(pulls)), Ok(Some(_))) => pulls,
            (Ok(None), Ok(None)) => Pulls::default(),
            (first, second) => {
                let intact = first.ok().flatten().or(second.ok().flatten());
                let pulls = intact.unwrap_or_else(|| Pulls::restricted(pulled_ids()));
                save(&file, &pulls);
                pulls
            }
        };
        pulls.end_interrupted(resolve);
        Self { pulls: Arc::new(Mutex::new(pulls)), saved: Arc::default(), file: Some(file) }
    }

    /// Whether a pod with these credentials may use an image that is already present.
    pub(crate) fn may_use_cached(&self, id: &str, image: &str, credentials: &[HashedCredential]) -> bool {
        self.pulls.lock().is_accessible(id, image, credentials)
    }

    /// Whether the namespace with this name and UID has pulled an image.
    pub(crate) fn was_pulled_by(&self, id: &str, namespace: &str, uid: &str) -> bool {
        self.pulls.lock().was_pulled_by(id, namespace, uid)
    }

    /// Updates the records, and saves them if `change` returns `true`.
    pub(crate) async fn update(&self, change: impl FnOnce(&mut Pulls) -> bool) {
        let is_changed = change(&mut self.pulls.lock());
        let Some(file) = self.file.clone().filter(|_| is_changed) else { return };
        let this = self.clone();
        let saving = tokio::task::spawn_blocking(move || {
            let mut saved = this.saved.lock();
            let pulls = this.pulls.lock().clone();
            // Repeated pulls of one image then cost no writes.
            if !saved.as_ref().is_some_and(|saved| saved.can_stand_in_for(&pulls)) {
                *saved = save(&file, &pulls).then_some(pulls);
            }
        });
        // Fails only if the runtime is shutting down.
        let _ = saving.await;
    }

    /// IDs of the images that have a record.
    pub(crate) fn ids(&self) -> BTreeSet<String> {
        self.pulls.lock().ids()
    }
}

/// Syncs before it returns: an image without a record is open to every pod. Returns whether it succeeded.
fn save(file: &Path, pulls: &Pulls) -> bool {
    let write = |json: Vec<u8>| {
        let sealed = sealed::seal(&json);
        durable::write(&backup(file), &sealed).and_then(|()| durable::write(file, &sealed))
    };
    let saved = serde_json::to_vec(pulls).map_err(Into::into).and_then(write);
    saved
        .inspect_err(
            |error| tracing::warn!(path = %file.display(), %error, "failed to save image pull records"),
        )
        .is_ok()
}

fn backup(file: &Path) -> PathBuf {
    file.with_added_extension("bak")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn private_image_stays_private_when_records_are_lost() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("image-pulls.json");
        let open = || ImagePulls::open(file.clone(), || vec!["id".to_owned()], |_| None);
        let owner = [HashedCredential::name_only("default", "secret")];
        open().update(|pulls| pulls.record_success("a.io/app", "id", Some(owner[0].clone()))).await;

        std::fs::remove_file(&file).unwrap();
        assert!(open().may_use_cached("id", "a.io/app", &owner));
        assert!(!open().may_use_cached("id", "a.io/app", &[]));

        std::fs::remove_file(backup(&file)).unwrap();
        std::fs::write(&file, "").unwrap();
        assert!(!open().may_use_cached("id", "a.io/app", &owner));
    }

    #[tokio::test]
    async fn repeated_pulls_do_not_write() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("image-pulls.json");
        let records = ImagePulls::open(file.clone(), Vec::new, |_| None);
        for is_recorded in [false, false, true] {
            records.update(|pulls| pulls.record_intent("a.io/app")).await;
            records
                .update(|pulls| pulls.record_success("a.io/app", "id", Some(HashedCredential::default())))
                .await;
            assert_eq!(std::fs::remove_file(&file).is_err(), is_recorded);
        }
    }
}
