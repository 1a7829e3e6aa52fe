//! Restores an archive into a data directory.
//!
//! The archive is unpacked into a staging directory and verified before anything else changes. Existing data is
//! then moved aside, never deleted. While files are moved, a marker prevents a server from starting on a mixture of
//! old and new data.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use coracle_store::snapshot::{self, SnapshotInfo};
use coracle_util::datadir::{self, EXTRA_SERVER_PREFIX, MEMBER_FILE};
use coracle_util::durable;
use jiff::Timestamp;
use walkdir::WalkDir;

use crate::Error;
use crate::archive::{Archive, Summary, Visitor};
use crate::format::{BUFFER_BYTES, Entry};

const STAGING_DIR: &str = "restore.tmp";
const REPLACED_DIR: &str = "before-restore";
const MARKER_FILE: &str = "RESTORING";
/// Holds the time of the backup, until a server has recorded the restore in the store.
const RESTORED_FILE: &str = "RESTORED";
/// What identifies a server as a member of its old cluster.
const MEMBER_PATHS: [&str; 3] = ["store", MEMBER_FILE, "kubeconfig"];
/// The smallest revision bump, which covers a wrong clock.
const BUMP_MIN: i64 = 1_000_000_000;

/// How an archive is restored.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreOptions {
    /// Whether to move an existing server's data aside instead of failing.
    pub force: bool,
}

/// The result of a restore.
#[derive(Debug)]
pub struct Restored {
    /// The archive's contents, with the store's new revision.
    pub summary: Summary,
    /// The directory that holds the replaced files, if there were any.
    pub replaced: Option<PathBuf>,
    /// The tokens in the restored store, including expired ones.
    pub tokens: Vec<RestoredToken>,
}

/// A token that a restore makes valid again. It is recognized by its key, because values can be encrypted.
#[derive(Debug, PartialEq, Eq)]
pub enum RestoredToken {
    /// An access token, which is backed by a ServiceAccount.
    Access {
        /// Its namespace.
        namespace: String,
        /// Its name.
        name: String,
    },
    /// A join token, which is backed by a Secret.
    Join {
        /// Its ID.
        id: String,
    },
}

impl RestoredToken {
    fn from_key(key: &[u8]) -> Option<Self> {
        let object = str::from_utf8(key).ok()?.strip_prefix("/coracle/registry/core/")?;
        if let Some(id) = object.strip_prefix("secrets/kube-system/bootstrap-token-") {
            return Some(Self::Join { id: id.to_owned() });
        }
        let (namespace, name) = object.strip_prefix("serviceaccounts/")?.split_once("/access-token-")?;
        Some(Self::Access { namespace: namespace.to_owned(), name: name.to_owned() })
    }
}

/// Checks that a server may start in `data_dir`.
///
/// # Errors
/// [`Error::Interrupted`] if a restore did not complete.
pub fn check_not_restoring(data_dir: &Path) -> Result<(), Error> {
    if data_dir.join(MARKER_FILE).exists() {
        Err(Error::Interrupted(data_dir.to_owned(), "run `coracle backup restore` again".into()))
    } else {
        Ok(())
    }
}

/// Returns the time of the backup, if `data_dir` was restored and [`finish_restore`] has not been called since. An
/// unknown time is the Unix epoch.
///
/// # Errors
/// If the directory cannot be read.
pub fn unfinished_restore(data_dir: &Path) -> Result<Option<Timestamp>, Error> {
    let path = data_dir.join(RESTORED_FILE);
    match fs::read(&path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).parse().unwrap_or(Timestamp::UNIX_EPOCH))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::io("read", path.display())(error)),
    }
}

/// Notes that a server has recorded the [`unfinished_restore`].
///
/// # Errors
/// If the directory cannot be written.
pub fn finish_restore(data_dir: &Path) -> Result<(), Error> {
    let path = data_dir.join(RESTORED_FILE);
    durable::remove_file(&path).map_err(Error::io("remove", path.display()))
}

