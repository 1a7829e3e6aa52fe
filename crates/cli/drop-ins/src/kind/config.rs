//! kind's config file (`kind.x-k8s.io/v1alpha4`), and its translation to a cluster's configuration.
//!
//! Unknown fields are errors, as in kind. Every known field is honored, or else produces a warning or an error.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_cluster::ClusterConfig;
use coracle_hint::{Message, WithHint as _};
use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::nodes::{self, Node, Role, nullable};
use super::{patches, version};
use crate::kube_apiserver::{extra_args, parse_bool};

pub(super) const DEFAULT_NAME: &str = "kind";
const API_VERSION: &str = "kind.x-k8s.io/v1alpha4";
/// Larger files are rejected, so that a mistyped path cannot exhaust memory.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// More nodes are rejected, as by `coracle up`.
const NODES_MAX: usize = 100;
/// About as long as a container takes to start or to stop in kind.
const POD_DELAY: std::time::Duration = std::time::Duration::from_secs(1);
const CONTROL_PLANES_MAX: usize = 5;
/// The variable that turns the error for unavailable features into warnings, as it does for envtest.
const ALLOW_UNSUPPORTED: &str = "CORACLE_ALLOW_UNSUPPORTED";
/// The flags that request features and APIs.
const FEATURE_FLAGS: [&str; 2] = ["feature-gates", "runtime-config"];

/// A `Cluster` document.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Config {
    kind: String,
    api_version: String,
    name: String,
    #[serde(deserialize_with = "nullable")]
    nodes: Vec<Node>,
    #[serde(deserialize_with = "nullable")]
    networking: Networking,
    #[serde(deserialize_with = "nullable")]
    feature_gates: BTreeMap<String, bool>,
    /// The values are often unquoted booleans.
    #[serde(deserialize_with = "nullable")]
    runtime_config: BTreeMap<String, Value>,
    #[serde(deserialize_with = "nullable")]
    kubeadm_config_patches: Vec<String>,
    #[serde(rename = "kubeadmConfigPatchesJSON6902", deserialize_with = "nullable")]
    kubeadm_json_patches: Vec<Value>,
    #[serde(deserialize_with = "nullable")]
    containerd_config_patches: Vec<String>,
    #[serde(rename = "containerdConfigPatchesJSON6902", deserialize_with = "nullable")]
    containerd_json_patches: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Networking {
    ip_family: String,
    api_server_port: i32,
    api_server_address: Option<IpAddr>,
    pod_subnet: String,
    service_subnet: String,
    #[serde(rename = "disableDefaultCNI")]
    disable_default_cni: bool,
    kube_proxy_mode: String,
    dns_search: Option<Vec<String>>,
}

impl Config {
    /// Reads and validates a config file.
    pub fn read(path: &Path) -> Result<Self> {
        let read = || -> Result<String> {
            let mut bytes = Vec::new();
            File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
            ensure!(bytes.len() as u64 <= FILE_BYTES_MAX, "the file is larger than {FILE_BYTES_MAX} bytes");
            Ok(coracle_util::text::decode(&bytes)?)
        };
        let text = read().with_context(|| format!("failed to read {}", path.display()))?;
        Self::parse(&text).with_context(|| format!("invalid kind config {}", path.display()))
    }

    fn parse(text: &str) -> Result<Self> {
        let mut config: Self = coracle_cli_support::yaml::parse_typed(text)?;
        ensure!(
            config.kind == "Cluster" && config.api_version == API_VERSION,
            "expected kind: Cluster and apiVersion: {API_VERSION}"
        );
        config.override_with(None, None);
        Ok(config)
    }

    /// Applies `--name` and `--image`, and fills in the defaults.
    pub(super) fn override_with(&mut self, name: Option<&str>, image: Option<&str>) {
        self.kind = "Cluster".to_owned();
        self.api_version = API_VERSION.to_owned();
        self.name = name.unwrap_or(self.name()).to_owned();
        if self.nodes.is_empty() {
            self.nodes.push(Node::default());
        }
        if let Some(image) = image {
            self.nodes.iter_mut().for_each(|node| node.image = image.to_owned());
        }
    }

