//! Watches everything that an App depends on, and builds the snapshots for `plan`.
//!
//! The controller remembers only timers, rejected writes and the latest runs. All are rebuilt after a change of leader.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use coracle_apps_types::{App, GROUP, History, Phase, Release, Run, RunObstacle, Strategy, names};
use coracle_client::driver::{Controller, Driver, PlanOutcome, Queue, SnapshotError};
use coracle_client::{Api, Delta, Informer, Informers, Object, ObjectKey};
use coracle_host_ownership::index::ClaimIndex;
use coracle_objects::action::Plan;
use coracle_objects::autonomy::is_node_away;
use coracle_objects::gateway::nodes::GatewayNode;
use coracle_objects::pod::node_name;
use coracle_objects::storage::claim::volume_of;
use coracle_objects::storage::local_path::node_of;
use coracle_objects::{device, object};
use coracle_util::clock::Clock;
use futures::stream::{BoxStream, StreamExt as _};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, Node, PersistentVolume, PersistentVolumeClaim, ResourceQuota};
use k8s_openapi::api::networking::v1::Ingress;
use kube::api::ListParams;
use parking_lot::Mutex;

use crate::caches::{self, Caches, of_app};
use crate::inputs;
use crate::plan::{self, Capacity, Decision, NodeUsage, Original, Rejection, Routing, Snapshot, Timer};
use crate::run_events::{self, LatestRuns};

/// The rejected writes that are remembered for one App. Older ones are forgotten.
const REJECTIONS_MAX: usize = 32;

pub(crate) struct Apps {
    client: kube::Client,
    caches: Caches,
    clock: Clock,
    /// The result of [`Caches::gateway`], which reads all gateways.
    gateway: Arc<Mutex<Option<GatewayNode>>>,
    route_claims: RouteClaims,
    latest_runs: LatestRuns,
    timers: Mutex<HashMap<ObjectKey, Timer>>,
    rejections: Mutex<HashMap<ObjectKey, Vec<Rejection>>>,
}

/// The latest claims of the Gateway API's objects. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct RouteClaims(Arc<Mutex<Arc<ClaimIndex>>>);

impl RouteClaims {
    /// Records each change, which can take a host from any App or free one.
    pub(crate) async fn follow(
        self,
        mut changes: BoxStream<'static, ClaimIndex>,
        apps: Informer<App>,
        queue: Queue<ObjectKey>,
    ) {
        while let Some(claims) = changes.next().await {
            if *self.latest() != claims {
                *self.0.lock() = Arc::new(claims);
                enqueue_all(apps.list(), &queue);
            }
        }
    }

    fn latest(&self) -> Arc<ClaimIndex> {
        Arc::clone(&self.0.lock())
    }
}

pub(crate) fn driver(
    client: &kube::Client,
    informers: &Informers,
    route_claims: RouteClaims,
    clock: Clock,
) -> Driver<Apps> {
    let caches = Caches::new(informers);
    let gateway = Arc::new(Mutex::new(None));
    let latest_runs = LatestRuns::default();
    let controller = Apps {
        client: client.clone(),
        caches: caches.clone(),
        clock: clock.clone(),
        gateway: Arc::clone(&gateway),
        route_claims,
        latest_runs: latest_runs.clone(),
        timers: Mutex::default(),
        rejections: Mutex::default(),
    };
    let [for_ingresses, for_classes, for_certificates, for_claims, for_nodes, for_volumes] =
        std::array::from_fn(|_| caches.clone());
    let for_apps = caches.clone();
    Driver::new(client.clone(), controller)
        .clock(clock)
        .watch(&caches.apps, move |change, queue| on_app(&for_apps, change, queue))
        .watch(&caches.releases, enqueue_labeled)
        // Of two informers of one kind, the later one observes the controller's writes.
        .watch(&caches.certificates, move |change, queue| enqueue_users(&for_certificates, change, queue))
        .watch(&caches.secrets, enqueue_labeled)
        .watch(&caches.deployments, enqueue_same_name)
        .watch(&caches.replica_sets, enqueue_labeled)
        .watch(&caches.autoscalers, enqueue_same_name)
        .watch(&caches.daemon_sets, enqueue_same_name)
        .watch(&caches.revisions, enqueue_labeled)
        .watch(&caches.cron_jobs, enqueue_labeled)
        .watch(&caches.jobs, enqueue_labeled)
        .watch(&caches.runs, move |change, queue| run_events::on_run(&latest_runs, change, queue))
        .watch(&caches.pods, enqueue_labeled)
        .watch(&caches.services, enqueue_same_name)
        .watch(&caches.endpoint_slices, enqueue_labeled)
        .watch(&caches.ingresses, move |change, queue| on_ingress(&for_ingresses, change, queue))
        .watch(&caches.classes, move |_, queue| enqueue_all(for_classes.apps.list(), queue))
        .watch(&caches.events, enqueue_subject)
        .watch(&caches.claims, move |change, queue| {
            enqueue_labeled(change, queue);
            enqueue_users(&for_claims, change, queue);
        })
        .watch(&caches.pod_rejections, enqueue_subject)
        .watch(&caches.volumes, move |change, queue| on_volume(&for_volumes, change, queue))
        .watch(&caches.nodes, move |change, queue| on_node(&for_nodes, &gateway, change, queue))
}

