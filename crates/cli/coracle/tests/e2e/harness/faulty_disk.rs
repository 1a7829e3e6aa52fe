//! A small file system that can become full or read-only. The test must run [in its own namespaces](super::in_own_network).

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use coracle_util::memory_dir;

use super::stdout;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum DiskFault {
    Full,
    ReadOnly,
}

/// A tmpfs with one data directory.
pub(crate) struct FaultyDisk {
    mount_point: PathBuf,
    pub(crate) data: PathBuf,
    fault: Option<DiskFault>,
}

impl FaultyDisk {
    pub(crate) fn mount(mount_point: &Path, mebibytes: u64) -> Self {
        fs::create_dir_all(mount_point).unwrap();
        let mount_point = mount_point.canonicalize().unwrap();
        let options = format!("size={mebibytes}m");
        stdout(Command::new("mount").args(["-t", "tmpfs", "-o", &options, "none"]).arg(&mount_point));

        let data = mount_point.join("data");
        fs::create_dir(&data).unwrap();
        Self { mount_point, data, fault: None }
    }

    pub(crate) fn fault(&self) -> Option<DiskFault> {
        self.fault
    }

    /// Repairs the current fault, and causes the given one.
    pub(crate) fn set_fault(&mut self, fault: Option<DiskFault>) {
        let filler = self.mount_point.join("filler");
        match self.fault {
            Some(DiskFault::Full) => fs::remove_file(&filler).unwrap(),
            Some(DiskFault::ReadOnly) => drop(stdout(Command::new("umount").arg("--lazy").arg(&self.data))),
            None => {}
        }
        match fault {
            Some(DiskFault::Full) => fill(&filler),
            // A remount would fail while files are open. Those stay writable.
            Some(DiskFault::ReadOnly) => {
                stdout(Command::new("mount").args(["--bind", "-o", "ro"]).args([&self.data, &self.data]));
            }
            None => {}
        }
        self.fault = fault;
    }

    /// Deletes what the node `name` has in memory, as a reboot does.
    pub(crate) fn clear_memory(&self, name: &str) {
        let node_dir = self.data.join(name);
        for owner in [node_dir.join("kubelet"), node_dir] {
            match coracle_util::fs::remove_tree(&memory_dir::path(&owner)) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                removed => removed.unwrap(),
            }
        }
    }
}

impl Drop for FaultyDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.mount_point).status();
    }
}

fn fill(path: &Path) {
    let mut file = File::create(path).unwrap();
    let chunk = vec![0; 1 << 20];
    loop {
        if let Err(error) = file.write_all(&chunk) {
            return assert_eq!(error.kind(), ErrorKind::StorageFull);
        }
    }
}
