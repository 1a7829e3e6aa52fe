//! `coracle up`: a cluster in the foreground.

use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use coracle_client::manifest::{self, Document};
use coracle_client::{Api, Informers};
use coracle_cluster::{Cluster, ClusterConfig, KindCompat, LoopbackBlock};
use coracle_controllers::Domain;
use coracle_pod_network::NodePortStates;
use coracle_server::membership::Peering;
use coracle_server::{Progress, Server};
use coracle_upgrade::{Launch, watch_server_upgrades};
use futures::future::{BoxFuture, OptionFuture, try_join_all};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::DynamicObject;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::lifecycle::Foreground;
use super::{domain, remote_access, shutdown_signal};
use crate::cli::{NodeIp, ReadyOutput, Up};

/// How long an ephemeral cluster may keep starting after a shutdown signal before it is dropped.
const START_GRACE: Duration = Duration::from_secs(10);

/// With `launch`, also returns when an upgrade is staged.
pub(super) async fn run(arguments: Up, launch: Option<Launch>) -> Result<()> {
    remote_access::validate(&arguments)?;
    if arguments.servers > 1 && !arguments.datastore.endpoints.is_empty() {
        bail!("--servers cannot be greater than 1 with --datastore-endpoints");
    }
    // Report manifest errors before starting anything.
    let documents = if arguments.safe_mode { Vec::new() } else { read_manifests(&arguments.manifests)? };
    if arguments.safe_mode {
        crate::terminal::warning(
            "safe mode: controllers and nodes do not run, and manifests are not applied",
        );
    }
    let has_console = super::server::check_console(&arguments.console);
    let progress = Progress::on_terminal();
    let (node_ip, block) = match arguments.node_ip {
        None => (Ipv4Addr::LOCALHOST, None),
        Some(NodeIp::Fixed(address)) => (address, None),
        Some(NodeIp::Auto) => LoopbackBlock::reserve().map(|block| (block.first(), Some(block)))?,
    };
    let mut defaults =
        if arguments.ephemeral { ClusterConfig::ephemeral() } else { ClusterConfig::default() };
    if let Some(file) = &arguments.image_rules {
        defaults.node.image_rules = coracle_image_rules::ImageRules::load(file)?;
    }
    let mut config = ClusterConfig {
        data_dir: (!arguments.ephemeral).then(|| arguments.dir.data_dir.clone()),
        ephemeral: arguments.ephemeral,
        safe_mode: arguments.safe_mode,
        bind: arguments.bind_address,
        advertise: None,
        name: arguments.membership.name(),
        peering: Peering::Standalone,
        recovery: arguments.membership.recovery(),
        first_node_name: None,
        port: arguments.port,
        servers: arguments.servers,
        agents: arguments.agents,
        nodes: Vec::new(),
        fake_nodes: arguments.fake_nodes.unwrap_or(0),
        fake_spec: arguments
            .fake_nodes_config
            .as_deref()
            .map(read_fake_spec)
            .transpose()?
            .unwrap_or_default(),
        kind_compat: match arguments.kind_compat {
            Some(true) => KindCompat::Awaited,
            None if arguments.ephemeral && arguments.agents > 0 => KindCompat::Background,
            Some(false) | None => KindCompat::Off,
        },
        pulls_loaded_images: false,
        cert_manager: arguments.cert_manager,
        proxy_port: arguments.proxy_port,
        snapshot: arguments.from,
        node_ip,
        datastore: arguments.datastore.config(),
        security: arguments.security.into(),
        key_value_quota_bytes: arguments.key_values.key_value_quota_bytes,
        registry: arguments.registry.into(),
        console: arguments.console.into(),
        load_balancer_range: arguments.controllers.load_balancer_range,
        acme: arguments.acme.config()?,
        backups: (!arguments.ephemeral)
            .then(|| arguments.backups.config(&arguments.dir.data_dir))
            .transpose()?,
        node: arguments.node.settings(&defaults.node),
        isolation: arguments.runtime.isolation(arguments.ephemeral)?,
        gateway: arguments.node.gateway.settings(),
        telemetry: coracle_telemetry::Config::from_env()?,
        overrides: arguments.emulation.overrides(arguments.network),
    };
    if let Some(file) = &arguments.kind_config {
        let warnings = coracle_drop_ins::KindConfig::read(file)?.apply(&mut config)?;
        warnings.into_iter().for_each(crate::terminal::warning);
    } else {
        remote_access::configure(&mut config, &arguments.membership, arguments.node_ip.is_some())?;
    }
    config.node.pod_delay = arguments.pod_delay.unwrap_or(config.node.pod_delay);
    // Where loopback has a single address, as on macOS, clusters would compete for the gateway's default ports.
    let shares_address = block.is_some() && node_ip == std::net::Ipv4Addr::LOCALHOST;
    if shares_address && config.nodes.iter().all(|node| node.port_mappings.is_empty()) {
        config.gateway.http_port.get_or_insert(0);
        config.gateway.https_port.get_or_insert(0);
    }
    if config.node.image_rules.has_host_commands() && config.agents > 0 && !config.safe_mode {
        // Host commands reach Services through the proxy.
        config.proxy_port.get_or_insert(0);
        // They also need the usual ports, such as 8443. These are above the ephemeral ports of Linux.
        config.gateway.http_port.get_or_insert(65_080);
        config.gateway.https_port.get_or_insert(65_443);
    }
    let name = config.name.clone();
    let advertise = config.advertise;
    let domain = remote_access::domain_of(&config).cloned();
    let shutdown = async {
        tokio::select! {
            result = shutdown_signal() => result,
            result = end_of_stdin(), if arguments.exit_with_stdin => result,
        }
    };
    // Stop cleanly: running nodes would write to the temporary directory while it is being removed.
    let start_grace = if arguments.ephemeral { START_GRACE } else { Duration::ZERO };
    let on_ready = |cluster: &Cluster| {
        let client = cluster.admin_client();
        let node_ports = cluster.node_ports();
        let server = cluster.servers().first().context("the cluster has no server")?;
        let mut ready = match arguments.output {
            ReadyOutput::Text => ready_text(cluster, progress, has_console),
            ReadyOutput::Json => ready_json(cluster, has_console),
        };
        if arguments.output == ReadyOutput::Text
            && let Some(instructions) = remote_access::login_instructions(cluster, advertise)?
        {
            ready = format!("{ready}\n{instructions}");
        }

        if domain.is_none() && !arguments.ephemeral {
            tokio::spawn(domain::check_none(client.clone()));
        }
        let certified = server.api_host_certified();
        let upgrades = launch.as_ref().map(|launch| {
            let pods = Box::new(cluster.pod_lister());
            watch_server_upgrades(launch, client.clone(), &name, server.quorum_check(&name), Some(pods))
        });
        Ok(async move {
            tokio::select! {
                biased;
                result = apply_and_report(&client, &documents, node_ports, arguments.output, &ready) => result,
                result = report_domain(domain, certified, arguments.output) => result,
                Some(result) = OptionFuture::from(upgrades) => result,
            }
        })
    };
    Foreground { shutdown, start_grace }.run(Cluster::start(config, progress), on_ready).await
}