fn enqueue_same_name<K: Object>(change: &Delta<K>, queue: &Queue<ObjectKey>) {
    queue.add(ObjectKey::of(&**change.object()));
}

fn enqueue_labeled<K: Object>(change: &Delta<K>, queue: &Queue<ObjectKey>) {
    let versions = change.old().into_iter().chain([change.object()]);
    versions.filter_map(|object| caches::app_of(&**object)).for_each(|key| queue.add(key));
}

fn enqueue_subject(change: &Delta<Event>, queue: &Queue<ObjectKey>) {
    caches::app_of_event(change.object()).into_iter().for_each(|key| queue.add(key));
}

fn enqueue_users<K: Object>(caches: &Caches, change: &Delta<K>, queue: &Queue<ObjectKey>) {
    enqueue_all(caches.apps_using(&ObjectKey::of(&**change.object())), queue);
}

fn enqueue_all(apps: Vec<Arc<App>>, queue: &Queue<ObjectKey>) {
    apps.iter().for_each(|app| queue.add(ObjectKey::of(&**app)));
}

/// Enqueues the previews of the App with this key.
fn enqueue_previews(caches: &Caches, original: &ObjectKey, queue: &Queue<ObjectKey>) {
    let mut previews = caches.previews(&original.namespace);
    previews.retain(|app| names::original_of(object::name(&app.metadata)) == Some(original.name.as_str()));
    enqueue_all(previews, queue);
}

/// Previews follow the settings of their original.
fn on_app(caches: &Caches, change: &Delta<App>, queue: &Queue<ObjectKey>) {
    if run_events::changes_only_last_run(change) {
        return;
    }
    enqueue_same_name(change, queue);
    if !matches!(change, Delta::Updated { old, new } if old.spec == new.spec) {
        enqueue_previews(caches, &ObjectKey::of(&**change.object()), queue);
    }
}

/// An Ingress can protect the original of a preview. One that is deleted or changed can free a host.
fn on_ingress(caches: &Caches, change: &Delta<Ingress>, queue: &Queue<ObjectKey>) {
    enqueue_same_name(change, queue);
    enqueue_labeled(change, queue);
    let key = ObjectKey::of(&**change.object());
    if is_from_user(change.object()) {
        enqueue_all(caches.previews(&key.namespace), queue);
    } else {
        enqueue_previews(caches, &key, queue);
    }

    let may_free_hosts = match change {
        Delta::Updated { old, new } => {
            old.spec != new.spec || old.metadata.annotations != new.metadata.annotations
        }
        Delta::Deleted(_) => true,
        Delta::Added(_) => false,
    };
    if may_free_hosts {
        enqueue_all(caches.conflicted_apps(), queue);
    }
}

fn is_from_user(ingress: &Ingress) -> bool {
    object::controller_of(&ingress.metadata).is_none_or(|owner| !owner.api_version.starts_with(GROUP))
}

/// A restore also waits for changes to the volume that it replaces, which has no label of the App.
fn on_volume(caches: &Caches, change: &Delta<PersistentVolume>, queue: &Queue<ObjectKey>) {
    let claim = change.object().spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    if let Some((namespace, name)) =
        claim.and_then(|claim| claim.namespace.as_deref().zip(claim.name.as_deref()))
    {
        enqueue_all(caches.apps_using(&ObjectKey::new(namespace, name)), queue);
    }
    let versions = change.old().into_iter().chain([change.object()]);
    versions.filter_map(|volume| caches::app_of_volume(volume)).for_each(|key| queue.add(key));
}

