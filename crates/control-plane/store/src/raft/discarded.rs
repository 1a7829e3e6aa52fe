//! Saves and reports the bytes after the last valid record of the log, before they are overwritten.
//!
//! They are either a write that a crash interrupted, or acknowledged writes that are corrupt. Only a person can tell.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use coracle_util::{corruption, durable};

use super::wal::{COMMITTED, ENTRY, FIRST, RECORD_HEAD, RINGS_BEGIN, Ring, Wal};
use crate::fault::Fault;

/// How much of the log is saved, in bytes. Anything beyond that is only discarded.
const SAVED_BYTES_MAX: u64 = 16 << 20;
/// How many saved files are retained. The oldest is deleted.
const FILES_MAX: usize = 5;
/// How many bytes of space that has never been used are checked, in case the start of a record has become zeros.
const UNUSED_BYTES_CHECKED: u64 = 64 << 10;
/// Follows the name of the log in that of a saved file, and precedes a number.
const INFIX: &str = ".discarded-";

/// Saves, reports and erases whatever follows the end of a log that has been replayed and synced. `path` is that of
/// the log, if it is a writable file. `header_head` is the end according to the newest header.
///
/// # Errors
/// If the log cannot be read. A failure to save is only reported, so that a server can start on a full disk.
pub(super) fn discard_tail(wal: &Wal, header_head: u64, path: Option<&Path>) -> Result<(), Fault> {
    let ring = wal.shared.index.read().ring;
    let free_bytes = wal.tail + ring.bytes - wal.head;
    if !has_tail(wal, ring, free_bytes, header_head)? {
        return Ok(());
    }

    let mut tail = read(wal, ring, free_bytes.min(SAVED_BYTES_MAX))?;
    tail.truncate(tail.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
    let outcome = match path.map(|path| save(path, &tail)) {
        Some(Ok(copy)) => format!("saved it in {}", copy.display()),
        Some(Err(error)) => format!("failed to save it: {error}"),
        None => "did not save it".to_owned(),
    };
    tracing::error!(
        position = wal.head,
        bytes = tail.len(),
        "discarded the corrupt or incomplete end of the Raft log, and {outcome}"
    );
    if let Some(path) = path {
        corruption::report(
            path,
            "discarding its end, which may hold acknowledged writes; see the server's log for the copy",
        );
    }

    // The next sync makes this durable. Otherwise, the next start only reports the same bytes again.
    tail.fill(0);
    if let Err(fault) = ring.write(wal.backend(), wal.head, &tail) {
        tracing::debug!(%fault, "failed to erase the end of the Raft log");
    }
    Ok(())
}

/// Whether something was written after the last valid record, as opposed to being left from an earlier lap.
fn has_tail(wal: &Wal, ring: Ring, free_bytes: u64, header_head: u64) -> Result<bool, Fault> {
    if wal.head > header_head {
        // A commit has ended here, with a record head of zeros.
        let unused_bytes = if ring.start == RINGS_BEGIN { ring.bytes.saturating_sub(wal.head) } else { 0 };
        let checked_bytes = unused_bytes.clamp(RECORD_HEAD as u64, UNUSED_BYTES_CHECKED).min(free_bytes);
        return Ok(read(wal, ring, checked_bytes)?.iter().any(|byte| *byte != 0));
    }

    // A ring that has just been copied has no such zeros, so only the start of a commit counts.
    let start = read(wal, ring, free_bytes.min(RECORD_HEAD as u64 + 1))?;
    let [a, b, c, d, _, _, _, _, kind] = start[..] else { return Ok(false) };
    let bytes = u64::from(u32::from_le_bytes([a, b, c, d]));
    Ok((1..free_bytes).contains(&bytes) && ((FIRST | ENTRY)..=(FIRST | COMMITTED)).contains(&kind))
}

fn read(wal: &Wal, ring: Ring, bytes: u64) -> Result<Vec<u8>, Fault> {
    let mut content = vec![0; bytes as usize];
    if bytes > 0 {
        ring.read(wal.backend(), wal.head, &mut content)?;
    }
    Ok(content)
}

/// Writes `tail` to a new file next to the log, and returns its path.
fn save(log: &Path, tail: &[u8]) -> io::Result<PathBuf> {
    let directory = durable::parent(log);
    let prefix = format!("{}{INFIX}", log.file_name().unwrap_or_default().display());
    let path_of = |number: u64| directory.join(format!("{prefix}{number}"));

    let mut numbers = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let suffix = name.to_str().and_then(|name| name.strip_prefix(&prefix));
        numbers.extend(suffix.and_then(|suffix| suffix.parse::<u64>().ok()));
    }
    numbers.sort_unstable();

    let copy = path_of(numbers.last().map_or(1, |last| last.saturating_add(1)));
    durable::write(&copy, tail)?;
    for number in numbers.iter().rev().skip(FILES_MAX - 1) {
        // The next save tries again.
        let _ = fs::remove_file(path_of(*number));
    }
    Ok(copy)
}
