//! Garbage collector: one watch per served kind (the shared informer for pods) feeds the ownership graph, and
//! workers execute the resulting plans. Watches start and stop as kinds are added and removed.

pub(crate) mod plan;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use coracle_client::driver::{BACKOFF_MAX, Executor, Queue};
use coracle_client::events::{Recorder, Type};
use coracle_client::informer::OwnershipMetadata;
use coracle_client::{Delta, Informer};
use coracle_metrics::Registry;
use coracle_objects::action::ResourceType;
use futures::future::join_all;
use futures::{FutureExt as _, StreamExt as _};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::api::{Api, GetParams};
use kube::core::Request;
use kube::runtime::watcher;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::plan::{AbsentOwner, CollectionPlan, Graph, Observed, OwnerLookups};
use crate::discovery::{self, ServedResource};

pub(crate) const NAME: &str = "garbage-collector-controller";

/// Objects processed concurrently.
const WORKERS: usize = 8;
/// Delay before the first watch, since cluster start-up does not depend on this controller.
const START_DELAY: Duration = Duration::from_millis(500);
/// Delay between a change of CRDs or APIServices and rediscovery, to batch changes.
const DISCOVERY_DELAY: Duration = Duration::from_secs(1);
/// Retry interval for groups that failed discovery, unless an APIService changes first
/// (kube-controller-manager's discovery period).
const REDISCOVERY_PERIOD: Duration = Duration::from_secs(30);
/// Delay after a failed discovery or watch.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long workers wait for every kind's initial list; owners still unknown are then looked up live.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);
/// Capacity of the absent owner cache, which is cleared when full.
const ABSENT_MAX: usize = 10_000;

struct Shared {
    client: kube::Client,
    /// Shared, because pods change most often and a second watch would decode every change again.
    pods: Informer<Pod>,
    executor: Executor,
    recorder: Recorder,
    queue: Queue<String>,
    state: Mutex<CollectorState>,
    rediscover: Notify,
}

#[derive(Default)]
struct CollectorState {
    graph: Graph,
    /// Owners known to be deleted; UIDs are never reused.
    absent: HashSet<AbsentOwner>,
    /// Kinds that cannot be listed because of a corrupt object, by group and kind.
    unreadable: HashSet<(String, String)>,
    /// Served kinds by group and kind.
    served: HashMap<(String, String), ServedResource>,
}

/// Runs until shutdown.
pub(crate) async fn run(
    client: kube::Client,
    pods: Informer<Pod>,
    metrics: Registry,
    shutdown: CancellationToken,
) {
    tokio::select! {
        () = shutdown.cancelled() => return,
        () = tokio::time::sleep(START_DELAY) => {}
    }
    let shared = Arc::new(Shared::new(client, pods));
    let _registration = shared.queue.register_metrics("garbage_collector_attempt_to_delete", &metrics);
    let mut tasks = JoinSet::new();
    let (first, synced) = oneshot::channel();
    tasks.spawn(sync_watches(Arc::clone(&shared), first).boxed());
    tokio::select! {
        () = shutdown.cancelled() => {}
        _ = tokio::time::timeout(SYNC_TIMEOUT, synced) => {}
    }
    for _ in 0..WORKERS {
        tasks.spawn(run_worker(Arc::clone(&shared)).boxed());
    }
    shutdown.cancelled().await;
    shared.queue.close();
    tasks.shutdown().await;
}

