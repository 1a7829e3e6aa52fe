//! Node-pressure eviction: computes the pressure conditions and picks pods to evict, first those that exceed
//! their requests and have the lowest priority (KubeletConfiguration: `evictionHard`, `evictionSoft`).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use coracle_api::quantity::Quantity;
use jiff::Timestamp;

use super::backoff::seconds_between;

/// Pods with at least this priority are critical and exempt from node-pressure eviction.
pub const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// The least disk space that is worth an eviction, in bytes.
const RECLAIMED_BYTES_MIN: u64 = 1 << 20;

/// An eviction signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Signal {
    /// Available memory, in bytes.
    MemoryAvailable,
    /// Free space on the kubelet's file system, in bytes.
    NodeFsAvailable,
    /// Free inodes on the kubelet's file system.
    NodeFsInodesFree,
    /// Free space on the image file system, in bytes.
    ImageFsAvailable,
    /// The image file system's free inodes.
    ImageFsInodesFree,
    /// Available process IDs.
    PidAvailable,
}

impl Signal {
    const ALL: [(Self, &'static str); 6] = [
        (Self::MemoryAvailable, "memory.available"),
        (Self::NodeFsAvailable, "nodefs.available"),
        (Self::NodeFsInodesFree, "nodefs.inodesFree"),
        (Self::ImageFsAvailable, "imagefs.available"),
        (Self::ImageFsInodesFree, "imagefs.inodesFree"),
        (Self::PidAvailable, "pid.available"),
    ];

    /// Its name in settings.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::ALL.into_iter().find(|(signal, _)| *signal == self).map_or("", |(_, name)| name)
    }

    /// The resource that runs out, as messages name it.
    #[must_use]
    pub fn resource(self) -> &'static str {
        match self {
            Self::MemoryAvailable => "memory",
            Self::NodeFsAvailable | Self::ImageFsAvailable => "ephemeral-storage",
            Self::NodeFsInodesFree | Self::ImageFsInodesFree => "inodes",
            Self::PidAvailable => "pids",
        }
    }

    /// Whether removing images and exited containers may help.
    #[must_use]
    pub fn is_disk(self) -> bool {
        !matches!(self, Self::MemoryAvailable | Self::PidAvailable)
    }

    /// Whether evicting a pod with this `usage` would free hardly any disk space, apart from its logs and image.
    #[must_use]
    pub fn is_futile_to_evict(self, usage: u64) -> bool {
        matches!(self, Self::NodeFsAvailable | Self::ImageFsAvailable) && usage < RECLAIMED_BYTES_MIN
    }
}

/// An amount of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Amount {
    /// An absolute quantity.
    Units(u64),
    /// Thousandths of the capacity.
    PerMille(u64),
}

impl Amount {
    /// Resolves the amount against `capacity`.
    #[must_use]
    pub fn resolve(self, capacity: u64) -> u64 {
        match self {
            Self::Units(units) => units,
            Self::PerMille(share) => {
                u64::try_from(u128::from(capacity) * u128::from(share) / 1000).unwrap_or(u64::MAX)
            }
        }
    }
}

/// An eviction threshold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Threshold {
    /// The signal that it applies to.
    pub signal: Signal,
    /// The minimum available amount.
    pub least: Amount,
    /// How long it may be crossed before pods are evicted, in seconds.
    pub grace_s: i64,
}

/// The eviction configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// The hard and soft thresholds, in any order.
    pub thresholds: Vec<Threshold>,
    /// The transition period: seconds for which a condition remains after the pressure has cleared.
    pub transition_s: i64,
    /// The termination grace period for soft evictions, in seconds.
    pub pod_grace_s: i64,
}

/// The default of `--eviction-hard`. Like upstream's, but the disk may be fuller, since WebAssembly images
/// are small.
pub const HARD_DEFAULT: &str = "memory.available<100Mi,nodefs.available<5%,nodefs.inodesFree<5%";

impl Default for Policy {
    fn default() -> Self {
        let thresholds = HARD_DEFAULT.parse::<Thresholds>().map(|all| all.0).unwrap_or_default();
        Self { thresholds, transition_s: 300, pod_grace_s: 30 }
    }
}

/// A list of hard thresholds, such as `memory.available<100Mi,nodefs.available<5%`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Thresholds(pub Vec<Threshold>);

/// An eviction threshold that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidThreshold {
    /// It is malformed. Holds the threshold as written.
    #[error("invalid eviction threshold {0:?}: expected a value such as memory.available<100Mi")]
    Malformed(String),
    /// This system cannot measure its signal, so it would never be crossed.
    #[error("the eviction signal {} requires Linux", .0.name())]
    Unsupported(Signal),
}

