//! Exposes a container's limits and usage as cgroup v2 files, which many programs read to size thread pools
//! and heaps. The files are generated on each lookup, so they reflect limits changed at run time.

use std::sync::Arc;

use super::generated::GeneratedDirectory;
use crate::account::Account;
use crate::process::PROCESSES_MAX;

/// The standard mount point.
pub(super) const PATH: &str = "/sys/fs/cgroup";
/// The cgroup notation for "unlimited".
const NO_LIMIT: &str = "max";
/// The range of `cpu.weight`, and the range of shares that maps to it.
const WEIGHTS: (u64, u64) = (1, 10_000);
const SHARES: (u64, u64) = (2, 262_144);

/// Returns the cgroup directory for a container's account.
pub(super) fn directory(account: &Arc<Account>) -> GeneratedDirectory {
    let account = Arc::downgrade(account);
    GeneratedDirectory::new(move || {
        let files = account.upgrade().map(|account| files(&account)).unwrap_or_default();
        files.into_iter().map(|(name, text)| (name.to_owned(), text)).collect()
    })
}

fn files(account: &Account) -> Vec<(&'static str, String)> {
    let cpu = account.cpu();
    let (quota, period) = cpu.quota();
    let quota = quota.map_or_else(|| NO_LIMIT.to_owned(), |quota| quota.as_micros().to_string());
    let limit = account.memory_limit().map_or_else(|| NO_LIMIT.to_owned(), |bytes| bytes.to_string());
    let throttling = cpu.throttling();
    vec![
        ("cgroup.controllers", "cpu memory pids\n".to_owned()),
        ("cpu.max", format!("{quota} {}\n", period.as_micros())),
        ("cpu.weight", format!("{}\n", weight(cpu.shares()))),
        (
            "cpu.stat",
            format!(
                "usage_usec {}\nnr_periods {}\nnr_throttled {}\nthrottled_usec {}\n",
                cpu.used().as_micros(),
                throttling.periods,
                throttling.throttled_periods,
                throttling.throttled_time.as_micros(),
            ),
        ),
        ("memory.max", format!("{limit}\n")),
        ("memory.current", format!("{}\n", account.memory_bytes())),
        ("memory.events", format!("oom_kill {}\n", account.oom_kills())),
        ("memory.peak", format!("{}\n", account.memory_peak_bytes())),
        ("memory.swap.max", "0\n".to_owned()),
        ("pids.max", format!("{}\n", PROCESSES_MAX + 1)),
    ]
}

/// Converts CPU shares to `cpu.weight` with the curve through (2, 1), (1024, 100) and (262144, 10000) that
/// container runtimes use (KEP-2254).
fn weight(shares: u64) -> u64 {
    if shares <= SHARES.0 {
        return WEIGHTS.0;
    }
    if shares >= SHARES.1 {
        return WEIGHTS.1;
    }
    let log = (shares as f64).log2();
    10_f64.powf((log * log + 125.0 * log) / 612.0 - 7.0 / 34.0).ceil() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::tree;
    use coracle_cri::runtime::v1::LinuxContainerResources;

    #[test]
    fn reflects_updated_limits() {
        let account = Arc::new(Account::new(0, Arc::default()));
        let cgroup = directory(&account);
        let read = |name: &str| {
            let Ok(Some(tree::TreeInode::File(file))) = cgroup.snapshot().unwrap().look_up(name) else {
                panic!("{name}")
            };
            let mut text = [0; 100];
            let count = file.open(false, false).unwrap().read(&mut text, 0).unwrap();
            String::from_utf8_lossy(&text[..count]).into_owned()
        };
        assert_eq!([read("cpu.max"), read("memory.max")], ["max 100000\n", "max\n"]);
        account.set_limits(&LinuxContainerResources {
            cpu_quota: 50_000,
            cpu_period: 100_000,
            cpu_shares: 512,
            memory_limit_in_bytes: 1 << 20,
            ..Default::default()
        });
        assert_eq!([read("cpu.max"), read("memory.max")], ["50000 100000\n", "1048576\n"]);
        assert_eq!(read("cpu.weight"), "59\n");
    }

    #[test]
    fn converts_cpu_shares_to_weight() {
        assert_eq!([0, 2, 102, 1024, 262_144, u64::MAX].map(weight), [1, 1, 17, 100, 10_000, 10_000]);
    }
}
