//! Keeps a snapshot of an application up to date.

use std::collections::HashMap;
use std::future::ready;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use coracle_api::status::Status;
use coracle_client::{Object, watch_objects};
use coracle_json::ToJson;
use coracle_objects::object;
use coracle_util::fair::{Quota, Share};
use futures::stream::{BoxStream, StreamExt as _, select_all};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{ConfigMap, Event, Pod, Secret};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use kube::runtime::reflector;
use kube::runtime::watcher::{self, Config};
use tokio::time::{Instant, sleep_until};

use crate::caller::{Client, PAGE_OBJECTS};
use crate::id::AppId;
use crate::manage::release_selector;
use crate::release::History;
use crate::rollout::Stage;
use crate::snapshot::Snapshot;

/// How long [`Stage::Stuck`] may last before the rollout counts as failed.
const STUCK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long [`Stage::RegistryOutage`] may last. A kubelet retries a pull after 10 seconds, and again after 20 more.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum watch events that are applied before the rollout is evaluated again.
const COALESCED_MAX: usize = 64;

/// The size as JSON of the objects that all waits hold. A namespace gets up to half, and 429 beyond that.
static WATCHED_BYTES: LazyLock<Quota> = LazyLock::new(|| Quota::new(128 << 20));

/// Replaces one kind of object in a snapshot.
type Update = Result<Box<dyn FnOnce(&mut Snapshot) + Send>, Status>;

/// The objects that can be watched.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Deployment,
    /// The record of one release. Must follow [`Kind::Deployment`].
    Release(u64),
    Ingress,
    ReplicaSets,
    Pods,
    EndpointSlices,
    Certificate,
    IngressEvents,
}

/// Watches some of an application's objects.
pub(crate) struct Watcher {
    pub(crate) snapshot: Snapshot,
    updates: BoxStream<'static, Vec<Update>>,
    deadline: Option<Deadline>,
}

/// The time at which the current stage is overdue.
struct Deadline {
    at: Instant,
    timeout: Duration,
    /// The pod that the stage concerns, if any.
    pod: Option<String>,
}

impl Watcher {
    /// Returns once the objects are listed.
    pub(crate) async fn start(client: &Client, id: &AppId, kinds: &[Kind]) -> Result<Self, Status> {
        let source = (client.client(), id.namespace());
        let mut snapshot = Snapshot::default();
        let mut watches: Vec<_> = kinds.iter().map(|kind| watch_kind(&source, id, *kind)).collect();
        for watch in &mut watches {
            watch.next().await.ok_or_else(closed)??(&mut snapshot);
        }
        Ok(Self {
            snapshot,
            updates: select_all(watches).ready_chunks(COALESCED_MAX).boxed(),
            deadline: None,
        })
    }

    /// Whether the current stage has lasted too long. Call this after every change.
    pub(crate) fn is_overdue(&mut self, stage: &Stage, health_timeout: Duration) -> bool {
        let (timeout, pod) = match stage {
            Stage::Stuck(_) => (Some(STUCK_TIMEOUT), None),
            Stage::RegistryOutage(_) => (Some(REGISTRY_TIMEOUT), None),
            Stage::Unhealthy(pod) => (Some(health_timeout), Some(pod.clone())),
            _ => (None, None),
        };
        let running =
            self.deadline.take().filter(|deadline| Some(deadline.timeout) == timeout && deadline.pod == pod);
        self.deadline =
            timeout.map(|timeout| running.unwrap_or(Deadline { at: Instant::now() + timeout, timeout, pod }));
        self.deadline.as_ref().is_some_and(|deadline| deadline.at <= Instant::now())
    }

    /// Waits until the snapshot changes or the stage is overdue. This is cancel safe.
    pub(crate) async fn changed(&mut self) -> Result<(), Status> {
        let deadline = self.deadline.as_ref().map(|deadline| deadline.at);
        let updates = tokio::select! {
            next = self.updates.next() => next.ok_or_else(closed)?,
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => Vec::new(),
        };
        for update in updates {
            update?(&mut self.snapshot);
        }
        Ok(())
    }
}

fn closed() -> Status {
    Status::internal("the watches have closed")
}