impl FromStr for Thresholds {
    type Err = InvalidThreshold;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let one = |part: &str| {
            let invalid = || InvalidThreshold::Malformed(part.to_owned());
            let (name, amount) = part.split_once('<').ok_or_else(invalid)?;
            let (signal, _) =
                Signal::ALL.into_iter().find(|(_, known)| *known == name).ok_or_else(invalid)?;
            if signal == Signal::PidAvailable && !cfg!(target_os = "linux") {
                return Err(InvalidThreshold::Unsupported(signal));
            }

            let least = match amount.strip_suffix('%') {
                Some(percent) => {
                    let percent: f64 = percent.parse().map_err(|_| invalid())?;
                    if !(0.0..=100.0).contains(&percent) {
                        return Err(invalid());
                    }
                    // Within 0 and 1000.
                    Amount::PerMille((percent * 10.0) as u64)
                }
                None => {
                    let quantity: Quantity = amount.parse().map_err(|_| invalid())?;
                    Amount::Units(u64::try_from(quantity.units()).map_err(|_| invalid())?)
                }
            };
            Ok(Threshold { signal, least, grace_s: 0 })
        };
        text.split(',')
            .filter(|part| !part.is_empty())
            .map(one)
            .collect::<Result<_, InvalidThreshold>>()
            .map(Self)
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Units(units) if units % (1 << 20) == 0 => write!(f, "{}Mi", units >> 20),
            Self::Units(units) => write!(f, "{units}"),
            Self::PerMille(share) => write!(f, "{}%", *share as f64 / 10.0),
        }
    }
}

/// An observation of a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Level {
    /// The total amount.
    pub capacity: u64,
    /// The available amount.
    pub available: u64,
}

/// The node's pressure conditions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pressures {
    /// `MemoryPressure`.
    pub memory: bool,
    /// `DiskPressure`.
    pub disk: bool,
    /// `PIDPressure`.
    pub processes: bool,
}

/// A threshold that has been crossed for at least its grace period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortage {
    /// The threshold.
    pub threshold: Threshold,
    /// The available amount.
    pub available: u64,
}

/// Tracks crossed thresholds between observations.
#[derive(Debug, Clone, Default)]
pub struct ThresholdTracker {
    /// Since when each threshold is crossed.
    since: BTreeMap<usize, Timestamp>,
    /// When each signal last crossed a threshold.
    last: BTreeMap<Signal, Timestamp>,
}

impl ThresholdTracker {
    /// Records the available amount of each signal. A signal without a value causes no pressure.
    pub fn observe(
        &mut self,
        policy: &Policy,
        levels: &BTreeMap<Signal, Level>,
        now: Timestamp,
    ) -> (Pressures, Option<Shortage>) {
        let mut shortages = Vec::new();
        for (at, threshold) in policy.thresholds.iter().enumerate() {
            let level = levels.get(&threshold.signal);
            let short = level.filter(|level| level.available < threshold.least.resolve(level.capacity));
            let Some(level) = short else {
                self.since.remove(&at);
                continue;
            };
            self.last.insert(threshold.signal, now);
            let since = *self.since.entry(at).or_insert(now);
            if seconds_between(since, now) >= threshold.grace_s {
                shortages.push(Shortage { threshold: *threshold, available: level.available });
            }
        }
        let holds = |signals: &[Signal]| {
            let mut last = signals.iter().filter_map(|signal| self.last.get(signal));
            last.any(|last| *last == now || seconds_between(*last, now) < policy.transition_s)
        };
        let pressures = Pressures {
            memory: holds(&[Signal::MemoryAvailable]),
            disk: holds(&[
                Signal::NodeFsAvailable,
                Signal::NodeFsInodesFree,
                Signal::ImageFsAvailable,
                Signal::ImageFsInodesFree,
            ]),
            processes: holds(&[Signal::PidAvailable]),
        };
        // Memory first: it runs out fastest.
        (pressures, shortages.into_iter().min_by_key(|shortage| shortage.threshold.signal))
    }
}

/// A pod that could be evicted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// Its uid.
    pub uid: String,
    /// Its priority.
    pub priority: i32,
    /// Its request for the starved resource.
    pub request: u64,
    /// Its usage of that resource.
    pub usage: u64,
}

