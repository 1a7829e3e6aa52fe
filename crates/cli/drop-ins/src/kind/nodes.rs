//! The `nodes` of kind's config file. Each becomes an agent, whatever its role.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use coracle_cluster::{NodeSpec, PortMapping};
use coracle_gateway::FALLBACK_PORTS;
use coracle_hint::Message;
use coracle_kubelet::NodeMount;
use k8s_openapi::api::core::v1::Taint;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::patches;

const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// The port of the API server inside kind's nodes.
const API_SERVER_PORT: u16 = 6443;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Node {
    pub role: Role,
    pub image: String,
    #[serde(deserialize_with = "nullable")]
    labels: BTreeMap<String, String>,
    #[serde(deserialize_with = "nullable")]
    extra_mounts: Vec<Mount>,
    #[serde(deserialize_with = "nullable")]
    extra_port_mappings: Vec<Port>,
    #[serde(deserialize_with = "nullable")]
    kubeadm_config_patches: Vec<String>,
    #[serde(rename = "kubeadmConfigPatchesJSON6902", deserialize_with = "nullable")]
    pub kubeadm_json_patches: Vec<Value>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Role {
    #[default]
    ControlPlane,
    Worker,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Mount {
    container_path: PathBuf,
    host_path: PathBuf,
    read_only: bool,
    selinux_relabel: bool,
    propagation: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Port {
    container_port: u16,
    host_port: i32,
    listen_address: String,
    protocol: String,
}

/// Converts the nodes of the cluster `name`. `shared_patches` are the kubeadm patches for all nodes. Appends the
/// API server's flags to `args`. The port mappings depend on those, so [`Node::port_mappings`] converts them later.
pub(super) fn specs(
    name: &str,
    nodes: &[Node],
    shared_patches: &[String],
    args: &mut Vec<(String, String)>,
    warnings: &mut Vec<Message>,
) -> Result<Vec<NodeSpec>> {
    let mut specs = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        let earlier = nodes[..index].iter().filter(|other| other.role == node.role).count();
        let is_control_plane = node.role == Role::ControlPlane;
        let role = if is_control_plane { "control-plane" } else { "worker" };
        let number = if earlier == 0 { String::new() } else { (earlier + 1).to_string() };
        let mut spec = NodeSpec { name: format!("{name}-{role}{number}"), ..NodeSpec::default() };
        if is_control_plane {
            spec.labels.insert(CONTROL_PLANE.to_owned(), String::new());
        }
        // kind removes the taint from a single node.
        if is_control_plane && nodes.len() > 1 {
            spec.taints.push(Taint {
                key: CONTROL_PLANE.into(),
                effect: "NoSchedule".into(),
                ..Taint::default()
            });
        }
        spec.labels.extend(node.labels.clone());
        for mount in &node.extra_mounts {
            spec.mounts.push(mount.convert(warnings).context("invalid extraMounts")?);
        }
        let all = shared_patches.iter().chain(&node.kubeadm_config_patches);
        let applied = patches::apply(all, is_control_plane && earlier == 0, &mut spec, warnings);
        args.extend(applied.context("invalid kubeadmConfigPatches")?);
        specs.push(spec);
    }
    Ok(specs)
}

/// Accepts a key without a value, which templates and commented-out entries leave behind.
pub(super) fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    input: D,
) -> Result<T, D::Error> {
    Option::deserialize(input).map(Option::unwrap_or_default)
}

impl Node {
    pub(super) fn port_mappings(
        &self,
        node_ports: &RangeInclusive<u16>,
        warnings: &mut Vec<Message>,
    ) -> Result<Vec<PortMapping>> {
        let ports = self.extra_port_mappings.iter();
        ports.map(|port| port.convert(node_ports, warnings).context("invalid extraPortMappings")).collect()
    }
}

impl Mount {
    fn convert(&self, warnings: &mut Vec<Message>) -> Result<NodeMount> {
        let target = self.container_path.clone();
        ensure!(target.is_absolute(), "invalid containerPath {target:?}: expected an absolute path");
        let source = std::path::absolute(&self.host_path).context("hostPath is required")?;
        if !source.exists() {
            // As Docker does.
            std::fs::create_dir_all(&source)
                .with_context(|| format!("failed to create {}", source.display()))?;
        }
        if self.selinux_relabel || !matches!(&*self.propagation, "" | "None" | "HostToContainer") {
            warnings.push(Message::new(format!(
                "ignoring selinuxRelabel and propagation of the mount at {}",
                target.display()
            )));
        }
        Ok(NodeMount { source, target, read_only: self.read_only })
    }
}

impl Port {
    fn convert(&self, node_ports: &RangeInclusive<u16>, warnings: &mut Vec<Message>) -> Result<PortMapping> {
        let node_port = self.container_port;
        ensure!(node_port != 0, "containerPort is required");
        let is_udp = match &*self.protocol.to_uppercase() {
            "" | "TCP" => false,
            "UDP" => true,
            other => bail!("unsupported protocol {other:?}: expected TCP or UDP"),
        };
        // kind picks a port for both 0 and -1.
        let port = if self.host_port == -1 {
            0
        } else {
            u16::try_from(self.host_port).context("invalid hostPort")?
        };
        let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let mut address = match &*self.listen_address {
            "" => loopback,
            text => text.parse().context("invalid listenAddress")?,
        };
        // Nodes are addresses of this machine, so they could no longer open this port.
        let is_used_by_nodes = port == node_port
            || node_ports.contains(&port)
            || FALLBACK_PORTS.iter().any(|(_, fallback)| *fallback == port);
        if address.is_unspecified() && is_used_by_nodes {
            warnings.push(
                Message::new(format!(
                    "mapping host port {port} on {loopback} instead of \
                     {address}, because nodes use that port too"
                ))
                .hint("set listenAddress to a specific address"),
            );
            address = loopback;
        }
        if node_port == API_SERVER_PORT {
            warnings.push(
                Message::new(format!("containerPort {node_port} does not lead to the API server"))
                    .hint("set networking.apiServerPort"),
            );
        }
        Ok(PortMapping { listen: SocketAddr::new(address, port), node_port, is_udp })
    }
}
