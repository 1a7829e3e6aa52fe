//! Tracks disk write failures. On a full or failing disk, writes in progress are retried until they succeed,
//! and new writes are rejected meanwhile. Corruption is permanent: it stops the store.
//! A full disk is first met with the [`Ballast`].

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use coracle_util::backoff::Backoff;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::{
    ballast::Ballast,
    datadir::{LOG_FILE, STATE_FILE},
    fault::Fault,
    kv::Error,
    metrics::DiskMetrics,
};

/// Initial and maximum backoff between retries of a failed write.
const RETRY_BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));
/// How often a writer that is backing off checks for shutdown.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A log commit that takes longer than this indicates a hung disk.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(10);

/// The error state shared by all writers to one disk. Clones share the state.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskHealth(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The current errors of the log and the state file, indexed by `DiskFile`.
    errors: RwLock<[Option<Error>; 2]>,
    /// The first corruption that was detected.
    corruption: watch::Sender<Option<Error>>,
    /// When the log commit in progress started.
    commit_started: Mutex<Option<Instant>>,
    ballast: Option<Ballast>,
    shutting_down: AtomicBool,
    metrics: DiskMetrics,
}

/// The file that a write failed on.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DiskFile {
    Log,
    State,
}

impl DiskFile {
    fn description(self) -> &'static str {
        match self {
            Self::Log => LOG_FILE,
            Self::State => STATE_FILE,
        }
    }
}

impl DiskHealth {
    pub(crate) fn new(ballast: Option<Ballast>) -> Self {
        Self(Arc::new(Inner { ballast, ..Inner::default() }))
    }

