//! POSIX modes, ownership and credentials. WASI does not expose them, but they are enforced, and guests can
//! query them through `coracle:permissions`.

use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use super::node::Result;

/// The superuser's UID.
const ROOT: u32 = 0;
/// Bits of a mode, for each of owner, group and others.
pub(super) const READ: u32 = 4;
pub(super) const WRITE: u32 = 2;
/// Search (execute) permission on a directory.
pub(super) const SEARCH: u32 = 1;
/// The sticky bit: only the owner of a file or of its directory may remove the file.
const STICKY: u32 = 0o1000;
/// The setgid bit: new entries inherit the directory's group.
pub(super) const SETGID: u32 = 0o2000;

/// The user and groups that a container runs as.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// The UID.
    pub user: u32,
    /// The primary GID.
    pub group: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
}

/// A file's mode and ownership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Permissions {
    /// The lower twelve bits of `st_mode`.
    pub(crate) mode: u32,
    pub(crate) user: u32,
    pub(crate) group: u32,
}

impl Credentials {
    pub(crate) fn is_root(&self) -> bool {
        self.user == ROOT
    }

    /// Checks that `file` grants all of `bits` to these credentials.
    ///
    /// # Errors
    /// [`ErrorCode::Access`].
    pub(super) fn check(&self, file: Permissions, bits: u32) -> Result<()> {
        let is_in_group = || file.group == self.group || self.groups.contains(&file.group);
        let shift = match file.user == self.user {
            true => 6,
            false if is_in_group() => 3,
            false => 0,
        };
        if self.is_root() || (file.mode >> shift) & bits == bits { Ok(()) } else { Err(ErrorCode::Access) }
    }

    /// Checks that the directory's sticky bit does not forbid removing `file`.
    pub(super) fn check_sticky(&self, directory: Permissions, file: Permissions) -> Result<()> {
        let is_owner = [directory.user, file.user].contains(&self.user);
        if self.is_root() || is_owner || directory.mode & STICKY == 0 {
            Ok(())
        } else {
            Err(ErrorCode::NotPermitted)
        }
    }

    /// Checks that the mode of a file may be changed.
    pub(super) fn check_owner(&self, file: Permissions) -> Result<()> {
        if self.is_root() || file.user == self.user { Ok(()) } else { Err(ErrorCode::NotPermitted) }
    }
}

impl Permissions {
    /// Owned by root, as files that the runtime creates are.
    pub(super) const fn root_owned(mode: u32) -> Self {
        Self { mode, user: ROOT, group: ROOT }
    }

    /// The permissions of an entry that `creator` (`None` for root) creates in this directory, with a umask
    /// of 022.
    pub(super) fn for_new_entry(self, creator: Option<&Credentials>, is_directory: bool) -> Self {
        let (user, group) = creator.map_or((ROOT, ROOT), |creator| (creator.user, creator.group));
        let mode = if is_directory { 0o755 } else { 0o644 };
        if self.mode & SETGID == 0 {
            return Self { mode, user, group };
        }
        Self { mode: if is_directory { mode | SETGID } else { mode }, user, group: self.group }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: u32 = 1000;

    #[test]
    fn first_matching_permission_class_applies() {
        let ann = Credentials { user: ANN, group: 50, groups: vec![7] };
        let file = |mode, user, group| Permissions { mode, user, group };
        for (permissions, bits, allowed) in [
            (file(0o600, ANN, 0), READ | WRITE, true),
            (file(0o077, ANN, 50), READ, false),
            (file(0o040, 0, 50), READ, true),
            (file(0o040, 0, 7), READ, true),
            (file(0o040, 0, 8), READ, false),
            (file(0o707, 0, 7), READ, false),
            (file(0o701, 0, 0), SEARCH, true),
            (file(0o701, 0, 0), READ | SEARCH, false),
        ] {
            assert_eq!(ann.check(permissions, bits).is_ok(), allowed, "{permissions:?}");
            assert!(Credentials::default().check(permissions, bits).is_ok(), "root");
        }
    }

    #[test]
    fn sticky_directory_restricts_removal_to_owners() {
        let ann = Credentials { user: ANN, ..Credentials::default() };
        let directory = Permissions::root_owned(0o1777);
        assert!(ann.check_sticky(directory, Permissions { user: ANN, ..directory }).is_ok());
        assert_eq!(ann.check_sticky(directory, directory), Err(ErrorCode::NotPermitted));
        assert!(ann.check_sticky(Permissions::root_owned(0o777), directory).is_ok());
    }

    #[test]
    fn volume_files_belong_to_the_volume_group() {
        let ann = Credentials { user: ANN, group: 50, groups: vec![7] };
        let volume = Permissions { mode: 0o2777, user: 0, group: 7 };
        assert_eq!(volume.for_new_entry(Some(&ann), false), Permissions { mode: 0o644, user: ANN, group: 7 });
        assert_eq!(volume.for_new_entry(Some(&ann), true), Permissions { mode: 0o2755, user: ANN, group: 7 });
        let new = Permissions::root_owned(0o755).for_new_entry(Some(&ann), true);
        assert_eq!(new, Permissions { mode: 0o755, user: ANN, group: 50 });
    }
}
