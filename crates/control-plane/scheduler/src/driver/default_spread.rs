//! Finds the pods among which a pod without topology spread constraints is spread: those that match the selectors
//! of all its Services and of its ReplicationController, ReplicaSet or StatefulSet.

use coracle_client::{Informer, Informers};
use coracle_objects::object::{Labels, controller_of, has_labels, is_empty_selector};
use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{ReplicationController, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::pod_info::PodInfo;

/// Indexes Services by one label of their selectors, so that a pod is not compared with all of them.
const BY_SELECTOR: &str = "scheduler-selector";

/// The objects whose selectors group pods.
pub(super) struct DefaultSpread {
    services: Informer<Service>,
    replication_controllers: Informer<ReplicationController>,
    replica_sets: Informer<ReplicaSet>,
    stateful_sets: Informer<StatefulSet>,
}

impl DefaultSpread {
    pub(super) fn new(informers: &Informers) -> Self {
        let services = informers.get::<Service>();
        services.add_index(BY_SELECTOR, |service| {
            let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
            let label = selector_of(service).and_then(Labels::last_key_value);
            label.map(|label| index_key(namespace, label)).into_iter().collect()
        });
        Self {
            services,
            replication_controllers: informers.get(),
            replica_sets: informers.get(),
            stateful_sets: informers.get(),
        }
    }

    /// Waits for all informers to sync.
    pub(super) async fn synced(&self) {
        tokio::join!(
            self.services.synced(),
            self.replication_controllers.synced(),
            self.replica_sets.synced(),
            self.stateful_sets.synced(),
        );
    }

    /// The combined selector; `None` if nothing selects the pod.
    pub(super) fn selector(&self, pod: &PodInfo) -> Option<LabelSelector> {
        let mut selector = self.controller_selector(pod).unwrap_or_default();
        let labels = pod.pod.metadata.labels.as_ref();
        for label in labels.into_iter().flatten() {
            for service in self.services.by_index(BY_SELECTOR, &index_key(pod.namespace(), label)) {
                if let Some(required) = selector_of(&service).filter(|required| has_labels(required, labels))
                {
                    selector.match_labels.get_or_insert_default().extend(required.clone());
                }
            }
        }
        (!is_empty_selector(&selector)).then_some(selector)
    }

    fn controller_selector(&self, pod: &PodInfo) -> Option<LabelSelector> {
        let owner = controller_of(&pod.pod.metadata)?;
        let namespace = Some(pod.namespace());
        let name = &owner.name;
        Some(match (owner.api_version.as_str(), owner.kind.as_str()) {
            ("v1", "ReplicationController") => LabelSelector {
                match_labels: self
                    .replication_controllers
                    .get(namespace, name)?
                    .spec
                    .as_ref()?
                    .selector
                    .clone(),
                match_expressions: None,
            },
            ("apps/v1", "ReplicaSet") => self.replica_sets.get(namespace, name)?.spec.selector.clone(),
            ("apps/v1", "StatefulSet") => self.stateful_sets.get(namespace, name)?.spec.selector.clone(),
            _ => return None,
        })
    }
}

fn selector_of(service: &Service) -> Option<&Labels> {
    service.spec.as_ref()?.selector.as_ref()
}

fn index_key(namespace: &str, (key, value): (&String, &String)) -> String {
    format!("{namespace}/{key}={value}")
}