    pub(super) fn name(&self) -> &str {
        if self.name.is_empty() { DEFAULT_NAME } else { &self.name }
    }

    /// Changes `cluster` to match this file. Returns a warning for each setting that cannot be honored.
    ///
    /// An unavailable feature gate, API or IP family is an error by default, because tests could pass without it.
    pub fn apply(&self, cluster: &mut ClusterConfig) -> Result<Vec<Message>> {
        let allowed = std::env::var(ALLOW_UNSUPPORTED).ok().and_then(|value| parse_bool(&value));
        self.apply_with(cluster, allowed.unwrap_or(false))
    }

    fn apply_with(&self, cluster: &mut ClusterConfig, allows_unsupported: bool) -> Result<Vec<Message>> {
        let mut warnings = Vec::new();
        let control_planes = self.nodes.iter().filter(|node| node.role == Role::ControlPlane).count();
        ensure!(
            (1..=CONTROL_PLANES_MAX).contains(&control_planes) && self.nodes.len() <= NODES_MAX,
            "invalid nodes: expected 1 to {CONTROL_PLANES_MAX} control-plane nodes, and at most {NODES_MAX} in total"
        );
        (cluster.servers, cluster.agents) = (control_planes.try_into()?, self.nodes.len().try_into()?);
        let mut args = self.api_server_args();
        cluster.nodes =
            nodes::specs(self.name(), &self.nodes, &self.kubeadm_config_patches, &mut args, &mut warnings)?;
        self.networking.apply(cluster, &mut warnings)?;
        // kind has no metrics-server, and suites rely on discovery listing `pods` only once.
        // Nor does it have load balancers, whose ports host commands could not listen on.
        let balancers = if cluster.node.image_rules.has_host_commands() { "-service-lb" } else { "" };
        cluster.overrides.has_apps = false;
        cluster.overrides.controllers = format!("*,-metrics-api-controller,{balancers}").parse()?;

        let images: Vec<_> = self.nodes.iter().map(|node| node.image.as_str()).collect();
        let explicit = version::explicit(cluster.overrides.served_apis.version())?;
        let version = version::select(&images, explicit, &mut warnings)?;
        let unsupported =
            extra_args::apply(&args, version, cluster).context("invalid API server settings")?;
        let (mut features, flags): (Vec<_>, Vec<_>) = unsupported
            .into_iter()
            .partition(|setting| FEATURE_FLAGS.iter().any(|flag| setting.starts_with(&format!("--{flag}="))));
        features.extend(self.unavailable_features(&args));
        ensure!(
            features.is_empty() || allows_unsupported,
            anyhow!("unsupported feature gates, APIs or IP families: {}", features.join(", ")).hint(format!(
                "remove them from the config, or create the cluster without them by setting {ALLOW_UNSUPPORTED}=true"
            ))
        );

        cluster.security.tls_sans.push(super::internal::HOST.to_owned());
        cluster.node.exposed_host_ports.is_exposed = Some(std::sync::Arc::new(super::internal::is_api_port));
        cluster.pulls_loaded_images = true;
        cluster.node.pod_delay = POD_DELAY;
        for (spec, node) in cluster.nodes.iter_mut().zip(&self.nodes) {
            spec.port_mappings = node.port_mappings(&cluster.overrides.node_ports, &mut warnings)?;
        }
        warnings.extend(features.iter().chain(&flags).map(|setting| {
            Message::new(format!("ignoring {setting}: Coracle does not implement this setting"))
        }));

        if !self.kubeadm_json_patches.is_empty()
            || self.nodes.iter().any(|node| !node.kubeadm_json_patches.is_empty())
        {
            warnings
                .push(Message::new("ignoring kubeadmConfigPatchesJSON6902: Coracle does not use kubeadm"));
        }
        if !self.containerd_config_patches.is_empty() || !self.containerd_json_patches.is_empty() {
            warnings.push(Message::new("ignoring containerdConfigPatches: Coracle does not use containerd"));
        }
        Ok(warnings)
    }

