//! Where archives are stored: in a directory, or in an S3 bucket.
//!
//! An archive appears under its name only once it is complete and durable.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use age::stream::StreamWriter;
use bytes::Bytes;
use coracle_util::durable::{self, parent};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use jiff::Timestamp;
use rustix::fs::{FlockOperation, flock};
use tempfile::NamedTempFile;
use tokio_util::io::ReaderStream;

use crate::Error;
use crate::encryption::{self, Recipient};
use crate::format::BUFFER_BYTES;
use crate::s3::{S3Path, Upload};

const EXTENSION: &str = ".tar";
const ENCRYPTED_EXTENSION: &str = ".tar.age";
/// The prefix of an archive that is still being written. Its writer holds a lock on it.
const PARTIAL_PREFIX: &str = ".coracle-backup-";
/// Minimum free space after a backup, so that backups do not fill the store's disk. A larger archive must leave its
/// own size, which lets the store defragment.
const RESERVE_BYTES: u64 = 256 << 20;
/// Bytes written between syncs. One large sync at the end would stall the store's writes to the same disk.
const SYNC_BYTES: usize = 4 << 20;

/// The path or S3 URL of an archive, or of a directory of archives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// In the file system.
    Local(PathBuf),
    /// In S3-compatible storage, configured by the standard `AWS_*` environment variables.
    S3(S3Path),
}

/// An archive in a directory or bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredArchive {
    /// The file name.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
    /// When the file was written.
    pub modified: Timestamp,
}

impl FromStr for Location {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let location = match text.split_once("://") {
            Some(("s3", path)) => S3Path::parse(path).map(Self::S3),
            None if !text.is_empty() => Some(Self::Local(text.into())),
            _ => None,
        };
        location.ok_or_else(|| Error::Location(text.to_owned()))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(path) => path.display().fmt(f),
            Self::S3(path) => path.fmt(f),
        }
    }
}

impl Location {
    /// The directory in which a server stores its backups by default.
    #[must_use]
    pub fn default_in(data_dir: &Path) -> Self {
        Self::Local(data_dir.join("backups"))
    }

    /// The location of `name` in this directory.
    #[must_use]
    pub fn join(&self, name: &str) -> Self {
        match self {
            Self::Local(dir) => Self::Local(dir.join(name)),
            Self::S3(prefix) => Self::S3(prefix.join(name)),
        }
    }

    /// Opens the archive at this location, and returns it with its size in bytes.
    ///
    /// # Errors
    /// If it does not exist or cannot be read.
    pub fn open(&self) -> Result<(Box<dyn Read>, u64), Error> {
        let opened = match self {
            Self::Local(path) => File::open(path).and_then(|file| {
                let size = file.metadata()?.len();
                Ok((Box::new(file) as Box<dyn Read>, size))
            }),
            Self::S3(path) => path.open(),
        };
        opened.map_err(Error::io("open", self))
    }

