//! `coracle doctor`: read-only checks for problems that would keep a cluster from working on this machine.
//! This module gathers facts; `findings` evaluates them.

mod connection;
mod findings;
mod members;

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_api::meta::text;
use coracle_bootstrap::certificates::certificates;
use coracle_util::datadir::is_locked;
use hyper_util::client::proxy::matcher::Matcher;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use rustix::fs::{Access, access, statvfs};
use rustix::process::{Resource, getrlimit};
use serde_json::Value;

use self::findings::{Disk, Finding, Level, Limits, PortUse};
use super::device;
use super::target::{Source, Target};
use crate::cli::DoctorArgs;
use crate::terminal;

/// Overall timeout for querying the cluster.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(arguments: DoctorArgs) -> Result<()> {
    let target = Target::resolve(&arguments.cluster);
    let dir = &arguments.cluster.dir.data_dir;
    let now = Timestamp::now();
    let is_running = is_locked(dir);
    let is_agent = !dir.join("kubeconfig").exists()
        && match device::node_dirs(dir) {
            Ok(nodes) => !nodes.is_empty(),
            Err(error) => error.kind() == std::io::ErrorKind::PermissionDenied,
        };
    let mut all = Vec::new();
    if !is_running {
        let bind = |port| TcpListener::bind(SocketAddr::new(arguments.bind_address, port)).map(drop);
        let ports = [
            (arguments.port, PortUse::ApiServer),
            (2380, PortUse::Peers),
            (80, PortUse::Gateway { fallback: 8080 }),
            (443, PortUse::Gateway { fallback: 8443 }),
        ];
        all.extend(ports.map(|(port, purpose)| {
            findings::check_port(port, purpose, &|port| bind(port).map_err(|error| error.kind()))
        }));
    }
    all.push(findings::check_disk(dir, disk(dir)));
    all.extend(findings::check_limits(&limits()));
    all.push(findings::check_confinement(coracle_confinement::Support::detect()));
    let own = || format!("https://{}", SocketAddr::new(arguments.bind_address, arguments.port));
    let server = target.as_ref().map_or_else(|_| own(), |target| target.context.server.clone());
    all.push(findings::check_proxy(&server, &Matcher::from_env()));
    match dir.exists().then(|| certificates(dir)) {
        Some(Ok(found)) => all.extend(findings::check_certificates(&found, now)),
        Some(Err(error)) => all.push(findings::unreadable_certificates(&error)),
        None => {}
    }
    let mut server_time = None;
    if is_agent {
        let nodes = device::running_nodes(dir).await.map(|mut nodes| nodes.pop().map(|(_, node)| node));
        let seconds = nodes.iter().flatten().find_map(|node| node.server_time_s);
        server_time = seconds.and_then(|seconds| Timestamp::from_second(seconds).ok());
        all.extend(connection::check(nodes));
    }
    match (Source::find(&arguments.cluster), target) {
        (Ok(Source::DataDir(kubeconfig)), _) if !is_running || !kubeconfig.exists() => {}
        (source, Ok(target)) => {
            let is_required = !matches!(source, Ok(Source::Home(_))) || target.uses_data_dir(dir);
            all.extend(check_cluster(&target, is_required, &mut server_time).await);
        }
        (_, Err(error)) => all.extend(findings::check_nodes(&server, Err(error))),
    }
    all.push(findings::check_clock_skew(Timestamp::now(), server_time));
    report(&all)
}

/// Checks the servers and nodes of a Coracle cluster. An unreachable cluster is only a warning unless `is_required`,
/// since the current context may be unrelated to Coracle.
async fn check_cluster(
    target: &Target,
    is_required: bool,
    server_time: &mut Option<Timestamp>,
) -> Vec<Finding> {
    let skipped = |reason: String| {
        vec![findings::finding(
            Level::Warning,
            "cluster",
            format!("skipped {target}: {reason}"),
            target.hint(),
        )]
    };
    let identity = tokio::time::timeout(CLUSTER_TIMEOUT, target.identify("doctor")).await;
    match identity.context("request timed out").flatten() {
        Ok((_, Some(version))) => return skipped(format!("not a Coracle cluster (Kubernetes {version})")),
        Err(error) if !is_required => return skipped(terminal::describe(&error).0),
        // Listing the nodes reports the failure, and may still reveal the server's time.
        _ => {}
    }
    let nodes = tokio::time::timeout(CLUSTER_TIMEOUT, list_nodes(target, server_time));
    let (nodes, servers) = tokio::join!(nodes, tokio::time::timeout(CLUSTER_TIMEOUT, list_servers(target)));
    let mut all = Vec::new();
    // There is no list with an external etcd or without permission. Other failures affect the nodes too.
    if let Ok(Ok(servers)) = servers {
        all.extend(members::check_members(&servers));
    }
    all.extend(findings::check_nodes(&target.context.server, nodes.context("request timed out").flatten()));
    all
}

fn report(all: &[Finding]) -> Result<()> {
    for Finding { level, subject, text, hint } in all {
        println!("{:<8} {subject:<13} {text}", format!("{level:?}").to_lowercase());
        if !hint.is_empty() {
            println!("{:<22} {hint}", "");
        }
    }
    let problems = all.iter().filter(|finding| finding.level == Level::Problem).count();
    ensure!(problems == 0, "problems found: {problems}");
    Ok(())
}

/// Returns the file system capacity for `dir`, or for its nearest existing ancestor.
fn disk(dir: &Path) -> std::io::Result<Disk> {
    let dir = std::path::absolute(dir)?;
    let existing = dir.ancestors().find(|path| path.exists()).unwrap_or(&dir);
    if !existing.is_dir() {
        return Err(std::io::ErrorKind::NotADirectory.into());
    }
    access(existing, Access::WRITE_OK | Access::EXEC_OK)?;
    let space = statvfs(existing)?;
    Ok(Disk {
        free_bytes: space.f_bavail * space.f_frsize,
        bytes: space.f_blocks * space.f_frsize,
        free_inodes: space.f_favail,
        inodes: space.f_files,
    })
}

fn limits() -> Limits {
    let setting = |name: &str| fs::read_to_string(format!("/proc/sys/vm/{name}")).ok()?.trim().parse().ok();
    Limits {
        // Every command has already raised it as far as possible.
        files: getrlimit(Resource::Nofile).current,
        address_space_bytes: getrlimit(Resource::As).current,
        memory_maps: setting("max_map_count"),
        overcommit_mode: setting("overcommit_memory"),
    }
}

/// Lists the members of the embedded store, which needs no quorum.
async fn list_servers(target: &Target) -> Result<Value> {
    let client = target.unchecked_client("doctor").await?;
    Ok(client.request(http::Request::get("/coracle/v1/members").body(Vec::new())?).await?)
}

/// Lists the Nodes. Sets `server_time` from the `Date` header, even on an error response.
async fn list_nodes(target: &Target, server_time: &mut Option<Timestamp>) -> Result<Value> {
    let client = target.unchecked_client("doctor").await?;
    let request = http::Request::get("/api/v1/nodes").body(kube::client::Body::empty())?;
    let response = client.send(request).await?;
    let date = response.headers().get(http::header::DATE).and_then(|date| date.to_str().ok());
    *server_time = date.and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
    let status = response.status();
    let body: Value = serde_json::from_slice(&response.into_body().collect_bytes().await?)?;
    ensure!(status.is_success(), "{status}: {}", text(&body, "message"));
    Ok(body)
}
