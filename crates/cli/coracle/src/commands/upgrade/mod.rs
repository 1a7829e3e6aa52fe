//! `coracle upgrade`: upgrades a cluster in waves, or only this machine. Each machine verifies and trial-runs
//! the release itself ([`coracle_upgrade`]); this command only triggers that.

use anyhow::{Result, ensure};
use coracle_upgrade::rollout::{Event, Machine, Options, Rollout, Selection};
use coracle_upgrade::{Report, Target, TrialCriteria, local};

use super::target;
use crate::cli::UpgradeArgs;
use crate::terminal;

pub(super) async fn run(arguments: UpgradeArgs) -> Result<()> {
    let criteria = TrialCriteria {
        min_ready_seconds: arguments.min_ready.as_secs(),
        timeout_seconds: arguments.timeout.as_secs(),
    };
    ensure!(
        criteria.timeout_seconds > criteria.min_ready_seconds,
        "--timeout must be longer than --min-ready"
    );
    let rollback = arguments.rollback.as_deref().map(Target::RollbackFrom);
    let target = arguments.from.as_deref().map(Target::Release).or(rollback);
    let UpgradeArgs { nodes, selector, servers_only, nodes_only, restore_data, wave_size, wait, .. } =
        arguments;
    if arguments.local {
        let data_dir = &arguments.cluster.dir.data_dir;
        let options = local::Options { variant: super::BUILD_VARIANT, criteria, restore_data, wait };
        match local::upgrade(data_dir, target, options).await? {
            local::Outcome::Staged => {
                println!(
                    "no server or agent is running in {}; the change takes effect at the next start",
                    data_dir.display()
                )
            }
            local::Outcome::Current(version) => println!("this machine runs {version}"),
        }
        return Ok(());
    }
    let cluster = target::Target::resolve(&arguments.cluster)?;
    let client =
        if target.is_some() { cluster.announce("upgrade").await? } else { cluster.check("upgrade").await? };
    let rollout = Rollout::new(client, print_event);
    let machines = rollout.machines(&Selection { nodes, selector, servers_only, nodes_only }).await?;
    match target {
        Some(target) => {
            rollout
                .run(
                    &machines,
                    target,
                    Options { criteria, wave_size, failures_max: arguments.max_failures, wait },
                )
                .await?
        }
        None => print_status(&machines),
    }
    Ok(())
}

fn print_event(event: Event<'_>) {
    match event {
        Event::Skipped(unreported) => terminal::note(format!(
            "{unreported} nodes are not run by `coracle agent`; those of `coracle up` are upgraded with their server"
        )),
        Event::Upgraded(machine, version) => println!("{machine} runs {version}"),
        Event::Incompatible(machine, error) => {
            terminal::warning(format!("skipping {machine}: {}", terminal::describe(error).0))
        }
        Event::Deferred(machine) if machine.is_offline => {
            println!("{machine} is offline and will be updated when it reconnects")
        }
        Event::Deferred(machine) => {
            println!("{machine} is unreachable or still downloading, and will be updated later")
        }
    }
}

fn print_status(machines: &[Machine]) {
    println!("{:<32} {:<12} STATE", "MACHINE", "VERSION");
    for machine in machines.iter().filter(|machine| machine.is_selected) {
        let Report { version, phase, message, .. } = &machine.report;
        let offline = if machine.is_offline { " (offline)" } else { "" };
        println!(
            "{}",
            format!("{:<32} {version:<12} {phase:?}{offline} {message}", machine.to_string()).trim_end()
        );
    }
}
