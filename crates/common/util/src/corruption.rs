//! Reports of corrupt files, and reads that treat a bad block as corruption.
//!
//! The code that owns a file verifies and repairs it, and calls [`report`]. Reports wait in a process-wide queue,
//! because most files are read before a kubelet exists that could record an event.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::sync::Notify;

/// The recovery of a checkpoint, which only a server can rebuild.
pub const NEEDS_SERVER: &str = "connect the node to a server to rebuild it";

/// Maximum queued reports. Further ones are only logged.
const QUEUED_MAX: usize = 64;

static QUEUE: Mutex<Vec<Report>> = Mutex::new(Vec::new());
static HAS_REPORT: Notify = Notify::const_new();

/// A corrupt file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The file or directory.
    pub path: PathBuf,
    /// What was done about it, or what the user must do.
    pub recovery: &'static str,
}

/// Logs that a file is corrupt or lost, and queues a report unless an equal one is waiting.
pub fn report(path: &Path, recovery: &'static str) {
    tracing::warn!(path = %path.display(), "found a corrupt file; {recovery}");

    let report = Report { path: path.to_owned(), recovery };
    let mut queue = QUEUE.lock();
    if queue.len() < QUEUED_MAX && !queue.contains(&report) {
        queue.push(report);
        HAS_REPORT.notify_one();
    }
}

/// Removes all reports from the queue, oldest first, and waits if there are none. Cancel safe.
pub async fn next_reports() -> Vec<Report> {
    loop {
        let reports = std::mem::take(&mut *QUEUE.lock());
        if !reports.is_empty() {
            return reports;
        }
        HAS_REPORT.notified().await;
    }
}

/// Reads a file that the caller can do without. Returns `None` if it is missing or unusable. If `decode` rejects it, it
/// is [reported](report) with `recovery`.
pub fn load<T>(path: &Path, recovery: &'static str, decode: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
    let bytes = match read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "failed to read file; {recovery}");
            return None;
        }
    };

    let decoded = decode(&bytes);
    if decoded.is_none() {
        report(path, recovery);
    }
    decoded
}

/// Reads a file that the caller verifies. A file with a bad block reads as empty, so that it fails verification.
///
/// # Errors
/// Any other error of the file system, including [`io::ErrorKind::NotFound`].
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    match std::fs::read(path) {
        Err(error) if is_bad_block(&error) => Ok(Vec::new()),
        result => result,
    }
}

/// Whether the medium or the file system failed to return the stored data.
#[must_use]
pub fn is_bad_block(error: &io::Error) -> bool {
    match Errno::from_io_error(error) {
        // File systems use `EBADMSG` for a checksum mismatch, and `EUCLEAN` for corrupt metadata.
        Some(Errno::IO | Errno::BADMSG) => true,
        #[cfg(target_os = "linux")]
        Some(Errno::UCLEAN) => true,
        _ => false,
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_a_bad_block_reads_as_empty() {
        // The first page of a process is not mapped, so reading it fails with `EIO`.
        assert_eq!(read(Path::new("/proc/self/mem")).unwrap(), b"");
        assert_eq!(read(Path::new("/")).unwrap_err().kind(), io::ErrorKind::IsADirectory);
        assert_eq!(read(Path::new("/nonexistent")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
