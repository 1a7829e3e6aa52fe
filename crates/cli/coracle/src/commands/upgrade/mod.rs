//! `coracle upgrade`: creates an Upgrade and follows it, or upgrades only this machine. Each machine verifies and
//! trial-runs the release itself ([`coracle_upgrade`]).

mod follow;

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_client::Api;
use coracle_objects::{autonomy, object};
use coracle_upgrade::{Target, local};
use coracle_upgrade_types::{
    Action, MachineId, MachineUpgrade, Machines, Report, Upgrade, UpgradeSpec, Window,
};
use k8s_openapi::api::core::v1::Node;
use kube::api::{ListParams, ObjectMeta, PostParams};

use super::output::printable;
use super::target;
use crate::cli::UpgradeArgs;
use crate::terminal;

pub(super) async fn run(arguments: UpgradeArgs) -> Result<()> {
    let mut spec = spec_of(&arguments);
    ensure!(spec.timeout_seconds > spec.min_ready_seconds, "--timeout must be longer than --min-ready");
    if arguments.local {
        return upgrade_this_machine(&arguments, &spec).await;
    }
    let cluster = target::Target::resolve(&arguments.cluster)?;
    if arguments.from.is_none() && arguments.rollback.is_none() {
        return print_status(&cluster.check("upgrade").await?, &spec).await;
    }

    // Pushing the release can take long, so a mistake is reported first.
    if let Some(window) = &spec.window {
        window.opening(jiff::Timestamp::now()).map_err(anyhow::Error::msg)?;
    }
    let client = cluster.announce("upgrade").await?;
    if let Some(dir) = &arguments.from {
        let (version, release) = coracle_upgrade::publish(&client, dir).await?;
        spec.version = version;
        spec.release = Some(release);
    }

    let prefix = if spec.action == Action::Install { "upgrade-" } else { "rollback-" };
    let metadata = ObjectMeta { generate_name: Some(prefix.to_owned()), ..ObjectMeta::default() };
    let upgrade = Upgrade { metadata, spec, ..Upgrade::default() };
    let created = Api::all(client.clone()).create(&PostParams::default(), &upgrade).await;
    follow::run(&client, &created.context("failed to create the Upgrade")?).await
}

/// The spec that the flags describe, without the release.
fn spec_of(arguments: &UpgradeArgs) -> UpgradeSpec {
    let seconds = |duration: Duration| duration.as_secs().try_into().unwrap_or(u32::MAX);
    let window = arguments.window.clone().map(|window| Window {
        days: arguments.window_days.clone(),
        time_zone: arguments.window_time_zone.clone(),
        ..window
    });
    UpgradeSpec {
        action: if arguments.rollback.is_some() { Action::RollBack } else { Action::Install },
        version: arguments.rollback.clone().unwrap_or_default(),
        release: None,
        machines: match (arguments.servers_only, arguments.nodes_only) {
            (true, _) => Machines::Servers,
            (_, true) => Machines::Nodes,
            _ => Machines::All,
        },
        node_names: arguments.nodes.clone(),
        node_selector: arguments.selector.clone().unwrap_or_default(),
        window,
        wave_size: arguments.wave_size.get(),
        max_failures: arguments.max_failures,
        min_ready_seconds: seconds(arguments.min_ready),
        timeout_seconds: seconds(arguments.timeout),
        wait_seconds: seconds(arguments.wait),
    }
}

async fn upgrade_this_machine(arguments: &UpgradeArgs, spec: &UpgradeSpec) -> Result<()> {
    let rollback = arguments.rollback.as_deref().map(Target::RollbackFrom);
    let target = arguments.from.as_deref().map(Target::Release).or(rollback);
    let data_dir = &arguments.cluster.dir.data_dir;
    let options = local::Options {
        variant: super::BUILD_VARIANT,
        criteria: spec.criteria(),
        restore_data: arguments.restore_data,
        wait: arguments.wait,
    };
    match local::upgrade(data_dir, target, options).await? {
        local::Outcome::Staged => println!(
            "no server or agent is running in {}; the change takes effect at the next start",
            data_dir.display()
        ),
        local::Outcome::Current(version) => println!("this machine runs {version}"),
    }
    Ok(())
}

/// Lists the machines that `spec` selects, and the unfinished Upgrades.
async fn print_status(client: &kube::Client, spec: &UpgradeSpec) -> Result<()> {
    let all = ListParams::default();
    let mut machines = Api::<MachineUpgrade>::all(client.clone()).list(&all).await?.items;
    machines.sort_by(|one, other| one.machine().cmp(&other.machine()));
    let nodes = Api::<Node>::all(client.clone()).list(&all.clone().labels(&spec.node_selector)).await?.items;
    let mut nodes: HashMap<&str, &Node> =
        nodes.iter().map(|node| (object::name(&node.metadata), node)).collect();
    nodes.retain(|name, _| {
        let is_named = spec.node_names.is_empty() || spec.node_names.iter().any(|listed| listed == name);
        is_named && spec.machines != Machines::Servers
    });
    for name in &spec.node_names {
        let exists = machines.iter().any(|machine| machine.machine() == Some(MachineId::Node(name)));
        ensure!(exists, "node {name} does not exist or is not run by `coracle agent`");
    }

    println!("{:<32} {:<12} STATE", "MACHINE", "VERSION");
    for machine in &machines {
        let Some(id) = machine.machine() else { continue };
        let is_offline = match id {
            MachineId::Server(_) => (spec.machines != Machines::Nodes).then_some(false),
            MachineId::Node(name) => nodes.remove(name).map(autonomy::is_offline),
        };
        let Some(is_offline) = is_offline else { continue };
        let Report { version, phase, message, warning, .. } = &machine.status;
        let offline = if is_offline { " (offline)" } else { "" };
        let line = format!("{:<32} {version:<12} {phase:?}{offline} {message}", id.to_string());
        println!("{}", printable(line.trim_end()));
        if !warning.is_empty() {
            terminal::warning(printable(&format!("{id}: {warning}")));
        }
    }
    if !nodes.is_empty() {
        terminal::note(format!(
            "{} nodes are not run by `coracle agent`; those of `coracle up` are upgraded with their server",
            nodes.len()
        ));
    }

    let upgrades = Api::<Upgrade>::all(client.clone()).list(&all).await?.items;
    for Upgrade { metadata, status, .. } in upgrades.iter().filter(|upgrade| !upgrade.status.phase.is_final())
    {
        let name = object::name(metadata);
        let progress = format!("{name} is done with {} of {} machines", status.done, status.machines);
        terminal::note(if status.message.is_empty() {
            progress
        } else {
            format!("{progress}: {}", status.message)
        });
    }
    if let Some(cause) = super::migration::cluster_format(client).await?.and_then(|format| format.waiting_for)
    {
        terminal::note(printable(&format!("the migration of the cluster's data is waiting: {cause}")));
    }
    Ok(())
}
