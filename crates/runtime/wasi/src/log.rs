//! A container's log file in the format that kubelets read (KEP "CRI container log format"):
//! `<RFC 3339 time> <stdout|stderr> <F|P> <text>`. `P` marks a partial line: a piece of one longer than
//! `LINE_BYTES_MAX`, or final output without a newline.
//!
//! Writing is synchronous: a line that a guest has written is in the file, whatever
//! happens to the guest next. Records that do not fit into the container's storage quota are dropped.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use coracle_file_quota::Quota;
use parking_lot::Mutex;

/// Longest piece of a line in one record, in bytes.
pub(crate) const LINE_BYTES_MAX: usize = 16 << 10;
/// Largest log file, in bytes. Kubelets rotate much earlier; where none does, the file is
/// renamed to `<name>.1` (replacing the one before) and a new one begun, so that a
/// container's logs take no more than twice this.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// How much a log can hold even if its namespace has no disk space left, so that a container can report that.
const UNCHECKED_BYTES: u64 = 64 << 10;

/// Which of a container's two streams a line came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogStream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// Opens and renames log files. A worker asks its node to do so.
pub trait LogFiles: std::fmt::Debug + Send + Sync {
    /// Opens a file for appending, creating it and its directory if needed.
    fn open(&self, path: &Path) -> io::Result<File>;

    /// Renames a file to `<name>.1`.
    fn rotate(&self, path: &Path) -> io::Result<()>;
}

/// The log files of a process that can access them.
#[derive(Debug)]
pub struct LocalLogFiles;

impl LogFiles for LocalLogFiles {
    fn open(&self, path: &Path) -> io::Result<File> {
        if let Some(dir) = path.parent() {
            std::fs::create_dir_all(dir)?;
        }
        OpenOptions::new().append(true).create(true).mode(0o640).open(path)
    }

    fn rotate(&self, path: &Path) -> io::Result<()> {
        std::fs::rename(path, path.with_added_extension("1"))
    }
}

/// A container's log. Without a path, output is discarded.
#[derive(Debug)]
pub struct ContainerLog {
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    file: Option<LogFile>,
    stdout: Vec<u8>,
    stderr: Vec<u8>,
    bytes_max: u64,
    /// Counts the current file. The kubelet limits those that were rotated.
    quota: Quota,
}

#[derive(Debug)]
struct LogFile {
    files: &'static dyn LogFiles,
    path: PathBuf,
    file: File,
    bytes: u64,
    /// The file was renamed, and there is no new one yet.
    is_rotated: bool,
    /// The last write failed. Only the first failure in a row is logged.
    is_failing: bool,
}

impl ContainerLog {
    /// Opens the file for appending, creating it if needed.
    ///
    /// # Errors
    /// If the file or its directory cannot be created.
    pub fn open(path: Option<&Path>) -> io::Result<Self> {
        Self::open_with(&LocalLogFiles, path, None, &Quota::default())
    }

    /// Like [`Self::open`], through `files`, unless the file is already `opened`. It counts against `quota`.
    pub fn open_with(
        files: &'static dyn LogFiles,
        path: Option<&Path>,
        opened: Option<File>,
        quota: &Quota,
    ) -> io::Result<Self> {
        let open = |path: &Path| match opened {
            Some(file) => LogFile::new(files, path, file),
            None => LogFile::open(files, path),
        };
        let file = path.map(open).transpose()?;
        let inner = Inner {
            file,
            stdout: Vec::new(),
            stderr: Vec::new(),
            bytes_max: FILE_BYTES_MAX,
            quota: quota.child(None),
        };
        Ok(Self { inner: Mutex::new(inner) })
    }

    /// Reopens the log file after rotation.
    ///
    /// # Errors
    /// If the new file cannot be created. Output goes to the old one until it can be.
    pub fn reopen(&self) -> io::Result<()> {
        let mut inner = self.inner.lock();
        if let Some(open) = &mut inner.file {
            open.is_rotated = true;
            open.reopen_if_rotated()?;
        }
        Ok(())
    }

    /// Appends guest output. An incomplete line is buffered.
    pub(crate) fn write(&self, source: LogStream, bytes: &[u8]) {
        let mut inner = self.inner.lock();
        let mut records = Records { bytes: Vec::with_capacity(bytes.len() + 64) };
        inner.split(source, bytes, &mut records);
        inner.append(&records.bytes);
    }

