//! The log files that are being exported, and how much of each the collector has accepted.
//!
//! | file | content |
//! |---|---|
//! | `<number>.log` | a hard link to a log file, which outlasts its rotation and its pod without copying it |
//! | `<number>.json` | the container, and the offset |
//!
//! A compromised worker controls the content and size of its logs. All functions block.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File, Metadata};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use coracle_util::durable;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::plan::{Retained, excess, parse_entry};
use crate::logger::LogRecord;

/// How much of a file one request carries, in bytes. Invalid UTF-8 can triple that. A longer entry is skipped.
const READ_BYTES_MAX: u64 = 256 << 10;

/// A container, and the path of its current log file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) path: PathBuf,
    pub(crate) service: String,
    pub(crate) namespace: String,
    pub(crate) pod: String,
    pub(crate) pod_uid: String,
    pub(crate) container: String,
    pub(crate) restart_count: u32,
}

/// All log files of a node.
#[derive(Debug)]
pub(crate) struct Backlog {
    dir: PathBuf,
    next_number: AtomicU64,
    /// By device and inode.
    files: Mutex<HashMap<(u64, u64), Arc<LogFile>>>,
}

#[derive(Debug)]
pub(super) struct LogFile {
    pub(super) source: Source,
    /// Orders the files by age, whatever the clock does.
    number: u64,
    link: PathBuf,
    /// Replaces the link if that could not be created, as on another file system or a full disk.
    handle: Option<File>,
    offset: AtomicU64,
    saved_offset: AtomicU64,
}

#[derive(Serialize, Deserialize)]
struct Checkpoint {
    source: Source,
    offset: u64,
}

impl Backlog {
    /// Loads the files of earlier runs. Failures are only logged, since pods must start regardless.
    pub(crate) fn open(dir: &Path) -> Self {
        let backlog = Self { dir: dir.to_owned(), next_number: AtomicU64::new(0), files: Mutex::default() };
        warn_on_error(dir, backlog.load());
        backlog
    }

    fn load(&self) -> io::Result<()> {
        durable::create_dir_all(&self.dir)?;
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            let Some(number) = path.file_stem().and_then(|stem| stem.to_str()?.parse::<u64>().ok()) else {
                continue;
            };
            self.next_number.fetch_max(number.saturating_add(1), Relaxed);
            let loaded = self.load_file(number);
            // A power cut can leave half of a pair.
            let is_corrupt = |error: &io::Error| {
                matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
                )
            };
            if loaded.as_ref().is_err_and(is_corrupt) {
                warn_on_error(&path, fs::remove_file(&path));
            }
            warn_on_error(&path, loaded);
        }
        Ok(())
    }

    fn load_file(&self, number: u64) -> io::Result<()> {
        let link = self.dir.join(format!("{number}.log"));
        let Checkpoint { source, offset } = serde_json::from_slice(&fs::read(link.with_extension("json"))?)?;
        let metadata = fs::metadata(&link)?;
        // Logs are not synced, so a power cut can shorten them.
        let saved_offset = offset.into();
        let offset = offset.min(metadata.len()).into();
        let file = LogFile { source, number, link, handle: None, offset, saved_offset };
        self.files.lock().insert(inode(&metadata), Arc::new(file));
        Ok(())
    }

    /// Adds the file that is now at a source's path, unless it is known or missing.
    pub(crate) fn add(&self, source: &Source) -> io::Result<()> {
        let mut files = self.files.lock();
        match fs::metadata(&source.path) {
            Ok(metadata) if !files.contains_key(&inode(&metadata)) => {}
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => return Ok(()),
        }
        let number = self.next_number.fetch_add(1, Relaxed);
        let link = self.dir.join(format!("{number}.log"));
        let checkpoint = link.with_extension("json");
        let (offset, saved_offset) = Default::default();
        let mut file = LogFile { source: source.clone(), number, link, handle: None, offset, saved_offset };
        let linked = fs::write(&checkpoint, file.checkpoint(0)?)
            .and_then(|()| fs::hard_link(&source.path, &file.link));
        if let Err(error) = linked {
            tracing::warn!(path = %source.path.display(), %error, "failed to link container log; its export will not resume after a restart");
            file.handle = Some(File::open(&source.path)?);
        }
        durable::sync_later([checkpoint, self.dir.clone()]);
        files.insert(inode(&file.metadata()?), Arc::new(file));
        Ok(())
    }

    /// Finds the successors of rotated files, and releases deleted files that are exported or exceed `bytes_max`.
    /// Returns the number of files that were released before their export.
    pub(super) fn scan(&self, bytes_max: u64) -> usize {
        let files = self.oldest_first();
        let mut retained = Vec::new();
        for file in &files {
            let metadata = file.metadata();
            warn_on_error(&file.source.path, self.add(&file.source));
            match metadata {
                Ok(metadata) if !file.is_deleted(&metadata) => {}
                Ok(metadata) if file.offset.load(Relaxed) >= metadata.len() => self.remove(file),
                Ok(metadata) => {
                    retained.push(Retained { file, namespace: &file.source.namespace, bytes: metadata.len() })
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => self.remove(file),
                Err(error) => warn_on_error(&file.link, Err(error)),
            }
        }
        let lost = excess(retained, bytes_max);
        for file in &lost {
            tracing::warn!(path = %file.source.path.display(), "discarding a log file that was not exported, because the backlog is full");
            self.remove(file);
        }
        lost.len()
    }

    /// Persists the offsets that have changed.
    pub(super) fn save(&self) {
        for file in self.oldest_first() {
            let path = file.link.with_extension("json");
            let offset = file.offset.load(Relaxed);
            if file.handle.is_none() && file.saved_offset.load(Relaxed) != offset {
                let saved = file.checkpoint(offset).and_then(|bytes| durable::write(&path, bytes));
                warn_on_error(&path, saved.map(|()| file.saved_offset.store(offset, Relaxed)));
            }
        }
    }

    /// The files with unsent content for each container, oldest first.
    pub(super) fn pending(&self) -> Vec<Vec<Arc<LogFile>>> {
        let mut containers = BTreeMap::<_, Vec<_>>::new();
        for file in self.oldest_first() {
            if file.metadata().is_ok_and(|metadata| metadata.len() > file.offset.load(Relaxed)) {
                containers
                    .entry((file.source.pod_uid.clone(), file.source.container.clone()))
                    .or_default()
                    .push(file);
            }
        }
        containers.into_values().collect()
    }

    fn oldest_first(&self) -> Vec<Arc<LogFile>> {
        let mut files: Vec<_> = self.files.lock().values().cloned().collect();
        files.sort_by_key(|file| file.number);
        files
    }

    fn remove(&self, file: &LogFile) {
        self.files.lock().retain(|_, other| other.number != file.number);
        for extension in ["log", "json"] {
            // The next start handles leftovers.
            let _ = fs::remove_file(file.link.with_extension(extension));
        }
    }
}

