//! `coracle device`: a client of the [local API](coracle_kubelet::local_api) of the nodes in a data directory.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use clap::ArgMatches;
use coracle_dialer::http_client::{Client, Incoming, full, read_body};
use coracle_hint::WithHint as _;
use coracle_kubelet::local_api::{ContainerStatus, NodeStatus, SOCKET, StoreUsage};
use http::{Method, Request};
use http_body_util::BodyExt as _;

use super::install::SYSTEM_DATA_DIR;
use super::output;
use crate::cli::{self, DataDirArg, DeviceArgs, DeviceCommand, DeviceContainer};

/// Maximum size of a response other than a log, in bytes.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(DeviceArgs { dir, namespace, command }: DeviceArgs) -> Result<()> {
    let hint = "run this command as root or as the agent's user, with the agent's --data-dir";
    let nodes = running_nodes(&dir.data_dir).await.hint(hint)?;
    if nodes.is_empty() {
        bail!(anyhow!("no agent is running in {}", dir.data_dir.display()).hint(hint));
    }
    let mut all: Vec<(&Path, &ContainerStatus)> = nodes
        .iter()
        .flat_map(|(socket, node)| node.containers.iter().map(move |container| (socket.as_path(), container)))
        .filter(|(_, container)| namespace.as_ref().is_none_or(|namespace| *namespace == container.namespace))
        .collect();
    all.sort_by_key(|&(_, container)| (&container.namespace, &container.pod));
    match command {
        DeviceCommand::Pods { output: format } => {
            let items: Vec<_> = all.iter().map(|&(_, container)| container).collect();
            let rows = items.iter().map(|container| {
                let ready = container.ready.to_string();
                let restarts = container.restarts.to_string();
                // The reason for a trap continues with a backtrace.
                let reason = container.reason.lines().next().unwrap_or_default().to_owned();
                Vec::from(
                    [
                        &container.namespace,
                        &container.pod,
                        &container.container,
                        &ready,
                        &container.state,
                        &restarts,
                        &container.image,
                        &reason,
                    ]
                    .map(String::clone),
                )
            });
            let header = ["NAMESPACE", "POD", "CONTAINER", "READY", "STATE", "RESTARTS", "IMAGE", "REASON"];
            output::print(format, &serde_json::json!({"items": items}), &output::table(&header, rows))
        }
        DeviceCommand::Logs { target, follow, previous, tail, timestamps } => {
            let (socket, name) = select(&all, &target)?;
            let tail = tail.map(|lines| lines.to_string()).unwrap_or_default();
            let query =
                format!("follow={follow}&previous={previous}&timestamps={timestamps}&tailLines={tail}");
            let log = send(socket, Method::GET, &format!("/containerLogs/{name}?{query}")).await;
            print_log(log.with_context(|| format!("failed to read the log of {name}"))?).await
        }
        DeviceCommand::Stores { output: format } => {
            let items: Vec<_> =
                stores(&nodes, namespace.as_deref()).await?.into_iter().map(|(_, store)| store).collect();
            let rows = items.iter().map(|store| {
                vec![store.namespace.clone(), store.application.clone(), store.bytes.to_string()]
            });
            let table = output::table(&["NAMESPACE", "APPLICATION", "BYTES"], rows);
            output::print(format, &serde_json::json!({"items": items}), &table)
        }
        DeviceCommand::DeleteStores { application } => {
            delete_stores(stores(&nodes, namespace.as_deref()).await?, &application).await
        }
        DeviceCommand::Restart(target) => {
            let (socket, name) = select(&all, &target)?;
            let sent = send(socket, Method::POST, &format!("/restart/{name}")).await;
            sent.map(drop).with_context(|| format!("failed to restart {name}"))?;
            output::write(format!("restarted {name}\n").as_bytes())
        }
    }
}

/// Selects the system service's data directory, unless the user has set or used another one.
pub(super) fn infer_data_dir(dir: &mut DataDirArg, matches: &ArgMatches) {
    if !cli::is_explicit(matches, "data_dir")
        && !dir.data_dir.join("VERSION").exists()
        && Path::new(SYSTEM_DATA_DIR).symlink_metadata().is_ok()
    {
        dir.data_dir = SYSTEM_DATA_DIR.into();
    }
}

