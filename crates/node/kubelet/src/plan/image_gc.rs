//! Image garbage collection, as in the upstream kubelet: from the high threshold on, the least recently used
//! images are removed until the low one is reached. Images can also expire by age.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::backoff::seconds_between;

/// When images are removed (KubeletConfiguration: `imageGCHighThresholdPercent` and related fields).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Disk usage in percent from which images are removed. 100 switches that off.
    pub high_percent: u8,
    /// Disk usage in percent at which removal stops.
    pub low_percent: u8,
    /// The minimum age in seconds before an image can be garbage collected.
    pub min_age_s: i64,
    /// Seconds after which an unused image is removed regardless of disk usage; 0 for never.
    pub max_age_s: i64,
}

impl Default for Policy {
    fn default() -> Self {
        Self { high_percent: 85, low_percent: 80, min_age_s: 120, max_age_s: 0 }
    }
}

/// The file system that images are on, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disk {
    /// Its size.
    pub capacity: u64,
    /// What is free.
    pub available: u64,
}

/// An image as the runtime lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedImage {
    /// Its id.
    pub id: String,
    /// Its size in bytes.
    pub size: u64,
    /// Never removed.
    pub pinned: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct ImageRecord {
    image: ListedImage,
    first_seen: Timestamp,
    /// When a container in any state last referenced it.
    last_used: Option<Timestamp>,
}

/// Tracks when the node's images were first seen and last used.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageRecords(BTreeMap<String, ImageRecord>);

/// What is to be removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Removal {
    /// Ids, in this order.
    pub images: Vec<String>,
    /// If that is not enough: the bytes to free, and the bytes that can be freed.
    pub shortfall: Option<(u64, u64)>,
}

impl ImageRecords {
    /// Records the current images and which of them are in use.
    pub fn observe(&mut self, images: Vec<ListedImage>, in_use: &BTreeSet<String>, now: Timestamp) {
        let mut before = std::mem::take(&mut self.0);
        for image in images {
            let record = before.remove(&image.id);
            let (first_seen, last_used) = record.map_or((now, None), |k| (k.first_seen, k.last_used));
            let last_used = if in_use.contains(&image.id) { Some(now) } else { last_used };
            self.0.insert(image.id.clone(), ImageRecord { image, first_seen, last_used });
        }
    }

    /// The images to remove, after [`ImageRecords::observe`] with the same `now`.
    pub fn plan_removal(&self, policy: Policy, disk: Disk, now: Timestamp) -> Removal {
        let mut idle: Vec<&ImageRecord> =
            self.0.values().filter(|record| !record.image.pinned && record.last_used != Some(now)).collect();
        idle.sort_by_key(|record| (record.last_used, record.first_seen));
        let (aged, rest): (Vec<&ImageRecord>, Vec<&ImageRecord>) = idle.into_iter().partition(|record| {
            let unused_s = seconds_between(record.last_used.unwrap_or(record.first_seen), now);
            policy.max_age_s > 0 && unused_s > policy.max_age_s
        });
        let mut images: Vec<String> = aged.iter().map(|record| record.image.id.clone()).collect();
        let mut freed: u64 = aged.iter().map(|record| record.image.size).sum();
        let to_free = policy.bytes_to_free(disk);
        for record in rest {
            if freed >= to_free {
                break;
            }
            if seconds_between(record.first_seen, now) >= policy.min_age_s {
                images.push(record.image.id.clone());
                freed += record.image.size;
            }
        }
        Removal { images, shortfall: (freed < to_free).then_some((to_free, freed)) }
    }
}

impl Policy {
    /// How many bytes must become free; 0 below the high threshold.
    fn bytes_to_free(self, disk: Disk) -> u64 {
        let percent = |bytes: u64| u128::from(bytes) * 100 / u128::from(disk.capacity.max(1));
        let used = 100_u128.saturating_sub(percent(disk.available));
        if disk.capacity == 0 || self.high_percent >= 100 || used < u128::from(self.high_percent) {
            return 0;
        }
        let free = u128::from(disk.capacity) * u128::from(100 - self.low_percent.min(100)) / 100;
        u64::try_from(free).unwrap_or(u64::MAX).saturating_sub(disk.available)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn listed(id: &str, size: u64) -> ListedImage {
        ListedImage { id: id.into(), size, pinned: id == "pinned" }
    }

    fn disk(available: u64) -> Disk {
        Disk { capacity: 1000, available }
    }

    /// `old` was used first, then `new`; `now` is in use, `fresh` was just pulled.
    fn ledger() -> ImageRecords {
        let mut ledger = ImageRecords::default();
        let images = || ["old", "new", "now", "pinned"].map(|id| listed(id, 40)).to_vec();
        let using = |id: &str| BTreeSet::from([id.to_owned()]);
        ledger.observe(images(), &using("old"), at(0));
        ledger.observe(images(), &using("new"), at(100));
        let mut all = images();
        all.push(listed("fresh", 40));
        ledger.observe(all, &using("now"), at(1000));
        ledger
    }

    #[test]
    fn removes_least_recently_used_images_first() {
        let policy = Policy::default();
        for (available, images, short) in [
            (160, &[][..], None),
            (159, &["old", "new"], None),
            (140, &["old", "new"], None),
            (100, &["old", "new"], Some((100, 80))),
        ] {
            let removal = ledger().plan_removal(policy, disk(available), at(1000));
            assert_eq!(
                (removal.images, removal.shortfall),
                (images.iter().map(|i| (*i).into()).collect(), short)
            );
        }
        let off = Policy { high_percent: 100, ..policy };
        assert_eq!(ledger().plan_removal(off, disk(0), at(1000)), Removal::default());
        assert_eq!(
            ledger().plan_removal(policy, Disk { capacity: 0, available: 0 }, at(1000)),
            Removal::default()
        );
    }

    #[test]
    fn removes_images_past_max_age() {
        let policy = Policy { max_age_s: 950, ..Policy::default() };
        assert_eq!(ledger().plan_removal(policy, disk(900), at(1000)).images, ["old"]);
    }
}
