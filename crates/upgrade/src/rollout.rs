//! Rolling upgrade of a cluster: servers one by one, then a canary node, then the rest in waves. A rollback
//! does nodes first. The first failure stops it. Offline nodes get their order last and execute it when they
//! reconnect.

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use coracle_images::Digest;
use coracle_plan::object;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;

use super::{POLL_INTERVAL, read_release};
use crate::cli::UpgradeArgs;
use crate::upgrade::release::{self, Version};
use crate::upgrade::staging::TrialRequest;
use crate::upgrade::transfer;
use crate::upgrade::wire::{self, Action, Order, Phase, Report};

/// Maximum number of concurrent API requests within a wave.
const REQUESTS_MAX: usize = 16;

/// A server or a node that takes part in upgrades.
#[derive(Debug, Clone)]
struct Machine {
    /// The name of its Node, or of its ConfigMap for a server.
    name: String,
    is_server: bool,
    is_offline: bool,
    is_selected: bool,
    report: Report,
}

impl std::fmt::Display for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.is_server {
            true => write!(f, "server/{}", self.name.strip_prefix(wire::SERVER_PREFIX).unwrap_or(&self.name)),
            false => write!(f, "node/{}", self.name),
        }
    }
}

pub(super) async fn run(arguments: &UpgradeArgs, request: TrialRequest) -> Result<()> {
    let client =
        coracle_client::remote(&arguments.cluster.kubeconfig_path(), &crate::server::user_agent("upgrade"))
            .await?;
    let cluster = Cluster {
        nodes: Api::all(client.clone()),
        servers: Api::namespaced(client.clone(), wire::SERVERS_NAMESPACE),
    };
    let machines = cluster.machines(arguments).await?;
    let action = match (&arguments.from, &arguments.rollback) {
        (Some(folder), _) => publish(&client, folder, &machines).await?,
        (None, Some(from)) => Action::RollBack { from: from.clone() },
        (None, None) => {
            print_status(&machines);
            return Ok(());
        }
    };
    let order = Order { id: request.order, action, terms: request.criteria };
    let selected = machines.iter().filter(|one| one.is_selected);
    let selected =
        selected.filter(|one| arguments.rollback.as_ref().is_none_or(|from| one.report.version == *from));
    let (offline, online): (Vec<&Machine>, Vec<&Machine>) = selected.partition(|one| one.is_offline);
    ensure!(!offline.is_empty() || !online.is_empty(), "no server or node is concerned");
    for wave in waves(&online, arguments.wave_size.get(), arguments.rollback.is_some()) {
        cluster.send_order(&order, &wave).await?;
        let done = tokio::time::timeout(arguments.wait, cluster.wait_for_outcomes(&order, wave)).await;
        done.context("the wave has not ended within --wait; its orders stand, and `coracle upgrade` shows how far they are")??;
    }
    cluster.send_order(&order, &offline).await?;
    offline.iter().for_each(|machine| println!("{machine} is away, and follows when it returns"));
    Ok(())
}

fn print_status(machines: &[Machine]) {
    println!("{:<32} {:<12} STATE", "MACHINE", "VERSION");
    for machine in machines.iter().filter(|one| one.is_selected) {
        let Report { version, phase, message, .. } = &machine.report;
        let offline = if machine.is_offline { " (away)" } else { "" };
        println!(
            "{}",
            format!("{:<32} {version:<12} {phase:?}{offline} {message}", machine.to_string()).trim_end()
        );
    }
}

/// Checks the release in `folder`, except for its signature, and pushes it to the registry.
async fn publish(client: &kube::Client, folder: &Path, machines: &[Machine]) -> Result<Action> {
    let (checksums, signature) = read_release(folder)?;
    let mut tarballs = release::parse_tarballs(&checksums);
    tarballs.retain(|one| folder.join(&one.name).is_file());
    let first =
        tarballs.first().with_context(|| format!("{} has no tarball of its release", folder.display()))?;
    check_skew(machines, &first.version)?;
    tarballs.iter().try_for_each(|one| release::check_digest(one, &folder.join(&one.name)))?;
    transfer::push(client, folder, &checksums, &tarballs).await.context("the release cannot be pushed")?;
    Ok(Action::Install { checksums: Digest::of(&checksums), signature })
}