/// URLs depend on the first gateway, and releases wait for devices.
fn on_node(
    caches: &Caches,
    gateway: &Mutex<Option<GatewayNode>>,
    change: &Delta<Node>,
    queue: &Queue<ObjectKey>,
) {
    if let Delta::Updated { old, new } = change {
        if is_node_away(old) != is_node_away(new) {
            enqueue_all(caches.unsettled_apps(), queue);
        }
        if GatewayNode::of(old) != GatewayNode::of(new) {
            // They may be waiting for a gateway that has now failed to open its ports.
            enqueue_all(caches.conflicted_apps(), queue);
        }
        if caches::usable_gateway(old) == caches::usable_gateway(new) {
            return;
        }
    }
    let first = caches.gateway();
    if std::mem::replace(&mut *gateway.lock(), first.clone()) != first {
        enqueue_all(caches.apps.list(), queue);
    }
}

impl Controller for Apps {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        crate::NAME
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(app) = self.caches.apps.get_key(key) else {
            self.timers.lock().remove(key);
            self.rejections.lock().remove(key);
            self.latest_runs.remove(key);
            return Ok(None);
        };
        let mut snapshot = self.read_caches(key, app);
        snapshot.runs = self.read_runs(key, &snapshot).await?;
        if let Some(set) = &snapshot.daemon_set {
            snapshot.pod_rejections = self.caches.pod_rejections(&set.metadata);
        }
        snapshot.lacks_nodes = snapshot.history.latest().is_some_and(|latest| self.lacks_nodes(latest));
        if plan::needs_release(&snapshot.app, &snapshot.history) {
            snapshot.inputs = Some(inputs::read(&self.client, &snapshot.app, &snapshot.history).await?);
        }
        if lacks_room(&snapshot) {
            snapshot.capacity = Some(self.read_capacity(key, &snapshot).await?);
        }
        // Most pods pass their health check at once, and need no explanation.
        if let Some(Timer { pod: Some(pod), since, .. }) = &snapshot.timer
            && object::after(*since, 1) <= self.clock.now()
        {
            snapshot.probe_failure = self.read_probe_failure(key, pod).await?;
        }
        Ok(Some(snapshot))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        let Decision { plan, timer } = plan::plan(snapshot, now);
        let key = ObjectKey::of(&*snapshot.app);
        match timer {
            Some(timer) => self.timers.lock().insert(key, timer),
            None => self.timers.lock().remove(&key),
        };
        plan
    }

    fn on_outcome(&self, key: &ObjectKey, outcome: &PlanOutcome) {
        let mut rejections = self.rejections.lock();
        let Some(failure) = &outcome.failure else {
            rejections.remove(key);
            return;
        };
        let is_rejection =
            matches!(&*failure.source, kube::Error::Api(status) if status.code < 500 && status.code != 429);
        if !is_rejection || failure.is_conflict() {
            return;
        }
        let message = format!("{failure}: {}", failure.message());
        let known = rejections.entry(key.clone()).or_default();
        known.retain(|one| one.kind != failure.kind || one.name != failure.name);
        known.push(Rejection { kind: failure.kind.clone(), name: failure.name.clone(), message });
        if known.len() > REJECTIONS_MAX {
            known.remove(0);
        }
    }
}

