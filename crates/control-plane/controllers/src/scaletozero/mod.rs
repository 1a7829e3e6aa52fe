//! Scale to zero: watches workloads of every kind with a scale subresource, Services, pods, autoscalers, and the Leases in
//! which nodes report load.
//!
//! From a report to its workload every step is a look-up in an index, so waking takes the same time whatever the number
//! of workloads. One at zero has no timer and no state here.

mod custom;
pub(crate) mod plan;
mod workloads;

use std::collections::HashMap;
use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, Queue, SnapshotError};
use coracle_client::{Delta, Informer, Informers, Object, ObjectKey};
use coracle_network_client::load_reports::lease::{REPORT_NAMESPACE, decode_load};
use coracle_objects::action::{Plan, ResourceType, TargetObject};
use coracle_objects::autonomy::is_autonomous;
use coracle_objects::pod::node_name;
use coracle_objects::well_known::ACTIVATION;
use coracle_objects::{device, object};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, Service};
use parking_lot::Mutex;

use self::custom::CustomKinds;
pub(crate) use self::custom::Definition;
use self::plan::{
    History, ServiceSnapshot, Workload, WorkloadPlan, WorkloadSnapshot, blocked_reason, can_activate,
};
use self::workloads::{Key, Workloads};
use crate::{load_reports, owners, selectors};

pub(crate) const NAME: &str = "scale-to-zero-controller";

/// The index of autoscalers by what they scale.
const BY_TARGET: &str = "target";
/// The indexes, each with one bucket of the same name, of autonomous nodes and of Services that scale to zero.
const AUTONOMOUS: &str = "scale-to-zero-autonomous";
const ACTIVATED: &str = "scale-to-zero-activated";

pub(crate) struct ScaleToZero {
    workloads: Workloads,
    custom: Arc<CustomKinds>,
    sets: Informer<ReplicaSet>,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    autoscalers: Informer<HorizontalPodAutoscaler>,
    reports: Informer<Lease>,
    histories: Mutex<HashMap<TargetObject, History>>,
    /// Each report's resourceVersion and when it was first seen.
    renewals: Mutex<HashMap<String, (Option<String>, Timestamp)>>,
}

