//! The data directory of a Coracle process: one owner at a time, one format version.
//!
//! Layout (everything 0700, files 0600):
//!
//! | path | owner |
//! |---|---|
//! | `VERSION` | this module: `format=<n>` and `oldest-reader=<n>`, a line each |
//! | `FORMAT-<n>` | this module: an empty file whose name identifies the format if `VERSION` is lost |
//! | `LOCK` | this module: flock(2) held while a process runs; holds its pid |
//! | `TEMPORARY` | this module: marks a directory that is removed once it is unlocked |
//! | `pki/` | `coracle-pki` |
//! | `store/` | `coracle-store` |
//! | `images/` | `coracle-images` |
//! | `image-pulls.json` | kubelets: the secrets that each image was pulled with |
//! | `simulated-containers` | kubelets: the containers that image rules simulated |
//! | `registry/` | `coracle-registry`; created when the first image is pushed |
//! | `spool/` | `coracle-runs`: the input and output of runs in progress, only in files without a name |
//! | `backups/` | `coracle-backup`: the default destination of backups |
//! | `external-keys/` | `coracle-backup`: links to the key files that flags refer to, or restored copies |
//! | `RESTORING`, `RESTORED`, `restore.tmp/`, `before-restore/` | `coracle-backup`: a restore in progress, and the files it replaced |
//! | `certs.d/`, `policy.json` | the user: see `docs/guides/applications/images.md` |
//! | `<node>/` | a node's runtime, kubelet and container logs; `runtime.sock`, `node.sock`, `port-owners`, `tunnel.port` |
//! | `node-name` | `cluster`: the name of the node of a `coracle up` that joined another server |
//! | `releases/` | `upgrade`: binaries installed by `coracle upgrade`, and which one is active |
//! | `release.pub` | the user: keys that releases may be signed with |
//! | `kubeconfig` | the administrator's |
//! | `identity` | `server`: the server's leader election identity |
//! | `unstable-starts` | `server`: the number of consecutive starts that may have crashed |

use std::fs::{self, File, OpenOptions};
use std::io::{Read as _, Seek as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use coracle_hint::Hints;
use rustix::fs::{FlockOperation, flock};

use crate::corruption;
use crate::durable::{self, Ephemeral};
use crate::temporary::TemporaryDir;

/// The format that this binary writes.
pub const FORMAT: u32 = 3;
/// The oldest format that the migration crates support. Older directories and backups are rejected.
pub const OLDEST_FORMAT: u32 = 2;
/// The lowest [`FORMAT`] that another binary must have to read a data directory written by this binary. Raise
/// it whenever the same minimum rises for a subdirectory, since upgrades rely on it.
pub const OLDEST_READER: u32 = 3;

/// The file that is locked while a process uses the directory.
pub(crate) const LOCK_FILE: &str = "LOCK";
/// The file that holds a server's identity as a store member.
pub const MEMBER_FILE: &str = "server.json";
/// The prefix of the subdirectories of the further servers of `coracle up --servers`.
pub const EXTRA_SERVER_PREFIX: &str = "server-";

/// A path that exists once a server has run with the embedded store.
const SERVER_STATE: &str = "store/state.redb";
/// Paths that exist in a node's directory once its runtime or its kubelet has run.
const NODE_STATE: [&str; 2] = ["runtime/journal", "kubelet/pods"];
/// How long startup waits for an exiting process to release the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(5);
const OTHER_BINARY_HINT: &str =
    "use the coracle binary that created it, or choose another directory with --data-dir";

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It cannot be created or written.
    #[error("data directory {} is not usable: failed to {what}: {cause}", dir.display())]
    Io {
        /// The directory.
        dir: PathBuf,
        /// The operation that failed.
        what: &'static str,
        /// The cause.
        cause: std::io::Error,
        /// The remedy.
        #[source]
        hints: Hints,
    },
    /// Another process holds the lock.
    #[error("data directory {} is in use by process {pid}", dir.display())]
    Locked {
        /// The directory.
        dir: PathBuf,
        /// The PID in the lock file, or `?` if there is none.
        pid: String,
        /// The remedy.
        #[source]
        hints: Hints,
    },
    /// Root would leave files in it that its owner cannot read.
    #[error("data directory {} belongs to the user with ID {owner}, not to root", dir.display())]
    OtherOwner {
        /// The directory.
        dir: PathBuf,
        /// The user ID of its owner.
        owner: u32,
        /// The remedy.
        #[source]
        hints: Hints,
    },
    /// A newer Coracle wrote it.
    #[error(
        "data directory {} has format {found}, which requires support for format {oldest} or newer, but this binary supports format {FORMAT}",
        dir.display()
    )]
    TooNew {
        /// The directory.
        dir: PathBuf,
        /// Format found.
        found: u32,
        /// The `oldest-reader` value found.
        oldest: u32,
        /// The remedy.
        #[source]
        hints: Hints,
    },
    /// An older Coracle wrote it, in a format that this binary cannot read.
    #[error(
        "data directory {} has format {found}, but this binary requires format {OLDEST_FORMAT} or newer",
        dir.display()
    )]
    TooOld {
        /// The directory.
        dir: PathBuf,
        /// Format found.
        found: u32,
        /// The remedy.
        #[source]
        hints: Hints,
    },
    /// It has been used, and nothing shows that it has a supported format.
    #[error("data directory {} has an unknown format: VERSION is missing or corrupt", dir.display())]
    UnknownFormat {
        /// The directory.
        dir: PathBuf,
        /// The remedy.
        #[source]
        hints: Hints,
    },
}

