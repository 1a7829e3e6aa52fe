//! The informers that snapshots are read from. The cost of a lookup does not depend on the number of Apps.

use std::net::IpAddr;
use std::sync::Arc;

use coracle_apps_types::names::{self, APP_LABEL, restore};
use coracle_apps_types::{App, ConditionStatus, Release, Run};
use coracle_client::{Informer, Informers, Object, ObjectKey};
use coracle_host_ownership::index;
use coracle_objects::device::is_device;
use coracle_objects::gateway::INGRESS_PORTS;
use coracle_objects::gateway::nodes::GatewayNode;
use coracle_objects::object;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{
    Event, Node, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The index of objects by the App that they belong to, as `NAMESPACE/NAME`.
const BY_APP: &str = "app";
/// The index of unfinished Runs by their App, with the same keys.
const BY_APP_UNFINISHED: &str = "app-unfinished";
/// The index of events by the UID of the object that they concern.
const BY_SUBJECT: &str = "app-subject";
/// The index of nodes with a usable gateway, in the two buckets below.
const BY_GATEWAY: &str = "app-gateway";
const ORDINARY: &str = "ordinary";
const DEVICE: &str = "device";
/// The index of Apps by what they wait for or use outside their own objects. Its keys are built below.
const BY_INTEREST: &str = "interest";
const CONFLICTED: &str = "conflicted";
const UNSETTLED: &str = "unsettled";

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Caches {
    pub(crate) apps: Informer<App>,
    pub(crate) releases: Informer<Release>,
    pub(crate) secrets: Informer<Secret>,
    pub(crate) deployments: Informer<Deployment>,
    pub(crate) replica_sets: Informer<ReplicaSet>,
    pub(crate) autoscalers: Informer<HorizontalPodAutoscaler>,
    pub(crate) daemon_sets: Informer<DaemonSet>,
    pub(crate) revisions: Informer<ControllerRevision>,
    pub(crate) cron_jobs: Informer<CronJob>,
    pub(crate) jobs: Informer<Job>,
    pub(crate) runs: Informer<Run>,
    pub(crate) pods: Informer<Pod>,
    pub(crate) services: Informer<Service>,
    pub(crate) endpoint_slices: Informer<EndpointSlice>,
    pub(crate) ingresses: Informer<Ingress>,
    pub(crate) classes: Informer<IngressClass>,
    pub(crate) certificates: Informer<Secret>,
    pub(crate) events: Informer<Event>,
    pub(crate) pod_rejections: Informer<Event>,
    pub(crate) claims: Informer<PersistentVolumeClaim>,
    pub(crate) volumes: Informer<PersistentVolume>,
    pub(crate) nodes: Informer<Node>,
}

impl Caches {
    pub(crate) fn new(informers: &Informers) -> Self {
        let caches = Self {
            apps: informers.get(),
            releases: by_label(informers.get()),
            secrets: by_label(informers.get_filtered(Some(APP_LABEL), None)),
            deployments: informers.get(),
            replica_sets: by_label(informers.get()),
            autoscalers: informers.get(),
            daemon_sets: informers.get(),
            revisions: by_label(informers.get()),
            cron_jobs: by_label(informers.get()),
            jobs: by_label(informers.get()),
            runs: informers.get(),
            pods: by_label(informers.get()),
            services: informers.get(),
            // An EndpointSlice has the labels of its Service.
            endpoint_slices: by_label(informers.get()),
            ingresses: by_label(informers.get()),
            classes: informers.get(),
            certificates: informers.get_filtered(None, Some("type=kubernetes.io/tls")),
            events: informers.get_filtered(None, Some("involvedObject.kind=Ingress,type=Warning")),
            pod_rejections: informers.get_filtered(None, Some("reason=FailedCreate")),
            claims: informers.get(),
            volumes: informers.get(),
            nodes: informers.get(),
        };
        caches
            .events
            .add_index(BY_APP, |event| Vec::from_iter(app_of_event(event).map(|key| key.to_string())));
        caches
            .volumes
            .add_index(BY_APP, |volume| Vec::from_iter(app_of_volume(volume).map(|key| key.to_string())));
        caches
            .pod_rejections
            .add_index(BY_SUBJECT, |event| Vec::from_iter(event.involved_object.uid.clone()));
        caches.runs.add_index(BY_APP_UNFINISHED, |run| {
            if run.is_finished() {
                return Vec::new();
            }
            Vec::from_iter(app_of_run(run).map(|key| key.to_string()))
        });
        caches.ingresses.add_index(index::BY_HOST, index::keys);
        caches.nodes.add_index(BY_GATEWAY, |node| {
            let bucket = if is_device(node) { DEVICE } else { ORDINARY };
            Vec::from_iter(usable_gateway(node).map(|_| bucket.to_owned()))
        });
        caches.apps.add_index(BY_INTEREST, interests);
        caches
    }

    /// The first gateway by name. One on a device, which may be offline at any time, is the last resort.
    pub(crate) fn gateway(&self) -> Option<GatewayNode> {
        let mut buckets = [ORDINARY, DEVICE].into_iter();
        buckets.find_map(|bucket| usable_gateway(self.nodes.by_index(BY_GATEWAY, bucket).first()?))
    }

    /// The address of a running gateway that has not tried to open its HTTP port, preferably not on a device. This
    /// reads all nodes.
    pub(crate) fn dormant_gateway(&self) -> Option<IpAddr> {
        let mut nodes = self.nodes.list();
        nodes.sort_by_key(|node| is_device(node));
        let mut gateways = nodes.iter().filter_map(|node| GatewayNode::of(node));
        gateways
            .find(|gateway| !gateway.ports.node.contains_key(&INGRESS_PORTS[0]))
            .map(|gateway| gateway.address)
    }

    /// The Ingresses that decide who may serve these hosts.
    pub(crate) fn overlapping_ingresses(&self, hosts: &[String]) -> Vec<Arc<Ingress>> {
        self.ingresses.by_index_keys(index::BY_HOST, &index::owner_keys(hosts))
    }

    /// The `FailedCreate` events of a controller of pods.
    pub(crate) fn pod_rejections(&self, owner: &ObjectMeta) -> Vec<Arc<Event>> {
        self.pod_rejections.by_index(BY_SUBJECT, object::uid(owner))
    }

    /// The unfinished Runs of the Apps with this name.
    pub(crate) fn unfinished_runs(&self, app: &ObjectKey) -> Vec<Arc<Run>> {
        self.runs.by_index(BY_APP_UNFINISHED, &app.to_string())
    }

    /// The Apps that lack one of their hosts.
    pub(crate) fn conflicted_apps(&self) -> Vec<Arc<App>> {
        self.apps.by_index(BY_INTEREST, CONFLICTED)
    }

    /// The Apps whose release is in progress.
    pub(crate) fn unsettled_apps(&self) -> Vec<Arc<App>> {
        self.apps.by_index(BY_INTEREST, UNSETTLED)
    }

    /// The previews in a namespace.
    pub(crate) fn previews(&self, namespace: &str) -> Vec<Arc<App>> {
        self.apps.by_index(BY_INTEREST, &previews_key(namespace))
    }

    /// The Apps whose status names this claim or certificate.
    pub(crate) fn apps_using(&self, key: &ObjectKey) -> Vec<Arc<App>> {
        self.apps.by_index(BY_INTEREST, &key.to_string())
    }
}

/// The objects of an App, from an informer that [`Caches::new`] has indexed.
pub(crate) fn of_app<K: Object>(informer: &Informer<K>, app: &ObjectKey) -> Vec<Arc<K>> {
    informer.by_index(BY_APP, &app.to_string())
}

/// The App that an object's label names.
pub(crate) fn app_of<K: Object>(object: &K) -> Option<ObjectKey> {
    let metadata = object.meta();
    Some(ObjectKey::new(metadata.namespace.as_deref()?, object::label(metadata, APP_LABEL)?))
}

/// The App of a Run, unless it runs a module.
pub(crate) fn app_of_run(run: &Run) -> Option<ObjectKey> {
    let app = run.spec.app.as_deref()?;
    Some(ObjectKey::new(run.metadata.namespace.as_deref()?, app))
}

/// The key of the object that an event concerns. An App's Ingress and DaemonSet have the App's name.
pub(crate) fn app_of_event(event: &Event) -> Option<ObjectKey> {
    Some(ObjectKey::new(event.metadata.namespace.as_deref()?, event.involved_object.name.as_deref()?))
}

/// The App that a volume is being restored for.
pub(crate) fn app_of_volume(volume: &PersistentVolume) -> Option<ObjectKey> {
    object::label(&volume.metadata, restore::STATE)?;
    let namespace = volume.spec.as_ref()?.claim_ref.as_ref()?.namespace.as_deref()?;
    Some(ObjectKey::new(namespace, object::label(&volume.metadata, APP_LABEL)?))
}

/// A gateway that has opened its HTTP and HTTPS ports.
pub(crate) fn usable_gateway(node: &Node) -> Option<GatewayNode> {
    let is_open = |gateway: &GatewayNode, port| gateway.ports.node.get(port).is_some_and(Option::is_some);
    GatewayNode::of(node).filter(|gateway| INGRESS_PORTS.iter().all(|port| is_open(gateway, port)))
}

fn by_label<K: Object>(informer: Informer<K>) -> Informer<K> {
    informer.add_index(BY_APP, |object: &K| Vec::from_iter(app_of(object).map(|key| key.to_string())));
    informer
}

fn interests(app: &App) -> Vec<String> {
    let status = &app.status;
    let namespace = app.metadata.namespace.as_deref().unwrap_or_default();
    let certificates = status.hosts.iter().filter_map(|host| host.secret_name.as_ref());
    let mut keys: Vec<String> =
        certificates.chain(&status.volume_claim).map(|name| format!("{namespace}/{name}")).collect();
    if status.hosts.iter().any(|host| !host.is_routed()) {
        keys.push(CONFLICTED.to_owned());
    }
    if status.released() == ConditionStatus::Unknown {
        keys.push(UNSETTLED.to_owned());
    }
    if names::original_of(object::name(&app.metadata)).is_some() {
        keys.push(previews_key(namespace));
    }
    keys
}

fn previews_key(namespace: &str) -> String {
    format!("previews in {namespace}")
}
