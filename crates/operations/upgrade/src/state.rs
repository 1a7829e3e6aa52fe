//! `releases/` of a data directory: `state.json`, and `<digest of its tarball>/coracle` for each binary.
//!
//! The installed binary reads state written by later releases, so fields may only be added. The launcher, the
//! running binary and the CLI modify it under a lock.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_hint::WithHint as _;
use coracle_util::datadir::{self, create_private_dir};
use coracle_util::{durable, sealed};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use crate::pods::ReadyPods;
use crate::wire::TrialCriteria;

/// Number of recent outcomes kept, so that no order is executed twice.
const OUTCOMES_MAX: usize = 16;
/// How often an interrupted rollback is retried. The previous binary might be what stops the machine.
const ROLLBACK_RETRIES_MAX: u32 = 5;

/// A binary, as `coracle version --json` describes it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Program {
    pub(crate) version: String,
    /// The format of data directories that it writes.
    pub(crate) data_format: u32,
    /// The oldest format whose binaries can read that data.
    pub(crate) oldest_reader: u32,
    /// The digest of its tarball, in hexadecimal; none for the installed binary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) digest: Option<String>,
}

impl Default for Program {
    /// Describes the running binary as if it were the installed one.
    fn default() -> Self {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        Self { version, data_format: datadir::FORMAT, oldest_reader: datadir::OLDEST_READER, digest: None }
    }
}

/// A machine's upgrade state.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    /// The version of the installed binary when it last started.
    pub(crate) installed: String,
    /// The binary to run when there is no trial.
    pub(crate) current: Program,
    /// The rollback target.
    pub(crate) previous: Option<Program>,
    pub(crate) trial: Option<Trial>,
    /// Oldest first.
    pub(crate) outcomes: Vec<OrderOutcome>,
}

/// A staged binary, which is rolled back unless it meets the trial criteria.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Trial {
    pub(crate) order: String,
    pub(crate) program: Program,
    pub(crate) terms: TrialCriteria,
    /// Whether it was requested with `--local`, in which case it need not reach the cluster.
    pub(crate) is_local: bool,
    pub(crate) is_rollback: bool,
    /// Whether its current attempt has started.
    pub(crate) has_started: bool,
    /// The number of earlier attempts, which were interrupted.
    #[serde(default)]
    pub(crate) retries: u32,
    /// The pods that were ready under the previous binary.
    #[serde(default)]
    pub(crate) ready_pods: ReadyPods,
    /// Why the new binary has not confirmed the trial, for the launcher's error message.
    #[serde(default)]
    pub(crate) problem: Option<String>,
}

impl Trial {
    /// The trial as it is stored for its next attempt, if it gets one. Only rollbacks are retried, because giving up
    /// leaves the machine on a withdrawn release.
    pub(crate) fn next_attempt(&self) -> Option<Self> {
        let may_start = !self.has_started || (self.is_rollback && self.retries < ROLLBACK_RETRIES_MAX);
        may_start.then(|| Self {
            has_started: true,
            retries: self.retries + u32::from(self.has_started),
            ..self.clone()
        })
    }
}

/// The result of an order.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OrderOutcome {
    pub(crate) order: String,
    pub(crate) error: Option<String>,
    /// Whether it failed before the trial.
    #[serde(default)]
    pub(crate) is_rejected: bool,
}

impl State {
    pub(crate) fn outcome(&self, order: &str) -> Option<&OrderOutcome> {
        self.outcomes.iter().find(|one| one.order == order)
    }

    pub(crate) fn record_outcome(&mut self, outcome: OrderOutcome) {
        self.outcomes.push(outcome);
        self.outcomes.drain(..self.outcomes.len().saturating_sub(OUTCOMES_MAX));
    }

    /// Makes the binary on trial the current one.
    pub(crate) fn confirm_trial(&mut self) {
        let Some(trial) = self.trial.take() else { return };
        let before = std::mem::replace(&mut self.current, trial.program);
        self.previous = (!trial.is_rollback).then_some(before);
        self.record_outcome(OrderOutcome { order: trial.order, error: None, is_rejected: false });
    }
}

