//! The parts of `/proc` that apply to a sandbox: the mount table (proc_pid_mounts(5)), the pod's listening sockets
//! (proc_pid_net(5)) and its sysctls under `sys`. There are no per-process directories; `coracle:process` lists processes.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use coracle_pod_network::SocketTable;
use parking_lot::Mutex;

use super::MountSource;
use super::generated::GeneratedDirectory;

/// The mount point.
pub(super) const PATH: &str = "/proc";

/// The sysctls that a pod may set, with their defaults. None affects guests: they may listen on any port of
/// their pod, and there is neither shared memory nor SYN flooding.
pub const SYSCTLS: [(&str, &str); 3] = [
    ("kernel.shm_rmid_forced", "0"),
    ("net.ipv4.ip_unprivileged_port_start", "0"),
    ("net.ipv4.tcp_syncookies", "1"),
];

/// Linux's socket states `TCP_LISTEN` and, for UDP sockets, `TCP_CLOSE`.
const STATE_LISTEN: &str = "0A";
const STATE_CLOSE: &str = "07";

/// A container's mount table, rendered only when a guest reads it.
pub(super) struct MountTable(Mutex<Vec<Row>>);

/// Mount point, file system type, whether it is writable, and its size limit in bytes if it is in memory.
type Row = (String, &'static str, bool, Option<u64>);

impl MountTable {
    /// Creates a table with only the root mount.
    pub(super) fn new(is_root_writable: bool) -> Arc<Self> {
        Arc::new(Self(Mutex::new(vec![("/".to_owned(), "overlay", is_root_writable, None)])))
    }

    pub(super) fn add(&self, target: String, file_system: &'static str, writable: bool, size: Option<u64>) {
        self.0.lock().push((target, file_system, writable, size));
    }

    /// Whether something is mounted at exactly this path.
    pub(super) fn contains(&self, path: &str) -> bool {
        self.0.lock().iter().any(|(target, ..)| target.trim_end_matches('/') == path)
    }

    /// Renders one line per mount, parents first.
    fn render(&self) -> String {
        let mut rows = self.0.lock();
        rows.sort_unstable();
        let mut table = String::new();
        for (target, kind, writable, size) in rows.iter() {
            let options = if *writable { "rw" } else { "ro" };
            let size = size.map(|bytes| format!(",size={}k", bytes.div_ceil(1024))).unwrap_or_default();
            // Writing to a String cannot fail.
            let _ = writeln!(table, "{kind} {} {kind} {options}{size} 0 0", escape(target));
        }
        table
    }
}

/// The directory `/proc` of a container with these mounts, in a pod that sets `sysctls`.
pub(super) fn directory(
    mounts: Arc<MountTable>,
    sysctls: HashMap<String, String>,
    sockets: SocketTable,
) -> GeneratedDirectory {
    GeneratedDirectory::new(move || {
        let parameters = SYSCTLS.iter().map(|(name, default)| {
            let value = sysctls.get(*name).map_or(*default, String::as_str);
            (format!("sys/{}", name.replace('.', "/")), format!("{value}\n"))
        });
        let table = mounts.render();
        let tables = ["mounts", "self/mounts"].map(|path| (path.to_owned(), table.clone()));
        let tcp = socket_files("tcp", &sockets.tcp(), STATE_LISTEN);
        let udp = socket_files("udp", &sockets.udp(), STATE_CLOSE);
        parameters.chain(tables).chain(tcp).chain(udp).collect()
    })
}

/// The files `net/<protocol>` and `net/<protocol>6`. Queue lengths, timers, users and inodes are zero.
fn socket_files(protocol: &str, addresses: &[SocketAddr], state: &str) -> [(String, String); 2] {
    [("", true), ("6", false)].map(|(suffix, is_ipv4)| {
        let mut text = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n".to_owned();
        for (index, address) in addresses.iter().filter(|one| one.is_ipv4() == is_ipv4).enumerate() {
            let ip = hex_words(address.ip());
            let port = address.port();
            let remote = "0".repeat(ip.len());
            let counters = "00000000:00000000 00:00000000 00000000     0        0 0";
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{index:4}: {ip}:{port:04X} {remote}:0000 {state} {counters}");
        }
        (format!("net/{protocol}{suffix}"), text)
    })
}

/// Formats an address as 32-bit words in the guest's byte order, which is little-endian.
fn hex_words(address: IpAddr) -> String {
    let octets = match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    octets.chunks(4).flat_map(|word| word.iter().rev()).map(|byte| format!("{byte:02X}")).collect()
}

/// The Linux file system type that most resembles `source`.
pub(super) fn fs_type(source: &MountSource) -> &'static str {
    match source {
        MountSource::Directory(_) | MountSource::File(_) => "hostfs",
        MountSource::Text(_) | MountSource::Memory(..) => "tmpfs",
        MountSource::Device(_) | MountSource::HostDevice(_) => "devtmpfs",
        MountSource::Generated(_) => "sysfs",
        MountSource::Image(..) => "overlay",
    }
}

/// Octal-escapes field and line separators, as getmntent(3) expects.
fn escape(path: &str) -> String {
    path.replace('\\', "\\134").replace(' ', "\\040").replace('\t', "\\011").replace('\n', "\\012")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_table_is_sorted_and_escaped() {
        let table = MountTable::new(false);
        table.add("/my data".to_owned(), fs_type(&MountSource::Directory("/x".into())), false, None);
        table.add("/cache".to_owned(), "tmpfs", true, Some(2048));
        let expected = "overlay / overlay ro 0 0\ntmpfs /cache tmpfs rw,size=2k 0 0\nhostfs /my\\040data hostfs ro 0 0\n";
        assert_eq!(table.render(), expected);
    }
}
