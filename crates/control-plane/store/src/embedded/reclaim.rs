//! Releases unused disk space, and clears alarms whose cause is gone.
//!
//! Each member defragments its own state file and clears its own `NoSpace` alarm. The leader clears the alarms
//! of members that were removed.

use std::{
    path::{Path, PathBuf},
    sync::Weak,
    time::Duration,
};

use super::{Alarm, Embedded};
use crate::{command::AlarmKind, db::blocking, kv::Error};

/// How often disk usage and alarms are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum time between defragmentations, each of which rewrites the whole file.
const DEFRAGMENT_INTERVAL: Duration = Duration::from_secs(600);
/// Less unused space than this, in bytes, is not worth a defragmentation unless the quota is exceeded.
const UNUSED_BYTES_MIN: u64 = 16 * 1024 * 1024;
/// The file size per 100 bytes of rows that is assumed until a defragmentation has measured it.
const OVERHEAD_PERCENT_DEFAULT: u64 = 125;
/// Rows can occupy twice their size, since pages are sized in powers of two. Only a nearly empty file exceeds this.
const OVERHEAD_PERCENT_MAX: u64 = 250;
/// The share of the quota below which the alarm is cleared. The margin keeps it from flapping.
const CLEAR_BELOW_PERCENT: u64 = 90;

/// The size of the state file and of the rows in it, in bytes.
#[derive(Debug, Clone, Copy)]
struct Usage {
    file: u64,
    rows: u64,
}

/// The result of the last defragmentation.
#[derive(Debug, Clone, Copy)]
struct Defragmented {
    at: Duration,
    usage: Usage,
}

/// Runs until the store is dropped. `may_compact` is whether history is compacted automatically at all.
pub(super) async fn run(node: Weak<Embedded>, dir: PathBuf, may_compact: bool) {
    let Some(clock) = node.upgrade().map(|node| node.clock.clone()) else { return };
    let mut last = None;
    loop {
        clock.sleep_until(clock.now() + CHECK_INTERVAL).await;
        let Some(node) = node.upgrade() else { return };
        let disk_health = node.disk_health.clone();
        drop(blocking(node.settings.inline, move || disk_health.check_space()).await);
        let reclaimed = node.reclaim_space(&dir, may_compact, &mut last).await;
        if let Err(error) = reclaimed.and(node.clear_stale_alarms().await) {
            tracing::debug!(%error, "failed to reclaim datastore space");
        }
    }
}

impl Embedded {
    async fn reclaim_space(
        &self,
        dir: &Path,
        may_compact: bool,
        last: &mut Option<Defragmented>,
    ) -> Result<(), Error> {
        if self.disk_health.error().is_some() {
            return Ok(());
        }
        let is_over_quota = self.alarms().contains(&self.own_space_alarm());
        let meta = self.store.meta();
        let is_full = is_over_quota || self.disk_health.is_nearly_full();
        // Compaction is replicated. The full disk of a follower, which stops no writes, must not cost the others
        // their history.
        let stops_writes = is_over_quota || (is_full && self.leader() == Some(self.member_id()));
        if stops_writes && may_compact && meta.compact_revision < meta.revision {
            // Accepting writes again matters more than the remaining minutes of history.
            self.compact_physically(meta.revision).await?;
        }
        let usage = self.usage();
        if !should_defragment(usage, *last, self.clock.now(), is_full) || !has_room(dir, usage) {
            return Ok(());
        }
        // A member that is behind may be receiving a snapshot, which defragmentation would abort.
        self.linearize().await?;
        let done = self.defragment().await;
        // Also after a failure, so that the next attempt waits.
        *last = Some(Defragmented { at: self.clock.now(), usage: self.usage() });
        match &done {
            Ok(()) => {
                tracing::info!(before = usage.file, after = self.db_bytes(), "defragmented the datastore")
            }
            Err(error) => tracing::warn!(%error, "failed to defragment the datastore"),
        }
        done
    }

    async fn clear_stale_alarms(&self) -> Result<(), Error> {
        for alarm in self.alarms() {
            let is_stale = if alarm == self.own_space_alarm() {
                let quota = self.settings.quota_bytes;
                quota == 0 || self.quota_usage() <= quota / 100 * CLEAR_BELOW_PERCENT
            } else {
                self.leader() == Some(self.member_id()) && self.node(alarm.member).is_err()
            };
            if is_stale {
                self.set_alarm(alarm, false).await?;
                tracing::warn!(?alarm, "cleared datastore alarm");
            }
        }
        Ok(())
    }

    fn own_space_alarm(&self) -> Alarm {
        Alarm { member: self.member_id(), kind: AlarmKind::NoSpace }
    }

    fn usage(&self) -> Usage {
        Usage { file: self.db_bytes(), rows: self.db_bytes_in_use() }
    }
}

/// Whether enough of the file is unused: half of it, or a tenth while writes are rejected. That is only an estimate,
/// so a store that rejects writes also tries periodically.
fn should_defragment(usage: Usage, last: Option<Defragmented>, now: Duration, is_over_quota: bool) -> bool {
    let measured = last.and_then(|last| (last.usage.file * 100).checked_div(last.usage.rows));
    let overhead_percent = measured.unwrap_or(OVERHEAD_PERCENT_DEFAULT).min(OVERHEAD_PERCENT_MAX);
    let unused = usage.file.saturating_sub(usage.rows * overhead_percent / 100);
    let is_due = last.is_none_or(|last| now.saturating_sub(last.at) >= DEFRAGMENT_INTERVAL);
    if is_over_quota {
        let has_changed =
            last.is_none_or(|last| (last.usage.file, last.usage.rows) != (usage.file, usage.rows));
        return has_changed && (is_due || unused >= usage.file / 10);
    }
    is_due && unused >= UNUSED_BYTES_MIN.max(usage.file / 2)
}

/// Whether the copy fits on the disk. Filling it would stop writes.
fn has_room(dir: &Path, usage: Usage) -> bool {
    let needed = usage.file.min(usage.rows * OVERHEAD_PERCENT_MAX / 100);
    rustix::fs::statvfs(dir).is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) > needed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defragments_when_it_would_release_enough() {
        let mib = |file: u64, rows: u64| Usage { file: file << 20, rows: rows << 20 };
        let after = |usage| Some(Defragmented { at: Duration::ZERO, usage });
        let soon = CHECK_INTERVAL;
        let later = DEFRAGMENT_INTERVAL;
        for (usage, last, now, is_over_quota, expected) in [
            (mib(267, 2), None, soon, false, true),
            (mib(10, 1), None, soon, false, false),
            (mib(200, 100), None, soon, false, false),
            (mib(267, 2), after(mib(4, 2)), soon, false, false),
            (mib(267, 2), after(mib(4, 2)), later, false, true),
            (mib(300, 100), after(mib(200, 100)), later, false, false),
            (mib(10, 1), None, soon, true, true),
            (mib(200, 100), after(mib(200, 100)), later, true, false),
            (mib(200, 95), after(mib(200, 100)), soon, true, false),
            (mib(200, 95), after(mib(200, 100)), later, true, true),
            (mib(200, 80), after(mib(200, 100)), soon, true, true),
        ] {
            assert_eq!(should_defragment(usage, last, now, is_over_quota), expected, "{usage:?} {last:?}");
        }
    }
}