/// Checks the domain's DNS records, and prints when the API host works. Returns only on error.
async fn report_domain(
    domain: Option<Domain>,
    certified: BoxFuture<'static, ()>,
    output: ReadyOutput,
) -> Result<()> {
    if let Some(domain) = domain {
        domain::check_dns(&domain).await;
        domain::wait_for_certificate(&domain, certified).await;
        if output == ReadyOutput::Text {
            print_line(&format!("serving https://{} and applications below {domain}", domain.api_host()))?;
        }
    }
    std::future::pending().await
}

fn read_manifests(files: &[PathBuf]) -> Result<Vec<Document>> {
    let mut documents = Vec::new();
    for file in files {
        documents.extend(manifest::read(file)?);
    }
    Ok(documents)
}

async fn end_of_stdin() -> Result<()> {
    tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await?;
    Ok(())
}

fn ready_json(cluster: &Cluster, has_console: bool) -> String {
    let nodes = cluster.node_names();
    let ready = serde_json::json!({
        "kubeconfig": cluster.kubeconfig_path().to_string_lossy(),
        "server": cluster.servers().first().map(Server::url),
        "console": cluster.servers().first().and_then(Server::console_url).filter(|_| has_console),
        "proxy": cluster.proxy_url().map(ToString::to_string),
        "dataDir": cluster.data_dir().to_string_lossy(),
        "nodes": nodes,
        "nodeIPs": (0..).take(nodes.len()).map(|index| cluster.node_ip(index)).collect::<Vec<_>>(),
        "codeCacheDir": cluster.code_cache_dir().map(|dir| dir.display().to_string()),
        "winchThreshold": coracle_engine::settings::winch_threshold(),
        "pid": std::process::id(),
    });
    ready.to_string()
}

fn ready_text(cluster: &Cluster, progress: Progress, has_console: bool) -> String {
    let kubeconfig = cluster.kubeconfig_path().display();
    let elapsed_ms = progress.elapsed_ms();
    let text = format!("ready in {elapsed_ms} ms\nkubeconfig: {kubeconfig}\nexport KUBECONFIG={kubeconfig}");
    let first = cluster.servers().first();
    let images = first.and_then(Server::registry_address).map(|address| format!("images: {address}"));
    let proxy = cluster.proxy_url().map(|url| format!("proxy: {url}"));
    let lines = [Some(text), images, proxy, first.and_then(Server::console_banner).filter(|_| has_console)];
    lines.into_iter().flatten().collect::<Vec<_>>().join("\n")
}