/// Refuses an upgrade after which a node would be ahead of a server, or more than one minor version behind.
fn check_skew(machines: &[Machine], version: &str) -> Result<()> {
    let target: Version = version.parse()?;
    let selects = |is_server| machines.iter().any(|one| one.is_selected && one.is_server == is_server);
    let (selects_servers, selects_nodes) = (selects(true), selects(false));
    for machine in machines {
        let current = &machine.report.version;
        if machine.is_selected {
            release::check_upgrade_path(current, version).with_context(|| machine.to_string())?;
        } else if machine.is_server && selects_nodes && target.is_later_minor_than(&current.parse()?) {
            bail!("{machine} runs {current}: upgrade the servers first");
        } else if !machine.is_server && selects_servers && target.skips_minor_from(&current.parse()?) {
            bail!(
                "{machine} runs {current}, more than one minor version behind {version}: upgrade it first, or delete it"
            );
        }
    }
    Ok(())
}

fn waves<'a>(machines: &[&'a Machine], size: usize, nodes_first: bool) -> Vec<Vec<&'a Machine>> {
    let (servers, nodes): (Vec<&Machine>, Vec<&Machine>) = machines.iter().partition(|one| one.is_server);
    let (first, others) = nodes.split_at(nodes.len().min(1));
    let (servers, nodes) = (servers.chunks(1), first.chunks(1).chain(others.chunks(size)));
    match nodes_first {
        true => nodes.chain(servers).map(<[_]>::to_vec).collect(),
        false => servers.chain(nodes).map(<[_]>::to_vec).collect(),
    }
}

fn parse_report(meta: &ObjectMeta) -> Option<Report> {
    serde_json::from_str(object::annotation(meta, wire::REPORT)?).ok()
}

struct Cluster {
    nodes: Api<Node>,
    servers: Api<ConfigMap>,
}

impl Cluster {
    /// Lists all servers and nodes that report a version.
    async fn machines(&self, arguments: &UpgradeArgs) -> Result<Vec<Machine>> {
        let mut all = Vec::new();
        for server in self.servers.list_metadata(&ListParams::default().labels(wire::SERVER_LABEL)).await? {
            let Some(report) = parse_report(&server.metadata) else { continue };
            let name = server.metadata.name.unwrap_or_default();
            all.push(Machine {
                name,
                is_server: true,
                is_offline: false,
                is_selected: !arguments.nodes_only,
                report,
            });
        }
        let selected = ListParams { label_selector: arguments.selector.clone(), ..ListParams::default() };
        let selected =
            self.nodes.list_metadata(&selected).await?.into_iter().filter_map(|node| node.metadata.name);
        let selected: std::collections::HashSet<String> = selected.collect();
        let mut unreported = 0;
        for node in self.nodes.list(&ListParams::default()).await? {
            let name = object::name(&node.metadata).to_owned();
            let is_named = arguments.nodes.is_empty() || arguments.nodes.contains(&name);
            let is_selected = !arguments.servers_only && is_named && selected.contains(&name);
            let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
            let is_offline = conditions.any(|one| one.type_ == "Ready" && one.status == "Unknown");
            match parse_report(&node.metadata) {
                Some(report) => all.push(Machine { name, is_server: false, is_offline, is_selected, report }),
                None => unreported += usize::from(is_selected),
            }
        }
        let is_known = |name: &&String| all.iter().any(|one| !one.is_server && one.name == **name);
        if let Some(name) = arguments.nodes.iter().find(|name| !is_known(name)) {
            bail!("there is no node {name} that `coracle agent` runs");
        }
        if unreported > 0 {
            eprintln!(
                "{unreported} nodes report no version and are left out: they are not run by `coracle agent`"
            );
        }
        Ok(all)
    }