impl Apps {
    fn read_caches(&self, key: &ObjectKey, app: Arc<App>) -> Snapshot {
        let caches = &self.caches;
        let uid = object::uid(&app.metadata);
        let (releases, stale_releases) =
            of_app(&caches.releases, key).into_iter().partition(|one| one.belongs_to(uid));
        let history = History::new(releases, uid);

        let mut volumes = of_app(&caches.volumes, key);
        let claims = self.claims(key, &history, &volumes);
        let restored = app.status.restore.as_ref().map(|restore| restore.volume.as_str());
        let bound = claims.iter().map(|claim| volume_of(claim));
        volumes.extend(bound.chain(restored).filter_map(|name| caches.volumes.get(None, name)));

        Snapshot {
            is_data_offline: history.latest().is_some_and(|latest| self.is_data_offline(latest, &claims)),
            history,
            stale_releases,
            secrets: of_app(&caches.secrets, key),
            deployment: caches.deployments.get_key(key),
            replica_sets: of_app(&caches.replica_sets, key),
            autoscaler: caches.autoscalers.get_key(key),
            daemon_set: caches.daemon_sets.get_key(key),
            revisions: of_app(&caches.revisions, key),
            cron_jobs: of_app(&caches.cron_jobs, key),
            jobs: of_app(&caches.jobs, key),
            latest_run: self.latest_runs.get(key),
            pods: of_app(&caches.pods, key),
            service: caches.services.get_key(key),
            endpoint_slices: of_app(&caches.endpoint_slices, key),
            ingress: caches.ingresses.get_key(key),
            labeled_ingresses: of_app(&caches.ingresses, key),
            routing: self.routing(key, &app),
            original: self.original(key),
            claims,
            volumes,
            rejections: self.rejections.lock().get(key).cloned().unwrap_or_default(),
            timer: self.timers.lock().get(key).cloned(),
            app,
            ..Snapshot::default()
        }
    }

    /// Reads the unfinished Runs, and those that a plan looks up by name.
    async fn read_runs(&self, key: &ObjectKey, snapshot: &Snapshot) -> Result<Vec<Arc<Run>>, SnapshotError> {
        let named = plan::named_runs(snapshot);
        let mut runs = self.caches.unfinished_runs(key);
        runs.retain(|run| named.iter().all(|wanted| wanted.name != object::name(&run.metadata)));

        for wanted in &named {
            let name = wanted.name.as_str();
            if let Some(run) = self.caches.runs.get(key.namespace(), name) {
                runs.push(run);
            } else if wanted.is_expected {
                // The plan takes a missing Run for a deleted one, and the cache can lag behind that of its owner.
                let found = Api::<Run>::namespaced(self.client.clone(), &key.namespace).get_opt(name).await;
                let found = found.map_err(|error| SnapshotError::read(format!("Run {name}"), error))?;
                runs.extend(found.map(Arc::new));
            }
        }
        Ok(runs)
    }

    fn original(&self, preview: &ObjectKey) -> Option<Original> {
        let caches = &self.caches;
        let name = names::original_of(&preview.name)?;
        let key = ObjectKey::new(preview.namespace.as_str(), name);
        let app = caches.apps.get_key(&key);
        let hosts = app.as_ref().map(|app| plan::candidate_hosts(app, &self.routing(&key, app)));
        let hosts = hosts.unwrap_or_default();

        let mut other_ingresses = caches.overlapping_ingresses(&hosts);
        other_ingresses.retain(|ingress| {
            ingress.metadata.namespace.as_deref() == key.namespace() && is_from_user(ingress)
        });
        Some(Original {
            name: name.to_owned(),
            app,
            ingress: caches.ingresses.get_key(&key),
            secrets: of_app(&caches.secrets, &key),
            hosts,
            other_ingresses,
        })
    }

    fn claims(
        &self,
        key: &ObjectKey,
        history: &History,
        restores: &[Arc<PersistentVolume>],
    ) -> Vec<Arc<PersistentVolumeClaim>> {
        let mut claims = BTreeSet::from([names::claim(&key.name)]);
        claims.extend(
            [history.latest(), history.serving()].into_iter().flatten().filter_map(Release::data_claim),
        );
        claims.extend(
            restores.iter().filter_map(|volume| volume.spec.as_ref()?.claim_ref.as_ref()?.name.clone()),
        );
        claims.iter().filter_map(|name| self.caches.claims.get(key.namespace(), name)).collect()
    }

    fn lacks_nodes(&self, release: &Release) -> bool {
        let selector = &release.spec.template.each_node;
        let namespace = release.metadata.namespace.as_deref().unwrap_or_default();
        let matches = |node: &Arc<Node>| {
            selector.iter().all(|(key, value)| object::label(&node.metadata, key) == Some(value))
                && device::exclusion(node, namespace, release.spec.template.allows_devices()).is_none()
        };
        release.status.phase == Phase::Pending
            && !selector.is_empty()
            && !self.caches.nodes.list().iter().any(matches)
    }

