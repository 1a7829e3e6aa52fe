//! Rolling upgrade of a cluster: servers one by one, then a canary node, then several nodes at a time. Offline nodes get
//! their order last and execute it when they reconnect. If the rollout stops, orders that are still pending are withdrawn.
//!
//! A rollback first replaces all pending orders for the release, and then does the nodes before the servers.

mod plan;

use std::num::NonZeroUsize;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use coracle_client::Api;
use coracle_images::Digest;
use coracle_objects::autonomy::is_offline;
use coracle_objects::{autonomy, object};
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod};
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;

pub use self::plan::Machine;
use self::plan::{Outcome, Tally, check_outcomes};
use crate::release::{self, read_release};
use crate::staging::Target;
use crate::transfer;
use crate::wire::{self, Action, Annotations, Order, Phase, Report, TrialCriteria};

/// Maximum number of orders that are written concurrently.
const REQUESTS_MAX: usize = 16;
/// How often to poll for an outcome.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a machine may take to acknowledge an order, or to report back after the timeout of its trial.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How many nodes are searched for a canary that has ready pods.
const CANARY_CANDIDATES_MAX: usize = 100;
/// How many canaries are chosen. The next one takes over if one is unreachable or rejects the release.
const CANARIES_MAX: usize = 10;

/// Selects the machines to upgrade.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// Node names; empty selects all.
    pub nodes: Vec<String>,
    /// A label selector for nodes.
    pub selector: Option<String>,
    /// Whether to skip all nodes.
    pub servers_only: bool,
    /// Whether to skip all servers.
    pub nodes_only: bool,
}

/// Options of a rolling upgrade.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// What the new binary must achieve on each machine.
    pub criteria: TrialCriteria,
    /// The number of nodes upgraded concurrently, after the canary.
    pub wave_size: NonZeroUsize,
    /// How many nodes may fail their trial, after the canary, before the rollout stops.
    pub failures_max: usize,
    /// How long to wait for each machine.
    pub wait: Duration,
}

/// Progress of a rolling upgrade.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// This many selected nodes are skipped because they report no version.
    Skipped(usize),
    /// A machine now runs this version.
    Upgraded(&'a Machine, &'a str),
    /// A device is skipped because of the version skew policy.
    Incompatible(&'a Machine, &'a anyhow::Error),
    /// A node is offline or still downloading, and will execute its order later.
    Deferred(&'a Machine),
}

/// Drives a rolling upgrade through the API server.
pub struct Rollout {
    client: kube::Client,
    nodes: Api<Node>,
    servers: Api<ConfigMap>,
    on_event: fn(Event<'_>),
}

impl Rollout {
    /// Creates a rollout that reports its progress to `on_event`.
    #[must_use]
    pub fn new(client: kube::Client, on_event: fn(Event<'_>)) -> Self {
        Self {
            nodes: Api::all(client.clone()),
            servers: Api::namespaced(client.clone(), wire::SERVERS_NAMESPACE),
            client,
            on_event,
        }
    }

    /// Switches the selected `machines` to `target`.
    ///
    /// # Errors
    /// If the release is invalid or violates the version skew policy, or any machine fails.
    pub fn run<'a>(
        &'a self,
        machines: &'a [Machine],
        target: Target<'a>,
        options: Options,
    ) -> LocalBoxFuture<'a, Result<()>> {
        match target {
            Target::Release(dir) => Box::pin(self.upgrade(machines, dir, options)),
            Target::RollbackFrom(version) => Box::pin(self.roll_back(machines, version, options)),
        }
    }