    /// Replaces the images from `kind build node-image` with the published ones of the same release.
    pub(super) fn resolve_built_images(&mut self) -> Result<()> {
        for node in self.nodes.iter_mut().filter(|node| !node.image.is_empty()) {
            if let Some(image) = super::node_image::published_equivalent(&node.image)? {
                node.image = image;
            }
        }
        Ok(())
    }

    /// The requests for IPv6, and the JSON patches that set [`FEATURE_FLAGS`], which are never applied.
    fn unavailable_features(&self, args: &[(String, String)]) -> Vec<String> {
        let mut features = Vec::new();
        let Networking { ip_family, pod_subnet, service_subnet, .. } = &self.networking;
        if matches!(ip_family.as_str(), "dual" | "ipv6") {
            features.push(format!("networking.ipFamily={ip_family}"));
        }
        for (field, ranges) in [("podSubnet", pod_subnet), ("serviceSubnet", service_subnet)] {
            features.extend(ipv6_ranges(ranges).map(|range| format!("networking.{field}={range}")));
        }
        for (flag, ranges) in args.iter().filter(|(flag, _)| flag == "service-cluster-ip-range") {
            features.extend(ipv6_ranges(ranges).map(|range| format!("--{flag}={range}")));
        }

        let of_nodes = self.nodes.iter().flat_map(|node| &node.kubeadm_json_patches);
        let patches: String =
            self.kubeadm_json_patches.iter().chain(of_nodes).map(Value::to_string).collect();
        let patched = FEATURE_FLAGS.iter().filter(|flag| patches.contains(**flag));
        features.extend(patched.map(|flag| format!("{flag} in kubeadmConfigPatchesJSON6902")));
        features
    }

    /// The flags that kind derives from `featureGates` and `runtimeConfig`.
    fn api_server_args(&self) -> Vec<(String, String)> {
        let gates = self.feature_gates.iter().map(|(key, value)| ("feature-gates", key, value.to_string()));
        let apis =
            self.runtime_config.iter().map(|(key, value)| ("runtime-config", key, patches::scalar(value)));
        gates.chain(apis).map(|(flag, key, value)| (flag.to_owned(), format!("{key}={value}"))).collect()
    }
}

impl Networking {
    fn apply(&self, cluster: &mut ClusterConfig, warnings: &mut Vec<Message>) -> Result<()> {
        cluster.bind = self.api_server_address.unwrap_or(cluster.bind);
        // kind picks a port for both values.
        if !matches!(self.api_server_port, 0 | -1) {
            cluster.port = self.api_server_port.try_into().context("invalid networking.apiServerPort")?;
        }
        ensure!(
            matches!(&*self.ip_family, "" | "ipv4" | "ipv6" | "dual"),
            "invalid networking.ipFamily {:?}: expected ipv4, ipv6 or dual",
            self.ip_family
        );
        let overrides = &mut cluster.overrides;
        overrides.cluster_cidr = ipv4_subnet("podSubnet", &self.pod_subnet)?.or(overrides.cluster_cidr);
        overrides.service_cidr =
            ipv4_subnet("serviceSubnet", &self.service_subnet)?.or(overrides.service_cidr);
        let ignored = [
            (self.disable_default_cni, "disableDefaultCNI", "the pod network is built in"),
            (
                !matches!(&*self.kube_proxy_mode, "" | "iptables"),
                "kubeProxyMode",
                "the service proxy is built in",
            ),
            (self.dns_search.is_some(), "dnsSearch", "set dnsConfig in pods instead"),
        ];
        let ignored = ignored.into_iter().filter(|(is_set, ..)| *is_set);
        warnings.extend(
            ignored.map(|(_, field, reason)| Message::new(format!("ignoring networking.{field}: {reason}"))),
        );
        Ok(())
    }
}

