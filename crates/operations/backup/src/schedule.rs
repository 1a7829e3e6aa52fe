//! Names, timing and retention of scheduled backups. Pure.
//!
//! A backup's time is in its name, because copying a file changes its modification time. The name also identifies
//! the cluster and the server, so that a server never deletes another one's backups from a shared destination.

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

use crate::StoredArchive;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// Marks the name of a backup that lacks image blobs.
const INCOMPLETE: &str = ".incomplete";

/// Returns the name, without an extension, for a backup that a user requested. It has milliseconds, so that
/// consecutive backups get different names.
#[must_use]
pub fn manual_name(server: &str, now: Timestamp) -> String {
    format!("manual-{server}-{}", now.strftime("%Y%m%dT%H%M%S%.3fZ"))
}

/// The scheduled backups of one server.
#[derive(Debug, Clone)]
pub struct Series {
    prefix: String,
}

/// A backup of a [`Series`].
#[derive(Debug, Clone, Copy)]
pub struct ScheduledBackup<'a> {
    /// When it was created, according to its name.
    pub time: Timestamp,
    /// The file.
    pub archive: &'a StoredArchive,
}

impl ScheduledBackup<'_> {
    /// Whether it has all image blobs.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        !self.archive.name.contains(&format!("Z{INCOMPLETE}."))
    }
}

impl Series {
    /// `cluster` distinguishes this cluster from earlier ones whose servers had the same names.
    #[must_use]
    pub fn new(cluster: &str, server: &str) -> Self {
        Self { prefix: format!("scheduled-{cluster}-{server}-") }
    }

    /// The name, without an extension, of a backup created at `now`.
    #[must_use]
    pub fn name(&self, now: Timestamp, is_complete: bool) -> String {
        format!("{}{}{}", self.prefix, now.strftime(TIME_FORMAT), if is_complete { "" } else { INCOMPLETE })
    }

    /// The backups of this series in `stored`, newest first. Backups dated in the future are ignored.
    #[must_use]
    pub fn backups<'a>(&self, stored: &'a [StoredArchive], now: Timestamp) -> Vec<ScheduledBackup<'a>> {
        let mut backups: Vec<_> = self.members(stored).filter(|backup| backup.time <= now).collect();
        backups.sort_by_key(|backup| std::cmp::Reverse(backup.time));
        backups
    }

    /// The time until the next backup is due. Backups dated in the future are ignored.
    #[must_use]
    pub fn until_due(&self, stored: &[StoredArchive], interval: Duration, now: Timestamp) -> Duration {
        let latest = self.backups(stored, now).first().map(|backup| backup.time);
        latest.map_or(Duration::ZERO, |time| interval.saturating_sub(now.duration_since(time).unsigned_abs()))
    }

    /// The names of the backups beyond the newest `retention`. Backups dated in the future count as the oldest;
    /// otherwise those from a time when the clock was ahead would displace every new one. The newest complete backup
    /// never expires, since it may hold the last copy of an image.
    #[must_use]
    pub fn expired<'a>(&self, stored: &'a [StoredArchive], retention: usize, now: Timestamp) -> Vec<&'a str> {
        let mut members: Vec<_> = self.members(stored).collect();
        members.sort_by_key(|backup| (backup.time <= now, backup.time));
        let last_complete = members.iter().rfind(|backup| backup.is_complete()).map(|backup| backup.archive);
        members.truncate(members.len().saturating_sub(retention));
        let expired = members.into_iter().filter(|backup| Some(backup.archive) != last_complete);
        expired.map(|backup| backup.archive.name.as_str()).collect()
    }

    fn members<'a>(&self, stored: &'a [StoredArchive]) -> impl Iterator<Item = ScheduledBackup<'a>> {
        stored.iter().filter_map(|archive| {
            let (time, _extension) = archive.name.strip_prefix(&self.prefix)?.split_once('.')?;
            let time = Offset::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, time).ok()?).ok()?;
            Some(ScheduledBackup { time, archive })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).unwrap()
    }

    fn stored(series: &Series, seconds: i64) -> StoredArchive {
        StoredArchive { name: series.name(at(seconds), true) + ".tar", bytes: 0, modified: at(0) }
    }

    #[test]
    fn next_backup_is_due_one_interval_after_the_latest() {
        let series = Series::new("c", "s");
        for (times, due_s) in
            [(&[][..], 0), (&[100, 970], 70), (&[100], 0), (&[970, 5_000], 70), (&[5_000], 0)]
        {
            let stored: Vec<_> = times.iter().map(|time| stored(&series, *time)).collect();
            assert_eq!(
                series.until_due(&stored, Duration::from_secs(100), at(1_000)).as_secs(),
                due_s,
                "{times:?}"
            );
        }
    }

    #[test]
    fn expires_oldest_and_future_backups_first() {
        let series = Series::new("c", "s");
        let all = [300, 9_000, 100, 1_000].map(|time| stored(&series, time));
        assert_eq!(series.expired(&all, 2, at(1_000)), [&all[1].name, &all[2].name]);
        assert!(series.expired(&all, 4, at(1_000)).is_empty());
    }

    #[test]
    fn never_expires_other_backups() {
        let others = [Series::new("other", "s"), Series::new("c", "s-2"), Series::new("c", "s.example")];
        let mut all = others.map(|series| stored(&series, 100)).to_vec();
        all.push(StoredArchive { name: manual_name("s", at(100)) + ".tar", ..all[0].clone() });
        assert!(Series::new("c", "s").expired(&all, 0, at(1_000)).is_empty());
    }

    #[test]
    fn retains_the_last_complete_backup() {
        let series = Series::new("c", "s");
        let incomplete =
            |time| StoredArchive { name: series.name(at(time), false) + ".tar", ..stored(&series, 0) };
        let all = [stored(&series, 100), stored(&series, 200), incomplete(300), incomplete(400)];
        assert_eq!(series.expired(&all, 1, at(1_000)), [&all[0].name, &all[2].name]);
    }
}
