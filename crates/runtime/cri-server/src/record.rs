//! State that survives a runtime restart: a journal of sandboxes and containers.
//!
//! ```text
//! <dir>/lock               held by the running runtime
//! <dir>/VERSION            {"format":3,"oldest_reader":3}
//! <dir>/pod.cidr           the node's pod range, as sealed text
//! <dir>/journal            what became of each sandbox and container, in order
//! <dir>/files/<id>/        what a container has written
//! <dir>/files/<id>.mount-0 a file that is mounted into it, under a second name
//! <dir>/runs/              the output of runs, in files without names
//! ```
//!
//! | bytes of an entry | content |
//! |---|---|
//! | 0–3 | bytes after the checksum, little endian |
//! | 4–7 | CRC-32 of them, little endian |
//! | 8 | 1: sandbox, 2: container, 3: sandbox removed, 4: container removed, 5: container patch |
//! | 9– | the record or patch as a protobuf message (fields below); for a removal, the id |
//!
//! The last record for an id wins, plus any later patches (type 5). An entry costs one write and
//! creates no file, since starting a pod takes several. It is synced in the background, so that pods keep
//! their addresses after a power loss; a lost or torn entry only makes the kubelet recreate what it described.
//! The journal is compacted on open and when it has grown.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt as _, OpenOptionsExt};
use std::path::{Path, PathBuf};

use coracle_containers::mounts::mount_link_path;
use coracle_cri::runtime::v1 as cri;
use coracle_util::durable;
use coracle_util::fs::remove_tree;
use coracle_util::{corruption, sealed};
use parking_lot::Mutex;
use prost::Message;

const FORMAT: u32 = 3;
const VERSION: &str = r#"{"format":3,"oldest_reader":3}"#;
const JOURNAL: &str = "journal";
const JOURNAL_RECOVERY: &str = "recreating the affected containers";
/// The entry type of a container patch.
const CONTAINER_PATCH: u8 = 5;
/// Size of an entry's header: length and checksum.
const HEADER_BYTES: usize = 8;
/// The journal is compacted once it exceeds both this size and twice its size after the last compaction.
const JOURNAL_BYTES_MAX: u64 = 4 << 20;

/// The state directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// Another runtime holds its lock.
    #[error("{0} is in use by another runtime")]
    Locked(PathBuf),
    /// A newer version wrote it.
    #[error("{0} was written by a newer version; use that version, or another directory")]
    Newer(PathBuf),
    /// An older version wrote it, in a format that this version cannot read.
    #[error("{0} was written by an older version; use that version, or another directory")]
    Older(PathBuf),
    /// It cannot be read or written.
    #[error("failed to access {path}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
}

/// A sandbox on disk.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SandboxRecord {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) config: Option<cri::PodSandboxConfig>,
    #[prost(string, tag = "3")]
    pub(crate) runtime_handler: String,
    /// Nanoseconds since 1970, as all times here.
    #[prost(int64, tag = "4")]
    pub(crate) created_at: i64,
    #[prost(bool, tag = "5")]
    pub(crate) ready: bool,
    #[prost(string, tag = "6")]
    pub(crate) ip: String,
}

/// A container on disk.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ContainerRecord {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(string, tag = "2")]
    pub(crate) sandbox_id: String,
    #[prost(message, optional, tag = "3")]
    pub(crate) config: Option<cri::ContainerConfig>,
    /// `sha256:…` of the module.
    #[prost(string, tag = "4")]
    pub(crate) image_id: String,
    /// The image's reference, by tag or digest.
    #[prost(string, tag = "5")]
    pub(crate) image_ref: String,
    #[prost(int64, tag = "6")]
    pub(crate) created_at: i64,
    #[prost(int64, tag = "7")]
    pub(crate) started_at: i64,
    #[prost(int64, tag = "8")]
    pub(crate) finished_at: i64,
    #[prost(int32, tag = "9")]
    pub(crate) exit_code: i32,
    #[prost(string, tag = "10")]
    pub(crate) reason: String,
    #[prost(string, tag = "11")]
    pub(crate) message: String,
}

/// The kind of object that an entry describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RecordType {
    Sandbox = 1,
    Container = 2,
}

impl RecordType {
    /// The entry type of a deletion of this kind of record.
    const fn tombstone(self) -> u8 {
        self as u8 + 2
    }
}

/// The state directory, locked until released or dropped.
#[derive(Debug)]
pub(crate) struct Records {
    dir: PathBuf,
    open: Mutex<Option<OpenFiles>>,
    /// Records recovered at open, until they are taken.
    recovered: Mutex<ById>,
}