    /// Flushes buffered incomplete lines. With `ends_lines`, later output in the file does not continue them.
    pub(crate) fn flush_partial_lines(&self, ends_lines: bool) {
        let mut inner = self.inner.lock();
        let mut records = Records { bytes: Vec::new() };
        for source in [LogStream::Stdout, LogStream::Stderr] {
            let rest = std::mem::take(inner.partial(source));
            if !rest.is_empty() {
                records.push(source, ends_lines, &rest);
            }
        }
        inner.append(&records.bytes);
    }
}

impl Inner {
    fn partial(&mut self, source: LogStream) -> &mut Vec<u8> {
        match source {
            LogStream::Stdout => &mut self.stdout,
            LogStream::Stderr => &mut self.stderr,
        }
    }

    fn split(&mut self, source: LogStream, mut bytes: &[u8], records: &mut Records) {
        let partial = self.partial(source);
        while !bytes.is_empty() {
            let remaining = LINE_BYTES_MAX - partial.len();
            let piece = &bytes[..remaining.min(bytes.len())];
            match piece.iter().position(|byte| *byte == b'\n') {
                Some(end) => {
                    partial.extend_from_slice(&piece[..end]);
                    records.push(source, true, partial);
                    partial.clear();
                    bytes = &bytes[end + 1..];
                }
                None => {
                    partial.extend_from_slice(piece);
                    bytes = &bytes[piece.len()..];
                    // A full line that ends exactly here is not a partial one.
                    if partial.len() == LINE_BYTES_MAX && bytes.first() != Some(&b'\n') {
                        records.push(source, false, partial);
                        partial.clear();
                    } else if partial.len() == LINE_BYTES_MAX {
                        records.push(source, true, partial);
                        partial.clear();
                        bytes = &bytes[1..];
                    }
                }
            }
        }
    }

    fn append(&mut self, records: &[u8]) {
        let bytes_max = self.bytes_max;
        let Some(open) = self.file.as_mut().filter(|_| !records.is_empty()) else {
            return;
        };
        let was_rotated = open.is_rotated;
        if let Err(error) = open.rotate_if_full(bytes_max).and_then(|()| open.reopen_if_rotated())
            && !was_rotated
        {
            tracing::warn!(path = %open.path.display(), %error, "failed to rotate container log");
        }
        match open.write(records, &self.quota) {
            Ok(()) => open.is_failing = false,
            Err(_) if open.is_failing => {}
            Err(error) => {
                open.is_failing = true;
                tracing::warn!(path = %open.path.display(), %error, "failed to write container log");
            }
        }
    }
}

impl LogFile {
    fn open(files: &'static dyn LogFiles, path: &Path) -> io::Result<Self> {
        Self::new(files, path, files.open(path)?)
    }

    fn new(files: &'static dyn LogFiles, path: &Path, file: File) -> io::Result<Self> {
        let bytes = file.metadata()?.len();
        Ok(Self { files, path: path.to_path_buf(), file, bytes, is_rotated: false, is_failing: false })
    }

    /// Appends the records that fit into `quota`, and fails if that is not all of them.
    fn write(&mut self, records: &[u8], quota: &Quota) -> io::Result<()> {
        // After a rotation, the quota still counts the previous file.
        quota.release(quota.used().saturating_sub(self.bytes));
        if self.bytes + records.len() as u64 > UNCHECKED_BYTES {
            quota.check_disk(self.file.as_fd(), records.len() as u64)?;
        }
        let charged = quota.charge_up_to(records.len() as u64) as usize;
        let fitting = records[..charged].iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        self.file.write_all(&records[..fitting])?;
        self.bytes += fitting as u64;
        if fitting < records.len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Opens a new file if the current one was rotated.
    fn reopen_if_rotated(&mut self) -> io::Result<()> {
        if self.is_rotated {
            *self = Self::open(self.files, &self.path)?;
        }
        Ok(())
    }

    fn rotate_if_full(&mut self, bytes_max: u64) -> io::Result<()> {
        if self.bytes < bytes_max || self.is_rotated {
            return Ok(());
        }
        self.files.rotate(&self.path)?;
        self.is_rotated = true;
        Ok(())
    }
}

/// The records of one write to the file.
struct Records {
    bytes: Vec<u8>,
}

impl Records {
    fn push(&mut self, source: LogStream, full: bool, text: &[u8]) {
        let source = match source {
            LogStream::Stdout => "stdout",
            LogStream::Stderr => "stderr",
        };
        let tag = if full { 'F' } else { 'P' };
        // Writing to a vector cannot fail.
        let _ = write!(self.bytes, "{:.9} {source} {tag} ", jiff::Timestamp::now());
        self.bytes.extend_from_slice(text);
        self.bytes.push(b'\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the file's records without timestamps.
    fn records(path: &Path) -> Vec<String> {
        let text = std::fs::read_to_string(path).unwrap();
        text.lines()
            .map(|line| {
                let (time, rest) = line.split_once(' ').unwrap();
                assert_eq!(time.len(), "2026-01-01T00:00:00.000000000Z".len(), "{time}");
                rest.to_owned()
            })
            .collect()
    }

    #[test]
    fn logs_full_and_partial_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("c/0.log");
        let log = ContainerLog::open(Some(&path)).unwrap();
        log.write(LogStream::Stdout, b"one\ntw");
        log.write(LogStream::Stderr, b"oops\n");
        log.write(LogStream::Stdout, b"o\n\nlast");
        log.flush_partial_lines(false);
        assert_eq!(
            records(&path),
            ["stdout F one", "stderr F oops", "stdout F two", "stdout F ", "stdout P last"]
        );
    }

    #[test]
    fn remembers_a_failed_write_until_one_succeeds() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let log = ContainerLog::open(Some(&path)).unwrap();
        for (file, is_failing) in [(File::open(&path), true), (File::create(&path), false)] {
            log.inner.lock().file.as_mut().unwrap().file = file.unwrap();
            log.write(LogStream::Stdout, b"line\n");
            assert_eq!(log.inner.lock().file.as_ref().unwrap().is_failing, is_failing);
        }
        assert_eq!(records(&path), ["stdout F line"]);
    }

