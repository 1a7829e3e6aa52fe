//! Namespace: watches namespaces, and pod deletions, which most terminating namespaces wait for. Their
//! contents are listed live, so that objects not yet in an informer's cache are not left behind.

pub(crate) mod plan;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use coracle_client::driver::{Controller, Driver, PlanOutcome, SnapshotError};
use coracle_client::informer::OwnershipMetadata;
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::{Plan, ResourceType};
use coracle_objects::object;
use futures::StreamExt as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource as _;
use kube::api::{ListParams, ObjectList};
use kube::core::Request;
use parking_lot::Mutex;

use self::plan::Snapshot;
use crate::discovery::{self, ServedResource};

pub(crate) const NAME: &str = "namespace-controller";

/// Maximum back-off (as kube-controller-manager): whatever was unavailable may have recovered.
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Namespaces emptied concurrently.
const WORKERS: usize = 4;
/// Concurrent list requests per namespace.
const LISTS_IN_FLIGHT: usize = 8;
/// Objects listed per kind at a time; those beyond are deleted in the next round.
const PAGE_OBJECTS_MAX: u32 = 1000;

pub(crate) struct Namespaces {
    namespaces: Informer<Namespace>,
    client: kube::Client,
    /// Deletion errors by namespace and kind.
    delete_failures: Mutex<HashMap<ObjectKey, BTreeMap<String, String>>>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<Namespaces> {
    let namespaces = informers.get::<Namespace>();
    let pods = informers.get::<Pod>();
    let controller = Namespaces {
        namespaces: namespaces.clone(),
        client: client.clone(),
        delete_failures: Mutex::default(),
    };
    let known = namespaces.clone();
    Driver::new(client.clone(), controller)
        .workers(WORKERS)
        .watch(&namespaces, |change, queue| {
            if object::is_deleting(&change.object().metadata) {
                queue.add(ObjectKey::of(&**change.object()));
            }
        })
        .watch(&pods, move |change, queue| {
            let Delta::Deleted(pod) = change else { return };
            let Some(name) = pod.metadata.namespace.as_deref() else { return };
            let namespace = known.get(None, name);
            if namespace.is_some_and(|namespace| object::is_deleting(&namespace.metadata)) {
                queue.add(ObjectKey::new("", name));
            }
        })
}

impl Namespaces {
    async fn list(&self, namespace: &str, served: &ServedResource) -> Result<Vec<ObjectMeta>, kube::Error> {
        let path = OwnershipMetadata::url_path(&served.resource, Some(namespace));
        // Managed fields are skipped: a tenant controls their depth and times, which could fail the whole list.
        let request = Request::new(path).list_metadata(&ListParams::default().limit(PAGE_OBJECTS_MAX));
        let page: ObjectList<OwnershipMetadata> =
            self.client.request(request.map_err(kube::Error::BuildRequest)?).await?;
        Ok(page.items.into_iter().map(|object| object.metadata).collect())
    }
}

impl Controller for Namespaces {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "namespace"
    }

    fn backoff_max(&self) -> Duration {
        BACKOFF_MAX
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let found = self.namespaces.get_key(key);
        let Some(namespace) = found.filter(|found| object::is_deleting(&found.metadata)) else {
            self.delete_failures.lock().remove(key);
            return Ok(None);
        };
        let discovered = discovery::deletable_resources(&self.client)
            .await
            .map_err(|error| SnapshotError::read("API discovery information", error))?;
        let namespaced: Vec<ServedResource> =
            discovered.served.into_values().filter(|served| served.namespaced).collect();
        let name = key.name.as_str();
        let lists = namespaced.into_iter().map(|served| async move {
            let result = self.list(name, &served).await;
            (served, result)
        });
        let lists: Vec<(ServedResource, Result<Vec<ObjectMeta>, kube::Error>)> =
            futures::stream::iter(lists).buffer_unordered(LISTS_IN_FLIGHT).collect().await;
        let mut contents: Vec<(ResourceType, Vec<ObjectMeta>)> = Vec::new();
        let mut list_failures = Vec::new();
        for (served, result) in lists {
            match result {
                Ok(objects) if objects.is_empty() => {}
                Ok(objects) => contents.push((served.resource_type(), objects)),
                // Its CRD has just been deleted.
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                Err(error) => list_failures.push(format!("{}: {error}", served.resource.plural)),
            }
        }
        contents.sort_by(|a, b| a.0.cmp(&b.0));
        list_failures.sort();
        let discovery_failures =
            discovered.failures.into_iter().map(|(failed, why)| format!("{failed}: {why}")).collect();
        let delete_failures = self.delete_failures.lock().get(key).cloned().unwrap_or_default();
        Ok(Some(Snapshot { namespace, contents, discovery_failures, list_failures, delete_failures }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }

    fn on_outcome(&self, key: &ObjectKey, outcome: &PlanOutcome) {
        let mut rejections = self.delete_failures.lock();
        match &outcome.failure {
            Some(failure) if failure.verb == "delete" => {
                rejections.entry(key.clone()).or_default().insert(failure.kind.clone(), failure.message());
            }
            Some(_) => {}
            None => {
                rejections.remove(key);
            }
        }
    }
}