/// The newest record of each id, not decoded.
type ById = BTreeMap<(RecordType, String), Vec<u8>>;

/// The files held until `release`.
#[derive(Debug)]
struct OpenFiles {
    journal: Journal,
    _lock: File,
}

#[derive(Debug)]
struct Journal {
    file: File,
    bytes: u64,
    /// The size that triggers compaction.
    bytes_max: u64,
}

impl Records {
    pub(crate) fn open(dir: &Path) -> Result<Self, StateError> {
        // Check before anything is created, and again once no other process can change the format.
        has_current_format(dir)?;
        let files = dir.join("files");
        durable::create_dir_all(&files).map_err(io_error(&files))?;
        let lock = lock(dir)?;
        if !has_current_format(dir)? {
            let version = dir.join("VERSION");
            if version.exists() {
                corruption::report(&version, "replacing it");
            }
            replace(&version, VERSION.as_bytes())?;
        }
        let path = dir.join(JOURNAL);
        let (journal, recovered) = Journal::open(&path).map_err(io_error(&path))?;
        Ok(Self {
            // Workers are granted access by canonical path.
            dir: dir.canonicalize().map_err(io_error(dir))?,
            open: Mutex::new(Some(OpenFiles { journal, _lock: lock })),
            recovered: Mutex::new(recovered),
        })
    }

    /// Closes the journal and unlocks the directory for the next runtime.
    pub(crate) fn release(&self) {
        self.open.lock().take();
    }

    /// Takes the sandboxes recovered at open; later calls return none.
    pub(crate) fn take_sandboxes(&self) -> Vec<SandboxRecord> {
        self.take_recovered(RecordType::Sandbox)
    }

    /// Takes the containers recovered at open; later calls return none.
    pub(crate) fn take_containers(&self) -> Vec<ContainerRecord> {
        self.take_recovered(RecordType::Container)
    }

    fn take_recovered<R: Message + Default>(&self, kind: RecordType) -> Vec<R> {
        let (ours, others) = std::mem::take(&mut *self.recovered.lock())
            .into_iter()
            .partition(|((record_type, _), _)| *record_type == kind);
        *self.recovered.lock() = others;
        let ours: ById = ours;
        ours.into_values().filter_map(|record| R::decode(&record[..]).ok()).collect()
    }

    pub(crate) fn put_sandbox(&self, record: &SandboxRecord) -> Result<(), StateError> {
        self.append(RecordType::Sandbox as u8, |out| record.encode_raw(out))
    }

    pub(crate) fn put_container(&self, record: &ContainerRecord) -> Result<(), StateError> {
        self.append(RecordType::Container as u8, |out| record.encode_raw(out))
    }

    /// Merges the non-default fields of `patch` into a container's record.
    pub(crate) fn patch_container(&self, patch: &ContainerRecord) -> Result<(), StateError> {
        self.append(CONTAINER_PATCH, |out| patch.encode_raw(out))
    }

    pub(crate) fn remove_sandbox(&self, id: &str) {
        self.remove(RecordType::Sandbox, id);
    }

    /// Deletes a container's record and files. `mounts` is its number of mounts.
    pub(crate) fn remove_container(&self, id: &str, mounts: usize) {
        let dir = self.files_dir(id);
        // These usually do not exist: few containers write anything, and few mounts are files.
        let _ = remove_tree(&dir);
        for index in 0..mounts {
            let _ = fs::remove_file(mount_link_path(&dir, index));
        }
        self.remove(RecordType::Container, id);
    }

    fn remove(&self, kind: RecordType, id: &str) {
        if let Err(error) = self.append(kind.tombstone(), |out| out.extend_from_slice(id.as_bytes())) {
            tracing::warn!(%id, %error, "failed to record removal in the runtime journal");
        }
    }

    /// The directory of a container's writable layer, created on its first write.
    pub(crate) fn files_dir(&self, id: &str) -> PathBuf {
        self.dir.join("files").join(id)
    }

    /// The directory for the output of runs, created on first use.
    pub(crate) fn spool_dir(&self) -> PathBuf {
        self.dir.join("runs")
    }