    async fn upgrade(&self, machines: &[Machine], dir: &Path, options: Options) -> Result<()> {
        let (action, selected) = self.publish(dir, machines).await?;
        let order = Order { id: wire::new_order_id(), action, terms: options.criteria };
        let (servers, nodes): (Vec<&Machine>, Vec<&Machine>) =
            selected.into_iter().partition(|one| one.is_server);
        self.switch_servers(&servers, &order, options).await?;

        let (offline, mut online): (Vec<&Machine>, Vec<&Machine>) =
            nodes.into_iter().partition(|one| one.is_offline);
        self.choose_canaries(&mut online, &order.action).await?;
        let mut waiting = online.into_iter();
        let mut running = FuturesUnordered::new();
        let mut tally = Tally::default();
        let mut outcomes = Vec::new();
        loop {
            if !tally.must_stop(options.failures_max) {
                let slots = if tally.has_canary_passed { options.wave_size.get() } else { 1 };
                running.extend(
                    waiting
                        .by_ref()
                        .take(slots - running.len())
                        .map(|node| self.switch(node, &order, options)),
                );
            }
            let Some((node, outcome)) = running.next().await else { break };
            tally.add(&outcome);
            outcomes.push((node, outcome));
        }

        let has_no_canary =
            !tally.has_canary_passed && outcomes.iter().any(|(_, outcome)| *outcome != Outcome::Deferred);
        if tally.must_stop(options.failures_max) || has_no_canary {
            // A rollback has replaced the pending orders with its own.
            if !tally.is_withdrawn {
                let pending = outcomes
                    .iter()
                    .filter(|(_, outcome)| matches!(outcome, Outcome::Deferred | Outcome::Lost));
                let from_earlier_runs =
                    waiting.chain(offline).filter(|node| node.is_waiting_for(&order.action));
                let pending: Vec<_> = pending.map(|(node, _)| *node).chain(from_earlier_runs).collect();
                outcomes.extend(self.send_orders(None, pending).await);
            }
            return check_outcomes("upgrade failed; the remaining nodes were not upgraded", &outcomes);
        }
        outcomes.extend(self.send_orders(Some(&order), offline).await);
        self.finish("failed to upgrade some nodes", &outcomes)
    }

    async fn roll_back(&self, machines: &[Machine], version: &str, options: Options) -> Result<()> {
        let action = Action::RollBack { from: version.to_owned() };
        let order = Order { id: wire::new_order_id(), action, terms: options.criteria };
        let (running, pending): (Vec<&Machine>, Vec<&Machine>) = machines
            .iter()
            .filter(|one| {
                one.is_selected && (one.report.version == version || one.is_ordered_to_install(version))
            })
            .partition(|one| one.report.version == version && !one.is_offline);
        ensure!(!running.is_empty() || !pending.is_empty(), "no matching servers or nodes to roll back");
        let mut outcomes = self.send_orders(Some(&order), pending).await;
        outcomes.retain(|(one, outcome)| one.report.version == version || *outcome != Outcome::Deferred);

        let (servers, mut nodes): (Vec<&Machine>, Vec<&Machine>) =
            running.into_iter().partition(|one| one.is_server);
        // Nodes on trial come first, which also stops an upgrade that is still running.
        nodes.sort_by_key(|node| node.report.phase != Phase::Trying);
        let switches = stream::iter(nodes).map(|node| self.switch(node, &order, options));
        outcomes.extend(switches.buffer_unordered(options.wave_size.get()).collect::<Vec<_>>().await);
        self.switch_servers(&servers, &order, options).await?;
        self.finish("failed to roll back some nodes", &outcomes)
    }

