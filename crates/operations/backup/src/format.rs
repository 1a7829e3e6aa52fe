//! The archive's framing: a header, files, and a checksum that covers every byte. See the crate documentation.

use std::cell::RefCell;
use std::io::{self, Read, Write};
use std::path::{Component, Path};

use coracle_images::Hasher;
use coracle_util::datadir::{FORMAT, OLDEST_FORMAT};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::Error;

pub(crate) const HEADER_ENTRY: &str = "backup.json";
pub(crate) const SNAPSHOT_ENTRY: &str = "store.snapshot";
pub(crate) const MISSING_BLOBS_ENTRY: &str = "missing-blobs";
const CHECKSUM_ENTRY: &str = "checksum";
/// The directory of registry blobs, in archives and in data directories.
pub(crate) const BLOBS_DIR: &str = "registry/blobs/sha256";
/// The files and directories of a data directory that hold keys and configuration.
pub(crate) const KEY_PATHS: [&str; 5] = ["pki", "external-keys", "certs.d", "policy.json", "release.pub"];

/// Maximum size of an entry that is read into memory. A larger one makes the archive invalid.
pub(crate) const SMALL_ENTRY_BYTES_MAX: u64 = 16 << 20;
/// The size of reads and writes.
pub(crate) const BUFFER_BYTES: usize = 256 << 10;
const CHECKSUM_BYTES: usize = 64;
/// The zeros after the checksum: the rest of its 512-byte block, and the two blocks that end a tar archive.
const TRAILER_BYTES: usize = 3 * 512 - CHECKSUM_BYTES;

/// Describes a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Header {
    /// The format of the data directory that it was created from.
    pub format: u32,
    /// The version of Coracle that created the backup.
    pub version: String,
    /// When the backup was created, by the server's clock.
    pub created: Timestamp,
}

/// Writes an archive. It is valid only after [`Writer::finish`].
pub(crate) struct Writer<W: Write> {
    out: W,
    hasher: Hasher,
    modified_s: u64,
}

impl<W: Write> Writer<W> {
    pub(crate) fn new(out: W, header: &Header) -> io::Result<Self> {
        let modified_s = u64::try_from(header.created.as_second()).unwrap_or_default();
        let mut writer = Self { out, hasher: Hasher::default(), modified_s };
        writer.add_bytes(Path::new(HEADER_ENTRY), &serde_json::to_vec_pretty(header)?)?;
        Ok(writer)
    }

    pub(crate) fn add_bytes(&mut self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.add(path, bytes.len() as u64, bytes)
    }

    /// Adds a file. Fails unless `contents` has at least `size` bytes.
    pub(crate) fn add(&mut self, path: &Path, size: u64, contents: impl Read) -> io::Result<()> {
        self.write_entry_header(path, size)?;
        let mut contents = io::BufReader::with_capacity(BUFFER_BYTES, contents.take(size));
        if io::copy(&mut contents, self)? != size {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        io::copy(&mut io::repeat(0).take(size.next_multiple_of(512) - size), self).map(drop)
    }

    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.write_entry_header(Path::new(CHECKSUM_ENTRY), CHECKSUM_BYTES as u64)?;
        self.out.write_all(self.hasher.finish().to_hex().as_bytes())?;
        self.out.write_all(&[0; TRAILER_BYTES])?;
        self.out.flush()
    }

    /// `tar::Builder` is not used, because it ends the archive when it is dropped after an error.
    fn write_entry_header(&mut self, path: &Path, size: u64) -> io::Result<()> {
        let mut header = tar::Header::new_ustar();
        header.set_path(path)?;
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(size);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.modified_s);
        header.set_cksum();
        self.write_all(header.as_bytes())
    }
}

impl<W: Write> Write for Writer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.hasher.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// A file in an archive that is being read.
pub(crate) struct Entry<'a> {
    /// A relative path without `.` or `..`.
    pub(crate) path: &'a Path,
    pub(crate) size: u64,
    pub(crate) contents: &'a mut dyn Read,
}

impl Entry<'_> {
    /// Reads an entry of up to [`SMALL_ENTRY_BYTES_MAX`].
    pub(crate) fn read_small(&mut self) -> Result<Vec<u8>, Error> {
        if self.size > SMALL_ENTRY_BYTES_MAX {
            return Err(Error::Corrupt(format!("{} is too large", self.path.display())));
        }
        let mut bytes = vec![0; self.size as usize];
        self.contents.read_exact(&mut bytes).map_err(Error::reading)?;
        Ok(bytes)
    }
}

/// Reads an archive to its end and calls `each` for every file after the header. The checksum comes last, so the
/// files must not be trusted until this returns `Ok`.
pub(crate) fn read(
    source: impl Read,
    mut each: impl FnMut(Entry<'_>) -> Result<(), Error>,
) -> Result<Header, Error> {
    let hasher = RefCell::default();
    let mut archive = tar::Archive::new(HashingReader { source, hasher: &hasher });
    let mut header = None;
    // Raw entries, since extension headers would be read into memory without a limit.
    let mut entries = archive.entries().map_err(Error::reading)?.raw(true);
    loop {
        let mut file = entries.next().ok_or_else(Error::truncated)?.map_err(tar_error)?;
        let path = file.path().map_err(tar_error)?.into_owned();
        if !file.header().entry_type().is_file()
            || !path.components().all(|c| matches!(c, Component::Normal(_)))
        {
            return Err(Error::Corrupt(format!("unexpected entry {}", path.display())));
        }
        let mut entry = Entry { path: &path, size: file.size(), contents: &mut file };
        match &header {
            None => header = Some(read_header(&mut entry)?),
            Some(_) if path == Path::new(CHECKSUM_ENTRY) => break,
            Some(_) => each(entry)?,
        }
    }
    let expected = [hasher.take().finish().to_hex().as_bytes(), &[0; TRAILER_BYTES]].concat();
    let mut end = Vec::new();
    archive.into_inner().take(expected.len() as u64 + 1).read_to_end(&mut end).map_err(Error::reading)?;
    match header {
        Some(header) if end == expected => Ok(header),
        _ if end.len() < expected.len() => Err(Error::truncated()),
        _ => Err(Error::Corrupt("checksum mismatch".to_owned())),
    }
}

fn read_header(entry: &mut Entry<'_>) -> Result<Header, Error> {
    if entry.path != Path::new(HEADER_ENTRY) {
        return Err(Error::Corrupt("not a Coracle backup".to_owned()));
    }
    let header: Header = serde_json::from_slice(&entry.read_small()?)
        .map_err(|error| Error::Corrupt(format!("{HEADER_ENTRY}: {error}")))?;
    if (OLDEST_FORMAT..=FORMAT).contains(&header.format) {
        Ok(header)
    } else {
        Err(Error::UnsupportedFormat(header.format, "use the coracle version that created it".into()))
    }
}

/// The `tar` crate reports malformed input with the kind `Other`, and quotes its bytes.
fn tar_error(error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::Other => {
            Error::Corrupt("the file is truncated, corrupt, or not a Coracle backup".to_owned())
        }
        _ => Error::reading(error),
    }
}

struct HashingReader<'a, R> {
    source: R,
    hasher: &'a RefCell<Hasher>,
}

impl<R: Read> Read for HashingReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.source.read(buffer)?;
        self.hasher.borrow_mut().update(&buffer[..read]);
        Ok(read)
    }
}