    /// Reads the archive at this location without blocking.
    ///
    /// # Errors
    /// If it does not exist or cannot be read.
    pub async fn stream(&self) -> Result<BoxStream<'static, io::Result<Bytes>>, Error> {
        let opened = match self {
            Self::Local(path) => tokio::fs::File::open(path)
                .await
                .map(|file| ReaderStream::with_capacity(file, BUFFER_BYTES).boxed()),
            Self::S3(path) => path.stream().await,
        };
        opened.map_err(Error::io("open", self))
    }

    /// Lists the archives in this directory, oldest first. A directory that does not exist is empty.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn list(&self) -> Result<Vec<StoredArchive>, Error> {
        let mut archives = self.files()?;
        archives.retain(|file| file.name.ends_with(EXTENSION) || file.name.ends_with(ENCRYPTED_EXTENSION));
        archives.sort_by(|a, b| (a.modified, &a.name).cmp(&(b.modified, &b.name)));
        Ok(archives)
    }

    /// Deletes the archive at this location, if it exists.
    ///
    /// # Errors
    /// If it cannot be deleted.
    pub fn remove(&self) -> Result<(), Error> {
        let removed = match self {
            Self::Local(path) => fs::remove_file(path),
            Self::S3(path) => path.remove(),
        };
        match removed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(Error::io("delete", self)),
        }
    }

    /// Lists this directory, in no particular order.
    pub(crate) fn files(&self) -> Result<Vec<StoredArchive>, Error> {
        let listed = match self {
            Self::Local(dir) => list_dir(dir),
            Self::S3(prefix) => prefix.list(),
        };
        listed.map_err(Error::io("list", self))
    }

    /// The names of this directory's subdirectories.
    pub(crate) fn directories(&self) -> Result<Vec<String>, Error> {
        match self {
            Self::Local(dir) => Ok(self
                .files()?
                .into_iter()
                .map(|file| file.name)
                .filter(|name| dir.join(name).is_dir())
                .collect()),
            Self::S3(prefix) => prefix.directories().map_err(Error::io("list", self)),
        }
    }

    /// Fails if this is a local directory with less than `needed` bytes of free space.
    pub(crate) fn check_free_space(&self, needed: u64) -> Result<(), Error> {
        let Self::Local(dir) = self else { return Ok(()) };
        let available =
            coracle_util::disk_reserve::Unreserved::at(dir).map_err(Error::io("write to", self))?.bytes;
        if available < needed {
            return Err(Error::NoSpace { dir: dir.clone(), needed, available });
        }
        Ok(())
    }
}

fn list_dir(dir: &Path) -> io::Result<Vec<StoredArchive>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        let metadata = match entry.metadata() {
            // Deleted or renamed since it was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            metadata => metadata?,
        };
        let modified = Timestamp::try_from(metadata.modified()?).map_err(io::Error::other)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        files.push(StoredArchive { name, bytes: metadata.len(), modified });
    }
    Ok(files)
}

/// A location and the keys to encrypt to. Guarantees that archives do not leave the machine unencrypted.
#[derive(Debug, Clone)]
pub struct Destination {
    location: Location,
    recipients: Vec<Recipient>,
    overwrites: bool,
}

impl Destination {
    /// Archives are encrypted unless `recipients` is empty.
    ///
    /// # Errors
    /// If `location` is remote and there is no recipient, or the recipients cannot be combined.
    pub fn new(location: Location, recipients: Vec<Recipient>) -> Result<Self, Error> {
        if !recipients.is_empty() {
            encryption::encrypt(io::sink(), &recipients)?;
        } else if matches!(location, Location::S3(_)) {
            return Err(Error::RecipientRequired(location.to_string()));
        }
        Ok(Self { location, recipients, overwrites: true })
    }

    /// Sets whether an archive replaces a local file of the same name, as it does by default.
    #[must_use]
    pub fn overwriting(self, overwrites: bool) -> Self {
        Self { overwrites, ..self }
    }

    /// The location.
    #[must_use]
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// The destination of the archive `stem` in this directory, with the matching file name extension.
    #[must_use]
    pub fn join(&self, stem: &str) -> Self {
        let extension = if self.recipients.is_empty() { EXTENSION } else { ENCRYPTED_EXTENSION };
        self.at(self.location.join(&format!("{stem}{extension}")))
    }

    /// The destination of a file below this directory.
    pub(crate) fn at(&self, location: Location) -> Self {
        Self { location, recipients: self.recipients.clone(), overwrites: self.overwrites }
    }

    /// The destination of a file that is encrypted already, or has nothing confidential.
    pub(crate) fn verbatim(location: Location) -> Self {
        Self { location, recipients: Vec::new(), overwrites: true }
    }

    /// The public keys that archives are encrypted to.
    pub(crate) fn public_keys(&self) -> BTreeSet<String> {
        self.recipients.iter().map(|recipient| recipient.text.clone()).collect()
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        !self.recipients.is_empty()
    }

