//! `releases/` of a data directory: `state.json`, and `<digest of its tarball>/coracle` for each binary.
//!
//! The installed binary reads state written by later releases, so fields may only be added. The launcher, the
//! running binary and the CLI modify it under a lock. It has a checksum and a second copy. If both copies are corrupt, the
//! machine returns to the installed binary.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use coracle_local_migration::format2::upgrade_state;
use coracle_upgrade_types::TrialCriteria;
use coracle_upgrade_types::version::Version;
use coracle_util::{corruption, datadir, durable, sealed};
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use crate::pods::ReadyPods;

/// The state file and its copy, in the order in which they are written.
const STATE_FILES: [&str; 2] = ["state.json", "state-copy.json"];
/// The name of a tarball in its release's directory, until the release is staged.
const DOWNLOAD: &str = "download";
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

impl Program {
    /// Whether this binary migrates the data to a format that `current` cannot read.
    pub(crate) fn needs_backup_of(&self, current: &Self) -> bool {
        self.oldest_reader > current.data_format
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
    /// The corruption that was found in this file since the last successful trial; empty if there was none.
    pub(crate) corruption: String,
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
    pub(crate) result: OrderResult,
    /// The error; empty if there was none.
    pub(crate) message: String,
    /// When it was recorded, in seconds since the Unix epoch.
    #[serde(default)]
    recorded_at: u64,
}

impl OrderOutcome {
    /// The time since it was recorded. `None` if the clock has been set back, as on a device without a battery.
    pub(crate) fn age(&self) -> Option<Duration> {
        UNIX_EPOCH.elapsed().ok()?.checked_sub(Duration::from_secs(self.recorded_at))
    }
}

/// How an order ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum OrderResult {
    Done,
    /// It failed before the trial.
    Rejected,
    /// The trial failed.
    Failed,
    /// The disk was full or read-only, so the order is executed again.
    Postponed,
}

impl State {
    pub(crate) fn outcome(&self, order: &str) -> Option<&OrderOutcome> {
        self.outcomes.iter().find(|one| one.order == order)
    }

    pub(crate) fn record_outcome(&mut self, order: &str, result: OrderResult, message: String) {
        self.outcomes.retain(|one| one.order != order);
        let recorded_at = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        self.outcomes.push(OrderOutcome { order: order.to_owned(), result, message, recorded_at });
        self.outcomes.drain(..self.outcomes.len().saturating_sub(OUTCOMES_MAX));
    }

    /// Whether the binary from the tarball with this digest may still run.
    pub(crate) fn references(&self, digest: &str) -> bool {
        let trial = self.trial.as_ref().map(|trial| &trial.program);
        let mut programs = [Some(&self.current), self.previous.as_ref(), trial].into_iter().flatten();
        programs.any(|program| program.digest.as_deref() == Some(digest))
    }

    /// Handles a binary newly installed by a package or by hand. It becomes current unless the current release is
    /// newer.
    fn adopt_installed(&mut self) -> Result<()> {
        let own = Program::default();
        self.installed.clone_from(&own.version);
        if self.current.digest.is_none() || own.version.parse::<Version>()? >= self.current.version.parse()? {
            self.current = own;
            self.previous = None;
        } else if let Some(previous) = self.previous.as_mut().filter(|program| program.digest.is_none()) {
            *previous = own;
        }
        Ok(())
    }

    /// Makes the binary on trial the current one.
    pub(crate) fn confirm_trial(&mut self) {
        let Some(trial) = self.trial.take() else { return };
        let before = std::mem::replace(&mut self.current, trial.program);
        self.previous = (!trial.is_rollback).then_some(before);
        self.corruption.clear();
        self.record_outcome(&trial.order, OrderResult::Done, String::new());
    }
}

/// Whether a binary is on trial in `data_dir`, or is staged for one, so that the machine may still change its version.
///
/// # Errors
/// If the state cannot be read.
pub fn is_on_trial(data_dir: &Path) -> Result<bool> {
    Ok(Releases::new(data_dir).load()?.trial.is_some())
}

/// The `releases/` directory, created by the first upgrade.
#[derive(Debug, Clone)]
pub(crate) struct Releases {
    data_dir: PathBuf,
    /// Whether this process is the installed binary.
    is_launcher: bool,
    /// The order of a trial that has ended, although the disk did not allow recording that.
    abandoned_trial: Arc<Mutex<Option<String>>>,
}

/// The content of a state file.
#[derive(PartialEq)]
enum Stored {
    Valid(Box<State>),
    Missing,
    /// It is unusable for this reason.
    Corrupt(String),
}

