//! A drop-in `k3s server` for Testcontainers: a single-node cluster with k3s's paths and readiness log line.
//! `CORACLE_K3S_ROOT` replaces `/` as the root directory.

pub(super) mod ctr;

use std::ffi::OsString;
use std::fs;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::{Args, Parser};
use coracle_cli_support::lifecycle::{Foreground, shutdown_signal};
use coracle_cli_support::logs;
use coracle_cluster::{AutoDeployer, Cluster, ClusterConfig};
use coracle_objects::node_registration::{parse_label, parse_taint};
use coracle_pki::{CertRequest, Kubeconfig};
use coracle_server::{Progress, Server};
use coracle_util::durable;
use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Taint;

use super::flags::IgnoredFlags;
use crate::Cli;

/// The log line that all Testcontainers implementations wait for.
const READY_LINE: &str = "Node controller sync successful";
const KUBECONFIG: &str = "etc/rancher/k3s/k3s.yaml";
const MANIFESTS: &str = "var/lib/rancher/k3s/server/manifests";
/// Coracle's data directory.
const DATA_DIR: &str = "var/lib/rancher/k3s/coracle";

/// k3s components and the equivalent Coracle controllers.
const COMPONENTS: [(&str, &str); 3] =
    [("servicelb", "service-lb"), ("local-storage", "local-path"), ("metrics-server", "metrics-api")];

/// Flags for Linux containers, or for k3s components that Coracle lacks.
const IGNORED: IgnoredFlags = IgnoredFlags {
    switches: "cluster-init disable-cloud-controller disable-helm-controller disable-network-policy
        prefer-bundled-bin rootless secrets-encryption",
    with_value:
        "egress-selector-mode flannel-backend kube-apiserver-arg kube-controller-manager-arg kube-proxy-arg
        kube-scheduler-arg kubelet-arg node-name snapshotter token",
};

/// Coracle's drop-in replacement for k3s, for Testcontainers.
#[derive(Debug, Parser)]
#[command(name = "k3s", version = coracle_api::VERSION)]
enum Command {
    /// Run a single-node cluster.
    Server(ServerFlags),
}

#[derive(Debug, Args)]
struct ServerFlags {
    /// Components to disable: traefik (the gateway), servicelb, local-storage, metrics-server or a manifest
    /// name.
    #[arg(long, alias = "no-deploy", value_name = "NAME,...", value_delimiter = ',')]
    disable: Vec<String>,
    /// Additional host names and IP addresses for the API server certificate.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    tls_san: Vec<String>,
    /// IP address that the API server listens on.
    #[arg(long, value_name = "ADDRESS", default_value_t = IpAddr::V4(Ipv4Addr::UNSPECIFIED))]
    bind_address: IpAddr,
    /// API server port; 0 picks a free port.
    #[arg(long, value_name = "PORT", default_value_t = 6443)]
    https_listen_port: u16,
    /// IP address that node ports listen on [default: the source address of the default route].
    #[arg(long, value_name = "ADDRESS")]
    node_ip: Option<Ipv4Addr>,
    /// IPv4 range for pod IPs.
    #[arg(long, value_name = "CIDR")]
    cluster_cidr: Option<Ipv4Net>,
    /// IPv4 range for Service IPs.
    #[arg(long, value_name = "CIDR")]
    service_cidr: Option<Ipv4Net>,
    /// Label to set on the node (repeatable).
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = parse_label)]
    node_label: Vec<(String, String)>,
    /// Taint to register the node with (repeatable).
    #[arg(long, value_name = "KEY[=VALUE]:EFFECT", value_delimiter = ',', value_parser = parse_taint)]
    node_taint: Vec<Taint>,
    /// Write the admin kubeconfig to this file [default: /etc/rancher/k3s/k3s.yaml].
    #[arg(long, short = 'o', env = "K3S_KUBECONFIG_OUTPUT", value_name = "FILE")]
    write_kubeconfig: Option<PathBuf>,
    /// File mode of the kubeconfig, in octal.
    #[arg(long, env = "K3S_KUBECONFIG_MODE", value_name = "MODE", default_value = "600")]
    #[arg(value_parser = |text: &str| u32::from_str_radix(text, 8))]
    write_kubeconfig_mode: u32,
    /// Enable debug logs.
    #[arg(long)]
    debug: bool,
}

