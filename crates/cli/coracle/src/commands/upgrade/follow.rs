//! Prints the progress of an Upgrade until it finishes or has to wait. The controller does not depend on this.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_client::{Api, Informers};
use coracle_hint::{Message, WithHint as _};
use coracle_objects::object;
use coracle_upgrade_types::{MachinePhase, MachineUpgrade, Phase, Reason, Upgrade, UpgradeStatus};
use kube::api::ListParams;
use tokio_util::sync::CancellationToken;

use crate::commands::output::printable;
use crate::terminal;

/// How often the Upgrade is read.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout of one read. A server that loses power does not close its connections.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time without a status, the command points out that the controller may not be running.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the API may be unavailable, in addition to the timeout of a trial, before the command gives up.
const OUTAGE_MAX: Duration = Duration::from_secs(600);

pub(super) async fn run(client: &kube::Client, created: &Upgrade) -> Result<()> {
    let name = object::name(&created.metadata);
    terminal::note(format!(
        "created {name}, which continues without this command; `kubectl delete upgrade {name}` stops it"
    ));
    let stop = CancellationToken::new();
    let _stop = stop.clone().drop_guard();
    let machines = Informers::new(client.clone(), stop).get::<MachineUpgrade>();

    let mut printed = HashSet::new();
    let mut warn_at = Some(Instant::now() + CONTROLLER_TIMEOUT);
    let status = loop {
        let status = read_status(client, created).await?;
        match status.phase {
            Phase::Pending if warn_at.take_if(|at| *at < Instant::now()).is_some() => terminal::warning(
                Message::new("the upgrade controller has not started this upgrade yet").hint(
                    "if this cluster runs no controllers, use `coracle upgrade --local` on each machine",
                ),
            ),
            Phase::Pending | Phase::Progressing => {}
            _ => break status,
        }
        print_done(created, machines.list().iter().map(|machine| &**machine), &mut printed);
        tokio::time::sleep(POLL_INTERVAL).await;
    };

    // The informer can be behind after a server has restarted.
    let latest = Api::<MachineUpgrade>::all(client.clone()).list(&ListParams::default()).await?.items;
    print_done(created, latest.iter(), &mut printed);
    print_result(&status)
}

/// Retries while servers restart.
async fn read_status(client: &kube::Client, created: &Upgrade) -> Result<UpgradeStatus> {
    let name = object::name(&created.metadata);
    let api = Api::<Upgrade>::all(client.clone());
    let deadline = Instant::now() + OUTAGE_MAX + Duration::from_secs(created.spec.timeout_seconds.into());
    loop {
        let error = match tokio::time::timeout(REQUEST_TIMEOUT, api.get_opt(name)).await {
            Ok(Ok(found)) => return Ok(found.with_context(|| format!("{name} was deleted"))?.status),
            Ok(Err(error)) => anyhow!(coracle_client::api_message(&error)),
            Err(elapsed) => elapsed.into(),
        };
        if Instant::now() > deadline {
            bail!(
                error
                    .context(format!("failed to read {name}"))
                    .hint("run `coracle upgrade` later to see the result")
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Prints the machines that have succeeded since the last call, in the order of their restarts.
fn print_done<'a>(
    upgrade: &Upgrade,
    machines: impl Iterator<Item = &'a MachineUpgrade>,
    printed: &mut HashSet<String>,
) {
    let mut done = Vec::new();
    for machine in machines.filter(|machine| machine.progress() == Some(MachinePhase::Done)) {
        if let Some((id, order)) = machine.machine().zip(machine.spec.order.as_ref())
            && order.id == object::uid(&upgrade.metadata)
            && printed.insert(id.to_string())
        {
            done.push((order.since, id, &machine.status.version));
        }
    }
    done.sort();
    for (_, id, version) in done {
        println!("{id} runs {}", printable(version));
    }
}

/// Returns an error that lists the failed machines, if there are any.
fn print_result(status: &UpgradeStatus) -> Result<()> {
    for note in &status.skipped_machines {
        terminal::warning(printable(&format!("skipping {}: {}", note.machine, note.message)));
    }
    if let more @ 1.. = status.skipped.saturating_sub(status.skipped_machines.len()) {
        terminal::warning(format!("skipping {more} more devices"));
    }
    if status.phase == Phase::Waiting {
        for note in &status.deferred_machines {
            println!("{} {}", note.machine, printable(&note.message));
        }
        if let more @ 1.. = status.deferred.saturating_sub(status.deferred_machines.len()) {
            println!("{more} more nodes will be updated later");
        }
        if status.reason != Some(Reason::NodesDeferred) {
            println!("{}", status.message);
        }
    }

    let mut failure = match status.phase {
        Phase::Failed | Phase::Superseded => Message::parse(&printable(&status.message)),
        _ if status.failed > 0 => Message::new("failed to update some nodes"),
        _ => return Ok(()),
    };
    for note in &status.failed_machines {
        let cause = Message::parse(&printable(&note.message));
        failure.text += &format!("\n{}: {}", note.machine, cause.text);
        failure.hints.extend(cause.hints);
    }
    if let more @ 1.. = status.failed.saturating_sub(status.failed_machines.len()) {
        failure.text += &format!("\nand {more} more");
    }
    failure.hints.dedup();
    Err(failure.into_error())
}