    /// Checks the release in `dir`, except for its signature, and pushes it to the registry. Also returns the machines
    /// that should install it.
    async fn publish<'a>(&self, dir: &Path, machines: &'a [Machine]) -> Result<(Action, Vec<&'a Machine>)> {
        let (checksums, signature) = read_release(dir)?;
        let mut tarballs = release::parse_tarballs(&checksums);
        tarballs.retain(|one| dir.join(&one.name).is_file());
        let first =
            tarballs.first().with_context(|| format!("no release tarball found in {}", dir.display()))?;
        let mut selected: Vec<&Machine> = machines.iter().filter(|one| one.is_selected).collect();
        for (machine, error) in plan::check_skew(machines, &first.version)? {
            (self.on_event)(Event::Incompatible(machine, &error));
            selected.retain(|one| one.is_server || one.name != machine.name);
        }
        ensure!(!selected.is_empty(), "no matching servers or nodes to upgrade");
        tarballs.iter().try_for_each(|one| release::check_digest(one, &dir.join(&one.name)))?;
        transfer::push(&self.client, dir, &checksums, &tarballs)
            .await
            .context("failed to push the release")?;
        Ok((
            Action::Install { checksums: Digest::of(&checksums), signature, version: first.version.clone() },
            selected,
        ))
    }

    /// Moves nodes that have ready pods to the front, and nodes on which this release has failed to the back.
    async fn choose_canaries(&self, nodes: &mut [&Machine], action: &Action) -> Result<()> {
        let pods = Api::<Pod>::all(self.client.clone());
        nodes.sort_by_key(|node| node.has_failed(action));
        let mut chosen = 0;
        for index in 0..nodes.partition_point(|node| !node.has_failed(action)).min(CANARY_CANDIDATES_MAX) {
            let fields = format!("spec.nodeName={},status.phase=Running", nodes[index].name);
            if pods.list(&ListParams::default().fields(&fields)).await?.items.iter().any(object::is_ready) {
                nodes[chosen..=index].rotate_right(1);
                chosen += 1;
            }
            if chosen == CANARIES_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Switches one server at a time, and stops at the first that does not succeed.
    async fn switch_servers(&self, servers: &[&Machine], order: &Order, options: Options) -> Result<()> {
        for server in servers {
            let (_, outcome) = self.switch(server, order, options).await;
            if outcome == Outcome::Deferred {
                self.send_order(None, server).await?;
                bail!("timed out waiting for {server}; the remaining machines were not changed");
            }
            check_outcomes(
                "failed to switch a server; the remaining machines were not changed",
                &[(server, outcome)],
            )?;
        }
        Ok(())
    }

    /// Sends the order to one machine, and waits for the outcome.
    async fn switch<'a>(
        &self,
        machine: &'a Machine,
        order: &Order,
        options: Options,
    ) -> (&'a Machine, Outcome) {
        let outcome = match self.send_order(Some(order), machine).await {
            Ok(()) => self.wait_for_outcome(machine, order, options.wait).await,
            Err(error) => Outcome::Rejected(format!("{error:#}")),
        };
        if let Outcome::Done(version) = &outcome {
            (self.on_event)(Event::Upgraded(machine, version));
        }
        (machine, outcome)
    }

    fn finish(&self, summary: &str, outcomes: &[(&Machine, Outcome)]) -> Result<()> {
        let deferred = outcomes.iter().filter(|(_, outcome)| *outcome == Outcome::Deferred);
        deferred.for_each(|(node, _)| (self.on_event)(Event::Deferred(node)));
        check_outcomes(summary, outcomes)
    }

    /// Lists all servers and nodes that report a version.
    pub fn machines<'a>(&'a self, selection: &'a Selection) -> LocalBoxFuture<'a, Result<Vec<Machine>>> {
        Box::pin(self.machines_inner(selection))
    }

    async fn machines_inner(&self, selection: &Selection) -> Result<Vec<Machine>> {
        let mut all = Vec::new();
        for server in self.servers.list_metadata(&ListParams::default().labels(wire::SERVER_LABEL)).await? {
            let Annotations { order, report: Some(report) } = Annotations::parse(&server.metadata) else {
                continue;
            };
            let name = server.metadata.name.unwrap_or_default();
            all.push(Machine {
                name,
                is_server: true,
                is_offline: false,
                is_autonomous: false,
                order,
                is_selected: !selection.nodes_only,
                report,
            });
        }
        let selected = ListParams { label_selector: selection.selector.clone(), ..ListParams::default() };
        let selected =
            self.nodes.list_metadata(&selected).await?.into_iter().filter_map(|node| node.metadata.name);
        let selected: std::collections::HashSet<String> = selected.collect();
        let mut unreported = 0;
        for node in self.nodes.list(&ListParams::default()).await? {
            let name = object::name(&node.metadata).to_owned();
            let is_named = selection.nodes.is_empty() || selection.nodes.contains(&name);
            let is_selected = !selection.servers_only && is_named && selected.contains(&name);
            let is_offline = is_offline(&node);
            let is_autonomous = autonomy::is_autonomous(&node);
            let Annotations { order, report } = Annotations::parse(&node.metadata);
            match report {
                Some(report) => all.push(Machine {
                    name,
                    is_server: false,
                    is_autonomous,
                    order,
                    is_offline,
                    is_selected,
                    report,
                }),
                None => unreported += usize::from(is_selected),
            }
        }
        let is_known = |name: &&String| all.iter().any(|one| !one.is_server && one.name == **name);
        if let Some(name) = selection.nodes.iter().find(|name| !is_known(name)) {
            bail!("node {name} does not exist or is not run by `coracle agent`");
        }
        if unreported > 0 {
            (self.on_event)(Event::Skipped(unreported));
        }
        Ok(all)
    }

    /// Replaces the machines' orders without waiting for them. One failure does not affect the others.
    async fn send_orders<'a>(
        &self,
        order: Option<&Order>,
        machines: Vec<&'a Machine>,
    ) -> Vec<(&'a Machine, Outcome)> {
        let writes = machines.into_iter().map(|machine| async move {
            match self.send_order(order, machine).await {
                Ok(()) => (machine, Outcome::Deferred),
                Err(error) => (machine, Outcome::Rejected(format!("{error:#}"))),
            }
        });
        stream::iter(writes).buffered(REQUESTS_MAX).collect().await
    }

    /// Replaces a machine's order. `None` withdraws it.
    async fn send_order(&self, order: Option<&Order>, machine: &Machine) -> Result<()> {
        let order = order.map(serde_json::to_string).transpose()?;
        let patch = Patch::Merge(json!({"metadata": {"annotations": {wire::ORDER: order}}}));
        let params = PatchParams::default();
        let written = match machine.is_server {
            true => self.servers.patch_metadata(&machine.name, &params, &patch).await.map(drop),
            false => self.nodes.patch_metadata(&machine.name, &params, &patch).await.map(drop),
        };
        match written {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            written => written.with_context(|| format!("failed to annotate {machine}")),
        }
    }

    async fn wait_for_outcome(&self, machine: &Machine, order: &Order, wait: Duration) -> Outcome {
        let trial_timeout = Duration::from_secs(order.terms.timeout_seconds).saturating_add(RESPONSE_TIMEOUT);
        let sent_at = Instant::now();
        let mut trying_since = None::<Instant>;
        while sent_at.elapsed() < wait && trying_since.is_none_or(|since| since.elapsed() < trial_timeout) {
            tokio::time::sleep(POLL_INTERVAL).await;
            let (stored, is_offline) = match self.fetch_status(machine).await {
                Ok(status) => status,
                Err(kube::Error::Api(status)) if status.code == 404 => {
                    return Outcome::Rejected(status.message);
                }
                // Requests fail while a server restarts.
                Err(_) => continue,
            };
            if stored.order.is_some_and(|stored| stored.withdraws(order)) {
                return Outcome::Withdrawn;
            }
            match stored.report.filter(|report| report.order == order.id) {
                Some(Report { phase: Phase::Done, version, .. }) => return Outcome::Done(version),
                Some(Report { is_rejected: true, message, .. }) => return Outcome::Rejected(message),
                Some(Report { phase: Phase::Failed, message, .. }) => return Outcome::Failed(message),
                Some(Report { phase: Phase::Trying, .. }) => {
                    trying_since = trying_since.or(Some(Instant::now()))
                }
                None if sent_at.elapsed() > RESPONSE_TIMEOUT => break,
                _ if is_offline => break,
                _ => {}
            }
        }
        if trying_since.is_some() { Outcome::Lost } else { Outcome::Deferred }
    }

    /// Fetches a machine's annotations, and whether the machine is offline.
    async fn fetch_status(&self, machine: &Machine) -> Result<(Annotations, bool), kube::Error> {
        if machine.is_server {
            return Ok((
                Annotations::parse(&self.servers.get_metadata(&machine.name).await?.metadata),
                false,
            ));
        }
        let node = self.nodes.get(&machine.name).await?;
        Ok((Annotations::parse(&node.metadata), is_offline(&node)))
    }
}