/// The `releases/` directory, created by the first upgrade.
#[derive(Debug, Clone)]
pub(crate) struct Releases {
    data_dir: PathBuf,
}

impl Releases {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned() }
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.data_dir.join("releases").join(name)
    }

    /// The path of the binary from the tarball with this digest.
    pub(crate) fn binary_path(&self, digest: &str) -> PathBuf {
        self.path(digest).join("coracle")
    }

    /// Loads the state. Without a state file, the running binary is the current one.
    pub(crate) fn load(&self) -> Result<State> {
        let path = self.path("state.json");
        match fs::read(&path) {
            Ok(json) => {
                let parse = || anyhow::Ok(serde_json::from_slice(sealed::verify(&json)?)?);
                parse().with_context(|| format!("{} is corrupt", path.display())).hint(
                    "delete the file to return to the installed binary, then run `coracle upgrade` again",
                )
            }
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Ok(State { installed: Program::default().version, ..State::default() })
            }
            Err(error) => Err(error).with_context(|| path.display().to_string()),
        }
    }

    /// Changes the state; it is on disk when this returns. Nothing is written if `change` fails.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut State) -> Result<T>) -> Result<T> {
        create_private_dir(&self.path(""))?;
        let dir = File::open(self.path(""))?;
        flock(&dir, FlockOperation::LockExclusive)?;
        let mut state = self.load()?;
        let outcome = change(&mut state)?;
        let path = self.path("state.json");
        durable::write(&path, sealed::seal(&serde_json::to_vec_pretty(&state)?))
            .with_context(|| path.display().to_string())?;
        Ok(outcome)
    }

    /// Discards a release that was staged for an order, but not started before the machine stopped. It may have been
    /// withdrawn since. Otherwise, the order is executed again.
    pub(crate) fn discard_ordered_trial(&self) -> Result<()> {
        let is_ordered = |trial: &Trial| !trial.is_local && !trial.is_rollback && !trial.has_started;
        if self.load()?.trial.as_ref().is_some_and(is_ordered) {
            self.update(|state| Ok(state.trial.take_if(|trial| is_ordered(trial))))?;
        }
        Ok(())
    }

    /// Removes releases that `state` does not reference, including partial downloads.
    pub(crate) fn prune(&self, state: &State) {
        let programs =
            [Some(&state.current), state.previous.as_ref(), state.trial.as_ref().map(|trial| &trial.program)];
        let kept: Vec<&str> = programs.into_iter().filter_map(|program| program?.digest.as_deref()).collect();
        for entry in fs::read_dir(self.path("")).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.len() == 64 && !kept.contains(&name.as_str()) {
                // A failure only wastes space, and the next upgrade retries.
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn staged(is_local: bool, is_rollback: bool) -> Trial {
        Trial {
            order: "a".into(),
            program: Program::default(),
            terms: TrialCriteria { min_ready_seconds: 0, timeout_seconds: 0 },
            is_local,
            is_rollback,
            has_started: false,
            retries: 0,
            ready_pods: ReadyPods::default(),
            problem: None,
        }
    }

    #[test]
    fn only_a_local_upgrade_stays_staged_across_a_power_cut() {
        let dir = tempfile::tempdir().unwrap();
        let releases = Releases::new(dir.path());
        for is_local in [false, true] {
            let trial = staged(is_local, false);
            releases.update(|state| Ok(state.trial.replace(trial))).unwrap();
            releases.discard_ordered_trial().unwrap();
            let state = releases.load().unwrap();
            assert_eq!((state.trial.is_some(), state.outcome("a")), (is_local, None));
        }
    }

    #[test]
    fn only_rollbacks_are_retried_and_not_forever() {
        for (is_rollback, expected) in [(false, 1), (true, 6)] {
            let attempts =
                std::iter::successors(staged(false, is_rollback).next_attempt(), Trial::next_attempt);
            assert_eq!(attempts.take(10).count(), expected);
        }
    }
}
