//! A node's container runtime and network, for a kubelet in another process: `coracle agent runtime`.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use coracle_bootstrap::credentials::NodeCredentials;
use coracle_bootstrap::live_credentials::LiveCredentials;
use coracle_bootstrap::renewal::CertRenewer;
use coracle_bootstrap::{address_ranges, server_list};
use coracle_client::{Api, ClientMetrics, ClientOptions, Delta, Informers, api_message};
use coracle_cri::runtime::v1 as cri;
use coracle_images::local::{open_node_images, puller};
use coracle_metrics::{Component, Registry};
use coracle_objects::address_ranges::AddressRanges;
use coracle_objects::well_known::TUNNEL_ADDRESS;
use coracle_uplink::Port;
use coracle_util::tasks::Tasks;
use futures::future::BoxFuture;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::agent::kube_proxy_client;
use crate::connectivity::Connectivity;
use crate::runtime::{JoinedCluster, RuntimeConfig};

/// Delay before retrying a failed Node patch.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Configuration of a standalone runtime.
#[derive(Debug, Clone)]
pub struct StandaloneRuntimeConfig {
    /// Name of the Node.
    pub node_name: String,
    /// The address that node ports and tunnels listen on.
    pub node_ip: IpAddr,
    /// The node's kubeconfig. `None` disables cross-node pod traffic and pulls from the cluster registry.
    pub kubeconfig: Option<PathBuf>,
    /// The pod CIDR, for use without a kubelet.
    pub pod_cidr: Option<IpNet>,
    /// Whether privileged containers are allowed.
    pub allow_privileged: bool,
    /// Whether `hostNetwork` pods are allowed.
    pub allow_host_network: bool,
    /// Ports on this machine's loopback that pods may connect to.
    pub exposed_host_ports: Vec<u16>,
    /// Where the runtime runs guests.
    pub isolation: coracle_cri_server::Isolation,
    /// The registry for the runtime's metrics.
    pub metrics: Registry,
    /// Where traces and pod logs are exported.
    pub telemetry: coracle_telemetry::Config,
}

/// Starts the runtime in `data_dir`, which the caller has locked, and returns the path of its CRI socket.
///
/// # Errors
/// If a component fails to start; the error names it.
pub fn start_runtime<'a>(
    data_dir: &'a Path,
    config: StandaloneRuntimeConfig,
    tasks: &'a mut Tasks,
    stop: &'a CancellationToken,
) -> BoxFuture<'a, Result<PathBuf>> {
    Box::pin(start_runtime_inner(data_dir, config, tasks, stop))
}

