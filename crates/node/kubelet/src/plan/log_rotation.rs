//! Which rotated logs of a container stay, as the kubelet's container log manager decides.
//!
//! A log that grows too large is renamed to `<log>.<time>` and a new one started. Of the logs rotated
//! earlier, the oldest are removed and the others compressed to `<log>.<time>.gz`.

use std::collections::BTreeSet;

/// When logs are rotated (KubeletConfiguration: `containerLogMaxSize`, `containerLogMaxFiles`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Size from which a log is rotated, in bytes.
    pub max_bytes: u64,
    /// Files of one container that stay, the current one included; two at least.
    pub max_files: usize,
}

impl Default for Policy {
    fn default() -> Self {
        Self { max_bytes: 10 << 20, max_files: 5 }
    }
}

/// Suffix of a compressed log.
pub const COMPRESSED: &str = ".gz";
/// Suffix of a log that is being compressed. Leftovers are removed.
pub const UNFINISHED: &str = ".tmp";

/// What is to be done before a log is renamed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Cleanup<'a> {
    /// Files to remove.
    pub remove: Vec<&'a str>,
    /// Files to compress.
    pub compress: Vec<&'a str>,
}

/// Plans the clean-up of one container's rotated logs. Their names end with the rotation time, so they sort
/// by age.
pub fn plan_cleanup<'a>(rotated: &[&'a str], policy: Policy) -> Cleanup<'a> {
    let names: BTreeSet<&str> = rotated.iter().copied().collect();
    let is_useless =
        |name: &str| name.ends_with(UNFINISHED) || names.contains(format!("{name}{COMPRESSED}").as_str());
    let (useless, mut kept): (Vec<&str>, Vec<&str>) =
        names.iter().copied().partition(|name| is_useless(name));
    // Leave room for the log about to be rotated and for its replacement.
    let excess = kept.len().saturating_sub(policy.max_files.saturating_sub(2));
    let oldest: Vec<&str> = kept.drain(..excess).collect();
    kept.retain(|name| !name.ends_with(COMPRESSED));
    Cleanup { remove: [useless, oldest].concat(), compress: kept }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(max_files: usize) -> Policy {
        Policy { max_files, ..Policy::default() }
    }

    #[test]
    fn retains_and_compresses_newest_logs() {
        let rotated = ["0.log.20260103-000000", "0.log.20260101-000000.gz", "0.log.20260102-000000.gz"];
        let cleanup = plan_cleanup(&rotated, policy(4));
        assert_eq!(cleanup.remove, ["0.log.20260101-000000.gz"]);
        assert_eq!(cleanup.compress, ["0.log.20260103-000000"]);
        assert_eq!(plan_cleanup(&rotated, policy(5)).remove, [""; 0]);
        // Only the current log and its rotated copy remain.
        assert_eq!(plan_cleanup(&rotated, policy(2)).remove.len(), 3);
    }

    #[test]
    fn cleans_up_interrupted_compression() {
        let cleanup = plan_cleanup(&["0.log.1", "0.log.1.gz", "0.log.2", "0.log.2.tmp"], policy(5));
        assert_eq!((cleanup.remove, cleanup.compress), (vec!["0.log.1", "0.log.2.tmp"], vec!["0.log.2"]));
    }
}