fn read_fake_spec(file: &std::path::Path) -> Result<coracle_kubelet::FakeSpec> {
    let read = || anyhow::Ok(coracle_util::text::read(file)?.parse()?);
    read().map_err(|error| error.context(format!("failed to read {}", file.display())))
}

/// A node's address and the state of its node ports.
type NodePorts = (Ipv4Addr, watch::Receiver<NodePortStates>);

/// Prints `ready`, applies the manifests and prints their Services' URLs; returns only on error. JSON output
/// is printed after applying, since the calling program relies on the manifests.
async fn apply_and_report(
    client: &kube::Client,
    documents: &[Document],
    node_ports: Option<NodePorts>,
    output: ReadyOutput,
    ready: &str,
) -> Result<()> {
    if output == ReadyOutput::Text {
        print_line(ready)?;
    }
    let mut applied = Vec::new();
    for document in documents {
        applied.push(manifest::apply(client, document).await?);
    }
    if output == ReadyOutput::Json {
        print_line(ready)?;
        return std::future::pending().await;
    }
    let Some(node_ports) = node_ports else { return std::future::pending().await };
    // Concurrently, so that a Service that never becomes ready does not block the others.
    try_join_all(applied.iter().map(|object| report_service(client, object, node_ports.clone()))).await?;
    std::future::pending().await
}

/// Prints a Service's node port URLs once it is reachable.
async fn report_service(client: &kube::Client, object: &DynamicObject, node_ports: NodePorts) -> Result<()> {
    if object.types.as_ref().is_none_or(|t| t.kind != "Service" || t.api_version != "v1") {
        return Ok(());
    }
    let (namespace, name) = namespace_and_name(object);
    let service = Api::<Service>::namespaced(client.clone(), &namespace).get(&name).await?;
    let ports = service.spec.and_then(|s| s.ports).unwrap_or_default();
    let tcp = ports.iter().filter(|p| p.protocol.as_deref() != Some("UDP"));
    let ports: Vec<u16> = tcp.filter_map(|p| u16::try_from(p.node_port?).ok()).collect();
    if ports.is_empty() {
        return Ok(());
    }
    wait_for_endpoint(client, object).await?;
    let (address, mut states) = node_ports;
    let mut urls = Vec::new();
    for port in ports {
        wait_for_node_port(&mut states, port, &format!("{namespace}/{name}")).await?;
        urls.push(format!("http://{address}:{port}/"));
    }
    print_line(&format!("service {namespace}/{name}: {}", urls.join(" ")))
}

/// Waits until a node port is open. A bind failure, such as a clash with another cluster, is printed once
/// while the node keeps retrying.
async fn wait_for_node_port(
    states: &mut watch::Receiver<NodePortStates>,
    port: u16,
    service: &str,
) -> Result<()> {
    let mut is_reported = false;
    loop {
        let state = states.borrow_and_update().get(&port).cloned();
        match state {
            Some(None) => return Ok(()),
            Some(Some(problem)) if !is_reported => {
                print_line(&format!("service {service} is not reachable yet: {problem}"))?;
                is_reported = true;
            }
            _ => {}
        }
        if states.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Waits until the Service of that name has a ready endpoint.
async fn wait_for_endpoint(client: &kube::Client, service: &DynamicObject) -> Result<()> {
    let (namespace, name) = namespace_and_name(service);
    let labels = format!("kubernetes.io/service-name={name}");
    let fields = format!("metadata.namespace={namespace}");
    let stop = CancellationToken::new();
    let _stop_guard = stop.clone().drop_guard();
    let informers = Informers::new(client.clone(), stop);
    let mut changes = informers.get_filtered::<EndpointSlice>(Some(&labels), Some(&fields)).subscribe();
    while let Some(change) = changes.next().await {
        let ready = |e: &k8s_openapi::api::discovery::v1::Endpoint| {
            e.conditions.as_ref().and_then(|c| c.ready).unwrap_or(true)
        };
        if change.object().endpoints.iter().flatten().any(ready) {
            break;
        }
    }
    Ok(())
}

fn namespace_and_name(object: &DynamicObject) -> (String, String) {
    let meta = &object.metadata;
    (meta.namespace.clone().unwrap_or_else(|| "default".into()), meta.name.clone().unwrap_or_default())
}

fn print_line(line: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}