async fn start_runtime_inner(
    data_dir: &Path,
    config: StandaloneRuntimeConfig,
    tasks: &mut Tasks,
    stop: &CancellationToken,
) -> Result<PathBuf> {
    let node_name = config.node_name;
    let node_dir = data_dir.join(&node_name);
    coracle_util::datadir::create_private_dir(&node_dir)?;
    let mut renewals = CertRenewer::default();
    let pki_dir = node_dir.join("pki");
    let joined = match &config.kubeconfig {
        Some(kubeconfig) => {
            let credentials = NodeCredentials::from_kubeconfig(kubeconfig, &pki_dir, &node_name, &[])?;
            let identity = LiveCredentials::new(&credentials, &mut renewals)?.identity().clone();
            let tls = identity.client_tls()?;
            let connectivity = Connectivity::UplinkAndPort(config.node_ip);
            let uplink = connectivity.start_uplink(
                &node_name,
                &credentials.servers,
                &tls,
                &[Port::Network],
                None,
                stop,
            );
            let requests = ClientMetrics::register(&config.metrics, Component::Kubelet);
            let options = ClientOptions::instrumented("runtime", &requests);
            let client = coracle_client::remote_with_tls(&credentials.servers, tls, None, options)?;
            Some((credentials, identity, uplink, client))
        }
        None => None,
    };
    let ranges = match &joined {
        Some((credentials, ..)) => address_ranges::load(credentials).await,
        None => AddressRanges::default(),
    };
    let telemetry = coracle_telemetry::Service::new(config.telemetry, &node_name, &config.metrics);
    let runtime = RuntimeConfig {
        node_name: &node_name,
        node_ip: config.node_ip,
        ranges,
        dir: &node_dir,
        allow_host_network: config.allow_host_network,
        exposed_host_ports: config.exposed_host_ports.clone().into(),
        gateway_ports: Vec::new(),
        allow_privileged: config.allow_privileged,
        host_commands: None,
        isolation: config.isolation,
        metrics: &config.metrics,
        telemetry: telemetry.handle(),
        joined: joined.as_ref().map(|(credentials, identity, uplink, client)| JoinedCluster {
            identity,
            servers: &credentials.servers,
            listens: true,
            is_autonomous: false,
            uplink: uplink.as_ref(),
            client,
        }),
    };
    let images = puller(open_node_images(&data_dir.join("images"))?, data_dir).with_deltas();
    let (fabric, services, _) = runtime.start(images, tasks, stop)?;
    let dialer = coracle_gateway::Network::in_process(fabric.clone()).telemetry_dialer(config.node_ip);
    tasks.spawn("telemetry", telemetry.run(dialer, stop.clone()));
    if let Some(cidr) = config.pod_cidr {
        let network_config = Some(cri::NetworkConfig { pod_cidr: cidr.to_string() });
        let request =
            cri::UpdateRuntimeConfigRequest { runtime_config: Some(cri::RuntimeConfig { network_config }) };
        services
            .runtime
            .update_runtime_config(tonic::Request::new(request))
            .await
            .context("failed to apply --pod-cidr")?;
    }
    let socket = runtime.socket();
    if let (Some((credentials, identity, _, client)), Some(address)) = (&joined, fabric.tunnel_address()) {
        tasks.spawn(
            "tunnel address",
            advertise_tunnel_address(client.clone(), node_name, address, stop.clone()),
        );
        let informers =
            Informers::new(kube_proxy_client(&credentials.servers, identity, &config.metrics)?, stop.clone());
        let mismatch = address_ranges::wait_for_mismatch(client.clone(), pki_dir.clone(), ranges);
        let mismatch = stop.clone().run_until_cancelled_owned(mismatch);
        tasks.spawn("address range check", async move { mismatch.await.map_or(Ok(()), Err) });
        let servers = credentials.servers.clone();
        tasks.spawn("server list watcher", server_list::watch(servers, informers, pki_dir, stop.clone()));
        tasks.spawn("certificate renewal", renewals.run(stop.clone()));
    }
    Ok(socket)
}

/// Keeps the Node's tunnel address annotation up to date until `stop`. An external kubelet does not know that
/// address.
async fn advertise_tunnel_address(
    client: kube::Client,
    node_name: String,
    address: SocketAddr,
    stop: CancellationToken,
) -> Result<()> {
    let address = address.to_string();
    let informers = Informers::new(client.clone(), stop.clone());
    let selector = format!("metadata.name={node_name}");
    let mut changes = informers.get_filtered::<Node>(None, Some(&selector)).subscribe();
    let nodes: Api<Node> = Api::all(client);
    let patch = Patch::Merge(json!({ "metadata": { "annotations": { TUNNEL_ADDRESS: address } } }));
    let reconcile = async {
        while let Some(change) = changes.next().await {
            let advertised =
                change.object().metadata.annotations.as_ref().and_then(|all| all.get(TUNNEL_ADDRESS));
            if matches!(change, Delta::Deleted(_)) || advertised == Some(&address) {
                continue;
            }
            while let Err(error) = nodes.patch(&node_name, &PatchParams::default(), &patch).await {
                // The kubelet will recreate the Node.
                if matches!(&error, kube::Error::Api(status) if status.is_not_found()) {
                    break;
                }
                let message = api_message(&error);
                tracing::warn!(%message, "failed to publish node tunnel address");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = reconcile => {}
    }
    Ok(())
}
