//! The machine's capacity (CPU, memory, disk) and system information.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use coracle_util::host::architecture;
use k8s_openapi::api::core::v1::NodeSystemInfo;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::config::{Reserved, Settings};
use crate::fake_spec::NodeGroup;
use crate::plan::eviction::Signal;
use crate::plan::quantity;

/// A node's resource capacity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Capacity {
    pub(super) cpu_milli: u64,
    pub(super) memory_bytes: u64,
    pub(super) disk_bytes: u64,
    pub(super) pods: u32,
}

impl Capacity {
    /// Detects the capacity available to this process, which a container or systemd unit may limit. The disk
    /// is the one that holds `state_dir`.
    pub(super) fn detect(state_dir: &Path, pods: u32) -> Self {
        // Respects CPU affinity and cgroup quotas.
        let cpus = std::thread::available_parallelism().map_or(1, |n| n.get());
        let disk = rustix::fs::statvfs(state_dir);
        Self {
            cpu_milli: u64::try_from(cpus).unwrap_or(1).saturating_mul(1000),
            memory_bytes: coracle_util::memory::capacity_bytes(),
            disk_bytes: disk.map_or(0, |d| d.f_blocks.saturating_mul(d.f_frsize)),
            pods,
        }
    }

    /// The capacity of a fake node; defaults to that of a large server.
    pub(super) fn from_group(group: &NodeGroup) -> Self {
        let amount = |name: &str, read: fn(&Quantity) -> Option<i128>| {
            u64::try_from(read(group.capacity.get(name)?)?).ok()
        };
        Self {
            cpu_milli: amount("cpu", quantity::milli).unwrap_or(32_000),
            memory_bytes: amount("memory", quantity::units).unwrap_or(256 << 30),
            disk_bytes: amount("ephemeral-storage", quantity::units).unwrap_or(1 << 40),
            pods: group.pods.into(),
        }
    }

    /// The capacity minus reservations and hard eviction thresholds, with at most `memory_bytes_max` of memory.
    pub(super) fn allocatable(self, settings: &Settings, memory_bytes_max: u64) -> Self {
        let kept = |signal: Signal, capacity: u64| {
            let hard =
                settings.eviction.thresholds.iter().filter(|one| one.grace_s == 0 && one.signal == signal);
            hard.map(|one| one.least.resolve(capacity)).max().unwrap_or(0)
        };
        let left =
            |all: u64, reserved: u64, signal| all.saturating_sub(reserved).saturating_sub(kept(signal, all));
        let Reserved { cpu_milli, memory_bytes, disk_bytes } = settings.reserved;
        Self {
            cpu_milli: self.cpu_milli.saturating_sub(cpu_milli),
            memory_bytes: left(self.memory_bytes, memory_bytes, Signal::MemoryAvailable)
                .min(memory_bytes_max),
            disk_bytes: left(self.disk_bytes, disk_bytes, Signal::NodeFsAvailable),
            pods: self.pods,
        }
    }

    /// The resource list for the Node's status.
    pub(super) fn resources(self) -> BTreeMap<String, Quantity> {
        let cpu = match self.cpu_milli % 1000 {
            0 => (self.cpu_milli / 1000).to_string(),
            _ => format!("{}m", self.cpu_milli),
        };
        [
            ("cpu", cpu),
            ("memory", format!("{}Ki", self.memory_bytes >> 10)),
            ("ephemeral-storage", format!("{}Ki", self.disk_bytes >> 10)),
            ("pods", self.pods.to_string()),
        ]
        .into_iter()
        .map(|(name, text)| (name.to_owned(), Quantity(text)))
        .collect()
    }
}

/// The Node's `status.nodeInfo`.
pub(super) fn system_info(
    kubelet: coracle_api::Version,
    container_runtime_version: String,
) -> NodeSystemInfo {
    static OF_MACHINE: LazyLock<NodeSystemInfo> = LazyLock::new(read_system_info);
    NodeSystemInfo { kubelet_version: kubelet.git_version(), container_runtime_version, ..OF_MACHINE.clone() }
}

fn read_system_info() -> NodeSystemInfo {
    let line = |path: &str| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
    let kernel = rustix::system::uname();
    let machine_id = line("/etc/machine-id");
    NodeSystemInfo {
        architecture: architecture().to_owned(),
        boot_id: line("/proc/sys/kernel/random/boot_id"),
        kernel_version: kernel.release().to_string_lossy().into_owned(),
        kube_proxy_version: String::new(),
        system_uuid: machine_id.clone(),
        machine_id,
        operating_system: super::OS.to_owned(),
        os_image: os_image(&line("/etc/os-release")),
        ..NodeSystemInfo::default()
    }
}

fn os_image(os_release: &str) -> String {
    let name = os_release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    name.map(|n| n.trim_matches('"').to_owned()).unwrap_or_else(|| std::env::consts::OS.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_system_info_files() {
        assert_eq!(os_image("ID=x\nPRETTY_NAME=\"Some Linux 1\"\n"), "Some Linux 1");
    }

    #[test]
    fn resources_are_written_as_quantities() {
        let capacity = Capacity { cpu_milli: 2000, memory_bytes: 1 << 30, disk_bytes: 1 << 40, pods: 5000 };
        let resources = capacity.resources();
        assert_eq!(resources["memory"].0, "1048576Ki");
        assert_eq!(resources["cpu"].0, "2");
        let reserved = "cpu=100m,memory=24Mi".parse().unwrap();
        let left = capacity.allocatable(&Settings { reserved, ..Settings::default() }, u64::MAX).resources();
        assert_eq!((left["cpu"].0.as_str(), left["memory"].0.as_str()), ("1900m", "921600Ki"));
    }
}
