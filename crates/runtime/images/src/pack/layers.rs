//! Checks the untrusted layers that are embedded in a module. Together, they have the limits of an archive.

use std::collections::BTreeSet;

use flate2::bufread::MultiGzDecoder;

use super::PackError;
use super::bundle::{ENTRIES_MAX, NAMES_BYTES_MAX, check_path, for_each_file};
use crate::Digest;
use crate::unpack::Meter;

/// What an image needs to know about a layer.
pub(super) struct Summary {
    /// The digest of the uncompressed archive.
    pub(super) diff_id: Digest,
    /// The directories that directly contain files, with a trailing slash. The root is the empty string. Also the SQL
    /// files, which may be migrations.
    pub(super) names: BTreeSet<String>,
    size: Size,
}

/// The uncompressed size of one or more layers.
#[derive(Default)]
pub(super) struct Size {
    bytes: u64,
    entries: usize,
    name_bytes: usize,
}

/// Reads a layer, and adds it to `total`, which may reach `bytes_max`.
pub(super) fn summarize(layer: &[u8], total: &mut Size, bytes_max: u64) -> Result<Summary, PackError> {
    let summary = read(layer, bytes_max)?;
    total.bytes += summary.size.bytes;
    total.entries += summary.size.entries;
    total.name_bytes += summary.size.name_bytes;
    total.check(bytes_max)?;
    Ok(summary)
}

fn read(layer: &[u8], bytes_max: u64) -> Result<Summary, PackError> {
    let mut tar = Meter::new(MultiGzDecoder::new(layer), bytes_max);
    let mut size = Size::default();
    let mut names = BTreeSet::new();
    let entries = for_each_file(&mut tar, |name, _| {
        let path = check_path(name)?;
        names.insert(path.trim_end_matches(|character: char| character != '/').to_owned());
        if path.ends_with(".sql") {
            names.insert(path.clone());
        }
        size.name_bytes += path.len();
        size.check(bytes_max)
    });
    let (diff_id, bytes) = tar.finish();
    size.bytes = bytes;
    size.check(bytes_max)?;
    size.entries = entries?;
    Ok(Summary { diff_id, names, size })
}

impl Size {
    fn check(&self, bytes_max: u64) -> Result<(), PackError> {
        if self.bytes > bytes_max {
            return Err(PackError::TooLarge { what: "uncompressed size", max: bytes_max });
        }
        if self.name_bytes > NAMES_BYTES_MAX {
            return Err(PackError::TooLarge { what: "list of files", max: NAMES_BYTES_MAX as u64 });
        }
        if self.entries > ENTRIES_MAX { Err(PackError::TooMany(ENTRIES_MAX)) } else { Ok(()) }
    }
}
