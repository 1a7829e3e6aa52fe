//! The owners of a volume's files. Upstream's kubelet changes them on disk, which needs root. Here they apply to the
//! guest's view only.

use serde::{Deserialize, Serialize};

use super::permissions::{Credentials, Permissions, SETGID};

/// The mode of a private file, without and with a volume group.
const PRIVATE_MODE: u32 = 0o600;
const PRIVATE_GROUP_MODE: u32 = 0o640;

/// Overrides for the owners of the files in a mount.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Ownership {
    /// The group of all files (`fsGroup`).
    pub group: Option<u32>,
    /// The names of the files that belong to the container's user, in any directory of the mount. A mount of a
    /// single file is private if there is any name.
    pub private_files: Vec<String>,
}

impl Ownership {
    /// The guest's view of a directory.
    pub(super) fn of_directory(&self, stored: Permissions) -> Permissions {
        self.group.map_or(stored, |group| Permissions { mode: stored.mode | SETGID, group, ..stored })
    }

    /// The guest's view of a file. `name` is `None` if the file is the whole mount.
    pub(super) fn of_file(
        &self,
        name: Option<&str>,
        stored: Permissions,
        guest: &Credentials,
    ) -> Permissions {
        let group = self.group.unwrap_or(stored.group);
        if !self.private_files.iter().any(|private| name.is_none_or(|name| name == private)) {
            return Permissions { group, ..stored };
        }
        let mode = if self.group.is_some() { PRIVATE_GROUP_MODE } else { PRIVATE_MODE };
        Permissions { mode, user: guest.user, group }
    }
}