    /// Deletes the files of every container whose id `is_kept` rejects.
    pub(crate) fn retain_files(&self, is_kept: impl Fn(&str) -> bool) {
        for entry in fs::read_dir(self.dir.join("files")).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.file_stem().and_then(|id| id.to_str()).is_some_and(&is_kept) {
                continue;
            }
            if let Err(error) = remove_tree(&path) {
                tracing::warn!(path = %path.display(), %error, "failed to remove stale runtime files");
            }
        }
    }

    pub(crate) fn pod_cidr(&self) -> Option<String> {
        sealed::read_text(&self.dir.join("pod.cidr"), "using the kubelet's copy")
    }

    pub(crate) fn put_pod_cidr(&self, cidr: &str) -> Result<(), StateError> {
        if self.pod_cidr().as_deref() == Some(cidr) {
            return Ok(());
        }
        replace(&self.dir.join("pod.cidr"), sealed::seal_text(cidr).as_bytes())
    }

    fn append(&self, kind: u8, content: impl FnOnce(&mut Vec<u8>)) -> Result<(), StateError> {
        let entry = encode_entry(kind, content);
        let mut open = self.open.lock();
        // After `release` the directory belongs to another runtime; drop the entry.
        let Some(open) = open.as_mut() else { return Ok(()) };
        let path = self.dir.join(JOURNAL);
        open.journal.append(&path, &entry).map_err(io_error(&path))
    }
}

impl Journal {
    /// Opens or creates the journal, and returns its live records.
    fn open(path: &Path) -> io::Result<(Self, ById)> {
        let (records, bytes) = match fs::read(path) {
            Ok(content) => {
                let (records, bytes) = replay(&content);
                if bytes < content.len() as u64 {
                    corruption::report(path, JOURNAL_RECOVERY);
                }
                (records, bytes)
            }
            Err(error) if corruption::is_bad_block(&error) => {
                corruption::report(path, JOURNAL_RECOVERY);
                (ById::new(), 0)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok((Self::write(path, &ById::new())?, ById::new()));
            }
            Err(error) => return Err(error),
        };
        // A node must start on a full disk, since only a running node frees space.
        let journal = Self::write(path, &records).or_else(|error| {
            tracing::warn!(%error, "failed to compact runtime journal");
            let file = OpenOptions::new().write(true).open(path)?;
            file.set_len(bytes)?;
            Ok::<_, io::Error>(Self { file, bytes, bytes_max: JOURNAL_BYTES_MAX.max(2 * bytes) })
        })?;
        Ok((journal, records))
    }

    /// Replaces the journal with one that holds only `records`.
    fn write(path: &Path, records: &ById) -> io::Result<Self> {
        let mut all = Vec::new();
        for ((kind, _), record) in records {
            all.extend(encode_entry(*kind as u8, |out| out.extend_from_slice(record)));
        }
        let mut staged = None;
        let written = durable::write_with(path, durable::PRIVATE, |file| {
            staged = Some(file.try_clone()?);
            file.write_all_at(&all, 0)
        });
        // If only the final sync failed, the new file is the journal, and entries in the old one would be lost.
        let is_installed = |file: &File| Ok::<_, io::Error>(file.metadata()?.ino() == path.metadata()?.ino());
        let file = match staged {
            Some(file) if written.is_ok() || is_installed(&file).unwrap_or(false) => file,
            _ => return Err(written.err().unwrap_or_else(|| io::ErrorKind::NotFound.into())),
        };
        let bytes = all.len() as u64;
        Ok(Self { file, bytes, bytes_max: JOURNAL_BYTES_MAX.max(2 * bytes) })
    }

    fn append(&mut self, path: &Path, entry: &[u8]) -> io::Result<()> {
        // Write at the known length, not at EOF: a full disk may have left a partial entry.
        self.file.write_all_at(entry, self.bytes)?;
        self.bytes += entry.len() as u64;
        durable::sync_later([path.to_owned()]);
        if self.bytes > self.bytes_max {
            let written = fs::read(path).and_then(|bytes| Self::write(path, &replay(&bytes).0));
            match written {
                Ok(journal) => *self = journal,
                Err(error) => {
                    tracing::warn!(%error, "failed to compact runtime journal");
                    self.bytes_max *= 2;
                }
            }
        }
        Ok(())
    }
}

fn encode_entry(kind: u8, content: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES];
    out.push(kind);
    content(&mut out);
    let (head, body) = out.split_at_mut(HEADER_BYTES);
    // Records come from requests, which are far smaller than 4 GiB.
    head[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
    head[4..].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
    out
}