    /// Starts writing an archive of about `bytes`. A local file gets mode 0600.
    ///
    /// # Errors
    /// If the file cannot be created, or the disk lacks the space.
    pub fn create(&self, bytes: u64) -> Result<NewArchive, Error> {
        let sink = match &self.location {
            Location::Local(path) => Sink::File(PartialFile::create(path, bytes, self.overwrites)?),
            Location::S3(path) => Sink::S3(path.create().map_err(Error::io("upload to", &self.location))?),
        };
        let sink = BufWriter::with_capacity(BUFFER_BYTES, sink);
        let out = match &self.recipients[..] {
            [] => Output::Plain(sink),
            recipients => Output::Encrypted(encryption::encrypt(sink, recipients)?),
        };
        Ok(NewArchive { location: self.location.clone(), out })
    }
}

/// An archive that is being written. Dropping it discards it.
pub struct NewArchive {
    location: Location,
    out: Output,
}

enum Output {
    Plain(BufWriter<Sink>),
    Encrypted(StreamWriter<BufWriter<Sink>>),
}

enum Sink {
    File(PartialFile),
    S3(Upload),
}

impl NewArchive {
    /// Makes the archive durable and gives it its name.
    ///
    /// # Errors
    /// If a write fails, or a file has that name and the destination is not [overwriting](Destination::overwriting).
    pub fn commit(self) -> Result<(), Error> {
        let commit = || {
            let sink = match self.out {
                Output::Plain(sink) => sink,
                Output::Encrypted(encrypted) => encrypted.finish()?,
            };
            match sink.into_inner()? {
                Sink::File(file) => file.commit(),
                Sink::S3(upload) => upload.commit(),
            }
        };
        commit().map_err(Error::io("write", &self.location))
    }
}

impl Write for NewArchive {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.out {
            Output::Plain(out) => out.write(bytes),
            Output::Encrypted(out) => out.write(bytes),
        }
    }

    /// Does nothing: only [`NewArchive::commit`] makes data visible.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::File(file) => file.append(bytes)?,
            Self::S3(upload) => upload.append(bytes)?,
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A temporary file in the directory of `path`.
struct PartialFile {
    file: NamedTempFile,
    path: PathBuf,
    overwrites: bool,
    unsynced_bytes: usize,
}

impl PartialFile {
    fn create(path: &Path, bytes: u64, overwrites: bool) -> Result<Self, Error> {
        let dir = parent(path);
        let prepare = || {
            durable::create_dir_all(dir)?;
            remove_abandoned(dir)?;
            let file = tempfile::Builder::new().prefix(PARTIAL_PREFIX).tempfile_in(dir)?;
            flock(&file, FlockOperation::LockExclusive)?;
            io::Result::Ok(file)
        };
        let file = prepare().map_err(Error::io("write to", dir.display()))?;
        Location::Local(dir.to_owned()).check_free_space(bytes.saturating_add(bytes.max(RESERVE_BYTES)))?;
        Ok(Self { file, path: path.to_owned(), overwrites, unsynced_bytes: 0 })
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes >= SYNC_BYTES {
            durable::sync_data(self.file.as_file())?;
            self.unsynced_bytes = 0;
        }
        Ok(())
    }

    fn commit(self) -> io::Result<()> {
        durable::sync_file(self.file.as_file())?;
        if self.overwrites {
            self.file.persist(&self.path)?;
        } else {
            self.file.persist_noclobber(&self.path)?;
        }
        durable::sync_path(parent(&self.path))
    }
}

/// Deletes the partial archives of processes that were killed.
fn remove_abandoned(dir: &Path) -> io::Result<()> {
    // An empty file may not be locked yet.
    for partial in
        list_dir(dir)?.iter().filter(|file| file.name.starts_with(PARTIAL_PREFIX) && file.bytes > 0)
    {
        let path = dir.join(&partial.name);
        let is_unlocked = |file| flock(file, FlockOperation::NonBlockingLockExclusive).is_ok();
        if File::options().write(true).open(&path).is_ok_and(is_unlocked)
            && let Err(error) = fs::remove_file(&path)
        {
            tracing::warn!(path = %path.display(), %error, "failed to delete abandoned partial archive");
        }
    }
    Ok(())
}