/// Consecutive entries of a file.
pub(super) struct Chunk {
    pub(super) records: Vec<LogRecord>,
    /// The offset after the last entry.
    pub(super) end: u64,
    /// Whether a limit ended it, so that more entries may be waiting.
    pub(super) is_full: bool,
}

impl LogFile {
    /// Reads the entries after the offset, and skips malformed ones.
    pub(super) fn read(&self, records_max: usize) -> io::Result<Chunk> {
        let mut file = self.handle.as_ref().map_or_else(|| File::open(&self.link), File::try_clone)?;
        let is_deleted = self.is_deleted(&file.metadata()?);
        let start = file.seek(SeekFrom::Start(self.offset.load(Relaxed)))?;
        let mut reader = BufReader::new(file).take(READ_BYTES_MAX);
        let mut records = Vec::new();
        let mut end = start;
        while records.len() < records_max {
            let mut line = Vec::new();
            let bytes = reader.read_until(b'\n', &mut line)? as u64;
            let Some(entry) = line.strip_suffix(b"\n") else {
                // Otherwise, a later read finds the rest of the entry.
                if bytes == READ_BYTES_MAX || (is_deleted && reader.limit() > 0) {
                    end += bytes;
                }
                break;
            };
            records.extend(parse_entry(entry));
            end += bytes;
        }
        Ok(Chunk { is_full: records.len() == records_max || reader.limit() == 0, records, end })
    }

    /// Records that the entries before `end` need not be sent again.
    pub(super) fn acknowledge(&self, end: u64) {
        self.offset.store(end, Relaxed);
    }

    fn metadata(&self) -> io::Result<Metadata> {
        self.handle.as_ref().map_or_else(|| fs::metadata(&self.link), File::metadata)
    }

    /// Whether only the backlog retains the file.
    fn is_deleted(&self, metadata: &Metadata) -> bool {
        metadata.nlink() <= u64::from(self.handle.is_none())
    }

    fn checkpoint(&self, offset: u64) -> io::Result<Vec<u8>> {
        Ok(serde_json::to_vec(&Checkpoint { source: self.source.clone(), offset })?)
    }
}

fn inode(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

fn warn_on_error(path: &Path, result: io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!(path = %path.display(), %error, "failed to track exported logs");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_resumes_after_rotation_deletion_and_restart() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("export");
        let path = root.path().join("0.log");
        let entry = |text: &str| format!("2026-01-02T03:04:05Z stdout F {text}\n");
        let export = |backlog: &Backlog, count| {
            let file = backlog.pending().remove(0).remove(0);
            let chunk = file.read(count).unwrap();
            file.acknowledge(chunk.end);
            chunk.records.into_iter().map(|record| record.body.unwrap().to_string()).collect::<String>()
        };
        fs::write(&path, entry("a") + "malformed\n" + &entry("b") + "cut off").unwrap();
        let backlog = Backlog::open(&dir);
        backlog.add(&crate::tests::POD.to_source(&path)).unwrap();
        assert_eq!(export(&backlog, 1), "a");
        backlog.save();
        fs::remove_file(&path).unwrap();
        fs::write(&path, entry("c")).unwrap();
        assert_eq!(backlog.scan(u64::MAX), 0);
        fs::remove_file(&path).unwrap();

        let backlog = Backlog::open(&dir);
        assert_eq!([export(&backlog, 9), export(&backlog, 9)], ["b", "c"]);
        assert_eq!(backlog.scan(0), 0);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    }
}
