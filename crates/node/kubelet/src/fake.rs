//! Fake nodes: the real kubelet over a simulated runtime, thousands of them in one process.
//!
//! Registration, Lease, admission of pods, pod workers, probes and statuses are those of any node. Whatever needs
//! a machine is left out: mounts, log files, eviction, the node API. A fake node must own no socket, file, thread or
//! watch, and all of them share one client and one queue of events.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coracle_client::Informers;
use coracle_client::events::Recorder;
use coracle_cri::{Channel, Services};
use coracle_objects::object;
use coracle_util::clock::Clock;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Node;
use kube::Client;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::config::{Config, FakeNode};
use crate::fake_runtime::FakeRuntime;
use crate::fake_spec::{FakeSpec, NodeGroup, PODS_MAX};
use crate::image_pulls::ImagePulls;
use crate::informers::NodeInformers;
use crate::node::REPORT_PERIOD;
use crate::plan::stage::Stage;
use crate::service::Service;

/// Maximum number of fake nodes: the number of /24 subnets in `POD_ADDRESSES`.
pub const FAKE_NODES_MAX: u16 = 1 << 14;
/// The directory of every fake node: a path below a file, so that any attempt to create something there fails.
const NOWHERE: &str = "/dev/null/fake";
/// Base of the pod CIDRs: `100.64.0.0/10`, disjoint from those of real nodes.
const POD_ADDRESSES: Ipv4Addr = Ipv4Addr::new(100, 64, 0, 0);
/// First node address: `198.18.0.0/15` is reserved for benchmarks (RFC 2544).
const NODE_ADDRESSES: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
/// Batches of Lease renewals per period. A batch shares its wake-ups and its commit.
const HEARTBEAT_BATCHES: u16 = 40;
/// Consecutive nodes placed in the same batch: their Leases are adjacent in the store and in every cache.
const HEARTBEAT_NEIGHBOURS: u16 = 125;
/// Interval between batches; all batches together span one renewal period.
const HEARTBEAT_STEP: Duration = Duration::from_millis(250);
/// How many pod workers, across all nodes, may be in [`FakeNode::throttle`] at once.
const THROTTLE_PERMITS: usize = 2;

/// Builds the kubelets of a cluster's fake nodes.
pub struct FakeNodes {
    groups: Vec<Arc<NodeGroup>>,
    zones: Vec<String>,
    stages: Arc<[Stage]>,
    template: Config,
    client: Client,
    informers: Informers,
    recorder: Recorder,
    network: Channel,
    started_at: Instant,
    throttle_permits: Arc<Semaphore>,
}

impl FakeNodes {
    /// All fake nodes share `client`, so it needs the permissions of every node. Must be called inside a
    /// tokio runtime.
    #[must_use]
    pub fn new(spec: FakeSpec, client: Client, informers: Informers, clock: Clock) -> Self {
        let nowhere = PathBuf::from(NOWHERE);
        let groups = spec.nodes.into_iter().map(Arc::new);
        Self {
            groups: groups.flat_map(|group| vec![Arc::clone(&group); usize::from(group.weight)]).collect(),
            zones: spec.zones,
            stages: spec.stages.into(),
            recorder: Recorder::new(client.clone(), "kubelet", "").with_clock(clock.clone()),
            template: Config { state_dir: nowhere.clone(), log_dir: nowhere, clock, ..Config::default() },
            client,
            informers,
            network: Channel::Direct(tonic::service::Routes::default()),
            started_at: Instant::now(),
            throttle_permits: Arc::new(Semaphore::new(THROTTLE_PERMITS)),
        }
    }

    /// Sets the Kubernetes release that the nodes report.
    #[must_use]
    pub fn with_version(mut self, version: coracle_api::Version) -> Self {
        self.template.settings.version = version;
        self
    }

    /// The name of the node with this zero-based index.
    #[must_use]
    pub fn name(index: u16) -> String {
        format!("fake-{}", u32::from(index) + 1)
    }

    /// Builds the kubelet of node `index` (below [`FAKE_NODES_MAX`]) over an empty runtime.
    #[must_use]
    pub fn kubelet(&self, index: u16) -> Service {
        let node_name = Self::name(index);
        let at = usize::from(index);
        let group =
            at.checked_rem(self.groups.len()).map_or_else(Arc::default, |at| Arc::clone(&self.groups[at]));
        // The zone advances once per round of groups, so that every group is in every zone.
        let zone =
            (at / self.groups.len().max(1)).checked_rem(self.zones.len()).map(|at| self.zones[at].clone());
        let mut config = Config { pods_max: group.pods.into(), ..self.template.clone() };
        config.settings.labels.extend(zone.map(|zone| ("topology.kubernetes.io/zone".to_owned(), zone)));
        self.build(config, node_name, index, group, None)
    }

    /// Builds a kubelet for a Node that was created through the API. `index` determines the node IP and pod
    /// CIDR. The kubelet keeps the Node's labels, taints and resources, and never creates the Node again.
    #[must_use]
    pub fn adopt(&self, node: Arc<Node>, index: u16) -> Service {
        let node_name = object::name(&node.metadata).to_owned();
        // The scheduler enforces the declared number of pods.
        let config = Config { pods_max: PODS_MAX.into(), ..self.template.clone() };
        self.build(config, node_name, index, Arc::default(), Some(node))
    }

    /// Releases the deleted volumes of all fake nodes, until the informers stop.
    pub fn reclaim_volumes(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            crate::volumes::reclaim_fake(NOWHERE, &self.client, &self.informers).await;
        })
    }

    fn build(
        &self,
        mut config: Config,
        node_name: String,
        index: u16,
        group: Arc<NodeGroup>,
        adopted: Option<Arc<Node>>,
    ) -> Service {
        config.settings.allow_host_network = true;
        let pod_range = Ipv4Addr::from(u32::from(POD_ADDRESSES) + (u32::from(index) << 8));
        let informers = NodeInformers::shared(&self.informers, &node_name);
        let runtime =
            FakeRuntime::new(informers.pods.clone(), Arc::clone(&self.stages), pod_range, &config.clock);
        let batch = u32::from(index / HEARTBEAT_NEIGHBOURS % HEARTBEAT_BATCHES);
        let config = Config {
            node_ip: Ipv4Addr::from(u32::from(NODE_ADDRESSES) + u32::from(index)).into(),
            runtime: Some(Services {
                runtime: Arc::new(runtime.clone()),
                images: Arc::new(runtime),
                network: self.network.clone(),
            }),
            informers: Some(informers),
            image_pulls: ImagePulls::default(),
            fake: Some(FakeNode {
                group,
                adopted,
                pod_cidr: format!("{pod_range}/24"),
                recorder: self.recorder.for_instance(&node_name),
                heartbeat_origin: self.started_at + HEARTBEAT_STEP * batch,
                report_offset: REPORT_PERIOD * batch / u32::from(HEARTBEAT_BATCHES),
                throttle_permits: Arc::clone(&self.throttle_permits),
            }),
            node_name,
            ..config
        };
        Service::without_files(config, self.client.clone())
    }
}