/// Lists the directories of the nodes that have run in a data directory.
pub(super) fn node_dirs(data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(data_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    Ok(entries.iter().map(std::fs::DirEntry::path).filter(|dir| dir.join("kubelet").is_dir()).collect())
}

/// Returns the socket and the status of each running node.
pub(super) async fn running_nodes(data_dir: &Path) -> Result<Vec<(PathBuf, NodeStatus)>> {
    let mut nodes = Vec::new();
    let is_stopped = |error: &io::Error| {
        matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
    };
    for dir in node_dirs(data_dir).with_context(|| format!("failed to read {}", data_dir.display()))? {
        // An agent whose disk cannot be written listens in memory.
        let in_memory = dir.canonicalize().ok().and_then(|dir| coracle_util::memory_dir::find(&dir));
        let socket = in_memory.unwrap_or(dir).join(SOCKET);
        let response = tokio::time::timeout(STATUS_TIMEOUT, status(&socket)).await;
        match response.context("request timed out").flatten() {
            Ok(node) => nodes.push((socket, node)),
            Err(error) if error.root_cause().downcast_ref().is_some_and(is_stopped) => {}
            Err(error) => {
                return Err(error.context(format!("failed to query the agent at {}", socket.display())));
            }
        }
    }
    Ok(nodes)
}

async fn status(socket: &Path) -> Result<NodeStatus> {
    let body = send(socket, Method::GET, "/status").await?;
    Ok(serde_json::from_slice(&read_body(body, RESPONSE_BYTES_MAX).await?)?)
}

/// Lists the node-local stores, each with the socket of its node.
async fn stores<'a>(
    nodes: &'a [(PathBuf, NodeStatus)],
    namespace: Option<&str>,
) -> Result<Vec<(&'a Path, StoreUsage)>> {
    let mut all = Vec::new();
    for (socket, _) in nodes {
        let body = send(socket, Method::GET, "/stores").await.context("failed to list key-value stores")?;
        let listed: Vec<StoreUsage> = serde_json::from_slice(&read_body(body, RESPONSE_BYTES_MAX).await?)?;
        all.extend(listed.into_iter().map(|store| (socket.as_path(), store)));
    }
    all.retain(|(_, store)| namespace.is_none_or(|namespace| namespace == store.namespace));
    Ok(all)
}

async fn delete_stores(mut all: Vec<(&Path, StoreUsage)>, application: &str) -> Result<()> {
    all.retain(|(_, store)| store.application == application);
    let Some((_, StoreUsage { namespace, .. })) = all.first() else {
        let error = anyhow!("application {application:?} has no stores on this machine");
        bail!(error.hint("list the applications with `coracle device stores`"))
    };
    if all.iter().any(|(_, store)| store.namespace != *namespace) {
        bail!("application {application:?} has stores in several namespaces; specify --namespace");
    }
    let mut sockets: Vec<&Path> = all.iter().map(|(socket, _)| *socket).collect();
    // A node also lists the stores of deleted namespaces with the same name.
    sockets.dedup();
    let encoded = percent_encoding::utf8_percent_encode(application, percent_encoding::NON_ALPHANUMERIC);
    let path = format!("/stores/{namespace}/{encoded}");
    for socket in sockets {
        let sent = send(socket, Method::DELETE, &path).await;
        sent.map(drop)
            .with_context(|| format!("failed to delete the stores of {namespace}/{application}"))?;
    }
    output::write(format!("deleted the stores of {namespace}/{application}\n").as_bytes())
}

/// Returns the socket of a container's node, and `NAMESPACE/POD/CONTAINER`.
fn select<'a>(all: &[(&'a Path, &ContainerStatus)], target: &DeviceContainer) -> Result<(&'a Path, String)> {
    let DeviceContainer { pod, container } = target;
    let mut found = all.iter().filter(|(_, candidate)| {
        candidate.pod == *pod
            && container.as_ref().map_or(!candidate.init, |name| *name == candidate.container)
    });
    let error = match (found.next(), found.next(), container) {
        (Some(&(socket, found)), None, _) => {
            return Ok((socket, format!("{}/{pod}/{}", found.namespace, found.container)));
        }
        (Some(_), Some(_), _) => {
            anyhow!("several containers match pod {pod:?}; specify --container or --namespace")
        }
        (None, _, Some(name)) => anyhow!("container {name:?} of pod {pod:?} not found on this machine"),
        (None, _, None) => anyhow!("pod {pod:?} not found on this machine"),
    };
    bail!(error.hint("list the containers with `coracle device pods`"))
}

async fn send(socket: &Path, method: Method, path: &str) -> Result<Incoming> {
    let request = Request::builder().method(method).uri(format!("http://localhost{path}")).body(full(""))?;
    let (head, body) = Client::unix_http2(socket).send_unchanged(request).await?.into_parts();
    if !head.status.is_success() {
        let text = read_body(body, RESPONSE_BYTES_MAX).await?;
        bail!("{}", String::from_utf8_lossy(&text).trim());
    }
    Ok(body)
}

async fn print_log(mut body: Incoming) -> Result<()> {
    let is_terminal = io::stdout().is_terminal();
    while let Some(frame) = body.frame().await {
        let Ok(bytes) = frame?.into_data() else { continue };
        if is_terminal {
            let lines: Vec<_> = String::from_utf8_lossy(&bytes).split('\n').map(output::printable).collect();
            output::write(lines.join("\n").as_bytes())?;
        } else {
            output::write(&bytes)?;
        }
    }
    Ok(())
}
