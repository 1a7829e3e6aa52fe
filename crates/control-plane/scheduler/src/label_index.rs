//! Finds the assigned pods that have a label. Nearly every workload is spread by default, and most are small, so
//! counting their pods must not take a pass over the whole cluster.

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher as _;

use coracle_objects::object::Labels;

use crate::pod_info::{PodInfo, Uid};

/// Pods by the hash of their namespace and one label. A collision only adds candidates.
#[derive(Debug, Default)]
pub(super) struct LabelIndex(HashMap<u64, HashSet<Uid>>);

impl LabelIndex {
    pub(super) fn insert(&mut self, pod: &PodInfo) {
        for label in pod.pod.metadata.labels.iter().flatten() {
            let key = self.key(pod.namespace(), label);
            self.0.entry(key).or_default().insert(pod.uid.clone());
        }
    }

    pub(super) fn remove(&mut self, pod: &PodInfo) {
        for label in pod.pod.metadata.labels.iter().flatten() {
            let key = self.key(pod.namespace(), label);
            if self.0.get_mut(&key).is_some_and(|pods| pods.remove(&pod.uid) && pods.is_empty()) {
                self.0.remove(&key);
            }
        }
    }

    /// A superset of the pods that have all `labels`; `None` if it cannot be narrowed down to `limit` pods.
    pub(super) fn candidates(&self, namespace: &str, labels: &Labels, limit: usize) -> Option<Vec<&Uid>> {
        let sets = labels.iter().map(|label| self.0.get(&self.key(namespace, label)));
        match sets.min_by_key(|pods| pods.map_or(0, HashSet::len))? {
            Some(pods) => (pods.len() <= limit).then(|| pods.iter().collect()),
            None => Some(Vec::new()),
        }
    }

    fn key(&self, namespace: &str, label: (&String, &String)) -> u64 {
        self.0.hasher().hash_one((namespace, label))
    }
}