pub(crate) enum Snapshot {
    Workload(Box<WorkloadSnapshot>),
    Service(ServiceSnapshot),
    Report(Arc<Lease>),
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<ScaleToZero> {
    let services = informers.get::<Service>();
    let sets = informers.get();
    let pods = informers.get();
    let autoscalers = informers.get::<HorizontalPodAutoscaler>();
    let reports = load_reports::informer(informers);
    let nodes = informers.get::<Node>();
    let claims = informers.get::<PersistentVolumeClaim>();
    let volumes = informers.get::<PersistentVolume>();
    nodes.add_index(AUTONOMOUS, |node| Vec::from_iter(is_autonomous(node).then(|| AUTONOMOUS.to_owned())));
    services.add_index(ACTIVATED, |service| {
        Vec::from_iter(has_activation(service).then(|| ACTIVATED.to_owned()))
    });
    selectors::index_by_selector(&services);
    selectors::index_by_label(&pods);
    owners::index_by_controller(&sets);
    owners::index_by_controller(&pods);
    autoscalers.add_index(BY_TARGET, |autoscaler| {
        let namespace = autoscaler.metadata.namespace.as_deref();
        let target = &autoscaler.spec.scale_target_ref;
        vec![target_bucket(namespace, &target.kind, &target.name)]
    });
    let workloads = Workloads::new(services.clone());
    let definitions = informers.get::<Definition>();
    let custom = Arc::new(CustomKinds::new(client.clone(), definitions.clone(), workloads.clone()));
    let controller = ScaleToZero {
        workloads: workloads.clone(),
        custom: Arc::clone(&custom),
        sets,
        pods: pods.clone(),
        nodes: nodes.clone(),
        claims: claims.clone(),
        volumes: volumes.clone(),
        autoscalers: autoscalers.clone(),
        reports: reports.clone(),
        histories: Mutex::default(),
        renewals: Mutex::default(),
    };
    let mut driver = Driver::new(client.clone(), controller);
    driver = watch_kind(driver, informers, &workloads, Workload::from_deployment);
    driver = watch_kind(driver, informers, &workloads, Workload::from_stateful_set);
    driver = watch_kind(driver, informers, &workloads, Workload::from_replica_set);
    driver = watch_kind(driver, informers, &workloads, Workload::from_replication_controller);
    let [of_services, of_pods, of_reports, of_autoscalers, of_nodes, of_claims] =
        std::array::from_fn(|_| workloads.clone());
    let [all_nodes, pod_nodes, claim_nodes] = std::array::from_fn(|_| nodes.clone());
    driver
        .watch(&services, move |change, queue| on_service(&of_services, change, queue))
        .watch(&pods, move |change, queue| on_pod(&of_pods, &pod_nodes, change, queue))
        .watch(&nodes, move |change, queue| on_node(&of_nodes, &all_nodes, change, queue))
        .watch(&claims, move |change, queue| on_claim(&of_claims, &claim_nodes, change, queue))
        .depends_on(&volumes)
        .watch(&reports, move |change, queue| on_report(&of_reports, change, queue))
        .watch(&autoscalers, move |change, queue| on_autoscaler(&of_autoscalers, change, queue))
        .watch(&definitions, move |change, queue| custom.on_definition(change, queue))
}

/// Watches a built-in workload kind.
fn watch_kind<K: Object<DynamicType = ()> + k8s_openapi::Resource>(
    driver: Driver<ScaleToZero>,
    informers: &Informers,
    workloads: &Workloads,
    read: fn(&K) -> Option<Workload>,
) -> Driver<ScaleToZero> {
    let informer = informers.get::<K>();
    driver.watch(&informer, workloads.add_kind(ResourceType::of::<K>(), &informer, read))
}

fn target_bucket(namespace: Option<&str>, kind: &str, name: &str) -> String {
    format!("{}/{kind}/{name}", namespace.unwrap_or_default())
}

fn has_activation(service: &Service) -> bool {
    object::annotation(&service.metadata, ACTIVATION).is_some()
}

fn on_service(workloads: &Workloads, change: &Delta<Service>, queue: &Queue<Key>) {
    let mut matters = has_activation(change.object());
    for service in change.old().into_iter().chain([change.object()]) {
        for workload in workloads.selected_by(service) {
            queue.add(Key::Workload(workload.target));
            matters = true;
        }
    }
    if matters {
        queue.add(Key::Service(ObjectKey::of(&**change.object())));
    }
}

/// A pod's state affects the reason in its Services' activation annotations. On an autonomous node, it also keeps
/// its workload from scaling to zero.
fn on_pod(workloads: &Workloads, nodes: &Informer<Node>, change: &Delta<Pod>, queue: &Queue<Key>) {
    let state = |pod: &Pod| (object::is_active(pod), object::is_ready(pod), blocked_reason(pod));
    if matches!(change, Delta::Updated { old, new } if state(old) == state(new)) {
        return;
    }
    let meta = &change.object().metadata;
    let (Some(namespace), Some(labels)) = (&meta.namespace, &meta.labels) else { return };
    for service in selectors::services_selecting(workloads.services(), namespace, labels) {
        if has_activation(&service) {
            queue.add(Key::Service(ObjectKey::of(&*service)));
            if has_autonomous_node(nodes, change.object()) {
                enqueue_selected(workloads, &service, queue);
            }
        }
    }
}

/// Labels, taints and served namespaces determine which workloads depend on autonomous nodes.
fn on_node(workloads: &Workloads, nodes: &Informer<Node>, change: &Delta<Node>, queue: &Queue<Key>) {
    let is_unchanged = match change {
        Delta::Updated { old, new } => {
            old.metadata.labels == new.metadata.labels
                && old.spec == new.spec
                && object::annotation(&old.metadata, device::NAMESPACES)
                    == object::annotation(&new.metadata, device::NAMESPACES)
        }
        _ => false,
    };
    let was_autonomous = change.old().is_some_and(|old| is_autonomous(old));
    if !is_unchanged && (was_autonomous || nodes.bucket_len(AUTONOMOUS, AUTONOMOUS) > 0) {
        for service in workloads.services().by_index(ACTIVATED, ACTIVATED) {
            enqueue_selected(workloads, &service, queue);
        }
    }
}

/// A bound claim can tie a workload to an autonomous node.
fn on_claim(
    workloads: &Workloads,
    nodes: &Informer<Node>,
    change: &Delta<PersistentVolumeClaim>,
    queue: &Queue<Key>,
) {
    if nodes.bucket_len(AUTONOMOUS, AUTONOMOUS) > 0 {
        let namespace = change.object().metadata.namespace.as_deref().unwrap_or_default();
        for service in
            workloads.services().list_in(namespace).iter().filter(|service| has_activation(service))
        {
            enqueue_selected(workloads, service, queue);
        }
    }
}

fn enqueue_selected(workloads: &Workloads, service: &Service, queue: &Queue<Key>) {
    for workload in workloads.selected_by(service) {
        queue.add(Key::Workload(workload.target));
    }
}

fn has_autonomous_node(nodes: &Informer<Node>, pod: &Pod) -> bool {
    node_name(pod).and_then(|name| nodes.get(None, name)).is_some_and(|node| is_autonomous(&node))
}

fn on_report(workloads: &Workloads, change: &Delta<Lease>, queue: &Queue<Key>) {
    let mut changed: HashMap<&str, u32> = change.old().into_iter().flat_map(|old| decode_load(old)).collect();
    if !matches!(change, Delta::Deleted(_)) {
        for (service, concurrency) in decode_load(change.object()) {
            if changed.remove(service) != Some(concurrency) {
                changed.insert(service, concurrency);
            }
        }
    }
    for (namespace, name) in changed.keys().filter_map(|service| service.split_once('/')) {
        let Some(service) = workloads.services().get(Some(namespace), name) else { continue };
        enqueue_selected(workloads, &service, queue);
    }
    queue.add(Key::Report(object::name(&change.object().metadata).to_owned()));
}

fn on_autoscaler(workloads: &Workloads, change: &Delta<HorizontalPodAutoscaler>, queue: &Queue<Key>) {
    for autoscaler in change.old().into_iter().chain([change.object()]) {
        let namespace = autoscaler.metadata.namespace.as_deref();
        let target = &autoscaler.spec.scale_target_ref;
        for workload in workloads.named(&target.kind, namespace, &target.name) {
            queue.add(Key::Workload(workload.target));
        }
    }
}

impl ScaleToZero {
    fn workload_snapshot(&self, target: &TargetObject) -> Option<WorkloadSnapshot> {
        let Some(workload) = self.workloads.get(target) else {
            self.histories.lock().remove(target);
            return None;
        };
        let services = self.workloads.services_of(&workload);
        let loads =
            services.iter().filter(|service| can_activate(service)).map(|service| self.concurrency(service));
        let bucket = target_bucket(target.namespace.as_deref(), &target.resource.kind, &target.name);
        let autoscalers = self.autoscalers.by_index(BY_TARGET, &bucket);
        Some(WorkloadSnapshot {
            is_on_autonomous_node: self.is_on_autonomous_node(&workload),
            workload,
            concurrency: loads.reduce(u64::saturating_add),
            autoscaler_min: autoscalers.first().map(|autoscaler| autoscaler.spec.min_replicas.unwrap_or(1)),
            history: self.histories.lock().get(target).cloned(),
        })
    }

