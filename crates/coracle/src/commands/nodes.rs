//! `coracle agent`, `coracle kubelet` and the kubeconfigs that they run with.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use coracle_client::{ApiServers, Informers};
use coracle_pki::{Credential, Pki, tls};
use coracle_uplink::{Port, Uplink};
use k8s_openapi::api::core::v1::Node;
use kube::config::Kubeconfig;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::shutdown_signal;
use crate::agent::{Agent, AgentClients, AgentConfig, node_credential};
use crate::api_servers;
use crate::cli;
use crate::datadir::DataDir;
use crate::images::{open_image_pulls, open_images, puller};
use crate::joining::{Membership, NodeIdentity};
use crate::reach::Reachability;
use crate::renewals::Renewals;
use crate::server::{kubeconfig_text, user_agent};
use crate::tasks::stop_deadline;
use crate::upgrade::{Launch, watch_node_upgrades};

/// Shorter disconnections are not logged: they occur at startup and when switching servers.
const OUTAGE_MIN: Duration = Duration::from_secs(2);

pub(super) async fn run_agent(arguments: cli::Agent, launch: Launch) -> Result<()> {
    let endpoint = arguments.container_runtime_endpoint.as_deref().map(unix_path).transpose()?;
    let dir = DataDir::open(&arguments.dir.data_dir)?;
    let node_name = arguments.node_name.unwrap_or_else(crate::host_name);
    let pki_dir = dir.path().join(&node_name).join("pki");
    let urls = &arguments.server;
    let existing = match (Membership::load(&pki_dir, &node_name, urls)?, &arguments.token) {
        (Some(existing), Some(token)) if existing.should_rejoin(token).await? => {
            Some(Membership::join(&pki_dir, &node_name, &existing.servers.urls(), token).await?)
        }
        (existing, _) => existing,
    };
    let membership = match (&arguments.kubeconfig, existing) {
        (Some(kubeconfig), _) => membership_from_kubeconfig(kubeconfig, &pki_dir, &node_name, urls)?,
        (None, Some(existing)) => existing,
        (None, None) => match &arguments.token {
            Some(token) if !urls.is_empty() => Membership::join(&pki_dir, &node_name, urls, token).await?,
            _ => bail!(
                "this node belongs to no cluster yet: tell the server and a token with --server and --token \
                 (`coracle token create --agent` on the server prints one), or a credential with --kubeconfig"
            ),
        },
    };
    let worker = WorkerOptions {
        reach: Reachability::for_agent(arguments.node_ip),
        runtime_endpoint: endpoint,
        compiles_on_server: arguments.compile_on_server,
    };
    run(dir, node_name, worker, &membership, &arguments.node, Some(launch)).await
}

pub(super) async fn run_kubelet(arguments: cli::StandaloneKubelet) -> Result<()> {
    let endpoint = unix_path(&arguments.container_runtime_endpoint)?;
    let dir = DataDir::open(&arguments.dir.data_dir)?;
    let node_name = arguments.node_name.unwrap_or_else(crate::host_name);
    let pki_dir = dir.path().join(&node_name).join("pki");
    let membership = membership_from_kubeconfig(&arguments.kubeconfig, &pki_dir, &node_name, &[])?;
    let worker = WorkerOptions {
        reach: Reachability::Port(arguments.node_ip),
        runtime_endpoint: Some(endpoint),
        compiles_on_server: false,
    };
    run(dir, node_name, worker, &membership, &arguments.node, None).await
}

/// The options that differ between `coracle agent` and `coracle kubelet`.
struct WorkerOptions {
    reach: Reachability,
    runtime_endpoint: Option<PathBuf>,
    compiles_on_server: bool,
}

async fn run(
    dir: DataDir,
    node_name: String,
    WorkerOptions { reach, runtime_endpoint, compiles_on_server }: WorkerOptions,
    membership: &Membership,
    arguments: &cli::NodeArgs,
    launch: Option<Launch>,
) -> Result<()> {
    let settings = arguments.settings(&coracle_kubelet::Settings::default());
    let grace = settings.shutdown_grace;
    let mut renewals = Renewals::default();
    let identity = membership.identity(&mut renewals)?;
    let tls = tls::rotating_client(Some(&identity.client), &membership.ca_pem)?;
    let stop = CancellationToken::new();
    let ports =
        if runtime_endpoint.is_some() { &[Port::Kubelet][..] } else { &[Port::Kubelet, Port::Network] };
    let uplink = reach.start_uplink(&node_name, &membership.servers, &tls, ports, &stop);
    if let Some(uplink) = &uplink {
        tokio::spawn(stop.clone().run_until_cancelled_owned(log_reconnects(uplink.clone())));
    }
    let servers = uplink.clone().map_or_else(|| membership.servers.clone(), ApiServers::via_uplink);
    let node = coracle_client::remote_with_tls(&servers, tls, None, &user_agent("kubelet"))?;
    if compiles_on_server {
        use_server_compiler(&node, membership);
    }
    let proxy = kube_proxy_client(&servers, membership, &identity)?;
    let proxy_informers = Informers::new(proxy.clone(), stop.clone());
    let directory = uplink.clone().map(|uplink| {
        proxy_informers.restrict::<Node>(&format!("metadata.name={node_name}"));
        crate::directory::subscribe(uplink, proxy.clone(), stop.clone())
    });
    let watch_servers = api_servers::watch(
        membership.servers.clone(),
        proxy_informers.clone(),
        dir.path().join(&node_name).join("pki"),
        stop.clone(),
    );
    let own_node = (node.clone(), proxy_informers.get());
    let clients = AgentClients { node, proxy, proxy_informers, directory, kubelet_informers: None };
    let images = puller(open_images(Some(&dir.path().join("images")))?, dir.path());
    let config = AgentConfig {
        dir: dir.path().join(&node_name),
        node_name,
        node_ip: reach.node_ip(),
        listens: reach != Reachability::Uplink,
        uplink,
        runtime_endpoint,
        identity,
        ca_pem: membership.ca_pem.clone(),
        servers,
        image_pulls: open_image_pulls(dir.path()),
        settings,
        gateway: arguments.gateway.settings(),
    };
    let mut agent = Agent::start(config, clients, images).await?;
    tokio::spawn(renewals.run(stop.clone()));
    tokio::spawn(watch_servers);
    let shutdown = shutdown_signal();
    println!("node {} is running", agent.node_name());
    let (name, ready) = (agent.node_name().to_owned(), agent.ready());
    let upgraded = async { Some(watch_node_upgrades(launch.as_ref()?, own_node, &name, ready).await) };
    let result = tokio::select! {
        Some(staged) = upgraded => staged,
        error = agent.wait_for_failure() => Err(error),
        signalled = shutdown => signalled,
    };
    agent.stop(stop_deadline() + grace).await;
    stop.cancel();
    result
}