impl Error {
    fn io(dir: &Path, what: &'static str, cause: std::io::Error) -> Self {
        Self::Io {
            dir: dir.to_owned(),
            what,
            cause,
            hints: "choose another directory with --data-dir".into(),
        }
    }
}

/// A locked data directory. Dropping it releases the lock and removes a temporary directory.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    // Before the lock, so that the directory is still locked while it is removed.
    _temporary: Option<TemporaryDir>,
    _lock: File,
    _ephemeral: Option<Ephemeral>,
}

impl DataDir {
    /// Opens and locks `path`, creating it if needed. A directory of an earlier format keeps it, so commands that use
    /// the contents open it through `coracle-local-migration`.
    ///
    /// # Errors
    /// See [`Error`]; nothing is changed in a directory that is rejected.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let io = |what| move |source| Error::io(path, what, source);
        durable::create_dir_all(path).map_err(io("create it"))?;
        check_owner(path, rustix::process::geteuid().as_raw())?;
        // Check before `LOCK` is created, and again once no other process can change the format.
        check_format(path)?;
        let mut lock = lock(path)?;
        let known = checked_format(path)?;
        let mut update = || {
            let format = known.unwrap_or(FORMAT);
            if format <= FORMAT {
                set_format(path, format).map_err(io("record its format"))?;
            }
            record_pid(&mut lock).map_err(io("write LOCK"))
        };
        match update() {
            // An agent must start on a full or read-only disk. Other users of the directory fail at their first write.
            Err(error) if known.is_some() => tracing::warn!(%error, "failed to update the data directory"),
            updated => updated?,
        }
        let path = path.canonicalize().map_err(io("resolve its path"))?;
        Ok(Self { path, _lock: lock, _ephemeral: None, _temporary: None })
    }

    /// Like [`DataDir::open`], for an ephemeral cluster: nothing in the directory is synced.
    ///
    /// # Errors
    /// As [`DataDir::open`].
    pub fn open_ephemeral(path: &Path) -> Result<Self, Error> {
        let canonical = durable::create_dir_all(path).and_then(|()| path.canonicalize());
        let canonical = canonical.map_err(|source| Error::io(path, "create it", source))?;
        let ephemeral = Ephemeral::mark(&canonical);
        Ok(Self { _ephemeral: Some(ephemeral), ..Self::open(path)? })
    }

    /// An ephemeral directory in the system's temporary directory that is removed when dropped. Also removes
    /// those that killed processes of this user left there.
    ///
    /// # Errors
    /// If the directory cannot be created.
    pub fn temporary() -> Result<Self, Error> {
        let base = std::env::temp_dir();
        let failed = |source| Error::io(&base, "create a temporary directory", source);
        let temporary = TemporaryDir::create(&base).map_err(failed)?;
        let mut opened = Self::open_ephemeral(temporary.path())?;
        temporary.mark().map_err(failed)?;
        opened._temporary = Some(temporary);
        Ok(opened)
    }

    /// The absolute path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Locks a data directory of any format, until the file is dropped.
