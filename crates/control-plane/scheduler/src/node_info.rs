//! A node with its pods' aggregated requests, so that evaluating it costs the same however many pods it runs.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use coracle_objects::device::is_device;
use coracle_objects::pod::resources::{Resources, allocatable_pods};
use coracle_objects::pod::{HostPort, ips_conflict};
use k8s_openapi::api::core::v1::{Node, Taint};

use super::pod_info::{PodInfo, Uid};
use super::topology_labels::TopologyLabels;

/// A node as the scheduler sees it.
#[derive(Debug, Clone)]
pub struct NodeInfo {
    name: Arc<str>,
    node: Option<Arc<Node>>,
    /// Copied from the Node, so that filtering thousands of nodes need not load their objects.
    taints: Vec<Taint>,
    topology_labels: TopologyLabels,
    is_unschedulable: bool,
    is_device: bool,
    allocatable: Resources,
    allocatable_pods: i64,
    requested: Resources,
    usage: Resources,
    pods: HashMap<Uid, Arc<PodInfo>>,
    ports: HashMap<(String, i32), Vec<String>>,
    images: HashMap<String, i64>,
    priorities: BTreeMap<i32, usize>,
}

impl NodeInfo {
    /// A node whose object is not known yet.
    pub fn new(name: Arc<str>) -> Self {
        Self {
            name,
            node: None,
            taints: Vec::new(),
            topology_labels: TopologyLabels::default(),
            is_unschedulable: false,
            is_device: false,
            allocatable: Resources::default(),
            allocatable_pods: 0,
            requested: Resources::default(),
            usage: Resources::default(),
            pods: HashMap::new(),
            ports: HashMap::new(),
            images: HashMap::new(),
            priorities: BTreeMap::new(),
        }
    }

    /// Name of the node.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// The Node object; `None` if only pods bound to it are known.
    pub fn node(&self) -> Option<&Node> {
        self.node.as_deref()
    }

    /// The Node object, if it is a [device](coracle_objects::device).
    pub fn device(&self) -> Option<&Node> {
        if self.is_device { self.node() } else { None }
    }

    /// A label of the node.
    pub fn label(&self, key: &str) -> Option<&str> {
        let from_object = || self.node()?.metadata.labels.as_ref()?.get(key).map(String::as_str);
        self.topology_labels.get(key).or_else(from_object)
    }

    /// Its taints.
    pub fn taints(&self) -> &[Taint] {
        &self.taints
    }

    /// Whether it was cordoned.
    pub fn is_unschedulable(&self) -> bool {
        self.is_unschedulable
    }

    /// Its allocatable resources.
    pub fn allocatable(&self) -> &Resources {
        &self.allocatable
    }

    /// How many pods it may run.
    pub fn allocatable_pods(&self) -> i64 {
        self.allocatable_pods
    }

    /// The sum of its pods' requests.
    pub fn requested(&self) -> &Resources {
        &self.requested
    }

    /// The sum of its pods' requests with defaults applied, for scoring.
    pub fn non_zero_requested(&self) -> &Resources {
        &self.usage
    }

    /// How many pods it has.
    pub fn pod_count(&self) -> usize {
        self.pods.len()
    }

    /// Its pods.
    pub fn pods(&self) -> impl Iterator<Item = &PodInfo> {
        self.pods.values().map(|pod| &**pod)
    }

    /// Its pods, as `Arc`s that can be cloned.
    pub fn shared_pods(&self) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.pods.values()
    }

    /// Images that it holds, by name, with their sizes in bytes. Empty images affect no score and are omitted.
    pub fn images(&self) -> &HashMap<String, i64> {
        &self.images
    }

    /// The lowest priority among its pods.
    pub fn lowest_priority(&self) -> Option<i32> {
        self.priorities.keys().next().copied()
    }

    /// Whether one of its pods uses a host port that conflicts with `requested`.
    pub fn has_port_conflict(&self, requested: &HostPort) -> bool {
        let taken = self.ports.get(&(requested.protocol.clone(), requested.port));
        taken.is_some_and(|ips| ips.iter().any(|ip| ips_conflict(ip, &requested.ip)))
    }

    pub(super) fn set_node(&mut self, node: Option<Arc<Node>>) {
        let labels = node.as_ref().and_then(|node| node.metadata.labels.as_ref());
        self.topology_labels = labels.map(TopologyLabels::new).unwrap_or_default();
        self.is_device = node.as_deref().is_some_and(is_device);
        let spec = node.as_ref().and_then(|node| node.spec.as_ref());
        self.taints = spec.and_then(|spec| spec.taints.clone()).unwrap_or_default();
        self.is_unschedulable = spec.and_then(|spec| spec.unschedulable).unwrap_or(false);
        let status = node.as_ref().and_then(|node| node.status.as_ref());
        let list = status.and_then(|status| status.allocatable.as_ref());
        self.allocatable = list.map(Resources::from_list).unwrap_or_default();
        self.allocatable_pods = list.map_or(0, allocatable_pods);
        // A device's report would change the scores of other nodes that have the same images.
        let trusted = if self.is_device { None } else { status };
        let images = trusted.and_then(|status| status.images.as_deref()).unwrap_or_default();
        self.images = images
            .iter()
            .flat_map(|image| {
                let size = image.size_bytes.unwrap_or(0);
                image.names.iter().flatten().map(move |name| (name.clone(), size))
            })
            .filter(|(_, size)| *size > 0)
            .collect();
        self.node = node;
    }

    pub(super) fn add_pod(&mut self, pod: Arc<PodInfo>) {
        self.requested.add(&pod.requests);
        self.usage.add(&pod.usage);
        *self.priorities.entry(pod.priority).or_default() += 1;
        for port in &pod.host_ports {
            let key = (port.protocol.clone(), port.port);
            self.ports.entry(key).or_default().push(port.ip.clone());
        }
        self.pods.insert(Arc::clone(&pod.uid), pod);
    }

    /// Replaces one of its pods by a version with the same spec.
    pub(super) fn refresh_pod(&mut self, pod: &Arc<PodInfo>) {
        if let Some(known) = self.pods.get_mut(&pod.uid) {
            *known = Arc::clone(pod);
        }
    }

    pub(super) fn remove_pod(&mut self, uid: &str) {
        let Some(pod) = self.pods.remove(uid) else { return };
        self.requested.subtract(&pod.requests);
        self.usage.subtract(&pod.usage);
        if let Some(count) = self.priorities.get_mut(&pod.priority) {
            *count -= 1;
            if *count == 0 {
                self.priorities.remove(&pod.priority);
            }
        }
        for port in &pod.host_ports {
            let key = (port.protocol.clone(), port.port);
            let Some(ips) = self.ports.get_mut(&key) else { continue };
            if let Some(index) = ips.iter().position(|ip| *ip == port.ip) {
                ips.swap_remove(index);
            }
            if ips.is_empty() {
                self.ports.remove(&key);
            }
        }
    }
}
