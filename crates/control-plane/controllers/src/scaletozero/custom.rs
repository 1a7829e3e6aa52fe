//! Custom resources as workloads: one informer per namespaced CRD with a scale subresource. Only the CRD
//! fields needed for that are decoded, not the schemas.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use coracle_client::driver::Queue;
use coracle_client::{Delta, Informer, ObjectKey};
use coracle_objects::action::ResourceType;
use coracle_objects::object;
use k8s_openapi::ClusterResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::workloads::{Key, Workloads};
use crate::discovery::resource_type_of;
use crate::scaletozero::plan::{ScalePaths, Workload};

/// How long Services keep their activations while a kind cannot be listed, as when its conversion webhook is
/// down.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// A CustomResourceDefinition.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Definition {
    pub(crate) metadata: ObjectMeta,
    spec: DefinitionSpec,
}

#[derive(Debug, Clone, Deserialize)]
struct DefinitionSpec {
    group: String,
    scope: String,
    names: Names,
    versions: Vec<Version>,
}

#[derive(Debug, Clone, Deserialize)]
struct Names {
    kind: String,
    plural: String,
}

#[derive(Debug, Clone, Deserialize)]
struct Version {
    name: String,
    served: bool,
    storage: bool,
    subresources: Option<Subresources>,
}

#[derive(Debug, Clone, Deserialize)]
struct Subresources {
    scale: Option<ScalePaths>,
}

coracle_json::impl_from_json!(Definition);

impl k8s_openapi::Resource for Definition {
    const API_VERSION: &'static str = "apiextensions.k8s.io/v1";
    const GROUP: &'static str = "apiextensions.k8s.io";
    const KIND: &'static str = "CustomResourceDefinition";
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = "customresourcedefinitions";
    type Scope = ClusterResourceScope;
}

impl k8s_openapi::Metadata for Definition {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl Definition {
    /// A served version with a scale subresource, preferring the storage version.
    fn scalable(&self) -> Option<(ApiResource, ScalePaths)> {
        let DefinitionSpec { group, scope, names, versions } = &self.spec;
        let served = versions.iter().filter(|version| version.served && scope == "Namespaced");
        let scalable =
            served.filter_map(|version| Some((version, version.subresources.as_ref()?.scale.as_ref()?)));
        let (version, paths) = scalable.max_by_key(|(version, _)| version.storage)?;
        let kind = GroupVersionKind::gvk(group, &version.name, &names.kind);
        Some((ApiResource::from_gvk_with_plural(&kind, &names.plural), paths.clone()))
    }
}

/// The informers of custom kinds, stopped on drop.
pub(super) struct CustomKinds {
    client: kube::Client,
    definitions: Informer<Definition>,
    workloads: Workloads,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// By the name of the definition.
    watched: HashMap<String, WatchedKind>,
    /// Services that wait for all kinds to be listed.
    deferred: HashSet<ObjectKey>,
}

struct WatchedKind {
    resource: ResourceType,
    informer: Informer<DynamicObject>,
    paths: ScalePaths,
    is_listed: bool,
    _stop: DropGuard,
}

impl CustomKinds {
    pub(super) fn new(client: kube::Client, definitions: Informer<Definition>, workloads: Workloads) -> Self {
        Self { client, definitions, workloads, state: Arc::default() }
    }

    /// Returns whether some kind has not synced yet; if so, the Service is requeued when one does.
    pub(super) fn defer_until_synced(&self, service: &ObjectKey) -> bool {
        let mut state = self.state.lock();
        let is_listed = |definition: &Definition| {
            state.watched.get(object::name(&definition.metadata)).is_some_and(|watched| watched.is_listed)
        };
        let must_wait = self
            .definitions
            .list()
            .iter()
            .any(|definition| definition.scalable().is_some() && !is_listed(definition));
        if must_wait {
            state.deferred.insert(service.clone());
        }
        must_wait
    }

    /// Starts, replaces or stops the informer of a CRD's kind.
    pub(super) fn on_definition(&self, change: &Delta<Definition>, queue: &Queue<Key>) {
        let scalable = change.object().scalable().filter(|_| !matches!(change, Delta::Deleted(_)));
        if scalable == change.old().and_then(|old| old.scalable()) {
            return;
        }
        let name = object::name(&change.object().metadata);
        let mut state = self.state.lock();
        if let Some(WatchedKind { resource, informer, paths, .. }) = state.watched.remove(name) {
            self.workloads.remove_kind(&resource);
            for object in informer.list() {
                let workload = Workload::from_custom(&resource, &paths, &object.metadata, &object.data);
                workload.into_iter().for_each(|workload| self.workloads.enqueue(workload, queue));
            }
            state.enqueue_deferred(queue);
        }
        if let Some((resource, paths)) = scalable {
            state
                .watched
                .insert(name.to_owned(), self.watch(name.to_owned(), resource, paths, queue.clone()));
        }
    }

    fn watch(&self, name: String, served: ApiResource, paths: ScalePaths, queue: Queue<Key>) -> WatchedKind {
        let resource = resource_type_of(&served);
        let stop = CancellationToken::new();
        let informer = Informer::<DynamicObject>::for_resource(&self.client, served, stop.clone());
        let read = {
            let resource = resource.clone();
            let paths = paths.clone();
            move |object: &DynamicObject| {
                Workload::from_custom(&resource, &paths, &object.metadata, &object.data)
            }
        };
        let enqueue = self.workloads.add_kind(resource.clone(), &informer, read);
        let followed = informer.clone();
        let state = Arc::downgrade(&self.state);
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
            if tokio::time::timeout(LIST_TIMEOUT, followed.synced()).await.is_err() {
                tracing::warn!(
                    definition = name,
                    "timed out listing custom resources; they will not scale to zero"
                );
            }
            if let Some(state) = state.upgrade() {
                let mut state = state.lock();
                state.watched.entry(name).and_modify(|watched| watched.is_listed = true);
                state.enqueue_deferred(&queue);
            }
            let mut changes = followed.subscribe();
            while let Some(change) = changes.next().await {
                enqueue(&change, &queue);
            }
        }));
        WatchedKind { resource, informer, paths, is_listed: false, _stop: stop.drop_guard() }
    }
}

impl State {
    fn enqueue_deferred(&mut self, queue: &Queue<Key>) {
        self.deferred.drain().for_each(|service| queue.add(Key::Service(service)));
    }
}