    async fn send_order(&self, order: &Order, machines: &[&Machine]) -> Result<()> {
        let patch =
            Patch::Merge(json!({"metadata": {"annotations": {wire::ORDER: serde_json::to_string(order)?}}}));
        let (params, patch) = (&PatchParams::default(), &patch);
        let writes = machines.iter().map(|machine| async move {
            match machine.is_server {
                true => self.servers.patch_metadata(&machine.name, params, patch).await.map(drop),
                false => self.nodes.patch_metadata(&machine.name, params, patch).await.map(drop),
            }
            .with_context(|| machine.to_string())
        });
        stream::iter(writes).buffer_unordered(REQUESTS_MAX).try_collect().await
    }

    /// Waits until every machine has completed or failed the order, and reports the results.
    async fn wait_for_outcomes(&self, order: &Order, mut waiting: Vec<&Machine>) -> Result<()> {
        let mut failures = Vec::new();
        while !waiting.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
            let reads = waiting.iter().map(|machine| self.fetch_report(machine));
            let reports: Vec<_> = stream::iter(reads).buffered(REQUESTS_MAX).collect().await;
            for (machine, report) in std::mem::take(&mut waiting).into_iter().zip(reports) {
                match report.filter(|report| report.order == order.id) {
                    Some(Report { phase: Phase::Done, version, .. }) => println!("{machine} runs {version}"),
                    Some(Report { phase: Phase::Failed, message, .. }) => {
                        failures.push(format!("{machine}: {message}"))
                    }
                    _ => waiting.push(machine),
                }
            }
        }
        ensure!(
            failures.is_empty(),
            "the upgrade has stopped, and later waves are untouched\n{}",
            failures.join("\n")
        );
        Ok(())
    }

    /// Fetches a machine's report. Also `None` if the request fails, as it does while a server restarts.
    async fn fetch_report(&self, machine: &Machine) -> Option<Report> {
        let meta = match machine.is_server {
            true => self.servers.get_metadata(&machine.name).await.ok()?.metadata,
            false => self.nodes.get_metadata(&machine.name).await.ok()?.metadata,
        };
        parse_report(&meta)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Servers have names that begin with `m`.
    fn machine(name: &str, version: &str, is_selected: bool) -> Machine {
        let report = Report {
            version: version.into(),
            order: String::new(),
            phase: Phase::Idle,
            message: String::new(),
        };
        Machine {
            name: name.into(),
            is_server: name.starts_with('m'),
            is_offline: false,
            is_selected,
            report,
        }
    }

    #[test]
    fn servers_go_alone_and_one_node_goes_first() {
        let all = ["m1", "m2", "a", "b", "c", "d"].map(|name| machine(name, "0.1.0", true));
        let names = |nodes_first| {
            let waves = waves(&all.each_ref(), 2, nodes_first).into_iter();
            waves.map(|wave| wave.iter().map(|one| one.name.as_str()).collect()).collect::<Vec<String>>()
        };
        assert_eq!(names(false), ["m1", "m2", "a", "bc", "d"]);
        assert_eq!(names(true), ["a", "bc", "d", "m1", "m2"]);
    }

    #[test]
    fn nodes_are_never_ahead_of_servers_nor_far_behind() {
        for (server, node, is_allowed) in [
            (("0.2.0", true), ("0.2.0", true), true),
            (("0.2.0", true), ("0.2.0", false), true),
            (("0.3.0", false), ("0.2.0", true), true),
            (("0.2.0", false), ("0.2.0", true), false),
            (("0.2.0", true), ("0.1.0", false), false),
            (("0.2.0", true), ("0.1.0", true), false),
        ] {
            let machines = [machine("m", server.0, server.1), machine("a", node.0, node.1)];
            assert_eq!(check_skew(&machines, "0.3.0").is_ok(), is_allowed, "{server:?} {node:?}");
        }
    }
}
