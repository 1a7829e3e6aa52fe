//! Tracks the files that each namespace holds on this server, and limits them to its share of the free space.
//!
//! A namespace holds its unfinished uploads, and each blob that it has stored until the file is deleted. Deleting a
//! link therefore frees nothing by itself. Repositories outside a namespace need cluster-wide permissions, and must
//! only leave the disk's reserve.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use coracle_images::{SHARE_BYTES_MIN, SpaceError, Usage};
use coracle_util::disk_reserve::Unreserved;
use parking_lot::Mutex;

/// The smallest share is at most one part in this many of the quota.
const SHARE_MIN_DIVISOR: u64 = 8;

/// The files of the namespaces that have written since this server started.
#[derive(Default)]
pub(crate) struct Shares(Mutex<HashMap<String, Holdings>>);

#[derive(Default)]
struct Holdings {
    /// The size of each file.
    files: HashMap<PathBuf, u64>,
    bytes: u64,
}

/// The space that all namespaces divide.
#[derive(Clone, Copy)]
pub(crate) struct Space {
    pub(crate) disk: Unreserved,
    pub(crate) quota_bytes: u64,
    pub(crate) used_bytes: u64,
}

impl Shares {
    pub(crate) fn is_tracked(&self, namespace: &str) -> bool {
        self.0.lock().contains_key(namespace)
    }

    /// Starts to track a namespace, which has these files of these sizes. A concurrent request may have been first.
    pub(crate) fn track(&self, namespace: &str, files: HashMap<PathBuf, u64>) {
        let holdings = Holdings { bytes: files.values().sum(), files };
        self.0.lock().entry(namespace.to_owned()).or_insert(holdings);
    }

    /// Checks that `more` would fit.
    pub(crate) fn check(&self, namespace: Option<&str>, more: Usage, space: Space) -> Result<(), SpaceError> {
        let shares = self.0.lock();
        let held = namespace.and_then(|namespace| shares.get(namespace)).map(Holdings::usage);
        space.check(namespace, held.unwrap_or_default(), more)
    }

    /// Records that a file is about to be created or to grow, if that fits.
    pub(crate) fn charge(
        &self,
        namespace: Option<&str>,
        file: &Path,
        more: Usage,
        space: Space,
    ) -> Result<(), SpaceError> {
        let mut shares = self.0.lock();
        let Some(holdings) = namespace.and_then(|namespace| shares.get_mut(namespace)) else {
            return space.check(namespace, Usage::default(), more);
        };
        space.check(namespace, holdings.usage(), more)?;
        *holdings.files.entry(file.to_owned()).or_default() += more.bytes;
        holdings.bytes += more.bytes;
        Ok(())
    }

    /// Records that an upload no longer exists, because it has become `blob` or was deleted.
    pub(crate) fn end_upload(&self, namespace: Option<&str>, upload: &Path, blob: Option<(&Path, u64)>) {
        let mut shares = self.0.lock();
        let Some(holdings) = namespace.and_then(|namespace| shares.get_mut(namespace)) else { return };
        holdings.remove(upload);
        if let Some((path, bytes)) = blob {
            holdings.remove(path);
            holdings.files.insert(path.to_owned(), bytes);
            holdings.bytes += bytes;
        }
    }

    /// Records that a file was deleted, whichever namespaces held it.
    pub(crate) fn release(&self, file: &Path) {
        self.0.lock().values_mut().for_each(|holdings| holdings.remove(file));
    }
}

impl Holdings {
    fn usage(&self) -> Usage {
        Usage { bytes: self.bytes, inodes: self.files.len() as u64 }
    }

    fn remove(&mut self, file: &Path) {
        self.bytes -= self.files.remove(file).unwrap_or(0);
    }
}

impl Space {
    /// The rule for the disk applies to the quota too: a namespace must leave as much as it holds.
    fn check(self, namespace: Option<&str>, held: Usage, more: Usage) -> Result<(), SpaceError> {
        held.check_share(namespace, more, self.disk)?;
        let left = self.quota_bytes.saturating_sub(self.used_bytes).saturating_sub(more.bytes);
        let share = left.max(SHARE_BYTES_MIN.min(self.quota_bytes / SHARE_MIN_DIVISOR));
        match namespace {
            Some(namespace) if held.bytes.saturating_add(more.bytes) > share => {
                Err(SpaceError::Share { namespace: namespace.to_owned() })
            }
            _ => Ok(()),
        }
    }
}