/// Maintains one watch per served kind. Signals `first` once the initial watches have synced.
async fn sync_watches(shared: Arc<Shared>, first: oneshot::Sender<()>) {
    let mut first = Some(first);
    let mut watches: HashMap<(String, String), tokio::task::JoinHandle<()>> = HashMap::new();
    let mut tasks = Watches(Vec::new());
    loop {
        let mut discovered = match discovery::deletable_resources(&shared.client).await {
            Ok(discovered) => discovered,
            Err(error) => {
                tracing::warn!(%error, "failed to discover API resources, retrying");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        discovered.retain_failed(&shared.state.lock().served);
        let served: HashMap<(String, String), ServedResource> = discovered.served.into_iter().collect();
        let is_watched = |one: &ServedResource| one.watchable && one.resource.plural != "events";
        watches.retain(|key, watch| {
            let stays = served.get(key).is_some_and(is_watched);
            if !stays {
                watch.abort();
                shared.state.lock().unreadable.remove(key);
            }
            stays
        });
        let mut lists = Vec::new();
        for (key, one) in served.iter().filter(|(_, one)| is_watched(one)) {
            if !watches.contains_key(key) {
                let (listed, wait) = oneshot::channel();
                let watch = if one.resource == *shared.pods.resource() {
                    tokio::spawn(watch_pods(Arc::clone(&shared), listed))
                } else {
                    tokio::spawn(watch_kind(Arc::clone(&shared), one.clone(), listed))
                };
                tasks.0.push(watch.abort_handle());
                watches.insert(key.clone(), watch);
                lists.push(wait);
            }
        }
        shared.state.lock().served = served;
        if let Some(first) = first.take() {
            // A kind that cannot be listed must not block rediscovery.
            let _ = tokio::time::timeout(SYNC_TIMEOUT, join_all(lists)).await;
            // The receiver may have been dropped.
            let _ = first.send(());
        }
        if discovered.failures.is_empty() {
            shared.rediscover.notified().await;
        } else {
            tracing::debug!(failures = ?discovered.failures, "failed to discover some API groups");
            // Rediscover on either a notification or the timeout.
            let _ = tokio::time::timeout(REDISCOVERY_PERIOD, shared.rediscover.notified()).await;
        }
        tokio::time::sleep(DISCOVERY_DELAY).await;
    }
}

/// Aborts the watch tasks on drop.
struct Watches(Vec<tokio::task::AbortHandle>);

impl Drop for Watches {
    fn drop(&mut self) {
        for watch in &self.0 {
            watch.abort();
        }
    }
}

/// Feeds the graph with one kind's objects.
async fn watch_kind(shared: Arc<Shared>, served: ServedResource, listed: oneshot::Sender<()>) {
    let resource = Arc::new(served.resource_type());
    let defines_kinds = matches!(&*resource.plural, "customresourcedefinitions" | "apiservices");
    let api = Api::<OwnershipMetadata>::all_with(shared.client.clone(), &served.resource);
    let config = watcher::Config::default().streaming_lists();
    let mut events = std::pin::pin!(watcher(api.clone(), config.clone()));
    let kind = (served.resource.group.clone(), served.resource.kind.clone());
    let mut listed = Some(listed);
    let mut known: HashSet<String> = HashSet::new();
    let mut fresh: HashSet<String> = HashSet::new();
    let mut in_list = false;
    while let Some(event) = events.next().await {
        match event {
            Ok(watcher::Event::Init) => {
                fresh.clear();
                in_list = true;
            }
            Ok(watcher::Event::InitApply(object) | watcher::Event::Apply(object)) => {
                let uid = object.metadata.uid.clone().unwrap_or_default();
                if in_list {
                    fresh.insert(uid);
                } else {
                    known.insert(uid);
                }
                shared.observe(&resource, &object.metadata);
            }
            Ok(watcher::Event::Delete(object)) => {
                let uid = object.metadata.uid.as_deref().unwrap_or_default();
                known.remove(uid);
                shared.forget(uid, Some((&*resource, &object.metadata)));
            }
            Ok(watcher::Event::InitDone) => {
                shared.state.lock().unreadable.remove(&kind);
                in_list = false;
                let old = std::mem::replace(&mut known, std::mem::take(&mut fresh));
                for uid in old.into_iter().filter(|uid| !known.contains(uid)) {
                    shared.forget(&uid, None);
                }
                if let Some(listed) = listed.take() {
                    // The receiver may have been dropped.
                    let _ = listed.send(());
                }
            }
            Err(error) => {
                if matches!(&error, watcher::Error::WatchError(status) if status.reason == "StorageReadError")
                {
                    shared.state.lock().unreadable.insert(kind.clone());
                    // Only a new list shows that the kind is readable again.
                    events.set(watcher(api.clone(), config.clone()));
                }
                tracing::debug!(plural = %resource.plural, %error, "metadata watch failed");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        }
        if defines_kinds {
            shared.rediscover.notify_one();
        }
    }
}

/// Feeds the graph with pods.
async fn watch_pods(shared: Arc<Shared>, listed: oneshot::Sender<()>) {
    let resource = Arc::new(ResourceType::of::<Pod>());
    shared.pods.synced().await;
    let mut changes = shared.pods.subscribe();
    while let Some(change) = changes.try_next() {
        shared.apply_change(&resource, &change);
    }
    // The receiver may have been dropped.
    let _ = listed.send(());
    while let Some(change) = changes.next().await {
        shared.apply_change(&resource, &change);
    }
}

async fn run_worker(shared: Arc<Shared>) {
    while let Some(uid) = shared.queue.next().await {
        if shared.process(&uid).await {
            shared.queue.forget(&uid);
        } else {
            shared.queue.add_rate_limited(uid.clone(), BACKOFF_MAX);
        }
        shared.queue.done(&uid);
    }
}

impl Shared {
    fn new(client: kube::Client, pods: Informer<Pod>) -> Self {
        let recorder = Recorder::new(client.clone(), NAME, "");
        Self {
            executor: Executor::new(client.clone(), recorder.clone()),
            recorder,
            client,
            pods,
            queue: Queue::new(),
            state: Mutex::default(),
            rediscover: Notify::new(),
        }
    }

    fn enqueue(&self, uids: Vec<String>) {
        for uid in uids {
            self.queue.add(uid);
        }
    }

    fn apply_change(&self, resource: &Arc<ResourceType>, change: &Delta<Pod>) {
        let meta = &change.object().metadata;
        match change {
            Delta::Added(_) | Delta::Updated { .. } => self.observe(resource, meta),
            Delta::Deleted(_) => {
                self.forget(meta.uid.as_deref().unwrap_or_default(), Some((&**resource, meta)))
            }
        }
    }

    /// Adds or updates an object in the graph.
    fn observe(&self, resource: &Arc<ResourceType>, meta: &ObjectMeta) {
        let Observed { enqueue: affected, cross_namespace } = self.state.lock().graph.observe(resource, meta);
        for (dependent, owner) in cross_namespace {
            let message = plan::invalid_namespace_message(&dependent, &owner);
            self.recorder.event(&dependent, Type::Warning, "OwnerRefInvalidNamespace", &message);
        }
        self.enqueue(affected);
    }

    /// Removes a deleted object from the graph. Without `last_state`, its dependents must confirm its absence
    /// with a live lookup.
    fn forget(&self, uid: &str, last_state: Option<(&ResourceType, &ObjectMeta)>) {
        let mut state = self.state.lock();
        if let Some((resource, meta)) = last_state.filter(|_| state.graph.has_dependents(uid)) {
            state.mark_absent(AbsentOwner {
                api_version: resource.api_version(),
                kind: resource.kind.to_string(),
                name: meta.name.clone().unwrap_or_default(),
                uid: uid.to_owned(),
                namespace: meta.namespace.clone(),
            });
        }
        let affected = state.graph.forget(uid);
        drop(state);
        self.enqueue(affected);
    }

    /// Processes one object. Returns `false` if it must be retried.
    async fn process(&self, uid: &str) -> bool {
        let (unknown, namespace) = {
            let state = self.state.lock();
            // Dependents missing from the graph would keep their owner reference and be collected later.
            let is_complete = state.unreadable.is_empty() && self.pods.has_synced();
            if !is_complete && state.graph.object(uid).is_some_and(|object| object.deleting && object.orphan)
            {
                return false;
            }
            let namespace = state.graph.object(uid).and_then(|object| object.namespace.clone());
            (state.graph.unknown_owners(uid, &state.absent), namespace)
        };
        let mut present = HashSet::new();
        for owner in unknown {
            match self.look_up_owner(&owner, namespace.as_deref()).await {
                Ok(OwnerLookup::Absent(absent)) => self.state.lock().mark_absent(absent),
                Ok(OwnerLookup::Present) => {
                    present.insert(owner.uid);
                }
                // The reference can never resolve, so do not retry.
                Ok(OwnerLookup::InvalidScope) => return true,
                Ok(OwnerLookup::Unserved) => return false,
                Err(error) => {
                    tracing::debug!(owner = %owner.name, %error, "failed to look up owner");
                    return false;
                }
            }
        }
        // An owner not yet in the graph could be deleted without the graph noticing, so retry.
        let knows_owners = present.is_empty();
        let CollectionPlan { plan, enqueue } = {
            let state = self.state.lock();
            let responses = OwnerLookups { absent: &state.absent, present: &present };
            plan::plan(&state.graph, uid, responses)
        };
        self.enqueue(enqueue);
        if plan.actions.is_empty() {
            return knows_owners;
        }
        tracing::debug!(uid, report = ?plan.report, "computed garbage collection plan");
        let outcome = self.executor.apply(plan.actions).await;
        match outcome.failure {
            None => true,
            Some(failure) if is_not_found(&failure) => true,
            Some(failure) => {
                tracing::debug!(error = %failure, reason = %failure.message(), "failed to reconcile, retrying");
                false
            }
        }
    }

    /// Looks an owner up in the API server. The reference's version must be served: an object of another
    /// version is not known to be the same.
    async fn look_up_owner(
        &self,
        owner: &OwnerReference,
        namespace: Option<&str>,
    ) -> Result<OwnerLookup, kube::Error> {
        let (group, version) = owner.api_version.split_once('/').unwrap_or(("", &owner.api_version));
        let key = (group.to_owned(), owner.kind.clone());
        let served = self.state.lock().served.get(&key).cloned();
        let Some(served) = served.filter(|served| served.versions.iter().any(|one| one == version)) else {
            return Ok(OwnerLookup::Unserved);
        };
        let client = self.client.clone();
        let namespace = namespace.filter(|_| served.namespaced);
        let api: Api<OwnershipMetadata> = match namespace {
            Some(namespace) => Api::namespaced_with(client, namespace, &served.resource),
            None if served.namespaced => return Ok(OwnerLookup::InvalidScope),
            None => Api::all_with(client, &served.resource),
        };
        let request = Request::new(api.resource_url()).get_metadata(&owner.name, &GetParams::default());
        match self.client.request::<OwnershipMetadata>(request.map_err(kube::Error::BuildRequest)?).await {
            Ok(found) if found.metadata.uid.as_deref() == Some(owner.uid.as_str()) => {
                Ok(OwnerLookup::Present)
            }
            Ok(_) => Ok(OwnerLookup::Absent(AbsentOwner::of(owner, namespace))),
            Err(error) if is_object_not_found(&error, &owner.name) => {
                Ok(OwnerLookup::Absent(AbsentOwner::of(owner, namespace)))
            }
            Err(error) => Err(error),
        }
    }
}

/// The result of a live owner lookup.
enum OwnerLookup {
    /// The owner exists.
    Present,
    /// The owner does not exist.
    Absent(AbsentOwner),
    /// Its kind is namespaced, and the dependent is not.
    InvalidScope,
    /// Its kind is not served, or not now.
    Unserved,
}

/// Whether this is a 404 for the object itself. A 404 for a kind that was just removed says nothing about the
/// object.
fn is_object_not_found(error: &kube::Error, name: &str) -> bool {
    let kube::Error::Api(status) = error else { return false };
    status.code == 404 && status.details.as_ref().is_some_and(|details| details.name == name)
}

/// Whether the write failed with 404.
fn is_not_found(failure: &coracle_client::driver::Failure) -> bool {
    matches!(&*failure.source, kube::Error::Api(status) if status.code == 404)
}

impl CollectorState {
    fn mark_absent(&mut self, owner: AbsentOwner) {
        if self.absent.len() >= ABSENT_MAX {
            self.absent.clear();
        }
        self.absent.insert(owner);
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::Step::{self, Delete, Put};
    use crate::tests::{Fixture, named, object};

    /// Watches pods and ConfigMaps, without workers.
    fn start_watches(fixture: &Fixture) -> Queue<String> {
        let shared = Arc::new(Shared::new(fixture.client.clone(), fixture.informers.get()));
        let resource = kube::api::ApiResource::erase::<ConfigMap>(&());
        let served = ServedResource { resource, namespaced: true, watchable: true, versions: Vec::new() };
        tokio::spawn(watch_kind(Arc::clone(&shared), served, oneshot::channel().0));
        tokio::spawn(watch_pods(Arc::clone(&shared), oneshot::channel().0));
        shared.queue.clone()
    }

    fn dependent(name: &str, owner_uid: &str) -> Value {
        let owner = json!({ "apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner_uid });
        object(name, json!({ "metadata": { "ownerReferences": [owner] } }))
    }

    #[tokio::test(start_paused = true)]
    async fn orphaning_waits_until_every_kind_is_readable() {
        let fixture = Fixture::new(&[]);
        let shared = Shared::new(fixture.client.clone(), fixture.informers.get());
        shared.pods.synced().await;
        let owner = json!({ "name": "owner", "namespace": "default", "uid": "u",
            "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["orphan"] });
        shared.observe(&Arc::new(ResourceType::of::<ConfigMap>()), &serde_json::from_value(owner).unwrap());
        shared.state.lock().unreadable.insert((String::new(), "Secret".to_owned()));
        assert!(!shared.process("u").await);
        shared.state.lock().unreadable.clear();
        assert!(shared.process("u").await);
    }

    #[tokio::test(start_paused = true)]
    async fn changes_enqueue_owners_and_dependents() {
        let deleting = json!({ "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["orphan"] });
        // The object created by the n-th step gets `uid-n`.
        let steps: [(Step, &[&str]); 9] = [
            (Put("configmaps", named("owner")), &[]),
            (Put("pods", dependent("a", "uid-1")), &[]),
            (Put("pods", dependent("b", "uid-1")), &[]),
            (Put("pods", dependent("c", "unknown")), &["uid-4"]),
            (Put("pods", dependent("c", "unknown")), &[]),
            (Delete("pods", named("c")), &[]),
            (
                Put("configmaps", object("owner", json!({ "metadata": deleting }))),
                &["uid-1", "uid-2", "uid-3"],
            ),
            (Delete("pods", named("a")), &["uid-1"]),
            (Delete("configmaps", named("owner")), &["uid-3"]),
        ];
        let fixture = Fixture::new(&[]);
        fixture.assert_steps(&start_watches(&fixture), steps.into()).await;
    }
}