pub fn lock(path: &Path) -> Result<File, Error> {
    let io = |what| move |source| Error::io(path, what, source);
    let mut lock = open_lock_file(&path.join(LOCK_FILE)).map_err(io("open LOCK"))?;
    if !lock_with_timeout(&lock) {
        let mut pid = String::new();
        // Only for the message: an unreadable pid is shown as `?`.
        let _ = lock.read_to_string(&mut pid);
        let pid = if pid.trim().is_empty() { "?".to_owned() } else { pid.trim().to_owned() };
        let hints = "stop that process or choose another directory with --data-dir".into();
        return Err(Error::Locked { dir: path.to_owned(), pid, hints });
    }
    Ok(lock)
}

/// Opens or creates a file for flock(2). On a read-only disk, an existing file is opened for reading.
///
/// # Errors
/// The error of opening it for writing.
pub fn open_lock_file(path: &Path) -> std::io::Result<File> {
    let opened =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path);
    opened.or_else(|error| File::open(path).map_err(|_| error))
}

fn record_pid(lock: &mut File) -> std::io::Result<()> {
    lock.set_len(0)?;
    lock.rewind()?;
    write!(lock, "{}", std::process::id())
}

/// Fails if `user` is root and another user has run Coracle in the directory, as the system service does.
fn check_owner(path: &Path, user: u32) -> Result<(), Error> {
    // Reading the format reports a file that is missing or unreadable.
    let Ok(owner) = fs::metadata(path.join("VERSION")).map(|version| version.uid()) else { return Ok(()) };
    if user != 0 || owner == 0 {
        return Ok(());
    }
    let hints = format!("run the command as that user, with `sudo -u '#{owner}'`").as_str().into();
    Err(Error::OtherOwner { dir: path.to_owned(), owner, hints })
}

/// Checks that this binary can read a data directory, without changing it. A directory that does not exist passes.
///
/// # Errors
/// [`Error::TooOld`], [`Error::TooNew`], [`Error::UnknownFormat`], or [`Error::Io`] if it cannot be read.
pub fn check_format(path: &Path) -> Result<(), Error> {
    checked_format(path).map(drop)
}

/// Whether a binary that supports `format` may open a data directory, according to its `VERSION`.
pub fn is_readable_by(path: &Path, format: u32) -> bool {
    let text = fs::read_to_string(path.join("VERSION")).unwrap_or_default();
    parse_version(&text).is_none_or(|(_, oldest)| oldest <= format)
}

/// Returns the format and the oldest reader; `None` if the text is corrupt.
fn parse_version(text: &str) -> Option<(u32, u32)> {
    field(text, "format").zip(field(text, "oldest-reader")).filter(|(format, oldest)| oldest <= format)
}

fn field(version: &str, name: &str) -> Option<u32> {
    version.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')?.trim().parse().ok())
}

/// Creates `path` and its parents with mode 0700. Succeeds if it already exists.
///
/// # Errors
/// [`Error::Io`] with the path.
pub fn create_private_dir(path: &Path) -> Result<(), Error> {
    let failed = |source| Error::io(path, "create it", source);
    durable::create_dir_all(path).map_err(failed)
}

/// Takes the lock, waiting briefly for a process that is still exiting. Returns `false` on timeout.
fn lock_with_timeout(lock: &File) -> bool {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    while flock(lock, FlockOperation::NonBlockingLockExclusive).is_err() {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }
    true
}

/// Returns the directory's format if this binary can read it; `None` if the directory is new.
fn checked_format(path: &Path) -> Result<Option<u32>, Error> {
    let dir = path.to_owned();
    let io = |what| move |source| Error::io(path, what, source);
    let text = read_version(path).map_err(io("read VERSION"))?;
    match text.as_deref().and_then(parse_version) {
        Some((found, _)) if found < OLDEST_FORMAT => {
            Err(Error::TooOld { dir, found, hints: OTHER_BINARY_HINT.into() })
        }
        Some((found, oldest)) if oldest > FORMAT => {
            Err(Error::TooNew { dir, found, oldest, hints: "use a newer coracle".into() })
        }
        Some((found, _)) => Ok(Some(found)),
        None => {
            // Check the marker last, since a process that is initializing the directory creates it first.
            let is_used = text.is_some() || has_state(path).map_err(io("list it"))?;
            match marked_format(path).map_err(io("read its format"))? {
                None if is_used => Err(Error::UnknownFormat { dir, hints: OTHER_BINARY_HINT.into() }),
                marked => Ok(marked),
            }
        }
    }
}