/// The IPv4 range in a field that can also list an IPv6 range; `None` if it has none.
fn ipv4_subnet(field: &str, text: &str) -> Result<Option<Ipv4Net>> {
    let found = text.split(',').find_map(|range| range.trim().parse().ok());
    ensure!(
        found.is_some() || text.is_empty() || ipv6_ranges(text).next().is_some(),
        "invalid networking.{field} {text:?}: expected an IPv4 CIDR"
    );
    Ok(found)
}

fn ipv6_ranges(text: &str) -> impl Iterator<Item = Ipv6Net> {
    text.split(',').filter_map(|range| range.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Converts the file as `kind create cluster` does, through JSON.
    fn apply(body: &str) -> Result<(ClusterConfig, Vec<String>)> {
        apply_with(body, false)
    }

    fn apply_with(body: &str, allows_unsupported: bool) -> Result<(ClusterConfig, Vec<String>)> {
        let config = Config::parse(&format!("kind: Cluster\napiVersion: {API_VERSION}\n{body}"))?;
        let mut cluster = ClusterConfig::ephemeral();
        let warnings =
            Config::parse(&serde_json::to_string(&config)?)?.apply_with(&mut cluster, allows_unsupported)?;
        Ok((cluster, warnings.iter().map(Message::lines).collect()))
    }

    #[test]
    fn names_nodes_as_kind_does() {
        let (cluster, warnings) = apply("name: a\nnodes: [{role: worker}, {}, {role: worker}, {}]").unwrap();
        let nodes: Vec<_> = cluster.nodes.iter().map(|node| (&*node.name, node.taints.len())).collect();
        assert_eq!(
            nodes,
            [("a-worker", 0), ("a-control-plane", 1), ("a-worker2", 0), ("a-control-plane2", 1)]
        );
        assert_eq!((cluster.servers, cluster.agents, warnings.len()), (2, 4, 0));
        assert!(apply("").unwrap().0.nodes[0].taints.is_empty());
    }

    #[test]
    fn has_no_metrics_api() {
        let controllers = apply("").unwrap().0.overrides.controllers;
        assert!(!controllers.has("metrics-api-controller") && controllers.has("deployment"));
    }

    #[test]
    fn applies_api_server_flags_and_taints() {
        let (cluster, warnings) = apply(
            "kubeadmConfigPatches:
- |
  kind: ClusterConfiguration
  apiServer:
    extraArgs: {service-node-port-range: 1-2, token-auth-file: /in/tokens, allow-privileged: true}
    extraVolumes: [{hostPath: /node, mountPath: /in}]
- '{kind: JoinConfiguration, nodeRegistration: {kubeletExtraArgs: {register-with-taints: \"a=b:NoExecute\"}}}'
nodes:
- role: worker
- extraMounts: [{hostPath: /dev/null, containerPath: /node/tokens}]
  kubeadmConfigPatches:
  - '{kind: ClusterConfiguration, apiServer: {extraArgs: [{name: service-node-port-range, value: 80-90}]}}'",
        )
        .unwrap();
        assert!(warnings.is_empty(), "{warnings:?}");
        assert_eq!((&*cluster.nodes[0].taints[0].key, cluster.nodes[1].taints.len()), ("a", 1));
        assert_eq!(cluster.security.token_auth_file.unwrap().to_str(), Some("/dev/null"));
        let found = cluster.overrides;
        let default = ClusterConfig::ephemeral().overrides;
        assert_eq!((found.node_ports, found.always_allow), (80..=90, false));
        assert_eq!(found.disabled_admission_plugins, default.disabled_admission_plugins);
    }

    #[test]
    fn reports_api_server_flags_that_it_cannot_honor() {
        for (args, expected) in [
            ("secure-port: 1", "ignoring --secure-port=1"),
            ("enable-admission-plugins: AlwaysDeny", "ignoring --enable-admission-plugins=AlwaysDeny"),
            ("audit-log-path: /log, audit-policy-file: /policy", "ignoring --audit-log-path=/log"),
            ("event-ttl: soon", "invalid value 'soon'"),
        ] {
            let patch = format!("{{kind: ClusterConfiguration, apiServer: {{extraArgs: {{{args}}}}}}}");
            let found = apply(&format!("kubeadmConfigPatches: ['{patch}']"));
            let found = found.map_or_else(|error| format!("{error:#}"), |(_, warnings)| warnings.concat());
            assert!(found.contains(expected), "{args}: {found}");
        }
    }

    #[test]
    fn unavailable_features_fail_unless_allowed() {
        let gate = "--feature-gates=CBORServingAndStorage=true";
        let patch = |text: &str| format!("kubeadmConfigPatches: ['{text}']");
        for (body, setting) in [
            ("featureGates: {CBORServingAndStorage: true}".to_owned(), gate),
            ("runtimeConfig: {api/alpha: 'true'}".to_owned(), "--runtime-config=api/alpha=true"),
            ("networking: {ipFamily: dual}".to_owned(), "networking.ipFamily=dual"),
            ("networking: {ipFamily: ipv6, podSubnet: 'fd00::/56'}".to_owned(), "networking.ipFamily=ipv6"),
            ("networking: {podSubnet: '10.9.0.0/16,fd00::/56'}".to_owned(), "networking.podSubnet=fd00::/56"),
            (
                "kubeadmConfigPatchesJSON6902: [{patch: '[{path: /apiServer/extraArgs/runtime-config}]'}]"
                    .to_owned(),
                "runtime-config in kubeadmConfigPatchesJSON6902",
            ),
            (patch("{kind: KubeletConfiguration, featureGates: {CBORServingAndStorage: true}}"), gate),
            (
                patch(
                    "{kind: ClusterConfiguration, scheduler: {extraArgs: {feature-gates: CBORServingAndStorage=true}}}",
                ),
                gate,
            ),
            (
                patch(
                    "{kind: ClusterConfiguration, apiServer: {extraArgs: {runtime-config: api/beta=true}}}",
                ),
                "--runtime-config=api/beta=true",
            ),
        ] {
            let error = format!("{:#}", apply(&body).err().unwrap());
            assert!(
                error.contains(setting) && error.contains("CORACLE_ALLOW_UNSUPPORTED=true"),
                "{body}: {error}"
            );

            let warnings = apply_with(&body, true).unwrap().1.concat();
            assert!(warnings.contains(&format!("ignoring {setting}")), "{body}: {warnings}");
        }
    }

    #[test]
    fn reports_what_it_cannot_honor() {
        for (body, expected) in [
            ("featureGates: {WatchList: true}\nruntimeConfig: {batch/v1: false}\nnodes:", ""),
            ("networking: {disableDefaultCNI: true}", "ignoring networking.disableDefaultCNI"),
            ("containerdConfigPatches: [a]", "ignoring containerdConfigPatches"),
            (
                "kubeadmConfigPatches: ['{kind: ClusterConfiguration, etcd: {a: b}}']",
                "ClusterConfiguration.etcd.a",
            ),
            ("nodes: [{extraPortMappings: [{containerPort: 1, protocol: sctp}]}]", "unsupported protocol"),
            (
                "nodes: [{extraPortMappings: [{containerPort: 80, hostPort: 8080, listenAddress: 0.0.0.0}]}]",
                "instead of",
            ),
            ("networking: {ipFamily: ipv5}", "invalid networking.ipFamily"),
            ("nodes: [{role: worker}]", "invalid nodes"),
            ("nodez: []", "unknown field"),
        ] {
            let found =
                apply(body).map_or_else(|error| format!("{error:#}"), |(_, warnings)| warnings.concat());
            assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{body}: {found}");
        }
    }
}
