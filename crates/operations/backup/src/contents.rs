//! Collects a server's keys, store snapshot and registry blobs, and writes them as an archive.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write};
use std::path::{Path, PathBuf};

use coracle_images::Digest;
use coracle_store::snapshot::{Snapshot, SnapshotError};
use coracle_util::datadir;
use jiff::Timestamp;
use walkdir::WalkDir;

use crate::Error;
use crate::format::{
    BLOBS_DIR, Header, KEY_PATHS, MISSING_BLOBS_ENTRY, SMALL_ENTRY_BYTES_MAX, SNAPSHOT_ENTRY, Writer,
};

/// The directory, inside a data directory, for key files that server flags refer to.
pub const EXTERNAL_KEYS_DIR: &str = "external-keys";

/// A server's keys and configuration files, as they were at one moment.
#[derive(PartialEq, Eq)]
pub struct KeyFiles(Vec<(PathBuf, Vec<u8>)>);

impl KeyFiles {
    /// Reads the files of a data directory, following symbolic links.
    ///
    /// # Errors
    /// If a file cannot be read, the files exceed 16 MiB in total, or the directory has no CA key.
    pub fn read(data_dir: &Path) -> Result<Self, Error> {
        if !data_dir.join("pki/ca.key").exists() {
            return Err(Error::no_server_data(data_dir));
        }
        let mut files = Vec::new();
        let mut bytes_left = SMALL_ENTRY_BYTES_MAX;
        for root in KEY_PATHS.map(|name| data_dir.join(name)).iter().filter(|root| root.exists()) {
            for entry in WalkDir::new(root).follow_links(true).sort_by_file_name() {
                let entry = entry.map_err(Error::io("read", root.display()))?;
                if entry.file_type().is_file() {
                    let path = entry.path();
                    let bytes = read_up_to(path, bytes_left).map_err(Error::io("read", path.display()))?;
                    bytes_left -= bytes.len() as u64;
                    files.push((path.strip_prefix(data_dir).unwrap_or(path).to_owned(), bytes));
                }
            }
        }
        Ok(Self(files))
    }
}

fn read_up_to(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(bytes) }
}

/// Makes backups of `data_dir` include the key file `target` as `external-keys/<name>`, or exclude it if `None`.
/// This creates a symbolic link, so that it works for a stopped server without copying the key to its disk. A
/// regular file of that name came from a restore, and is replaced only if `target` is another file.
///
/// # Errors
/// If the link cannot be created or removed.
pub fn link_external_key(data_dir: &Path, name: &str, target: Option<&Path>) -> Result<(), Error> {
    let dir = data_dir.join(EXTERNAL_KEYS_DIR);
    let link = dir.join(name);
    let update = || {
        let Some(target) = target else {
            return if link.is_symlink() { fs::remove_file(&link) } else { Ok(()) };
        };
        let target = std::path::absolute(target)?;
        if link.canonicalize().ok() == Some(target.canonicalize()?) {
            return Ok(());
        }
        coracle_util::durable::create_dir_all(&dir)?;
        if link.symlink_metadata().is_ok() {
            fs::remove_file(&link)?;
        }
        std::os::unix::fs::symlink(target, &link)
    };
    update().map_err(Error::io("update", link.display()))
}

/// The data for one archive.
pub struct Contents {
    format: u32,
    keys: KeyFiles,
    snapshot: Option<Snapshot>,
    blobs_dir: PathBuf,
    blobs: BTreeSet<Digest>,
}

impl Contents {
    /// Collects the data of the server in `data_dir`. `keys` must be able to decrypt `snapshot`, which is `None`
    /// with an external etcd.
    ///
    /// # Errors
    /// If the snapshot or the registry's directory cannot be read.
    pub fn new(data_dir: &Path, keys: KeyFiles, snapshot: Option<Snapshot>) -> Result<Self, Error> {
        let blobs_dir = data_dir.join(BLOBS_DIR);
        let blobs = match &snapshot {
            Some(snapshot) => {
                let links = snapshot.keys(coracle_registry::LINK_PREFIX).map_err(SnapshotError::Store)?;
                links.iter().filter_map(|key| coracle_registry::linked_blob(key)).collect()
            }
            None => blobs_in(&blobs_dir).map_err(Error::io("read", blobs_dir.display()))?,
        };
        // A directory's format rises before that of the store, so this is never lower than the snapshot's.
        let format =
            datadir::format(data_dir).map_err(Error::io("read the format of", data_dir.display()))?;
        Ok(Self { format, keys, snapshot, blobs_dir, blobs })
    }

    /// The approximate size of the archive, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let blobs = self.blobs.iter().filter_map(|blob| self.blobs_dir.join(blob.to_hex()).metadata().ok());
        let keys = self.keys.0.iter().map(|(_, bytes)| bytes.len() as u64);
        let snapshot = self.snapshot.iter().map(|snapshot| snapshot.bytes);
        blobs.map(|blob| blob.len()).chain(keys).chain(snapshot).sum()
    }

    /// Writes the archive. Returns the blobs that it lacks because they are missing or corrupt on this server.
    ///
    /// # Errors
    /// If a file or the snapshot cannot be read, or `out` fails.
    pub fn write(self, out: impl Write) -> Result<Vec<Digest>, Error> {
        let header = Header {
            format: self.format,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            created: Timestamp::now(),
        };
        let mut writer = Writer::new(out, &header).map_err(Error::io("write", "the archive"))?;
        for (path, bytes) in &self.keys.0 {
            writer.add_bytes(path, bytes).map_err(Error::io("back up", path.display()))?;
        }
        if let Some(snapshot) = self.snapshot {
            let added = writer.add(Path::new(SNAPSHOT_ENTRY), snapshot.bytes, snapshot.into_reader());
            added.map_err(Error::io("back up", "the datastore"))?;
        }
        let mut missing = Vec::new();
        for digest in self.blobs {
            let path = self.blobs_dir.join(digest.to_hex());
            match open_blob(&path, &digest).map_err(Error::io("read", path.display()))? {
                Some((file, size)) => writer
                    .add(&Path::new(BLOBS_DIR).join(digest.to_hex()), size, file)
                    .map_err(Error::io("back up", path.display()))?,
                None => missing.push(digest),
            }
        }
        if !missing.is_empty() {
            let list: String = missing.iter().map(|digest| format!("{digest}\n")).collect();
            let added = writer.add_bytes(Path::new(MISSING_BLOBS_ENTRY), list.as_bytes());
            added.map_err(Error::io("write", "the archive"))?;
        }
        writer.finish().map_err(Error::io("write", "the archive"))?;
        Ok(missing)
    }
}

fn blobs_in(dir: &Path) -> io::Result<BTreeSet<Digest>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    Ok(entries
        .iter()
        .filter_map(|entry| format!("sha256:{}", entry.file_name().display()).parse().ok())
        .collect())
}

/// Opens a blob and returns it with its size. `None` if it does not exist or does not match its digest.
fn open_blob(path: &Path, digest: &Digest) -> io::Result<Option<(File, u64)>> {
    let mut file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let (found, size) = Digest::of_reader(&mut file)?;
    file.rewind()?;
    Ok((found == *digest).then_some((file, size)))
}