/// Replays a journal up to the first torn or corrupt entry. Returns the live records and the length of that part.
fn replay(mut journal: &[u8]) -> (ById, u64) {
    let length = journal.len();
    let mut all = BTreeMap::new();
    while let Some((head, rest)) = journal.split_first_chunk::<HEADER_BYTES>() {
        let [a, b, c, d, checksum @ ..] = *head;
        let Some((body, rest)) = rest.split_at_checked(u32::from_le_bytes([a, b, c, d]) as usize) else {
            break;
        };
        let Some((kind, content)) = body.split_first() else { break };
        if crc32fast::hash(body) != u32::from_le_bytes(checksum) {
            break;
        }
        for record_type in [RecordType::Sandbox, RecordType::Container] {
            if *kind == record_type as u8
                && let Some(id) = id_of(content)
            {
                all.insert((record_type, id), content.to_vec());
            } else if *kind == record_type.tombstone() {
                all.remove(&(record_type, String::from_utf8_lossy(content).into_owned()));
            }
        }
        if *kind == CONTAINER_PATCH
            && let Some(id) = id_of(content)
            && let Some(record) = all.get_mut(&(RecordType::Container, id))
        {
            // Concatenated protobuf messages merge, and the last value of a field wins.
            record.extend_from_slice(content);
        }
        journal = rest;
    }
    (all, (length - journal.len()) as u64)
}

/// The id of a record, which is the first field of both kinds.
fn id_of(record: &[u8]) -> Option<String> {
    #[derive(Clone, PartialEq, Message)]
    struct Named {
        #[prost(string, tag = "1")]
        id: String,
    }
    Named::decode(record).ok().map(|named| named.id)
}

fn replace(path: &Path, content: &[u8]) -> Result<(), StateError> {
    durable::write(path, content).map_err(io_error(path))
}

fn lock(dir: &Path) -> Result<File, StateError> {
    let path = dir.join("lock");
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(io_error(&path))?;
    rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| StateError::Locked(dir.to_path_buf()))?;
    Ok(file)
}

#[derive(serde::Deserialize)]
struct VersionFile {
    format: u32,
    oldest_reader: u32,
}

