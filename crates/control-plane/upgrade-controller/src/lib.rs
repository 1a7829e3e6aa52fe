//! The upgrade controller: turns each Upgrade into orders for servers and nodes, and sums up their reports.
//!
//! All state is in the API objects, so another server continues where this one stops. `plan` decides what to write.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod plan;

use std::time::Duration;

use coracle_client::driver::{Controller, Driver, Queue, SnapshotError};
use coracle_client::{Api, Delta, Informer, Informers};
use coracle_metrics::Registry;
use coracle_objects::action::Plan;
use coracle_objects::autonomy::is_offline;
use coracle_objects::{object, pod};
use coracle_upgrade_types::{MachineUpgrade, Phase, Upgrade};
use coracle_util::backoff::Backoff;
use coracle_util::clock::Clock;
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::ListParams;
use tokio_util::sync::CancellationToken;

use crate::plan::Snapshot;

/// The controller's name in `--controllers`, logs and metrics.
pub const NAME: &str = "upgrade-controller";

/// The only key of the work queue. Upgrades compete for machines, so they are planned together.
const KEY: &str = "upgrades";
/// Each plan reads all machines, so the changes within this time share one.
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// Initial and maximum backoff after a failed attempt to discover the API group.
const DISCOVERY_BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(30));

/// What the controller needs from the controller manager.
pub struct Config {
    /// A client with the controller manager's permissions.
    pub client: kube::Client,
    /// The shared informers.
    pub informers: Informers,
    /// Where the controller reports its metrics.
    pub metrics: Registry,
    /// The clock for planning.
    pub clock: Clock,
}

/// Runs the controller until `stop` is canceled. It watches nothing if the API server does not serve Upgrades.
pub fn run(config: Config, stop: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if stop.run_until_cancelled(is_served(&config.client)).await == Some(true) {
            driver(config).run(stop).await;
        }
    })
}

async fn is_served(client: &kube::Client) -> bool {
    let upgrades = Api::<Upgrade>::all(client.clone());
    let mut backoff = Backoff::new(DISCOVERY_BACKOFF.0, DISCOVERY_BACKOFF.1);
    while let Err(error) = upgrades.list_metadata(&ListParams::default().limit(1)).await {
        if matches!(&error, kube::Error::Api(status) if status.code == 404) {
            return false;
        }
        tracing::debug!(%error, "failed to list Upgrades, retrying");
        backoff.sleep().await;
    }
    true
}

fn driver(Config { client, informers, metrics, clock }: Config) -> Driver<Upgrades> {
    let controller = Upgrades {
        upgrades: informers.get(),
        machines: informers.get(),
        nodes: informers.get(),
        pods: informers.get(),
        started_at: clock.now(),
    };
    let Upgrades { upgrades, machines, nodes, pods, .. } = controller.clone();
    Driver::new(client, controller)
        .workers(1)
        .clock(clock)
        .watch(&upgrades, |_, queue| queue.add(KEY))
        .watch(&machines, on_machine)
        .watch(&nodes, move |change, queue| on_node(&upgrades, change, queue))
        .depends_on(&pods)
        .metrics(&metrics)
}

fn on_machine(change: &Delta<MachineUpgrade>, queue: &Queue<&'static str>) {
    let machine = change.object();
    // Nodes may be waiting for the version of a server.
    if machine.spec.order.is_some() || machine.metadata.owner_references.is_none() {
        queue.add_batched(KEY, BATCH_DELAY);
    }
}

fn on_node(upgrades: &Informer<Upgrade>, change: &Delta<Node>, queue: &Queue<&'static str>) {
    let is_unchanged = matches!(change, Delta::Updated { old, new } if is_offline(old) == is_offline(new));
    if !is_unchanged && upgrades.list().iter().any(|upgrade| !upgrade.status.phase.is_final()) {
        queue.add_batched(KEY, BATCH_DELAY);
    }
}

#[derive(Clone)]
struct Upgrades {
    upgrades: Informer<Upgrade>,
    machines: Informer<MachineUpgrade>,
    nodes: Informer<Node>,
    pods: Informer<Pod>,
    started_at: Timestamp,
}

impl Controller for Upgrades {
    type Key = &'static str;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    async fn snapshot(&self, _: &Self::Key) -> Result<Option<Snapshot>, SnapshotError> {
        let upgrades = self.upgrades.list();
        let is_active =
            |upgrade: &Upgrade| matches!(upgrade.status.phase, Phase::Progressing | Phase::Waiting);
        let pods =
            if upgrades.iter().any(|upgrade| is_active(upgrade)) { self.pods.list() } else { Vec::new() };
        let ready_pods = pods.iter().filter(|pod| object::is_ready(pod));
        let nodes = self.nodes.list().into_iter();
        Ok(Some(Snapshot {
            upgrades,
            machines: self.machines.list(),
            nodes: nodes.map(|node| (object::name(&node.metadata).to_owned(), node)).collect(),
            nodes_with_ready_pods: ready_pods
                .filter_map(|pod| pod::node_name(pod))
                .map(str::to_owned)
                .collect(),
            started_at: self.started_at,
        }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
