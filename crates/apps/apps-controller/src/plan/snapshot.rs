//! The inputs of a plan.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use coracle_apps_types::{App, History, ImageTraits, Phase, Release, Run};
use coracle_host_ownership::index::ClaimIndex;
use coracle_objects::gateway::nodes::GatewayNode;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{
    Event, Node, PersistentVolume, PersistentVolumeClaim, Pod, ResourceQuota, Secret, Service,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

/// The data of a Secret.
pub(crate) type SecretData = BTreeMap<String, ByteString>;

/// An App and the objects with its name or its label, regardless of their owner.
#[derive(Debug, Clone, Default)]
pub(crate) struct Snapshot {
    pub(crate) app: Arc<App>,
    pub(crate) history: History,
    /// The releases of an earlier App with the same name.
    pub(crate) stale_releases: Vec<Arc<Release>>,
    /// What the next release is made of; `None` unless one is needed.
    pub(crate) inputs: Option<Result<Inputs, Problem>>,
    pub(crate) secrets: Vec<Arc<Secret>>,

    pub(crate) deployment: Option<Arc<Deployment>>,
    pub(crate) replica_sets: Vec<Arc<ReplicaSet>>,
    pub(crate) autoscaler: Option<Arc<HorizontalPodAutoscaler>>,
    pub(crate) daemon_set: Option<Arc<DaemonSet>>,
    pub(crate) revisions: Vec<Arc<ControllerRevision>>,
    pub(crate) cron_jobs: Vec<Arc<CronJob>>,
    pub(crate) jobs: Vec<Arc<Job>>,
    /// Its unfinished Runs, and those that [`named_runs`](super::named_runs) lists.
    pub(crate) runs: Vec<Arc<Run>>,
    /// The most recently requested run of a job that is not private. It may have expired.
    pub(crate) latest_run: Option<Arc<Run>>,
    pub(crate) pods: Vec<Arc<Pod>>,

    pub(crate) service: Option<Arc<Service>>,
    pub(crate) endpoint_slices: Vec<Arc<EndpointSlice>>,
    pub(crate) ingress: Option<Arc<Ingress>>,
    /// The Ingresses with its label, which include those that a preview has of its original.
    pub(crate) labeled_ingresses: Vec<Arc<Ingress>>,
    pub(crate) routing: Routing,
    /// `None` unless the App is a preview.
    pub(crate) original: Option<Original>,

    /// The App's own claim, and the others that its releases mount.
    pub(crate) claims: Vec<Arc<PersistentVolumeClaim>>,
    /// The volumes of those claims, and of its restores.
    pub(crate) volumes: Vec<Arc<PersistentVolume>>,
    /// Whether one of those claims is bound to an autonomous node that is offline.
    pub(crate) is_data_offline: bool,

    /// `None` unless a trial pod cannot be created or scheduled.
    pub(crate) capacity: Option<Capacity>,
    /// The result of the last failed probe of the pod that the timer concerns.
    pub(crate) probe_failure: Option<String>,
    /// The `FailedCreate` events of its DaemonSet.
    pub(crate) pod_rejections: Vec<Arc<Event>>,
    /// Whether the latest release has not started, and no node matches its `eachNode`.
    pub(crate) lacks_nodes: bool,
    /// The writes that the API server has rejected, least recent first.
    pub(crate) rejections: Vec<Rejection>,
    pub(crate) timer: Option<Timer>,
}

/// The resolved image and the current contents of the Secrets and ConfigMaps that a spec names.
#[derive(Debug, Clone, Default)]
pub(crate) struct Inputs {
    /// It has a digest, unless it is built in or only a node can resolve its tag.
    pub(crate) image: String,
    pub(crate) traits: ImageTraits,
    pub(crate) variables: SecretData,
    /// The variables from ConfigMaps, before Secrets have overridden them.
    pub(crate) config_maps: SecretData,
    pub(crate) runtime_config: SecretData,
}

/// What decides whether an App may have its hosts, and at which URLs.
#[derive(Debug, Clone, Default)]
pub(crate) struct Routing {
    /// The gateway that URLs refer to.
    pub(crate) gateway: Option<GatewayNode>,
    /// Without such a gateway, the address of one that has not tried to open its ports. It does for the first Ingress.
    pub(crate) dormant_gateway: Option<IpAddr>,
    pub(crate) classes: Vec<Arc<IngressClass>>,
    /// The Ingresses of all namespaces whose hosts overlap with the App's.
    pub(crate) ingresses: Vec<Arc<Ingress>>,
    /// The hosts that Gateways and their routes claim.
    pub(crate) route_claims: Arc<ClaimIndex>,
    pub(crate) certificates: Vec<Arc<Secret>>,
    /// The warnings about the App's Ingress.
    pub(crate) events: Vec<Arc<Event>>,
}

/// What protects the original of a preview.
#[derive(Debug, Clone, Default)]
pub(crate) struct Original {
    pub(crate) name: String,
    /// `None` if it was deleted.
    pub(crate) app: Option<Arc<App>>,
    /// The Ingress with its name, regardless of its owner.
    pub(crate) ingress: Option<Arc<Ingress>>,
    /// The Secrets with its label.
    pub(crate) secrets: Vec<Arc<Secret>>,
    pub(crate) hosts: Vec<String>,
    /// The Ingresses that users have created in its namespace, and whose hosts overlap with those.
    pub(crate) other_ingresses: Vec<Arc<Ingress>>,
}

/// What limits the pods of an App.
#[derive(Debug, Clone, Default)]
pub(crate) struct Capacity {
    /// The nodes of its pods.
    pub(crate) nodes: Vec<NodeUsage>,
    pub(crate) quotas: Vec<ResourceQuota>,
}

/// A node and all pods on it that have not finished.
#[derive(Debug, Clone)]
pub(crate) struct NodeUsage {
    pub(crate) node: Arc<Node>,
    pub(crate) pods: Vec<Arc<Pod>>,
}

/// Why something is not the case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    /// A reason code.
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

/// A write that the API server has rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) message: String,
}

/// Since when a release has been waiting for the same thing.
///
/// It is kept in memory only. A new leader starts it again, because nodes could not report while there was none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Timer {
    pub(crate) release: u32,
    pub(crate) phase: Phase,
    /// The pod whose health check it waits for, if any.
    pub(crate) pod: Option<String>,
    /// The reason code, if it waits for something else.
    pub(crate) reason: Option<&'static str>,
    pub(crate) since: Timestamp,
}

impl Problem {
    pub(crate) fn new(reason: &'static str, message: impl ToString) -> Self {
        Self { reason, message: message.to_string() }
    }
}