/// Picks the pod to evict: those that exceed their request first, then the lowest priority, then the largest
/// excess. Critical pods are exempt.
#[must_use]
pub fn select_victim(candidates: &[Candidate]) -> Option<&Candidate> {
    let all = candidates.iter().filter(|one| one.priority < CRITICAL_PRIORITY);
    all.min_by_key(|one| {
        let excess = i128::from(one.usage) - i128::from(one.request);
        (excess <= 0, one.priority, Reverse(excess))
    })
}

/// The eviction message for the pod's status.
#[must_use]
pub fn message(shortage: &Shortage, candidate: &Candidate) -> String {
    let Shortage { threshold, available } = shortage;
    let resource = threshold.signal.resource();
    let excess = if candidate.usage > candidate.request {
        let Candidate { usage, request, .. } = candidate;
        format!(" The pod was using {usage}, request is {request}, has larger consumption of {resource}.")
    } else {
        String::new()
    };
    format!(
        "The node was low on resource: {resource}. Threshold quantity: {}, available: {available}.{excess}",
        threshold.least
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn policy(text: &str, grace_s: i64) -> Policy {
        let mut thresholds = text.parse::<Thresholds>().unwrap().0;
        thresholds.iter_mut().for_each(|one| one.grace_s = grace_s);
        Policy { thresholds, transition_s: 60, pod_grace_s: 5 }
    }

    #[test]
    fn evicting_a_pod_without_files_frees_no_disk_space() {
        assert!(Signal::NodeFsAvailable.is_futile_to_evict(4096));
        assert!(!Signal::NodeFsAvailable.is_futile_to_evict(RECLAIMED_BYTES_MIN));
        assert!(!Signal::NodeFsInodesFree.is_futile_to_evict(0), "inodes are not measured per pod");
    }

    #[test]
    fn parses_thresholds() {
        let all = "memory.available<100Mi,nodefs.available<7.5%".parse::<Thresholds>().unwrap().0;
        assert_eq!(all[0].least, Amount::Units(100 << 20));
        assert_eq!(all[1].least.resolve(1000), 75);
        assert_eq!(all.iter().map(|one| one.least.to_string()).collect::<Vec<_>>(), ["100Mi", "7.5%"]);
        for invalid in ["memory<1", "memory.available>1", "memory.available<lots", "nodefs.available<101%"] {
            assert!(invalid.parse::<Thresholds>().is_err(), "{invalid}");
        }
        assert_eq!(Policy::default().thresholds.len(), 3);
    }

    #[test]
    fn honors_transition_and_grace_periods() {
        let policy = policy("memory.available<10,nodefs.available<10%", 20);
        let mut watch = ThresholdTracker::default();
        let mut look = |memory: u64, disk: u64, second: i64| {
            let level = |available| Level { capacity: 100, available };
            let levels = BTreeMap::from([
                (Signal::MemoryAvailable, level(memory)),
                (Signal::NodeFsAvailable, level(disk)),
            ]);
            let (pressures, shortage) = watch.observe(&policy, &levels, at(second));
            (pressures.memory, pressures.disk, shortage.map(|short| short.threshold.signal))
        };
        assert_eq!(look(50, 50, 0), (false, false, None));
        assert_eq!(look(5, 50, 10), (true, false, None), "within the grace period");
        assert_eq!(look(5, 5, 30), (true, true, Some(Signal::MemoryAvailable)));
        assert_eq!(look(50, 5, 50), (true, true, Some(Signal::NodeFsAvailable)));
        assert_eq!(look(50, 50, 80), (true, true, None));
        assert_eq!(look(50, 50, 120), (false, false, None));
    }

    #[test]
    fn evicts_lowest_priority_pod_exceeding_requests() {
        let pod =
            |uid: &str, priority, request, usage| Candidate { uid: uid.into(), priority, request, usage };
        let all = [
            pod("modest", 0, 100, 50),
            pod("important", 10, 0, 900),
            pod("greedy", 0, 10, 200),
            pod("less greedy", 0, 10, 100),
            pod("critical", CRITICAL_PRIORITY, 0, 9000),
        ];
        assert_eq!(select_victim(&all).unwrap().uid, "greedy");
        assert_eq!(select_victim(&all[..2]).unwrap().uid, "important");
        assert_eq!(select_victim(&all[..1]).unwrap().uid, "modest");
        assert_eq!(select_victim(&all[4..]), None);
        let threshold =
            Threshold { signal: Signal::MemoryAvailable, least: Amount::Units(100 << 20), grace_s: 0 };
        let reported = message(&Shortage { threshold, available: 7 }, &all[2]);
        assert_eq!(
            reported,
            "The node was low on resource: memory. Threshold quantity: 100Mi, available: 7. \
             The pod was using 200, request is 10, has larger consumption of memory."
        );
    }
}