    fn is_on_autonomous_node(&self, workload: &Workload) -> bool {
        if self.nodes.bucket_len(AUTONOMOUS, AUTONOMOUS) == 0 {
            return false;
        }
        self.pods_of(workload)
            .iter()
            .any(|pod| object::is_active(pod) && has_autonomous_node(&self.nodes, pod))
            || plan::fits_only_autonomous_nodes(
                workload.target.namespace.as_deref().unwrap_or_default(),
                workload.constraints.as_deref(),
                &self.volumes_of(workload),
                &self.nodes.list(),
            )
    }

    fn volumes_of(&self, workload: &Workload) -> Vec<Arc<PersistentVolume>> {
        let bound = workload.claims.iter().filter_map(|name| {
            let claim = self.claims.get(workload.target.namespace.as_deref(), name)?;
            self.volumes.get(None, claim.spec.as_ref()?.volume_name.as_deref()?)
        });
        bound.collect()
    }

    /// The sum of all reports about a Service.
    fn concurrency(&self, service: &Service) -> u64 {
        load_reports::concurrency(&self.reports, &ObjectKey::of(service).to_string())
    }

    fn service_snapshot(&self, key: &ObjectKey) -> Option<ServiceSnapshot> {
        let service = self.workloads.services().get_key(key)?;
        let with_pods = |workload| {
            let pods = self.pods_of(&workload);
            (workload, pods)
        };
        let workloads: Vec<_> = self.workloads.selected_by(&service).into_iter().map(with_pods).collect();
        // Its workload may be of a kind that has not been listed yet.
        if workloads.is_empty() && self.custom.defer_until_synced(key) {
            return None;
        }
        Some(ServiceSnapshot { service, workloads })
    }