/// Makes the runtime of this process send modules to a server for compilation.
fn use_server_compiler(node: &kube::Client, membership: &Membership) {
    let server = crate::compiling::ServerCompiler { client: node.clone(), ca_pem: membership.ca_pem.clone() };
    coracle_runtime::remote::use_compiler(server);
}

/// Logs when the uplink reconnects, to mark the end of an outage's warnings.
async fn log_reconnects(uplink: Uplink) {
    loop {
        uplink.wait_for_connection_state(false).await;
        let lost_at = Instant::now();
        uplink.wait_for_connection_state(true).await;
        if lost_at.elapsed() > OUTAGE_MIN {
            let seconds = lost_at.elapsed().as_secs();
            tracing::warn!(server = uplink.server(), seconds, "the uplink is back");
        }
    }
}

/// Returns a client that impersonates `system:kube-proxy`, for cluster-wide reads that a node may not make.
pub(super) fn kube_proxy_client(
    servers: &ApiServers,
    membership: &Membership,
    identity: &NodeIdentity,
) -> Result<kube::Client> {
    let tls = tls::rotating_client(Some(&identity.client), &membership.ca_pem)?;
    let agent = user_agent("proxy");
    Ok(coracle_client::remote_impersonating(servers, tls, "system:kube-proxy", &agent)?)
}

pub(super) fn run_kubeconfig(arguments: &cli::KubeconfigArgs) -> Result<()> {
    let path = arguments.dir.data_dir.join("kubeconfig");
    let text = std::fs::read_to_string(&path)
        .with_context(|| format!("no cluster has run on {}", arguments.dir.data_dir.display()))?;
    let Some(node) = &arguments.node else {
        print!("{text}");
        return Ok(());
    };
    let pki_dir = arguments.dir.data_dir.join("pki");
    if !pki_dir.join("ca.key").is_file() {
        bail!("{} holds no authority; this must run on a server that keeps its state", pki_dir.display());
    }
    let pki = Pki::load_or_create(Some(&pki_dir))?;
    let server = Kubeconfig::from_yaml(&text)?
        .clusters
        .into_iter()
        .find_map(|c| c.cluster?.server)
        .with_context(|| format!("{} names no server", path.display()))?;
    let credential = node_credential(&pki, node, arguments.node_ip)?;
    print!("{}", kubeconfig_text(pki.ca_pem(), &server, &credential, &format!("system:node:{node}")));
    Ok(())
}

/// Builds a membership from a kubeconfig with inline credentials, as written by `coracle kubeconfig --node`.
/// Its server is tried after those in `urls`.
pub(super) fn membership_from_kubeconfig(
    path: &Path,
    pki_dir: &Path,
    node_name: &str,
    urls: &[String],
) -> Result<Membership> {
    use base64::Engine as _;
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    let config: Value = serde_saphyr::from_str(&text).with_context(|| path.display().to_string())?;
    let inline = |pointer: &str| -> Result<&str> {
        let what = pointer.rsplit('/').next().unwrap_or_default();
        let text = config.pointer(pointer).and_then(Value::as_str);
        text.with_context(|| format!("{} holds no inline {what}", path.display()))
    };
    let decode = |pointer: &str| -> Result<String> {
        let bytes = base64::engine::general_purpose::STANDARD.decode(inline(pointer)?);
        let bytes = bytes.with_context(|| format!("{pointer} of {}", path.display()))?;
        String::from_utf8(bytes).with_context(|| format!("{pointer} of {}", path.display()))
    };
    let credential = Credential {
        cert_pem: decode("/users/0/user/client-certificate-data")?,
        key_pem: decode("/users/0/user/client-key-data")?,
    };
    let ca_pem = decode("/clusters/0/cluster/certificate-authority-data")?;
    let urls = [urls, &[inline("/clusters/0/cluster/server")?.to_owned()]].concat();
    let servers = api_servers::load(pki_dir, &urls).with_context(|| path.display().to_string())?;
    Ok(Membership::from_credential(pki_dir, node_name, servers, ca_pem, credential))
}

/// The path of a `unix://` endpoint.
pub(super) fn unix_path(endpoint: &str) -> Result<PathBuf> {
    match endpoint.strip_prefix("unix://") {
        Some(path) if path.starts_with('/') => Ok(PathBuf::from(path)),
        _ => bail!("{endpoint:?} is no endpoint of the form unix:///path"),
    }
}