/// The format of the data in an open directory, which is below [`FORMAT`] until the directory has been migrated. One
/// that records no format, such as the subdirectory of a further server, has the current one.
///
/// # Errors
/// If the directory cannot be read.
pub fn format(path: &Path) -> std::io::Result<u32> {
    match read_version(path)?.as_deref().and_then(parse_version) {
        Some((format, _)) => Ok(format.min(FORMAT)),
        None => Ok(marked_format(path)?.unwrap_or(FORMAT)),
    }
}

/// Records the format of a locked directory. Writes nothing if it is already recorded.
///
/// # Errors
/// If the directory cannot be read or written.
pub fn set_format(path: &Path, format: u32) -> std::io::Result<()> {
    let marker = format_marker(path, format);
    if !marker.try_exists()? {
        durable::write(&marker, "")?;
    }

    let file = path.join("VERSION");
    let recorded = read_version(path)?.map(|text| parse_version(&text));
    if recorded == Some(None) {
        corruption::report(&file, "replacing it");
    }
    if recorded.flatten().is_none_or(|(found, _)| found != format) {
        durable::write(&file, format!("format={format}\noldest-reader={}\n", format.min(OLDEST_READER)))?;
    }

    for other in (OLDEST_FORMAT..=FORMAT).filter(|other| *other != format) {
        let marker = format_marker(path, other);
        if marker.try_exists()? {
            durable::remove_file(&marker)?;
        }
    }
    Ok(())
}

/// The contents of `VERSION`; `None` if it is missing.
fn read_version(path: &Path) -> std::io::Result<Option<String>> {
    match corruption::read(&path.join("VERSION")) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The file that marks a directory as having `format`. Only its name matters, so it cannot be corrupt.
fn format_marker(path: &Path, format: u32) -> PathBuf {
    path.join(format!("FORMAT-{format}"))
}

/// The lowest supported format that has a marker. A power cut can leave two, and repeating a migration is harmless.
fn marked_format(path: &Path) -> std::io::Result<Option<u32>> {
    for format in OLDEST_FORMAT..=FORMAT {
        if format_marker(path, format).try_exists()? {
            return Ok(Some(format));
        }
    }
    Ok(None)
}

/// Whether a server or a node has run in the directory. Images, keys and configuration may precede the first run.
fn has_state(path: &Path) -> std::io::Result<bool> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(false),
        entries => entries?.collect::<Result<Vec<_>, _>>()?,
    };
    // Entries that cannot be searched, such as files and `lost+found`, are not node directories.
    let holds_state = |dir: &Path| NODE_STATE.iter().any(|state| dir.join(state).exists());
    Ok(path.join(SERVER_STATE).try_exists()? || entries.iter().any(|entry| holds_state(&entry.path())))
}

