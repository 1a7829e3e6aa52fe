//! The decisions of a rolling upgrade: which machines can take a release, and when failures stop the rollout.

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::{Message, WithHint as _};

use crate::release::{self, Version};
use crate::wire::{self, Action, Order, Phase, Report};

/// If this many canaries reject a release, the other nodes would download it in vain.
const CANARY_REJECTIONS_MAX: usize = 3;

/// A server or a node that takes part in upgrades.
#[derive(Debug, Clone, Default)]
pub struct Machine {
    /// The name of its Node, or of its ConfigMap for a server.
    pub(super) name: String,
    pub(super) is_server: bool,
    pub(super) is_autonomous: bool,
    /// Its latest order, which it might not have executed yet.
    pub(super) order: Option<Order>,
    /// Whether its Ready condition is Unknown.
    pub is_offline: bool,
    /// Whether it matches the selection.
    pub is_selected: bool,
    /// Its latest status report.
    pub report: Report,
}

impl std::fmt::Display for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.is_server {
            true => write!(f, "server/{}", self.name.strip_prefix(wire::SERVER_PREFIX).unwrap_or(&self.name)),
            false => write!(f, "node/{}", self.name),
        }
    }
}

impl Machine {
    /// Whether it has been ordered to install `version`.
    pub(super) fn is_ordered_to_install(&self, version: &str) -> bool {
        self.order.as_ref().is_some_and(|order| order.installs(version))
    }

    /// Whether it has an order for `action` that it has not begun to try.
    pub(super) fn is_waiting_for(&self, action: &Action) -> bool {
        self.order.as_ref().is_some_and(|order| {
            order.action == *action && (self.report.order != order.id || self.report.phase == Phase::Fetching)
        })
    }

    /// Whether an earlier attempt at `action` failed on it.
    pub(super) fn has_failed(&self, action: &Action) -> bool {
        self.report.phase == Phase::Failed && self.order.as_ref().is_some_and(|order| order.action == *action)
    }
}

/// What became of an order.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Outcome {
    /// The machine runs this version.
    Done(String),
    /// The machine is offline or still downloading, and keeps the order.
    Deferred,
    /// The machine did not restart, because of this error.
    Rejected(String),
    /// The trial failed with this error.
    Failed(String),
    /// The machine began the trial, but reported no result.
    Lost,
    /// A concurrent rollback replaced the order.
    Withdrawn,
}

/// Counts the outcomes on nodes.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) has_canary_passed: bool,
    pub(super) is_withdrawn: bool,
    has_canary_failed: bool,
    rejections: usize,
    failures: usize,
}

impl Tally {
    pub(super) fn add(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Done(_) => self.has_canary_passed = true,
            Outcome::Deferred => {}
            Outcome::Withdrawn => self.is_withdrawn = true,
            Outcome::Rejected(_) => self.rejections += 1,
            Outcome::Failed(_) if !self.has_canary_passed => self.has_canary_failed = true,
            Outcome::Failed(_) | Outcome::Lost => self.failures += 1,
        }
    }

    /// Whether the release must not reach more nodes.
    pub(super) fn must_stop(&self, failures_max: usize) -> bool {
        self.has_canary_failed
            || self.is_withdrawn
            || self.failures > failures_max
            || (!self.has_canary_passed && self.rejections >= CANARY_REJECTIONS_MAX)
    }
}

/// Returns an error that lists the failed machines below `summary`, if there are any.
pub(super) fn check_outcomes(summary: &str, outcomes: &[(&Machine, Outcome)]) -> Result<()> {
    let mut failures = Vec::new();
    let mut hints = Vec::new();
    for (machine, outcome) in outcomes {
        let failure = match outcome {
            Outcome::Done(_) | Outcome::Deferred => continue,
            Outcome::Rejected(error) | Outcome::Failed(error) => Message::parse(error),
            Outcome::Withdrawn => Message::new("the release was withdrawn by a rollback"),
            Outcome::Lost => Message::new("timed out waiting for the result of the trial run")
                .hint("run `coracle upgrade` later to see the result"),
        };
        failures.push(format!("{machine}: {}", failure.text));
        hints.extend(failure.hints);
    }
    hints.dedup();
    ensure!(
        failures.is_empty(),
        Message { text: format!("{summary}\n{}", failures.join("\n")), hints }.into_error()
    );
    Ok(())
}

/// Rejects an upgrade after which a node would be ahead of a server, or more than one minor version behind. Offline and
/// autonomous nodes must not block the others, so their violations are returned instead.
pub(super) fn check_skew<'a>(
    machines: &'a [Machine],
    version: &str,
) -> Result<Vec<(&'a Machine, anyhow::Error)>> {
    let target: Version = version.parse()?;
    let selects = |is_server| machines.iter().any(|one| one.is_selected && one.is_server == is_server);
    let selects_servers = selects(true);
    let selects_nodes = selects(false);
    let check = |machine: &Machine| {
        let current = &machine.report.version;
        if machine.is_selected {
            release::check_upgrade_path(current, version)?;
        } else if machine.is_server && selects_nodes {
            ensure!(
                !target.is_later_minor_than(&current.parse()?),
                anyhow!("nodes must not be newer than this server's version {current}")
                    .hint("upgrade the servers first")
            );
        } else if !machine.is_server && selects_servers {
            ensure!(
                !target.skips_minor_from(&current.parse()?),
                anyhow!("version {current} is more than one minor version behind {version}")
                    .hint("upgrade or delete that node")
            );
        }
        Ok(())
    };
    let mut incompatible = Vec::new();
    for machine in machines {
        match check(machine) {
            Err(error) if machine.is_offline || machine.is_autonomous => incompatible.push((machine, error)),
            result => result.with_context(|| machine.to_string())?,
        }
    }
    Ok(incompatible)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The server is named `m`.
    fn machine(name: &str, version: &str, is_selected: bool) -> Machine {
        let report = Report { version: version.into(), ..Report::default() };
        Machine { name: name.into(), is_server: name == "m", is_selected, report, ..Machine::default() }
    }

    #[test]
    fn a_bad_release_stops_the_rollout_but_one_bad_device_does_not() {
        use Outcome::{Deferred, Lost, Withdrawn};
        let [done, rejected, failed] =
            [Outcome::Done, Outcome::Rejected, Outcome::Failed].map(|new| new(String::new()));
        for (outcomes, must_stop) in [
            (vec![&failed], true),
            (vec![&Deferred, &rejected, &failed], true),
            (vec![&rejected, &rejected, &rejected], true),
            (vec![&Lost, &Lost], true),
            (vec![&done, &Withdrawn], true),
            (vec![&done, &failed, &failed], true),
            (vec![&Deferred, &Lost, &done], false),
            (vec![&done, &failed, &rejected, &rejected, &rejected], false),
        ] {
            let mut tally = Tally::default();
            outcomes.iter().for_each(|outcome| tally.add(outcome));
            assert_eq!(tally.must_stop(1), must_stop, "{outcomes:?}");
        }
    }

    #[test]
    fn the_version_of_a_device_does_not_block_an_upgrade() {
        for version in ["0.1.0", "9.0.0", "invalid"] {
            let device = Machine { is_autonomous: true, ..machine("a", version, true) };
            assert_eq!(check_skew(&[machine("m", "0.2.0", true), device], "0.3.0").unwrap().len(), 1);
        }
    }

    #[test]
    fn enforces_version_skew_policy() {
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
