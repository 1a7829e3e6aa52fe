//! Files on volumes that the runtime keeps for guests, and that no guest can access.
//!
//! Native code parses these files, so a guest must not be able to write them, even from another pod that mounts the
//! same volume. They are in directories named [`DATABASE_DIRECTORY`]. That name is reserved at every depth of every host
//! mount, because with `subPath` any directory can be the root of a mount.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use coracle_cri::DATABASE_DIRECTORY;
use coracle_host_interfaces::files::PrivateFile;
use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use super::node::{Directory, Result};
use super::path::resolve;
use super::{ContainerFs, system};

/// Whether a name is reserved. Some file systems ignore case, but Unicode case folding maps no other character to any
/// letter of the reserved name.
pub(super) fn is_reserved(name: impl AsRef<OsStr>) -> bool {
    name.as_ref().eq_ignore_ascii_case(DATABASE_DIRECTORY)
}

pub(super) fn check_not_reserved(name: &str) -> Result<()> {
    if is_reserved(name) { Err(ErrorCode::Access) } else { Ok(()) }
}

/// Whether a canonical host path is or lies in a reserved directory.
pub fn is_private(path: &Path) -> bool {
    path.iter().any(is_reserved)
}

impl ContainerFs {
    /// Returns the private file that stands for `path`. Its host path is valid while its directory is open,
    /// regardless of what guests rename. The file itself is not created. Blocking.
    ///
    /// # Errors
    /// If the guest could not create `path`, or it is not on a volume on disk.
    pub(crate) fn private_file(&self, path: &str) -> io::Result<PrivateFile> {
        let no_volume = || {
            io::Error::new(
                io::ErrorKind::Unsupported,
                "its directory is not on a writable, disk-backed volume",
            )
        };
        let failed = |code: ErrorCode| match code {
            ErrorCode::NoEntry | ErrorCode::ReadOnly => no_volume(),
            code => io::Error::other(code.to_string()),
        };
        let relative = path.strip_prefix('/').ok_or_else(|| io::Error::other("the path is not absolute"))?;
        let found = resolve(&self.root_directory(), relative, false).map_err(failed)?;
        // Ignoring it would look like data loss.
        if found.node.is_some() {
            return Err(io::Error::other(
                "the path is an ordinary file or directory, which cannot be imported",
            ));
        }
        let (Directory::Host(parent), name) = found.into_writable_entry().map_err(failed)? else {
            return Err(no_volume());
        };
        // The volume exists, even if its disk has become read-only.
        let directory = parent.open_private().map_err(|code| io::Error::other(code.to_string()))?;
        let path = system::path_of_open(&directory)?.join(name);
        Ok(PrivateFile { path, directory, quota: parent.quota().clone() })
    }
}
