//! How much memory the machine has, and how much of it this process may use.

use std::fs;
use std::path::Path;

use crate::usage::physical_memory;

/// The memory that this process may use, in bytes: the machine's, unless a container or systemd unit limits it.
/// 0 if it is unknown.
#[must_use]
pub fn capacity_bytes() -> u64 {
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let allowed = cgroup_memory_bytes(&cgroups, Path::new("/sys/fs/cgroup"));
    physical_memory().total.min(allowed.unwrap_or(u64::MAX))
}

/// The least memory limit of this process' cgroup and those above it, if there is one.
/// `cgroups` is /proc/self/cgroup: `0::/path` for version 2, `<n>:memory:/path` for version 1.
fn cgroup_memory_bytes(cgroups: &str, root: &Path) -> Option<u64> {
    let limits = cgroups.lines().flat_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let controllers = fields.next().unwrap_or_default();
        let path = fields.next().unwrap_or_default();
        let (base, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            list if list.split(',').any(|one| one == "memory") => {
                (root.join("memory"), "memory.limit_in_bytes")
            }
            _ => return Vec::new(),
        };
        // In a container the path may be the host's: then only the root is there.
        let below = Path::new(path.trim_start_matches('/'));
        let read = |at: &Path| fs::read_to_string(base.join(at).join(file)).ok()?.trim().parse::<u64>().ok();
        below.ancestors().filter_map(read).collect()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tightest_cgroup_limits_memory() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("memory.max", "8000\n");
        write("a/memory.max", "4000\n");
        write("a/b/memory.max", "max\n");
        write("memory/memory.limit_in_bytes", "3000\n");
        let limit = |cgroups: &str| cgroup_memory_bytes(cgroups, root.path());
        assert_eq!(limit("0::/a/b\n"), Some(4000));
        assert_eq!(limit("0::/unseen/here\n"), Some(8000));
        assert_eq!(limit("5:cpu,cpuacct:/x\n4:memory:/docker/1\n"), Some(3000));
        assert_eq!(limit(""), None);
    }
}