    /// The pods that a workload manages, itself or through ReplicaSets. Those of a custom resource may have any owners
    /// in between, and are found by their labels.
    fn pods_of(&self, workload: &Workload) -> Vec<Arc<Pod>> {
        if workload.replicas == 0 {
            return Vec::new();
        }
        if !matches!(&*workload.target.resource.group, "" | "apps") {
            let namespace = workload.target.namespace.as_deref().unwrap_or_default();
            return selectors::pods_with_labels(&self.pods, namespace, &workload.pod_labels);
        }
        let sets = owners::controlled_by(&self.sets, &workload.uid);
        let uids = sets.iter().map(|set| object::uid(&set.metadata)).chain([workload.uid.as_str()]);
        uids.flat_map(|uid| owners::controlled_by(&self.pods, uid)).collect()
    }

    fn report_snapshot(&self, name: &str) -> Option<Arc<Lease>> {
        let report = self.reports.get(Some(REPORT_NAMESPACE), name);
        if report.is_none() {
            self.renewals.lock().remove(name);
        }
        report
    }

    /// When the report's current resourceVersion was first seen.
    fn renewed_at(&self, report: &Lease, now: Timestamp) -> Timestamp {
        let version = &report.metadata.resource_version;
        let mut renewals = self.renewals.lock();
        let renewal = renewals.entry(object::name(&report.metadata).to_owned()).or_insert((None, now));
        if renewal.0 != *version {
            *renewal = (version.clone(), now);
        }
        renewal.1
    }
}

impl Controller for ScaleToZero {
    type Key = Key;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    async fn snapshot(&self, key: &Key) -> Result<Option<Snapshot>, SnapshotError> {
        Ok(match key {
            Key::Workload(target) => {
                self.workload_snapshot(target).map(|snapshot| Snapshot::Workload(Box::new(snapshot)))
            }
            Key::Service(key) => self.service_snapshot(key).map(Snapshot::Service),
            Key::Report(name) => self.report_snapshot(name).map(Snapshot::Report),
        })
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        match snapshot {
            Snapshot::Service(snapshot) => plan::plan_service(snapshot),
            Snapshot::Report(report) => plan::plan_report_expiry(report, self.renewed_at(report, now), now),
            Snapshot::Workload(snapshot) => {
                let WorkloadPlan { plan, history } = plan::plan_workload(snapshot, now);
                let target = &snapshot.workload.target;
                match history {
                    Some(history) => self.histories.lock().insert(target.clone(), history),
                    None => self.histories.lock().remove(target),
                };
                plan
            }
        }
    }
}
