//! Looks up workloads of any kind that opt in to scale-to-zero, by name or by the Services that select their
//! pods. The objects stay in their informers; only those that opt in are indexed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use coracle_client::driver::Queue;
use coracle_client::{Delta, Informer, Object, ObjectKey};
use coracle_objects::action::{ResourceType, TargetObject};
use k8s_openapi::api::core::v1::Service;
use parking_lot::RwLock;

use crate::scaletozero::plan::Workload;
use crate::selectors;

/// The index of workloads by each label of their pods.
const BY_POD_LABEL: &str = "scale-to-zero";

/// The controller's work queue key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Key {
    Workload(TargetObject),
    Service(ObjectKey),
    /// A Lease, by its name.
    Report(String),
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Workload(TargetObject { resource, namespace, name }) => {
                write!(f, "{} {}/{name}", resource.kind, namespace.as_deref().unwrap_or_default())
            }
            Self::Service(key) => write!(f, "Service {key}"),
            Self::Report(name) => write!(f, "Lease {name}"),
        }
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct Workloads {
    services: Informer<Service>,
    kinds: Arc<RwLock<BTreeMap<ResourceType, Box<dyn Source>>>>,
}

/// The workloads of one kind.
trait Source: Send + Sync {
    fn get(&self, namespace: Option<&str>, name: &str) -> Option<Workload>;
    fn with_pod_label(&self, bucket: &str) -> Vec<Workload>;
}

/// An informer with a function that converts its objects to workloads.
impl<K: Object, F: Fn(&K) -> Option<Workload> + Send + Sync> Source for (Informer<K>, F) {
    fn get(&self, namespace: Option<&str>, name: &str) -> Option<Workload> {
        self.1(&*self.0.get(namespace, name)?)
    }

    fn with_pod_label(&self, bucket: &str) -> Vec<Workload> {
        self.0.by_index(BY_POD_LABEL, bucket).iter().filter_map(|object| self.1(object)).collect()
    }
}

impl Workloads {
    /// Starts with no kinds. `services` must be indexed by selector.
    pub(super) fn new(services: Informer<Service>) -> Self {
        Self { services, kinds: Arc::default() }
    }

    pub(super) fn services(&self) -> &Informer<Service> {
        &self.services
    }

    /// Registers a kind and returns the event handler that enqueues the keys affected by its changes.
    pub(super) fn add_kind<K: Object, F: Fn(&K) -> Option<Workload> + Clone + Send + Sync + 'static>(
        &self,
        resource: ResourceType,
        informer: &Informer<K>,
        read: F,
    ) -> impl Fn(&Delta<K>, &Queue<Key>) + Send + use<K, F> {
        let indexed = read.clone();
        let workloads = self.clone();
        informer.add_index(BY_POD_LABEL, move |object| {
            indexed(object).map(|workload| buckets(&workload)).unwrap_or_default()
        });
        self.kinds.write().insert(resource, Box::new((informer.clone(), read.clone())));
        move |change, queue| {
            for workload in
                change.old().into_iter().chain([change.object()]).filter_map(|object| read(object))
            {
                workloads.enqueue(workload, queue);
            }
        }
    }

    pub(super) fn remove_kind(&self, resource: &ResourceType) {
        self.kinds.write().remove(resource);
    }

    /// Queues a workload and its Services.
    pub(super) fn enqueue(&self, workload: Workload, queue: &Queue<Key>) {
        let services = self.services_of(&workload);
        queue.add(Key::Workload(workload.target));
        for service in services {
            queue.add(Key::Service(ObjectKey::of(&*service)));
        }
    }

    pub(super) fn get(&self, target: &TargetObject) -> Option<Workload> {
        self.kinds.read().get(&target.resource)?.get(target.namespace.as_deref(), &target.name)
    }

    /// The workloads with this kind and name, in any API group.
    pub(super) fn named(&self, kind: &str, namespace: Option<&str>, name: &str) -> Vec<Workload> {
        let kinds = self.kinds.read();
        kinds
            .iter()
            .filter(|(watched, _)| watched.kind == kind)
            .filter_map(|(_, source)| source.get(namespace, name))
            .collect()
    }

    /// The workloads whose pods a Service selects, ordered by kind and name.
    pub(super) fn selected_by(&self, service: &Service) -> Vec<Workload> {
        let Some(bucket) = selectors::selector_index_key(service) else { return Vec::new() };
        let kinds = self.kinds.read();
        let candidates = kinds.values().flat_map(|source| source.with_pod_label(&bucket));
        candidates.filter(|workload| selectors::selects(service, &workload.pod_labels)).collect()
    }

    /// The Services that select a workload's pods.
    pub(super) fn services_of(&self, workload: &Workload) -> Vec<Arc<Service>> {
        selectors::services_selecting(&self.services, namespace(workload), &workload.pod_labels)
    }
}

fn buckets(workload: &Workload) -> Vec<String> {
    selectors::label_index_keys(namespace(workload), &workload.pod_labels).collect()
}

fn namespace(workload: &Workload) -> &str {
    workload.target.namespace.as_deref().unwrap_or_default()
}