    /// Whether the claim that decides where a release runs is on an offline device.
    fn is_data_offline(&self, release: &Release, claims: &[Arc<PersistentVolumeClaim>]) -> bool {
        let anchor = release.has_node_local_data().then(|| names::claim(&release.spec.app));
        let name = release.data_claim().or(anchor);
        let claim = claims.iter().find(|claim| claim.metadata.name == name);
        let volume = claim.and_then(|claim| self.caches.volumes.get(None, volume_of(claim)));
        let node = volume.and_then(|volume| self.caches.nodes.get(None, node_of(&volume)?));
        node.is_some_and(|node| is_node_away(&node))
    }

    fn routing(&self, key: &ObjectKey, app: &App) -> Routing {
        let caches = &self.caches;
        // The first plans can run before the nodes' event handler has.
        let gateway = self.gateway.lock().clone().or_else(|| caches.gateway());
        let mut routing = Routing { gateway, classes: caches.classes.list(), ..Routing::default() };
        if routing.gateway.is_none() {
            // The gateway may have opened its ports since it was looked up.
            routing.dormant_gateway = caches.dormant_gateway().or_else(|| Some(caches.gateway()?.address));
        }
        let hosts = plan::candidate_hosts(app, &routing);
        routing.ingresses = caches.overlapping_ingresses(&hosts);
        routing.route_claims = self.route_claims.latest();
        if plan::issuer(app, &routing).is_some() {
            let secrets = hosts.iter().map(|host| plan::certificate_secret(app, host));
            routing.certificates =
                secrets.filter_map(|name| caches.certificates.get(key.namespace(), &name)).collect();
            routing.events = of_app(&caches.events, key);
        }
        routing
    }

    /// This reads all pods, but only while a trial pod lacks room.
    async fn read_capacity(&self, key: &ObjectKey, snapshot: &Snapshot) -> Result<Capacity, SnapshotError> {
        let quotas = Api::<ResourceQuota>::namespaced(self.client.clone(), &key.namespace);
        let quotas = quotas.list(&ListParams::default()).await;
        let quotas = quotas.map_err(|error| SnapshotError::read("ResourceQuotas", error))?.items;

        let running: Vec<_> =
            self.caches.pods.list().into_iter().filter(|pod| !object::is_finished(pod)).collect();
        let names: BTreeSet<&str> = snapshot.pods.iter().filter_map(|pod| node_name(pod)).collect();
        let usage = |name: &str| {
            let pods = running.iter().filter(|pod| node_name(pod) == Some(name)).cloned().collect();
            Some(NodeUsage { node: self.caches.nodes.get(None, name)?, pods })
        };
        Ok(Capacity { nodes: names.into_iter().filter_map(usage).collect(), quotas })
    }

    /// The result of a probe is only in the pod's events.
    async fn read_probe_failure(&self, key: &ObjectKey, pod: &str) -> Result<Option<String>, SnapshotError> {
        let selection = ListParams::default().fields(&format!("involvedObject.name={pod},reason=Unhealthy"));
        let events = Api::<Event>::namespaced(self.client.clone(), &key.namespace).list(&selection).await;
        let events =
            events.map_err(|error| SnapshotError::read(format!("the events of pod {pod}"), error))?;
        let latest = events
            .into_iter()
            .max_by_key(|event| (event.last_timestamp.clone(), event.metadata.name.clone()));
        Ok(latest.and_then(|event| event.message))
    }
}

/// Whether the pod of a trial or a release command was rejected or cannot be scheduled, and the release has not tried to
/// make room yet.
fn lacks_room(snapshot: &Snapshot) -> bool {
    let Some(release) = snapshot.history.latest() else { return false };
    let is_starting = matches!(release.status.phase, Phase::ReleaseCommand | Phase::Trial);
    if !is_starting || release.status.strategy != Strategy::Surge {
        return false;
    }

    let mut pods =
        snapshot.pods.iter().filter(|pod| names::release_of(&pod.metadata) == Some(release.spec.number));
    let is_unschedulable = pods.any(|pod| {
        object::pod_condition(pod, "PodScheduled").is_some_and(|condition| condition.status == "False")
    });
    let is_rejected = match release.status.phase {
        Phase::ReleaseCommand => snapshot.runs.iter().any(|run| {
            run.spec.release == Some(release.spec.number)
                && matches!(run.status.obstacle, Some(RunObstacle::Rejected | RunObstacle::Unschedulable))
        }),
        _ => {
            let name = names::trial_pod(&release.spec.app, release.spec.number);
            snapshot.rejections.iter().any(|rejection| rejection.name == name)
        }
    };
    is_unschedulable || is_rejected
}
