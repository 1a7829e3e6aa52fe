//! Reads and verifies an archive, or a bare store snapshot as `etcdctl snapshot save` writes it.

use std::io::{self, BufReader, Read};
use std::path::Path;

use coracle_store::snapshot::{self, SnapshotInfo};

use crate::Error;
use crate::encryption::{self, Identities};
use crate::format::{
    self, BLOBS_DIR, BUFFER_BYTES, Entry, Header, KEY_PATHS, MISSING_BLOBS_ENTRY, SNAPSHOT_ENTRY,
};

/// What an archive contains.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// `None` for a bare store snapshot, which has no keys or images.
    pub header: Option<Header>,
    /// The store snapshot; `None` if the cluster uses an external etcd.
    pub store: Option<SnapshotInfo>,
    /// The number of registry blobs.
    pub blobs: u64,
    /// The number of registry blobs that images refer to, but that the server lacked.
    pub missing_blobs: u64,
}

/// An archive that has not been read yet.
pub struct Archive<'a> {
    source: Box<dyn Read + 'a>,
    /// The size of a bare snapshot; `None` for an archive.
    snapshot_bytes: Option<u64>,
}

/// What to do with the contents of an archive.
pub(crate) trait Visitor {
    fn snapshot(&mut self, entry: Entry<'_>) -> Result<SnapshotInfo, Error>;
    fn file(&mut self, entry: Entry<'_>) -> Result<(), Error>;
}

impl<'a> Archive<'a> {
    /// Detects the kind of the `size` bytes in `source`, and decrypts them if necessary.
    ///
    /// # Errors
    /// If `source` fails, or is encrypted to none of `identities`.
    pub fn new(mut source: impl Read + 'a, size: u64, identities: &'a Identities) -> Result<Self, Error> {
        let mut start = [0; 32];
        source.read_exact(&mut start).map_err(Error::reading)?;
        let source = BufReader::with_capacity(BUFFER_BYTES, io::Cursor::new(start).chain(source));
        Ok(match start.starts_with(encryption::MAGIC) {
            true => Self { source: Box::new(identities.decrypt(source)?), snapshot_bytes: None },
            false => Self {
                source: Box::new(source),
                snapshot_bytes: start.starts_with(snapshot::MAGIC).then_some(size),
            },
        })
    }

    /// Reads the whole archive and checks its checksums.
    ///
    /// # Errors
    /// If it is truncated, corrupt or cannot be read.
    pub fn verify(self) -> Result<Summary, Error> {
        self.visit(&mut Verifier)
    }

    /// Passes the contents to `visitor`, which must not trust them until this returns `Ok`.
    pub(crate) fn visit(mut self, visitor: &mut impl Visitor) -> Result<Summary, Error> {
        let mut summary = Summary::default();
        if let Some(size) = self.snapshot_bytes {
            let entry = Entry { path: Path::new(SNAPSHOT_ENTRY), size, contents: &mut self.source };
            return Ok(Summary { store: Some(visitor.snapshot(entry)?), ..summary });
        }
        let header = format::read(self.source, |mut entry| {
            match entry.path {
                path if path == Path::new(SNAPSHOT_ENTRY) => {
                    summary.store = Some(visitor.snapshot(entry)?);
                }
                path if path == Path::new(MISSING_BLOBS_ENTRY) => {
                    summary.missing_blobs =
                        entry.read_small()?.iter().filter(|byte| **byte == b'\n').count() as u64;
                }
                path if path.parent() == Some(Path::new(BLOBS_DIR)) => {
                    summary.blobs += 1;
                    visitor.file(entry)?;
                }
                path if KEY_PATHS.iter().any(|root| path.starts_with(root)) => visitor.file(entry)?,
                path => return Err(Error::Corrupt(format!("unexpected entry {}", path.display()))),
            }
            Ok(())
        })?;
        Ok(Summary { header: Some(header), ..summary })
    }
}

struct Verifier;

impl Visitor for Verifier {
    fn snapshot(&mut self, entry: Entry<'_>) -> Result<SnapshotInfo, Error> {
        Ok(snapshot::verify(entry.path, entry.contents, entry.size)?)
    }

    fn file(&mut self, _: Entry<'_>) -> Result<(), Error> {
        // The archive's checksum covers it.
        Ok(())
    }
}
