//! The node's sandboxes and containers, their state, and the CRI operations on them. State is written to disk
//! before an operation returns.

mod container;
mod containers;
mod events;
mod host_commands;
mod launch;
mod restore;
mod runner;
mod sandbox;
mod sandboxes;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use coracle_containers::backend::Backend;
use coracle_containers::host_container::HostCommandRunner;
use coracle_cri::runtime::v1::PodSandboxMetadata;
use coracle_engine::code::Compilations;
use coracle_host_interfaces::keyvalue::cluster::Transport;
use coracle_images::{Puller, Store};
use coracle_pod_network::Fabric;
use coracle_telemetry::Telemetry;
use ipnet::IpNet;
use parking_lot::{Mutex, RwLock};

pub(crate) use container::{Container, Phase};
pub(crate) use containers::log_path;
pub(crate) use events::Events;
pub(crate) use runner::EventStream;
pub(crate) use sandbox::Sandbox;

use crate::error::NodeError;
use crate::record::{Records, StateError};

/// Maximum sandboxes, and maximum containers, per node, including exited ones.
const OBJECTS_MAX: usize = 50_000;

/// The runtime's state for one node.
pub(crate) struct NodeRuntime {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) compilations: Arc<Compilations>,
    pub(crate) images: Store,
    /// Pulls images into the store.
    pub(crate) puller: Puller,
    pub(crate) fabric: Fabric,
    pub(crate) records: Records,
    pub(crate) events: Events,
    /// Whether containers may request privileged mode.
    allows_privileged: bool,
    cluster: Option<Arc<dyn Transport>>,
    host_commands: Option<Arc<dyn HostCommandRunner>>,
    telemetry: Telemetry,
    has_pod_cidr: AtomicBool,
    sandboxes: RwLock<BTreeMap<String, Arc<Sandbox>>>,
    /// Sandbox ids by name, including names reserved by a creation in progress.
    names: Mutex<HashMap<String, String>>,
    containers: RwLock<BTreeMap<String, Arc<Container>>>,
    /// By container ID. They outlive their containers.
    runners: Mutex<HashMap<String, Arc<runner::Runner>>>,
}

/// The parts of the runtime's configuration that apply to containers.
pub(crate) struct NodeSettings {
    pub(crate) allows_privileged: bool,
    pub(crate) cluster: Option<Arc<dyn Transport>>,
    pub(crate) host_commands: Option<Arc<dyn HostCommandRunner>>,
    pub(crate) telemetry: Telemetry,
}

impl NodeRuntime {
    pub(crate) fn new(
        backend: Arc<dyn Backend>,
        compilations: Arc<Compilations>,
        puller: Puller,
        fabric: Fabric,
        records: Records,
        settings: NodeSettings,
    ) -> Arc<Self> {
        let NodeSettings { allows_privileged, cluster, host_commands, telemetry } = settings;
        let node = Arc::new(Self {
            backend,
            compilations,
            images: puller.store().clone(),
            puller,
            fabric,
            records,
            events: Events::new(),
            allows_privileged,
            cluster,
            host_commands,
            telemetry,
            has_pod_cidr: AtomicBool::new(false),
            sandboxes: RwLock::default(),
            names: Mutex::default(),
            containers: RwLock::default(),
            runners: Mutex::default(),
        });
        node.restore();
        node
    }

    pub(crate) fn sandboxes(&self) -> Vec<Arc<Sandbox>> {
        self.sandboxes.read().values().cloned().collect()
    }

    pub(crate) fn containers(&self) -> Vec<Arc<Container>> {
        self.containers.read().values().cloned().collect()
    }

    /// Sets and persists the node's pod CIDR.
    ///
    /// # Errors
    /// If it cannot be persisted.
    pub(crate) fn set_pod_cidr(&self, cidr: IpNet) -> Result<(), StateError> {
        self.records.put_pod_cidr(&cidr.to_string())?;
        self.fabric.set_pod_cidr(cidr);
        self.has_pod_cidr.store(true, Ordering::Release);
        Ok(())
    }

    /// The IDs of the ready sandboxes whose addresses would be invalid if the node's pod CIDR changed to `cidr`, as it
    /// does when a node gets a new Node.
    pub(crate) fn sandboxes_to_move(&self, cidr: IpNet) -> Vec<String> {
        let Some(current) = self.records.pod_cidr().and_then(|text| text.parse::<IpNet>().ok()) else {
            return Vec::new();
        };
        let must_move = |sandbox: &Arc<Sandbox>| {
            let address = sandbox.status().network.and_then(|network| network.ip.parse::<IpAddr>().ok());
            sandbox.is_ready()
                && address.is_some_and(|address| current.contains(&address) && !cidr.contains(&address))
        };
        self.sandboxes().into_iter().filter(must_move).map(|sandbox| sandbox.id.clone()).collect()
    }

    /// Whether sandboxes can join the network.
    pub(crate) fn network_is_ready(&self) -> bool {
        self.has_pod_cidr.load(Ordering::Acquire)
    }

    pub(crate) fn sandbox(&self, id: &str) -> Result<Arc<Sandbox>, NodeError> {
        find_by_prefix("pod sandbox", &self.sandboxes.read(), id)
    }

    pub(crate) fn container(&self, id: &str) -> Result<Arc<Container>, NodeError> {
        find_by_prefix("container", &self.containers.read(), id)
    }
}

/// Looks up an object by id or unique id prefix.
fn find_by_prefix<T>(
    kind: &'static str,
    all: &BTreeMap<String, Arc<T>>,
    id: &str,
) -> Result<Arc<T>, NodeError> {
    let not_found = || NodeError::NotFound { kind, id: id.to_owned() };
    if id.is_empty() {
        return Err(not_found());
    }
    let mut candidates = all.range(id.to_owned()..).take_while(|(key, _)| key.starts_with(id));
    let (key, first) = candidates.next().ok_or_else(not_found)?;
    if key != id && candidates.next().is_some() {
        return Err(NodeError::Ambiguous { kind, id: id.to_owned() });
    }
    Ok(Arc::clone(first))
}

/// The unique name of a sandbox.
fn sandbox_name(metadata: &PodSandboxMetadata) -> String {
    let PodSandboxMetadata { name, uid, namespace, attempt } = metadata;
    format!("{namespace}/{name}/{uid}/{attempt}")
}

/// 64 hex digits, as other runtimes' ids.
fn new_id() -> String {
    hex::encode(rand::random::<[u8; 32]>())
}

/// Nanoseconds since 1970.
pub(crate) fn now_ns() -> i64 {
    i64::try_from(jiff::Timestamp::now().as_nanosecond()).unwrap_or(i64::MAX)
}
