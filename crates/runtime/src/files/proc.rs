//! What programs look for in `/proc` and holds for a sandbox too: the table of mounts, as proc_pid_mounts(5) has it, and
//! the pod's kernel parameters below `sys`. There are no directories of processes; `coracle:process` lists those.

use std::collections::HashMap;
use std::fmt::Write as _;

use super::generated::Generated;
use super::{MountPoint, What, cgroup};

const PATH: &str = "/proc";

/// The kernel parameters that a pod may set, with their values where it does not. None changes anything for guests: each
/// may listen at any port of its pod, and there is neither shared memory nor a flood of half-open connections.
pub(crate) const SYSCTLS: [(&str, &str); 3] = [
    ("kernel.shm_rmid_forced", "0"),
    ("net.ipv4.ip_unprivileged_port_start", "0"),
    ("net.ipv4.tcp_syncookies", "1"),
];

/// The mount of `/proc` for a container with these `others`, in a pod that sets `sysctls`. None where the container
/// mounts something of its own there.
pub(crate) fn mount(
    others: &[MountPoint],
    is_root_writable: bool,
    sysctls: Option<&HashMap<String, String>>,
) -> Option<MountPoint> {
    if others.iter().any(|mount| is_within(&mount.at, PATH)) {
        return None;
    }
    let table = table(others, is_root_writable);
    let sysctls = sysctls.cloned().unwrap_or_default();
    let texts = move || {
        let parameters = SYSCTLS.iter().map(|(name, default)| {
            let value = sysctls.get(*name).map_or(*default, String::as_str);
            (format!("sys/{}", name.replace('.', "/")), format!("{value}\n"))
        });
        let tables = ["mounts", "self/mounts"].map(|path| (path.to_owned(), table.clone()));
        parameters.chain(tables).collect()
    };
    let what = What::Generated(Generated::new(texts));
    Some(MountPoint { at: PATH.to_owned(), what, writable: false, group: None })
}

/// One line for each mount, those that others are mounted in first.
fn table(mounts: &[MountPoint], is_root_writable: bool) -> String {
    let mut rows = vec![("/", "overlay", is_root_writable), (PATH, "proc", false)];
    if !mounts.iter().any(|mount| is_within(cgroup::PATH, &mount.at)) {
        rows.push((cgroup::PATH, "cgroup2", false));
    }
    rows.extend(mounts.iter().map(|mount| (mount.at.as_str(), file_system(&mount.what), mount.writable)));
    rows.sort_unstable();
    let mut table = String::new();
    for (at, kind, writable) in rows {
        let options = if writable { "rw" } else { "ro" };
        // Writing to a String cannot fail.
        let _ = writeln!(table, "{kind} {} {kind} {options} 0 0", escape(at));
    }
    table
}

/// The type of Linux's file systems that behaves most like it.
fn file_system(what: &What) -> &'static str {
    match what {
        What::Directory(_) | What::File(_) => "hostfs",
        What::Text(_) | What::Memory(..) => "tmpfs",
        What::Device(_) => "devtmpfs",
        What::Generated(_) => "sysfs",
        What::Image(..) => "overlay",
    }
}

/// What separates fields and lines is written in octal, as getmntent(3) reads it.
fn escape(path: &str) -> String {
    path.replace('\\', "\\134").replace(' ', "\\040").replace('\t', "\\011").replace('\n', "\\012")
}

/// Whether `path` is `directory` or lies below it.
fn is_within(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::Volumes;

    fn point(at: &str, what: What, writable: bool) -> MountPoint {
        MountPoint { at: at.to_owned(), what, writable, group: None }
    }

    #[test]
    fn the_table_has_types_and_escapes() {
        let memory = What::Memory(Volumes::default().volume("cache", None, None), String::new());
        let mounts = [point("/my data", What::Directory("/x".into()), false), point("/cache", memory, true)];
        let expected = "overlay / overlay ro 0 0\ntmpfs /cache tmpfs rw 0 0\nhostfs /my\\040data hostfs ro 0 0\n\
                        proc /proc proc ro 0 0\ncgroup2 /sys/fs/cgroup cgroup2 ro 0 0\n";
        assert_eq!(table(&mounts, false), expected);
    }

    #[test]
    fn the_mounts_of_a_container_come_first() {
        let host = |at: &str| [point(at, What::Directory("/x".into()), false)];
        assert!(mount(&host("/proc/net"), true, None).is_none());
        assert!(mount(&host("/processes"), true, None).is_some());
        assert!(!table(&host("/sys"), true).contains("cgroup2"));
    }
}