    /// Whether the disk is so full that only writes that add no data are accepted.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.0.ballast.as_ref().is_some_and(Ballast::is_low)
    }

    /// Checks the free space, and restores the ballast if there is enough. Blocking.
    pub(crate) fn check_space(&self) {
        self.0.ballast.iter().for_each(Ballast::replenish);
    }

    /// Where the writers record their latency.
    pub(crate) fn metrics(&self) -> &DiskMetrics {
        &self.0.metrics
    }

    /// The error to reject writes with, or `None` if the disk is healthy.
    pub(crate) fn error(&self) -> Option<Error> {
        self.0.errors.read().iter().flatten().next().cloned()
    }

    /// Why this member is unfit to lead: a write has failed or hangs, or the disk is nearly full.
    pub(crate) fn problem(&self) -> Option<String> {
        let nearly_full = || self.is_nearly_full().then(|| "the disk is nearly full".to_owned());
        self.problem_at(Instant::now()).or_else(nearly_full)
    }

    fn problem_at(&self, now: Instant) -> Option<String> {
        self.error().map(|error| error.to_string()).or_else(|| {
            let elapsed = now.saturating_duration_since((*self.0.commit_started.lock())?);
            (elapsed > COMMIT_TIME_MAX)
                .then(|| format!("a write to {LOG_FILE} has been pending for {}s", elapsed.as_secs()))
        })
    }

    /// Runs a log commit, which counts as a [problem](Self::problem) while it hangs.
    pub(crate) fn monitor_commit(&self, commit: impl FnOnce()) {
        *self.0.commit_started.lock() = Some(Instant::now());
        commit();
        *self.0.commit_started.lock() = None;
    }

    /// Records that a file is corrupt.
    pub(crate) fn report_corruption(&self, file: DiskFile, reason: &dyn std::fmt::Display) {
        if !self.is_corrupt() {
            tracing::error!(file = file.description(), %reason, "detected datastore corruption");
            let error = Error::Io(format!("{} is corrupt: {reason}", file.description()));
            self.0.corruption.send_replace(Some(error));
        }
    }

    /// Whether corruption was detected.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.0.corruption.borrow().is_some()
    }

    /// Waits until corruption is detected.
    pub(crate) async fn corrupted(&self) -> Error {
        let mut corruption = self.0.corruption.subscribe();
        let found = corruption.wait_for(Option::is_some).await;
        found.ok().and_then(|error| error.clone()).unwrap_or(Error::Closed)
    }

    /// Stops all retries: the store is being closed.
    pub(crate) fn shut_down(&self) {
        self.0.shutting_down.store(true, Ordering::Release);
    }

    /// Whether the store is being closed.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.0.shutting_down.load(Ordering::Acquire)
    }

    fn set_error(&self, file: DiskFile, error: Option<Error>) {
        self.0.errors.write()[file as usize] = error;
    }

    /// Retries a write until it succeeds. Blocks the thread. Fails only when the store is being closed.
    pub(crate) fn retry_write<T>(
        &self,
        file: DiskFile,
        mut write: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let (initial, max) = RETRY_BACKOFF;
        let mut backoff = Backoff::new(initial, max);
        let mut logged = false;
        loop {
            let e = match write() {
                Ok(done) => {
                    if logged {
                        tracing::warn!(
                            description = file.description(),
                            "disk recovered; accepting writes again"
                        );
                        self.set_error(file, None);
                    }
                    return Ok(done);
                }
                Err(e) => e,
            };
            if e.kind() == io::ErrorKind::StorageFull && self.0.ballast.as_ref().is_some_and(Ballast::release)
            {
                continue;
            }
            if self.is_shutting_down() {
                return Err(e);
            }
            if !logged {
                let description = file.description();
                tracing::error!(description, error = %e, "failed to write to disk; rejecting writes until it recovers");
                logged = true;
            }
            self.set_error(file, Some(client_error(file, &e)));
            self.sleep(backoff.next_delay());
        }
    }

    /// Runs `work` once, for callers that must not block. After an earlier failure, calls `recover` first. A
    /// disk error [is recorded](Self::has_error), and the caller retries later.
    pub(crate) fn try_once<T>(
        &self,
        file: DiskFile,
        work: impl FnOnce() -> Result<T, Fault>,
        recover: impl FnOnce() -> Result<(), Fault>,
    ) -> Result<T, Fault> {
        let recovered = if self.has_error(file) { recover() } else { Ok(()) };
        let done = recovered.and_then(|()| work());
        self.set_error(file, done.as_ref().err().and_then(|fault| transient_error(file, fault)));
        done
    }

    /// Whether the last write to the file failed for a reason that may be transient.
    pub(crate) fn has_error(&self, file: DiskFile) -> bool {
        self.0.errors.read()[file as usize].is_some()
    }

    fn sleep(&self, backoff: Duration) {
        let mut left = backoff;
        while !left.is_zero() && !self.is_shutting_down() {
            let step = left.min(SHUTDOWN_POLL_INTERVAL);
            thread::sleep(step);
            left -= step;
        }
    }
}

/// Maps a fault to a client error if it is a disk error that may be transient.
fn transient_error(file: DiskFile, fault: &Fault) -> Option<Error> {
    match fault.redb() {
        redb::Error::Io(e) if e.kind() == io::ErrorKind::InvalidData => None,
        redb::Error::Io(e) => Some(client_error(file, e)),
        redb::Error::PreviousIo => {
            Some(Error::Io(format!("{}: not reopened yet after an I/O error", file.description())))
        }
        _ => None,
    }
}

/// Maps an I/O error to the error that writes are rejected with.
fn client_error(file: DiskFile, e: &io::Error) -> Error {
    if is_full(e) { Error::NoSpace } else { Error::Io(format!("{}: {e}", file.description())) }
}

fn is_full(e: &io::Error) -> bool {
    matches!(
        e.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hung_commit_is_a_problem_until_it_completes() {
        let health = DiskHealth::default();
        let later = || Instant::now() + COMMIT_TIME_MAX * 2;
        health.monitor_commit(|| {
            assert_eq!(health.problem(), None);
            assert!(health.problem_at(later()).unwrap().contains("pending"));
        });
        assert_eq!(health.problem_at(later()), None);
    }
}