fn watch_kind(source: &(kube::Client, &str), id: &AppId, kind: Kind) -> BoxStream<'static, Update> {
    let named = |name: &str| Config::default().fields(&format!("metadata.name={name}"));
    let labeled = |selector: &str| Config::default().labels(selector);
    match kind {
        Kind::Deployment => watch::<Deployment>(source, named(&id.name), |snapshot, mut all| {
            snapshot.deployment = all.pop().unwrap_or_default();
        }),
        Kind::Release(number) => watch::<ConfigMap>(
            source,
            named(&id.record_name(number)).labels(&release_selector(id)),
            |snapshot, all| {
                snapshot.history = History::new(&all, object::uid(&snapshot.deployment.metadata));
            },
        ),
        Kind::Ingress => {
            watch::<Ingress>(source, named(&id.name), |snapshot, mut all| snapshot.ingress = all.pop())
        }
        Kind::ReplicaSets => {
            watch::<ReplicaSet>(source, labeled(&id.selector()), |snapshot, all| snapshot.replica_sets = all)
        }
        Kind::Pods => watch::<Pod>(source, labeled(&id.selector()), |snapshot, all| snapshot.pods = all),
        Kind::EndpointSlices => {
            let config = labeled(&format!("kubernetes.io/service-name={}", id.name));
            watch::<EndpointSlice>(source, config, |snapshot, all| snapshot.endpoint_slices = all)
        }
        Kind::Certificate => watch::<Secret>(source, named(&id.secret_name()), |snapshot, mut all| {
            snapshot.certificate = all.pop()
        }),
        Kind::IngressEvents => {
            let config = Config::default()
                .fields(&format!("involvedObject.kind=Ingress,involvedObject.name={}", id.name));
            watch::<Event>(source, config, |snapshot, all| snapshot.ingress_events = all)
        }
    }
}

/// Yields once the objects are listed, and after every change. Failed requests are retried.
fn watch<K>(
    (client, namespace): &(kube::Client, &str),
    config: Config,
    assign: fn(&mut Snapshot, Vec<Arc<K>>),
) -> BoxStream<'static, Update>
where
    K: Object<DynamicType = ()> + ToJson,
{
    let (store, mut writer) = reflector::store::<K>();
    let events = watch_objects::<K>(client.clone(), namespace, config.page_size(PAGE_OBJECTS));
    let namespace = (*namespace).to_owned();
    let mut shares = HashMap::new();
    let updates = events.filter_map(move |event| {
        let event = match event {
            Ok(event) => event,
            Err(error) => return ready(Some(Err(Status::internal(error)))),
        };
        if !charge(&WATCHED_BYTES, &namespace, &mut shares, &event) {
            let message = "the application's objects are too large to watch now; the rollout continues";
            return ready(Some(Err(Status::too_many_requests(message, 1))));
        }
        writer.apply_watcher_event(&event);
        let is_complete = !matches!(event, watcher::Event::Init | watcher::Event::InitApply(_));
        let objects = is_complete.then(|| store.state());
        ready(
            objects
                .map(|all| -> Update { Ok(Box::new(move |snapshot: &mut Snapshot| assign(snapshot, all))) }),
        )
    });
    updates.boxed()
}

/// Updates `shares`, which has one entry for each watched object. Returns `false` if the quota does not allow that.
fn charge<K: kube::Resource + ToJson>(
    quota: &Quota,
    namespace: &str,
    shares: &mut HashMap<String, Share>,
    event: &watcher::Event<K>,
) -> bool {
    match event {
        watcher::Event::Apply(object) | watcher::Event::InitApply(object) => {
            let name = object::name(object.meta());
            let bytes = object.to_json().map_or(0, |json| json.len());
            shares.remove(name);
            let Some(share) = quota.try_take(namespace, bytes) else { return false };
            shares.insert(name.to_owned(), share);
        }
        watcher::Event::Delete(object) => drop(shares.remove(object::name(object.meta()))),
        watcher::Event::Init => shares.clear(),
        watcher::Event::InitDone => {}
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn registry_outage_has_its_own_deadline() {
        let updates = futures::stream::pending().boxed();
        let mut watcher = Watcher { snapshot: Snapshot::default(), updates, deadline: None };
        let mut is_overdue = |stage| watcher.is_overdue(&stage, Duration::ZERO);
        assert!(!is_overdue(Stage::Stuck("a node".to_owned())));
        for (message, expected) in [("broken pipe", false), ("back-off", false), ("refused", true)] {
            assert_eq!(is_overdue(Stage::RegistryOutage(message.to_owned())), expected, "{message}");
            tokio::time::advance(REGISTRY_TIMEOUT / 2).await;
        }
    }

    #[test]
    fn watched_objects_are_limited_per_namespace() {
        let quota = Quota::new(4000);
        let mut shares = HashMap::new();
        let pod = |name: &str| {
            let metadata = serde_json::json!({"name": name, "annotations": {"a": "x".repeat(1500)}});
            serde_json::from_value::<Pod>(serde_json::json!({"metadata": metadata})).unwrap()
        };
        let mut apply = |event| charge(&quota, "team", &mut shares, &event);
        assert!(apply(watcher::Event::Apply(pod("a"))) && apply(watcher::Event::Apply(pod("a"))));
        assert!(!apply(watcher::Event::Apply(pod("b"))));
        assert!(apply(watcher::Event::Delete(pod("a"))) && apply(watcher::Event::Apply(pod("b"))));
    }
}
