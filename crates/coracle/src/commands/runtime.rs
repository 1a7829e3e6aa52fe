//! `coracle runtime`: the container runtime and the network of one node, for a kubelet in another process.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use coracle_client::{Delta, Informers, api_message};
use coracle_cri::runtime::v1 as cri;
use coracle_pki::tls;
use coracle_plan::services::TUNNEL_ADDRESS;
use coracle_uplink::Port;
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::nodes::{kube_proxy_client, membership_from_kubeconfig};
use super::standalone::until_stopped;
use crate::agent::{JoinedCluster, RuntimeConfig};
use crate::api_servers;
use crate::cli::StandaloneRuntime;
use crate::datadir::DataDir;
use crate::images::{open_images, puller};
use crate::reach::Reachability;
use crate::renewals::Renewals;
use crate::server::user_agent;
use crate::tasks::Tasks;

/// Delay before retrying a failed Node patch.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) async fn run(arguments: StandaloneRuntime) -> Result<()> {
    let dir = DataDir::open(&arguments.dir.data_dir)?;
    let node_name = arguments.node_name.unwrap_or_else(crate::host_name);
    let node_dir = dir.path().join(&node_name);
    crate::datadir::create_private_dir(&node_dir)?;
    let stop = CancellationToken::new();
    let (mut tasks, mut renewals) = (Tasks::default(), Renewals::default());
    let pki_dir = node_dir.join("pki");
    let joined = match &arguments.kubeconfig {
        Some(kubeconfig) => {
            let membership = membership_from_kubeconfig(kubeconfig, &pki_dir, &node_name, &[])?;
            let identity = membership.identity(&mut renewals)?;
            let tls = tls::rotating_client(Some(&identity.client), &membership.ca_pem)?;
            let reach = Reachability::UplinkAndPort(arguments.node_ip);
            let uplink = reach.start_uplink(&node_name, &membership.servers, &tls, &[Port::Network], &stop);
            Some((membership, identity, uplink))
        }
        None => None,
    };
    let runtime = RuntimeConfig {
        node_name: &node_name,
        node_ip: arguments.node_ip,
        dir: &node_dir,
        allow_host_network: arguments.allow_host_network,
        exposed_host_ports: &arguments.expose_host_ports,
        allow_privileged: arguments.allow_host_path,
        joined: joined.as_ref().map(|(membership, identity, uplink)| JoinedCluster {
            identity,
            ca_pem: &membership.ca_pem,
            servers: &membership.servers,
            listens: true,
            uplink: uplink.as_ref(),
        }),
    };
    let images = puller(open_images(Some(&dir.path().join("images")))?, dir.path());
    let (fabric, services) = runtime.start(images, &mut tasks, &stop)?;
    if let Some(cidr) = arguments.pod_cidr {
        let network_config = Some(cri::NetworkConfig { pod_cidr: cidr.to_string() });
        let request =
            cri::UpdateRuntimeConfigRequest { runtime_config: Some(cri::RuntimeConfig { network_config }) };
        services.runtime.update_runtime_config(tonic::Request::new(request)).await.context("--pod-cidr")?;
    }
    let socket = runtime.socket();
    if let (Some((membership, identity, _)), Some(address)) = (&joined, fabric.tunnel_address()) {
        let tls = tls::rotating_client(Some(&identity.client), &membership.ca_pem)?;
        let client = coracle_client::remote_with_tls(&membership.servers, tls, None, &user_agent("runtime"))?;
        tasks.spawn("tunnel address", advertise_tunnel_address(client, node_name, address, stop.clone()));
        let informers =
            Informers::new(kube_proxy_client(&membership.servers, membership, identity)?, stop.clone());
        let servers = membership.servers.clone();
        tasks.spawn("list of servers", api_servers::watch(servers, informers, pki_dir, stop.clone()));
        tasks.spawn("renewals", renewals.run(stop.clone()));
    }
    let stopped = until_stopped(tasks, stop);
    println!("CRI: unix://{}", socket.display());
    stopped.await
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
                tracing::warn!(%message, "other nodes cannot be told where the pods of this one are");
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