impl Archive<'_> {
    /// Restores the archive into `data_dir`, which the caller has locked. The next server to start there forms a
    /// new single-member cluster.
    ///
    /// # Errors
    /// If the archive is invalid, the directory has server data and `options.force` is unset, or a write fails.
    pub fn restore(self, data_dir: &Path, options: RestoreOptions) -> Result<Restored, Error> {
        let has_server_data = MEMBER_PATHS.iter().any(|name| data_dir.join(name).exists());
        if has_server_data && !options.force && check_not_restoring(data_dir).is_ok() {
            let hint =
                "pass --force to move that data aside, or restore into a new directory with --data-dir";
            return Err(Error::NotEmpty(data_dir.to_owned(), hint.into()));
        }
        let mut staging = Staging::create(data_dir.join(STAGING_DIR))?;
        let summary = self.visit(&mut staging)?;
        let created = summary.header.as_ref().map_or(Timestamp::UNIX_EPOCH, |header| header.created);
        let marker = staging.dir.join(RESTORED_FILE);
        fs::write(&marker, created.to_string()).map_err(Error::io("write", marker.display()))?;
        let format = summary.header.as_ref().map(|header| header.format);
        let replaced =
            staging.install(data_dir, format).map_err(Error::io("restore into", data_dir.display()))?;
        Ok(Restored { summary, replaced, tokens: std::mem::take(&mut staging.tokens) })
    }
}

/// The revision becomes the current time in microseconds. A cluster makes fewer than one write per
/// microsecond, so this also exceeds every revision after an earlier restore, whichever archive that used.
fn revision_options(now: Timestamp) -> snapshot::RestoreOptions {
    snapshot::RestoreOptions { bump_revision: BUMP_MIN, revision_min: now.as_microsecond() }
}

/// The directory that an archive is unpacked into. Removed on drop.
struct Staging {
    dir: PathBuf,
    tokens: Vec<RestoredToken>,
}

impl Staging {
    fn create(dir: PathBuf) -> Result<Self, Error> {
        if dir.exists() {
            fs::remove_dir_all(&dir).map_err(Error::io("remove", dir.display()))?;
        }
        durable::create_dir_all(&dir).map_err(Error::io("create", dir.display()))?;
        Ok(Self { dir, tokens: Vec::new() })
    }

    /// Moves the unpacked files into `data_dir`, which gets their `format` if it is known. Returns the directory that
    /// holds the files they replaced.
    fn install(&self, data_dir: &Path, format: Option<u32>) -> io::Result<Option<PathBuf>> {
        for entry in WalkDir::new(&self.dir) {
            durable::sync_path(entry?.path())?;
        }
        let restored = names_in(&self.dir)?;
        let mut obsolete = names_in(data_dir)?;
        obsolete.retain(|name| {
            let is_extra_server =
                name.starts_with(EXTRA_SERVER_PREFIX) && data_dir.join(name).join("store").is_dir();
            restored.contains(name) || MEMBER_PATHS.contains(&name.as_str()) || is_extra_server
        });

        durable::write(&data_dir.join(MARKER_FILE), "")?;
        let replaced = (!obsolete.is_empty()).then(|| move_aside(data_dir, &obsolete)).transpose()?;
        for name in restored {
            fs::rename(self.dir.join(&name), data_dir.join(&name))?;
        }
        if let Some(format) = format {
            datadir::set_format(data_dir, format)?;
        }
        durable::sync_path(data_dir)?;
        durable::remove_file(&data_dir.join(MARKER_FILE))?;
        Ok(replaced)
    }
}

impl Visitor for Staging {
    fn snapshot(&mut self, entry: Entry<'_>) -> Result<SnapshotInfo, Error> {
        let options = revision_options(Timestamp::now());
        let store = self.dir.join("store");
        let on_key = |key: &[u8]| self.tokens.extend(RestoredToken::from_key(key));
        Ok(snapshot::restore(entry.path, entry.contents, entry.size, &store, options, on_key)?)
    }

    fn file(&mut self, entry: Entry<'_>) -> Result<(), Error> {
        let path = self.dir.join(entry.path);
        let mut unpack = || {
            // `install` syncs the directories.
            DirBuilder::new().recursive(true).mode(0o700).create(durable::parent(&path))?;
            let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
            let mut file = BufWriter::with_capacity(BUFFER_BYTES, file);
            io::copy(entry.contents, &mut file)?;
            file.flush()
        };
        unpack().map_err(Error::io("unpack", entry.path.display()))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            tracing::warn!(dir = %self.dir.display(), %error, "failed to remove staging directory");
        }
    }
}

/// Moves the entries `names` of `data_dir` into a new subdirectory of [`REPLACED_DIR`], and returns it.
fn move_aside(data_dir: &Path, names: &[String]) -> io::Result<PathBuf> {
    let parent = data_dir.join(REPLACED_DIR);
    durable::create_dir_all(&parent)?;
    let prefix = Timestamp::now().strftime("%Y%m%dT%H%M%SZ-").to_string();
    let dir = tempfile::Builder::new().prefix(&prefix).tempdir_in(&parent)?.keep();
    for name in names {
        fs::rename(data_dir.join(name), dir.join(name))?;
    }
    durable::sync_path(&dir)?;
    durable::sync_path(&parent)?;
    Ok(dir)
}

fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}