impl Releases {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned(), is_launcher: false, abandoned_trial: Arc::default() }
    }

    /// For the installed binary, which takes precedence over older releases.
    pub(crate) fn of_launcher(data_dir: &Path) -> Self {
        Self { is_launcher: true, ..Self::new(data_dir) }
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

    /// The path to which the tarball with this digest is downloaded.
    pub(crate) fn download_path(&self, digest: &str) -> PathBuf {
        self.path(digest).join(DOWNLOAD)
    }

    /// Loads the state. Without a usable state file, the running binary is the current one.
    pub(crate) fn load(&self) -> Result<State> {
        let initial = || State { installed: Program::default().version, ..State::default() };
        let mut state = match self.read_both()? {
            [Stored::Valid(state), Stored::Corrupt(cause)]
            | [Stored::Corrupt(cause), Stored::Valid(state)] => {
                State { corruption: format!("{cause}; recovered it from the other copy"), ..*state }
            }
            [Stored::Valid(state), _] | [_, Stored::Valid(state)] => *state,
            [Stored::Corrupt(cause), _] | [_, Stored::Corrupt(cause)] => {
                State { corruption: format!("{cause}; returning to the installed binary"), ..initial() }
            }
            [Stored::Missing, Stored::Missing] => initial(),
        };

        if self.is_launcher && state.installed != Program::default().version {
            state.adopt_installed()?;
        }
        let abandoned = self.abandoned_trial();
        if let Some(trial) = state.trial.take_if(|trial| abandoned.as_ref() == Some(&trial.order)) {
            let message = format!("failed to write {}", self.path(STATE_FILES[0]).display());
            state.record_outcome(&trial.order, OrderResult::Postponed, message);
        }
        Ok(state)
    }

    /// Reports the state files that are corrupt.
    pub(crate) fn report_corruption(&self) -> Result<()> {
        let stored = self.read_both()?;
        let has_copy = stored.iter().any(|one| matches!(one, Stored::Valid(_)));
        let recovery = if has_copy { "using its other copy" } else { "returning to the installed binary" };
        for (name, one) in STATE_FILES.into_iter().zip(stored) {
            if matches!(one, Stored::Corrupt(_)) {
                corruption::report(&self.path(name), recovery);
            }
        }
        Ok(())
    }

    /// Whether the files differ from `state`, which has just been loaded.
    pub(crate) fn is_outdated(&self, state: &State) -> Result<bool> {
        let stored = self.read_both()?;
        let is_current = |one: &Stored| matches!(one, Stored::Valid(valid) if **valid == *state);
        Ok(stored != [Stored::Missing, Stored::Missing] && !stored.iter().all(is_current))
    }

    /// Changes the state; it is on disk when this returns. Nothing is written if `change` fails.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut State) -> Result<T>) -> Result<T> {
        let dir = self.path("");
        durable::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
        let lock = File::open(dir)?;
        flock(&lock, FlockOperation::LockExclusive)?;
        let mut state = self.load()?;
        let outcome = change(&mut state)?;

        let mut value = serde_json::to_value(&state)?;
        upgrade_state::before_writing(&mut value);
        let json = sealed::seal(&serde_json::to_vec_pretty(&value)?);
        let [path, copy] = STATE_FILES.map(|name| self.path(name));
        durable::write(&path, &json).with_context(|| format!("failed to write {}", path.display()))?;
        self.set_abandoned_trial(None);
        if let Err(error) = durable::write(&copy, &json) {
            tracing::warn!(%error, "failed to write {}", copy.display());
        }
        Ok(outcome)
    }

    pub(crate) fn abandoned_trial(&self) -> Option<String> {
        self.abandoned_trial.lock().clone()
    }

    /// Treats the trial of `order` as postponed, until the state can be written again.
    pub(crate) fn set_abandoned_trial(&self, order: Option<String>) {
        *self.abandoned_trial.lock() = order;
    }

    /// Discards a release that was staged for an order, but not started before the machine stopped. It may have been
    /// withdrawn since. Otherwise, the order is executed again.
    pub(crate) fn discard_ordered_trial(&self) -> Result<()> {
        let is_ordered = |trial: &Trial| !trial.is_local && !trial.is_rollback && !trial.has_started;
        if let Some(trial) = self.load()?.trial.filter(is_ordered)
            && let Err(error) = self.update(|state| Ok(state.trial.take_if(|trial| is_ordered(trial))))
        {
            tracing::warn!(error = format!("{error:#}"), "failed to discard a staged upgrade");
            self.set_abandoned_trial(Some(trial.order));
        }
        Ok(())
    }

    /// Removes all downloads, and the releases that `state` does not reference, except for the digest `kept`.
    pub(crate) fn prune(&self, state: &State, kept: Option<&str>) {
        for entry in fs::read_dir(self.path("")).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.len() == 64 && kept != Some(&name) {
                self.discard(state, &name);
            }
        }
    }

    /// Removes what is not needed of one release. A failure only wastes space until the next attempt.
    pub(crate) fn discard(&self, state: &State, digest: &str) {
        let _ = match state.references(digest) {
            true => fs::remove_file(self.download_path(digest)),
            false => fs::remove_dir_all(self.path(digest)),
        };
    }

    fn read_both(&self) -> Result<[Stored; 2]> {
        Ok([self.read(STATE_FILES[0])?, self.read(STATE_FILES[1])?])
    }

    fn read(&self, name: &str) -> Result<Stored> {
        let path = self.path(name);
        let corrupt = |cause: &dyn std::fmt::Display| {
            Stored::Corrupt(format!("{} is corrupt: {cause}", path.display()))
        };
        let json = match fs::read(&path) {
            Ok(json) => json,
            Err(error) if is_missing(&error) => return Ok(Stored::Missing),
            Err(error) if corruption::is_bad_block(&error) => return Ok(corrupt(&error)),
            Err(error) => return Err(error).with_context(|| format!("failed to read {}", path.display())),
        };
        let parse = || -> Result<Box<State>> {
            let mut value: serde_json::Value = serde_json::from_slice(sealed::verify(&json)?)?;
            upgrade_state::after_reading(&mut value);
            Ok(serde_json::from_value(value)?)
        };
        let state = match parse() {
            Ok(state) => state,
            Err(error) => return Ok(corrupt(&error)),
        };

        // A file system check may have removed the binary.
        if let Some(digest) = &state.current.digest
            && fs::metadata(self.binary_path(digest)).is_err_and(|error| is_missing(&error))
        {
            return Ok(corrupt(&format_args!("the binary of {} is missing", state.current.version)));
        }
        Ok(Stored::Valid(state))
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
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

    /// Stores a state in which a release of `version` is current.
    fn install(releases: &Releases, version: &str) {
        fs::create_dir_all(releases.path("d")).unwrap();
        fs::write(releases.binary_path("d"), "").unwrap();
        let current = Program { version: version.into(), digest: Some("d".into()), ..Program::default() };
        let new = State { installed: "0.0.0".into(), current, ..State::default() };
        releases.update(|state| Ok(std::mem::replace(state, new))).unwrap();
    }

    #[test]
    fn adopts_installed_binary_unless_release_is_newer() {
        for (release, is_replaced) in [("0.0.1", true), ("999.0.0", false)] {
            let dir = tempfile::tempdir().unwrap();
            install(&Releases::new(dir.path()), release);
            let state = Releases::of_launcher(dir.path()).load().unwrap();
            assert_eq!(state.current.digest.is_none(), is_replaced, "{release}");
        }
    }

    #[test]
    fn detects_and_repairs_corruption() {
        for (corrupt, is_recovered) in
            [(&STATE_FILES[..1], true), (&STATE_FILES[1..], true), (&STATE_FILES, false)]
        {
            let dir = tempfile::tempdir().unwrap();
            let releases = Releases::new(dir.path());
            install(&releases, "999.0.0");
            for path in corrupt.iter().map(|name| releases.path(name)) {
                fs::write(&path, fs::read_to_string(&path).unwrap().replace("999", "998")).unwrap();
            }

            let state = releases.load().unwrap();
            assert_eq!(state.current.version == "999.0.0", is_recovered, "{corrupt:?}");
            assert!(state.corruption.contains("checksum mismatch") && releases.is_outdated(&state).unwrap());
            releases.update(|_| Ok(())).unwrap();
            assert!(releases.load().unwrap() == state && !releases.is_outdated(&state).unwrap());
        }
    }

    #[test]
    fn shares_outcomes_with_the_earliest_launcher() {
        let dir = tempfile::tempdir().unwrap();
        let releases = Releases::new(dir.path());
        let path = releases.path(STATE_FILES[0]);
        fs::create_dir(releases.path("")).unwrap();
        let old = br#"{"outcomes":[{"order":"a","error":"crashed","isRejected":false}]}"#;
        fs::write(&path, sealed::seal(old)).unwrap();

        let state = releases.update(|state| Ok(state.clone())).unwrap();
        assert_eq!(state.outcome("a").unwrap().result, OrderResult::Failed);
        assert!(fs::read_to_string(&path).unwrap().contains(r#""error": "crashed""#));
    }

    #[test]
    fn returns_to_the_installed_binary_if_the_release_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let releases = Releases::new(dir.path());
        install(&releases, "999.0.0");
        fs::remove_file(releases.binary_path("d")).unwrap();
        assert_eq!(releases.load().unwrap().current, Program::default());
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