/// Whether `VERSION` names the current format. Fails if it names one that this version cannot read.
fn has_current_format(dir: &Path) -> Result<bool, StateError> {
    let path = dir.join("VERSION");
    let bytes = match corruption::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(io_error(&path)(error)),
    };
    match serde_json::from_slice::<VersionFile>(&bytes)
        .ok()
        .filter(|version| version.oldest_reader <= version.format)
    {
        Some(version) if version.oldest_reader > FORMAT => Err(StateError::Newer(path)),
        Some(version) if version.format < FORMAT => Err(StateError::Older(path)),
        Some(version) => Ok(version.format == FORMAT),
        // Corrupt: no container is running, so continue in the current format.
        None => Ok(false),
    }
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> StateError {
    let path = path.to_path_buf();
    move |source| StateError::Io { path, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sandbox(id: &str, ready: bool) -> SandboxRecord {
        SandboxRecord { id: id.to_owned(), ready, ..Default::default() }
    }

    #[test]
    fn latest_record_per_id_is_persisted() {
        let dir = tempfile::tempdir().unwrap();
        let records = Records::open(dir.path()).unwrap();
        records.put_sandbox(&sandbox("a", true)).unwrap();
        records.put_sandbox(&sandbox("b", true)).unwrap();
        let container = ContainerRecord { id: "a".to_owned(), exit_code: 7, ..Default::default() };
        records.put_container(&container).unwrap();
        records.put_sandbox(&sandbox("a", false)).unwrap();
        records.remove_sandbox("b");
        assert!(matches!(Records::open(dir.path()), Err(StateError::Locked(_))));
        drop(records);
        let records = Records::open(dir.path()).unwrap();
        assert_eq!(records.take_sandboxes(), [sandbox("a", false)]);
        assert_eq!(records.take_containers(), [container]);
        let file = mount_link_path(&records.files_dir("a"), 1);
        fs::write(&file, "").unwrap();
        records.remove_container("a", 2);
        assert!(!file.exists());
        records.release();
        assert!(Records::open(dir.path()).unwrap().take_containers().is_empty());
    }

    #[test]
    fn patch_preserves_other_fields() {
        let dir = tempfile::tempdir().unwrap();
        let records = Records::open(dir.path()).unwrap();
        let record = |id: &str| ContainerRecord { id: id.to_owned(), ..Default::default() };
        let created = ContainerRecord { image_ref: "image".to_owned(), created_at: 1, ..record("a") };
        records.put_container(&created).unwrap();
        for id in ["a", "unknown"] {
            records.patch_container(&ContainerRecord { started_at: 2, ..record(id) }).unwrap();
        }
        drop(records);
        let started = ContainerRecord { started_at: 2, ..created };
        // The second iteration reads the journal that the first one compacted.
        for _ in 0..2 {
            assert_eq!(Records::open(dir.path()).unwrap().take_containers(), std::slice::from_ref(&started));
        }
    }

    #[test]
    fn ignores_torn_final_record() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(JOURNAL);
        let records = Records::open(dir.path()).unwrap();
        records.put_sandbox(&sandbox("a", true)).unwrap();
        let whole = fs::read(&path).unwrap();
        records.put_sandbox(&sandbox("b", true)).unwrap();
        drop(records);
        let both = fs::read(&path).unwrap();
        for length in whole.len()..both.len() {
            fs::write(&path, &both[..length]).unwrap();
            let records = Records::open(dir.path()).unwrap();
            assert_eq!(records.take_sandboxes(), [sandbox("a", true)], "{length} bytes");
            records.put_sandbox(&sandbox("c", true)).unwrap();
            drop(records);
            assert_eq!(Records::open(dir.path()).unwrap().take_sandboxes().len(), 2);
        }
    }

    #[test]
    fn opens_a_journal_that_cannot_be_compacted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(JOURNAL);
        let records = Records::open(dir.path()).unwrap();
        records.put_sandbox(&sandbox("a", true)).unwrap();
        drop(records);
        fs::write(&path, [fs::read(&path).unwrap(), b"torn".to_vec()].concat()).unwrap();
        // Like a full disk, this prevents writing a replacement.
        fs::create_dir(path.with_extension("tmp")).unwrap();
        Records::open(dir.path()).unwrap().put_sandbox(&sandbox("b", true)).unwrap();
        let found = Records::open(dir.path()).unwrap().take_sandboxes();
        assert_eq!(found, [sandbox("a", true), sandbox("b", true)]);
    }

    #[test]
    fn compaction_bounds_journal_size() {
        let dir = tempfile::tempdir().unwrap();
        let records = Records::open(dir.path()).unwrap();
        let mut record = sandbox("a", true);
        record.runtime_handler = "x".repeat(1 << 20);
        for created_at in 0..20 {
            record.created_at = created_at;
            records.put_sandbox(&record).unwrap();
        }
        assert!(fs::metadata(dir.path().join(JOURNAL)).unwrap().len() <= JOURNAL_BYTES_MAX + (1 << 20) + 100);
        drop(records);
        assert_eq!(Records::open(dir.path()).unwrap().take_sandboxes(), [record]);
    }

    #[test]
    fn does_not_modify_state_of_an_unreadable_format() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("VERSION"), r#"{"format":7,"oldest_reader":7}"#).unwrap();
        assert!(matches!(Records::open(dir.path()), Err(StateError::Newer(_))));
        fs::write(dir.path().join("VERSION"), r#"{"format":1,"oldest_reader":1}"#).unwrap();
        assert!(matches!(Records::open(dir.path()), Err(StateError::Older(_))));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    /// Bytes of a journal of format 3, which later versions must read.
    #[test]
    fn reads_format_3_journal() {
        let journal =
            b"\x04\0\0\0\xce\xf2\x74\xa5\x02\x0a\x01a\x06\0\0\0\x14\x33\x87\xa3\x05\x0a\x01a\x38\x02";
        let found: Vec<_> = replay(journal).0.into_values().collect();
        let record = ContainerRecord::decode(&found[0][..]).unwrap();
        assert_eq!((found.len(), record.id.as_str(), record.started_at), (1, "a", 2));
    }

    #[test]
    fn removes_deep_writable_layers_without_recursion() {
        let dir = tempfile::tempdir().unwrap();
        let records = Records::open(dir.path()).unwrap();
        let next = dir.path().join("next");
        for layer in ["removed", "stale"].map(|id| records.files_dir(id)) {
            fs::create_dir(&layer).unwrap();
            for _ in 0..3000 {
                fs::create_dir(&next).unwrap();
                fs::rename(&layer, next.join("d")).unwrap();
                fs::rename(&next, &layer).unwrap();
            }
        }
        let remove = move || {
            records.remove_container("removed", 0);
            assert!(!records.files_dir("removed").exists());
            records.retain_files(|_| false);
            assert!(!records.files_dir("stale").exists());
        };
        std::thread::Builder::new().stack_size(128 << 10).spawn(remove).unwrap().join().unwrap();
    }
}
