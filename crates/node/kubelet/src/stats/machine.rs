//! Machine-level usage, read from the kernel.

use std::fs;
use std::path::Path;

pub(crate) use coracle_util::usage::Memory;
use coracle_util::usage::{machine_cpu_time, physical_memory};

use crate::plan::eviction::Level;

/// Capacity and free space of a file system, in bytes and inodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Disk {
    pub(crate) capacity: u64,
    pub(crate) available: u64,
    pub(crate) inodes: u64,
    pub(crate) inodes_free: u64,
}

/// Cumulative CPU time.
pub(super) fn cpu_ns() -> u64 {
    u64::try_from(machine_cpu_time().as_nanos()).unwrap_or(u64::MAX)
}

/// The memory that this process may use now: the machine's, or its cgroup's where that has less.
pub(crate) fn memory() -> Memory {
    let machine = physical_memory();
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own = cgroups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let own = cgroup_memory(&Path::new("/sys/fs/cgroup").join(own));
    own.filter(|own| own.available < machine.available).unwrap_or(machine)
}

/// A v2 cgroup's memory limit and headroom. Inactive file cache counts as available.
fn cgroup_memory(dir: &Path) -> Option<Memory> {
    let read = |name: &str| fs::read_to_string(dir.join(name)).ok();
    let number = |name: &str| read(name)?.trim().parse::<u64>().ok();
    let total = number("memory.max")?;
    let current = number("memory.current")?;
    let stat = read("memory.stat").unwrap_or_default();
    let cache = stat.lines().find_map(|line| line.strip_prefix("inactive_file ")?.parse::<u64>().ok());
    let used = current.saturating_sub(cache.unwrap_or(0));
    Some(Memory { total, available: total.saturating_sub(used) })
}

/// The PID limit and the number of PIDs still available. Only Linux accepts thresholds for it.
pub(crate) fn pid_availability() -> Level {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let pid_max = read("/proc/sys/kernel/pid_max").trim().parse().unwrap_or(u64::MAX);
    // `0.20 0.18 0.12 1/80 11206`: of 80 threads one runs.
    let running = read("/proc/loadavg").split_whitespace().nth(3).and_then(|all| {
        let (_, all) = all.split_once('/')?;
        all.parse::<u64>().ok()
    });
    Level { capacity: pid_max, available: pid_max.saturating_sub(running.unwrap_or(0)) }
}

/// Statistics of the file system that holds `path`; all zero on error.
pub(crate) fn disk(path: &Path) -> Disk {
    let Ok(found) = rustix::fs::statvfs(path) else { return Disk::default() };
    Disk {
        capacity: found.f_blocks.saturating_mul(found.f_frsize),
        available: found.f_bavail.saturating_mul(found.f_frsize),
        inodes: found.f_files,
        inodes_free: found.f_ffree,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_memory_excludes_reclaimable_cache() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        assert_eq!(cgroup_memory(dir.path()), None);
        write("memory.max", "1000\n");
        write("memory.current", "700\n");
        write("memory.stat", "anon 100\ninactive_file 300\n");
        assert_eq!(cgroup_memory(dir.path()), Some(Memory { total: 1000, available: 600 }));
        write("memory.max", "max\n");
        assert_eq!(cgroup_memory(dir.path()), None);
    }

    #[test]
    fn measures_processes_and_memory() {
        let processes = pid_availability();
        assert!(processes.available > 0 && processes.available < processes.capacity);
        let memory = memory();
        assert!(memory.total >= memory.available && memory.total > 0);
    }
}
