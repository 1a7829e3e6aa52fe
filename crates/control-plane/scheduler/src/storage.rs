//! The scheduler's cache of claims, volumes and classes.
//!
//! A volume that a cycle chose for a claim is assumed to be taken before the API confirms it. It becomes free
//! again if the pod's binding fails.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use coracle_objects::storage::local_path;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

use super::framework::Action;
use super::pod_info::Uid;

/// The cached storage objects.
#[derive(Debug, Default)]
pub struct Storage {
    claims: HashMap<(String, String), Arc<PersistentVolumeClaim>>,
    volumes: BTreeMap<String, Arc<PersistentVolume>>,
    classes: HashMap<String, Arc<StorageClass>>,
    /// Volumes reserved by bindings in flight, with the pod's uid.
    assumed: HashMap<String, Uid>,
}

impl Storage {
    /// A claim.
    #[must_use]
    pub fn claim(&self, namespace: &str, name: &str) -> Option<&Arc<PersistentVolumeClaim>> {
        self.claims.get(&(namespace.to_owned(), name.to_owned()))
    }

    /// A volume.
    #[must_use]
    pub fn volume(&self, name: &str) -> Option<&Arc<PersistentVolume>> {
        self.volumes.get(name)
    }

    /// A class.
    #[must_use]
    pub fn class(&self, name: &str) -> Option<&Arc<StorageClass>> {
        self.classes.get(name)
    }

    /// The volumes that no binding in flight has reserved.
    pub fn free_volumes(&self) -> impl Iterator<Item = &Arc<PersistentVolume>> {
        self.volumes.iter().filter(|(name, _)| !self.assumed.contains_key(*name)).map(|(_, volume)| volume)
    }

    /// Bytes reserved by local-path volumes, by node.
    #[must_use]
    pub fn local_path_bytes_by_node(&self) -> HashMap<String, i128> {
        let mut sums: HashMap<String, i128> = HashMap::new();
        for volume in self.volumes.values() {
            if let Some(node) = local_path::node_of(volume) {
                *sums.entry(node.to_owned()).or_default() +=
                    coracle_objects::storage::claim::capacity_bytes(volume);
            }
        }
        sums
    }

    /// Records a claim; `None` when it is deleted.
    pub fn set_claim(&mut self, namespace: &str, name: &str, claim: Option<Arc<PersistentVolumeClaim>>) {
        let key = (namespace.to_owned(), name.to_owned());
        match claim {
            Some(claim) => self.claims.insert(key, claim),
            None => self.claims.remove(&key),
        };
    }

    /// Records a volume; `None` when it is deleted.
    pub fn set_volume(&mut self, name: &str, volume: Option<Arc<PersistentVolume>>) {
        match volume {
            Some(volume) => self.volumes.insert(name.to_owned(), volume),
            None => self.volumes.remove(name),
        };
    }

    /// Records a class; `None` when it is deleted.
    pub fn set_class(&mut self, name: &str, class: Option<Arc<StorageClass>>) {
        match class {
            Some(class) => self.classes.insert(name.to_owned(), class),
            None => self.classes.remove(name),
        };
    }

    /// Reserves the volumes that a pod's binding is about to pre-bind.
    pub fn assume_bindings(&mut self, pod: &Uid, actions: &[Action]) {
        for action in actions {
            if let Action::PreBindVolume { name, .. } = action {
                self.assumed.insert(name.clone(), Arc::clone(pod));
            }
        }
    }

    /// Drops a pod's reservations once its binding has succeeded or failed.
    pub fn forget_assumed(&mut self, pod: &Uid) {
        self.assumed.retain(|_, owner| owner != pod);
    }
}