/// Whether the arguments are meant for k3s: `server` with a flag that Testcontainers always passes and
/// `coracle server` does not have.
pub(super) fn matches_arguments(arguments: &[OsString]) -> bool {
    let mut names =
        arguments.iter().map(|argument| argument.to_str().and_then(|text| text.split('=').next()));
    names.next() == Some(Some("server"))
        && names.any(|name| matches!(name, Some("--disable" | "--no-deploy")))
}

pub(super) fn run(arguments: &[OsString], cli: &dyn Cli) -> Result<()> {
    if let Some((_, rest)) = arguments.split_first().filter(|(first, _)| *first == "ctr") {
        return ctr::run(rest, cli);
    }
    let (Command::Server(flags), ignored) = IGNORED.parse(arguments);
    logs::init(if flags.debug { 2 } else { 0 }, logs::Format::Text);
    ignored.log();
    cli.block_on(Box::pin(serve(flags)))
}

async fn serve(flags: ServerFlags) -> Result<()> {
    let start = Cluster::start(cluster_config(&flags)?, Progress::quiet());
    let on_ready = |cluster: &Cluster| {
        write_kubeconfig(&flags, cluster.servers().first().context("the cluster has no server node")?)?;
        let mut manifests = AutoDeployer::new(cluster.admin_client(), rooted(MANIFESTS), flags.disable);
        Ok(async move {
            manifests.apply_changed().await;
            println!("{READY_LINE}");
            match manifests.watch().await {}
        })
    };
    Foreground::until(shutdown_signal()).run(start, on_ready).await
}

fn cluster_config(flags: &ServerFlags) -> Result<ClusterConfig> {
    let is_disabled = |component: &str| flags.disable.iter().any(|name| name == component);
    let mut config = ClusterConfig {
        telemetry: coracle_telemetry::Config::from_env()?,
        data_dir: Some(rooted(DATA_DIR)),
        bind: flags.bind_address,
        port: flags.https_listen_port,
        node_ip: flags.node_ip.or_else(default_route_address).unwrap_or(Ipv4Addr::LOCALHOST),
        ..ClusterConfig::default()
    };
    config.security.tls_sans.clone_from(&flags.tls_san);
    config.overrides.has_apps = false;
    config.overrides.cluster_cidr = flags.cluster_cidr;
    config.overrides.service_cidr = flags.service_cidr;
    config.node.labels.extend(flags.node_label.iter().cloned());
    config.node.taints.clone_from(&flags.node_taint);
    config.gateway.is_disabled = is_disabled("traefik");
    let disabled = COMPONENTS.into_iter().filter(|(component, _)| is_disabled(component));
    config.overrides.controllers =
        disabled.fold("*".to_owned(), |list, (_, name)| format!("{list},-{name}")).parse()?;
    Ok(config)
}

/// The address that a container engine forwards ports to. Connecting a datagram socket sends nothing.
fn default_route_address() -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9)).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Cluster, user and context are all named `default`, the context that Testcontainers for Java selects.
fn write_kubeconfig(flags: &ServerFlags, server: &Server) -> Result<()> {
    let credential =
        &server.pki().issue(&CertRequest::client("system:admin", Some("system:masters")))?.with_sec1_key()?;
    let ca_pem = server.pki().ca_pem();
    let name = "default";
    let text = coracle_pki::kubeconfig(&Kubeconfig {
        server: server.url(),
        ca_pem,
        credential,
        cluster: name,
        user: name,
    });
    let path = flags.write_kubeconfig.clone().unwrap_or_else(|| rooted(KUBECONFIG));
    let written = fs::create_dir_all(path.parent().unwrap_or(Path::new("/"))).and_then(|()| {
        durable::write_with(&path, flags.write_kubeconfig_mode, |file| file.write_all(text.as_bytes()))
    });
    written.with_context(|| format!("failed to write {}", path.display()))
}

fn rooted(path: &str) -> PathBuf {
    let root = std::env::var_os("CORACLE_K3S_ROOT").filter(|root| !root.is_empty());
    root.map_or_else(|| PathBuf::from("/"), PathBuf::from).join(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_only_testcontainers_command_lines() {
        let rows = [
            ("server --disable=traefik --tls-san=localhost", true),
            ("server --disable traefik --tls-san=localhost", true),
            ("server --no-deploy=traefik --tls-san=localhost", true),
            ("server --tls-san=localhost", false),
            ("server --disable-gateway", false),
            ("run app.wasm -- --disable", false),
        ];
        for (line, expected) in rows {
            assert_eq!(
                matches_arguments(&line.split(' ').map(OsString::from).collect::<Vec<_>>()),
                expected,
                "{line}"
            );
        }
    }
}
