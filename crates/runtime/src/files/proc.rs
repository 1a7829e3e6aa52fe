//! The parts of `/proc` that apply to a sandbox: the mount table (proc_pid_mounts(5)) and the pod's sysctls
//! under `sys`. There are no per-process directories; `coracle:process` lists processes.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::sync::Arc;

use parking_lot::Mutex;

use super::MountSource;
use super::generated::GeneratedDirectory;

/// The mount point.
pub(super) const PATH: &str = "/proc";

/// The sysctls that a pod may set, with their defaults. None affects guests: they may listen on any port of
/// their pod, and there is neither shared memory nor SYN flooding.
pub(crate) const SYSCTLS: [(&str, &str); 3] = [
    ("kernel.shm_rmid_forced", "0"),
    ("net.ipv4.ip_unprivileged_port_start", "0"),
    ("net.ipv4.tcp_syncookies", "1"),
];

/// A container's mount table, rendered only when a guest reads it.
pub(super) struct MountTable(Mutex<Vec<Row>>);

/// Mount point, file system type, and whether it is writable.
type Row = (String, &'static str, bool);

impl MountTable {
    /// Creates a table with only the root mount.
    pub(super) fn new(is_root_writable: bool) -> Arc<Self> {
        Arc::new(Self(Mutex::new(vec![("/".to_owned(), "overlay", is_root_writable)])))
    }

    pub(super) fn add(&self, target: String, file_system: &'static str, writable: bool) {
        self.0.lock().push((target, file_system, writable));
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
        for (target, kind, writable) in rows.iter() {
            let options = if *writable { "rw" } else { "ro" };
            // Writing to a String cannot fail.
            let _ = writeln!(table, "{kind} {} {kind} {options} 0 0", escape(target));
        }
        table
    }
}

/// The directory `/proc` of a container with these mounts, in a pod that sets `sysctls`.
pub(super) fn directory(mounts: Arc<MountTable>, sysctls: HashMap<String, String>) -> GeneratedDirectory {
    GeneratedDirectory::new(move || {
        let parameters = SYSCTLS.iter().map(|(name, default)| {
            let value = sysctls.get(*name).map_or(*default, String::as_str);
            (format!("sys/{}", name.replace('.', "/")), format!("{value}\n"))
        });
        let table = mounts.render();
        let tables = ["mounts", "self/mounts"].map(|path| (path.to_owned(), table.clone()));
        parameters.chain(tables).collect()
    })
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
        table.add("/my data".to_owned(), fs_type(&MountSource::Directory("/x".into())), false);
        table.add("/cache".to_owned(), "tmpfs", true);
        let expected =
            "overlay / overlay ro 0 0\ntmpfs /cache tmpfs rw 0 0\nhostfs /my\\040data hostfs ro 0 0\n";
        assert_eq!(table.render(), expected);
    }
}