    // Threat model: Writable layer and current log
    #[test]
    fn drops_records_beyond_the_quota_until_the_log_is_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let quota = Quota::default().child(Some(100));
        let log = ContainerLog::open_with(&LocalLogFiles, Some(&path), None, &quota).unwrap();
        log.write(LogStream::Stdout, b"a\nb\nc\n");
        assert_eq!(records(&path), ["stdout F a", "stdout F b"]);
        std::fs::remove_file(&path).unwrap();
        log.reopen().unwrap();
        log.write(LogStream::Stdout, b"d\ne\n");
        assert_eq!(records(&path), ["stdout F d", "stdout F e"]);
    }

    #[test]
    fn splits_long_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let log = ContainerLog::open(Some(&path)).unwrap();
        let mut line = vec![b'x'; 2 * LINE_BYTES_MAX];
        line.push(b'\n');
        log.write(LogStream::Stdout, &line);
        line.insert(0, b'y');
        log.write(LogStream::Stdout, &line);
        let tags: Vec<_> = records(&path).iter().map(|r| (r[7..8].to_owned(), r.len() - 9)).collect();
        let full = LINE_BYTES_MAX;
        let expected = [("P", full), ("F", full), ("P", full), ("P", full), ("F", 1)];
        assert_eq!(tags, expected.map(|(tag, len)| (tag.to_owned(), len)));
    }

    #[test]
    fn continues_after_rename_and_rotates_automatically() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let log = ContainerLog::open(Some(&path)).unwrap();
        log.write(LogStream::Stdout, b"old\n");
        std::fs::rename(&path, dir.path().join("0.log.2026")).unwrap();
        log.reopen().unwrap();
        log.write(LogStream::Stdout, b"new\n");
        assert_eq!(records(&path), ["stdout F new"]);

        log.inner.lock().bytes_max = 10;
        log.write(LogStream::Stdout, b"newer\n");
        assert_eq!(records(&path), ["stdout F newer"]);
        assert_eq!(records(&dir.path().join("0.log.1")), ["stdout F new"]);
    }

    #[test]
    fn recovers_from_failed_reopen() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let older = dir.path().join("0.log.1");
        let log = ContainerLog::open(Some(&path)).unwrap();
        log.inner.lock().bytes_max = 10;
        log.write(LogStream::Stdout, b"one\n");
        // A directory at this path makes reopening fail.
        std::fs::rename(&path, &older).unwrap();
        std::fs::create_dir(&path).unwrap();
        assert!(log.reopen().is_err());
        log.write(LogStream::Stdout, b"two\n");
        assert_eq!(records(&older), ["stdout F one", "stdout F two"]);
        std::fs::remove_dir(&path).unwrap();
        log.write(LogStream::Stdout, b"three\n");
        assert_eq!(records(&path), ["stdout F three"]);
    }

    #[test]
    fn creates_no_file_without_a_log_path() {
        ContainerLog::open(None).unwrap().write(LogStream::Stdout, b"gone\n");
    }
}
