//! The state of this server's scheduled backups, for metrics and the console.
//!
//! Nothing here is persisted. The scheduler lists the destination at startup, so the time of the last success
//! survives a restart.

use std::sync::Arc;
use std::time::Duration;

use coracle_backup::schedule::ScheduledBackup;
use coracle_metrics::{Exposition, MetricSet as _, Source, metrics};
use futures::future::BoxFuture;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde::Serialize;

use crate::config::BackupSchedule;

/// Maximum number of backups in the status. Older ones are omitted.
const RECENT_MAX: usize = 10;

metrics! {
    /// Metrics of a server with scheduled backups.
    pub(crate) struct BackupMetrics {
        /// Number of scheduled backups that this server has attempted, by `success` or `failure`.
        attempts: Counter("coracle_backup_attempts_total", ["result"]),
        /// Time of this server's newest scheduled backup in the destination, in Unix seconds.
        last_success: Gauge("coracle_backup_last_success_timestamp_seconds", []),
        /// Time of the latest failed attempt since this server started, in Unix seconds.
        last_failure: Gauge("coracle_backup_last_failure_timestamp_seconds", []),
        /// Time of the next attempt, in Unix seconds. It is in the past while a backup is in progress.
        next: Gauge("coracle_backup_next_timestamp_seconds", []),
        /// Configured time between scheduled backups, in seconds.
        interval: Gauge("coracle_backup_interval_seconds", []),
    }
}

/// Records what the scheduler does. Clones share the state.
#[derive(Clone)]
pub struct BackupLog(Arc<Mutex<BackupStatus>>);

/// A schedule and its results. Times are in Unix seconds.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupStatus {
    interval_seconds: u64,
    retention: usize,
    destination: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_attempt: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_failure: Option<Failure>,
    /// Newest first; `None` until the destination has been listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    recent: Option<Vec<Archive>>,
    #[serde(skip)]
    successes: u64,
    #[serde(skip)]
    failures: u64,
}

#[derive(Clone, Debug, Serialize)]
struct Failure {
    time: i64,
    message: String,
}

#[derive(Clone, Debug, Serialize)]
struct Archive {
    name: String,
    time: i64,
    bytes: u64,
    complete: bool,
}

impl BackupLog {
    /// Creates a log without any attempts.
    pub fn new(schedule: &BackupSchedule) -> Self {
        Self(Arc::new(Mutex::new(BackupStatus {
            interval_seconds: schedule.interval.as_secs(),
            retention: schedule.retention.get(),
            destination: schedule.destination.location().to_string(),
            ..BackupStatus::default()
        })))
    }

    /// Returns the current status, for the server status API.
    pub fn status(&self) -> BackupStatus {
        self.0.lock().clone()
    }

    /// Records the backups in the destination, newest first.
    pub(super) fn set_stored(&self, backups: &[ScheduledBackup<'_>]) {
        let recent = backups.iter().take(RECENT_MAX).map(|backup| Archive {
            name: backup.archive.name.clone(),
            time: backup.time.as_second(),
            bytes: backup.archive.bytes,
            complete: backup.is_complete(),
        });
        self.0.lock().recent = Some(recent.collect());
    }

    pub(super) fn set_next_attempt(&self, delay: Duration) {
        self.0.lock().next_attempt =
            Some(Timestamp::now().as_second().saturating_add_unsigned(delay.as_secs()));
    }

    pub(super) fn record_success(&self) {
        self.0.lock().successes += 1;
    }

    pub(super) fn record_failure(&self, message: String) {
        let mut status = self.0.lock();
        status.failures += 1;
        status.last_failure = Some(Failure { time: Timestamp::now().as_second(), message });
    }

    /// Records that no backup is due. A failure since the last backup then cost nothing, and is withdrawn so that it
    /// does not keep an alert firing until the next one.
    pub(super) fn record_up_to_date(&self) {
        let mut status = self.0.lock();
        let last_success = status.last_success();
        status.last_failure.take_if(|failure| Some(failure.time) > last_success);
    }
}

impl BackupStatus {
    fn last_success(&self) -> Option<i64> {
        Some(self.recent.as_ref()?.first()?.time)
    }
}

impl Source for BackupLog {
    fn collect<'a>(&'a self, exposition: &'a mut Exposition) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let status = self.status();
            let metrics = BackupMetrics::for_scrape();
            metrics.attempts.with(["success"]).add(status.successes);
            metrics.attempts.with(["failure"]).add(status.failures);
            metrics.interval.with([]).set(status.interval_seconds);
            for (family, time) in [
                (&metrics.last_success, status.last_success()),
                (&metrics.last_failure, status.last_failure.as_ref().map(|failure| failure.time)),
                (&metrics.next, status.next_attempt),
            ] {
                if let Some(time) = time {
                    family.with([]).set(time);
                }
            }
            exposition.add(&metrics);
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn withdraws_only_a_failure_that_no_backup_has_followed() {
        for (last_success, is_retained) in [(0, false), (i64::MAX, true)] {
            let archive = Archive { name: String::new(), time: last_success, bytes: 0, complete: true };
            let status = BackupStatus { recent: Some(vec![archive]), ..BackupStatus::default() };
            let log = BackupLog(Arc::new(Mutex::new(status)));
            log.record_failure("failed to list".to_owned());
            log.record_up_to_date();
            assert_eq!((log.status().last_failure.is_some(), log.status().failures), (is_retained, 1));
        }
    }
}