/// Whether a process holds the data directory's lock.
#[must_use]
pub fn is_locked(dir: &Path) -> bool {
    File::open(dir.join(LOCK_FILE))
        .is_ok_and(|lock| flock(&lock, FlockOperation::NonBlockingLockShared).is_err())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_cannot_open_the_directory_of_another_user() {
        let dir = tempfile::tempdir().unwrap();
        check_owner(dir.path(), 0).unwrap();

        drop(DataDir::open(dir.path()).unwrap());
        if rustix::process::geteuid().is_root() {
            std::os::unix::fs::chown(dir.path().join("VERSION"), Some(1), None).unwrap();
        }
        assert!(matches!(check_owner(dir.path(), 0), Err(Error::OtherOwner { .. })));
        check_owner(dir.path(), 1).unwrap();
    }

    #[test]
    fn lock_is_exclusive() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDir::open(dir.path()).unwrap();
        let error = DataDir::open(dir.path()).unwrap_err();
        assert!(matches!(&error, Error::Locked { pid, .. } if *pid == std::process::id().to_string()));

        // A holder that exits within the timeout is waited for. On a slow machine it can exit too late, and
        // the attempt is repeated.
        let mut holder = first;
        loop {
            let started_at = Instant::now();
            let exiting = std::thread::spawn(move || {
                std::thread::sleep(LOCK_TIMEOUT / 10);
                drop(holder);
                started_at.elapsed()
            });
            let opened = DataDir::open(dir.path());
            if exiting.join().unwrap() < LOCK_TIMEOUT / 2 {
                opened.unwrap();
                break;
            }
            holder = opened.or_else(|_| DataDir::open(dir.path())).unwrap();
        }
    }

    #[test]
    fn rejects_unreadable_format_without_modifying_the_directory() {
        for (text, expected) in [
            ("format=9\noldest-reader=7\n", "has format 9, which requires support for format 7"),
            ("format=1\noldest-reader=1\n", "has format 1, but this binary requires format 2"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("VERSION"), text).unwrap();
            let error = DataDir::open(dir.path()).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
            assert_eq!(fs::read_to_string(dir.path().join("VERSION")).unwrap(), text);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        }
    }

    #[test]
    fn opens_compatible_newer_format() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("VERSION"), format!("format=9\noldest-reader={FORMAT}\n")).unwrap();
        DataDir::open(dir.path()).unwrap();
        assert_eq!(marked_format(dir.path()).unwrap(), None);
    }

    #[test]
    fn earlier_format_stays_until_it_is_raised() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        create_file(&path.join(SERVER_STATE));
        // `VERSION` is lost, and a power cut has left both markers.
        create_file(&format_marker(path, OLDEST_FORMAT));
        create_file(&format_marker(path, FORMAT));
        for _ in 0..2 {
            DataDir::open(path).unwrap();
            assert_eq!(format(path).unwrap(), OLDEST_FORMAT);
            assert!(is_readable_by(path, OLDEST_FORMAT) && !format_marker(path, FORMAT).exists());
        }

        set_format(path, FORMAT).unwrap();
        assert!(!is_readable_by(path, OLDEST_FORMAT));
        fs::remove_file(path.join("VERSION")).unwrap();
        assert_eq!(format(path).unwrap(), FORMAT);
    }

    #[test]
    fn new_directory_is_not_readable_by_older_binaries() {
        let dir = tempfile::tempdir().unwrap();
        DataDir::open(dir.path()).unwrap();
        assert!(!is_readable_by(dir.path(), OLDEST_READER - 1) && is_readable_by(dir.path(), FORMAT));
    }

    /// Contents of a `VERSION` that names no format; `None` if it is missing.
    const LOST_VERSIONS: [Option<&[u8]>; 4] =
        [None, Some(b""), Some(b"\xff"), Some(b"format=1\noldest-reader=3\n")];

    fn create_file(path: &Path) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "").unwrap();
    }

    #[test]
    fn replaces_lost_version_file_of_the_current_format() {
        let dir = tempfile::tempdir().unwrap();
        let version = dir.path().join("VERSION");
        // None of these shows that the directory has been used.
        for file in ["images/VERSION", "pki/ca.crt", "policy.json", "store/lost+found"] {
            create_file(&dir.path().join(file));
        }
        DataDir::open(dir.path()).unwrap();
        create_file(&dir.path().join(SERVER_STATE));
        // A lost marker is replaced too.
        fs::remove_file(format_marker(dir.path(), FORMAT)).unwrap();
        DataDir::open(dir.path()).unwrap();
        for lost in LOST_VERSIONS {
            lost.map_or_else(|| fs::remove_file(&version), |bytes| fs::write(&version, bytes)).unwrap();
            DataDir::open(dir.path()).unwrap();
            assert_eq!(parse_version(&fs::read_to_string(&version).unwrap()), Some((FORMAT, OLDEST_READER)));
        }
    }

    #[test]
    fn rejects_unknown_format_without_modifying_the_directory() {
        for state in [SERVER_STATE, "edge/runtime/journal", "edge/kubelet/pods"] {
            for lost in LOST_VERSIONS {
                let dir = tempfile::tempdir().unwrap();
                let version = dir.path().join("VERSION");
                create_file(&dir.path().join(state));
                create_file(&dir.path().join(format!("FORMAT-{}", FORMAT + 1)));
                if let Some(bytes) = lost {
                    fs::write(&version, bytes).unwrap();
                }
                let count = || fs::read_dir(dir.path()).unwrap().count();
                let before = count();
                let error = DataDir::open(dir.path()).unwrap_err();
                assert!(matches!(error, Error::UnknownFormat { .. }), "{state}: {error}");
                assert_eq!(fs::read(&version).ok().as_deref(), lost);
                assert_eq!(count(), before);
            }
        }
    }

    #[test]
    fn removes_temporary_directory_on_drop() {
        let dir = DataDir::temporary().unwrap();
        let path = dir.path().to_owned();
        assert!(path.exists());
        drop(dir);
        assert!(!path.exists());
    }
}
