//! Parses log entries, and decides which unsent logs to give up.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::logger::LogRecord;

/// The minimum size that a retained file is charged, in bytes, which bounds the number of files.
const FILE_BYTES_MIN: u64 = 32 << 10;

/// A deleted log file that is not completely exported.
pub(super) struct Retained<'a, F> {
    pub(super) file: F,
    pub(super) namespace: &'a str,
    pub(super) bytes: u64,
}

/// Given files from oldest to newest, returns those beyond `bytes_max`: the oldest of the largest namespace.
pub(super) fn excess<F>(files: Vec<Retained<'_, F>>, bytes_max: u64) -> Vec<F> {
    // Sparse files can overflow a `u64`.
    let mut namespaces = BTreeMap::<&str, (u128, Vec<(F, u128)>)>::new();
    for Retained { file, namespace, bytes } in files.into_iter().rev() {
        let bytes = u128::from(bytes.max(FILE_BYTES_MIN));
        let (total, files) = namespaces.entry(namespace).or_default();
        *total += bytes;
        files.push((file, bytes));
    }
    let mut lost = Vec::new();
    while namespaces.values().map(|(total, _)| *total).sum::<u128>() > u128::from(bytes_max)
        && let Some((total, files)) = namespaces.values_mut().max_by_key(|(total, _)| *total)
        && let Some((file, bytes)) = files.pop()
    {
        *total -= bytes;
        lost.push(file);
    }
    lost
}

/// Whether the collector will never accept a batch of this many records. The exporters report its status only as text.
pub(super) fn is_rejection(error: &str, records: usize) -> bool {
    error.contains("status code: 400")
        || error.contains("gRPC code: InvalidArgument")
        || (records == 1 && error.contains("status code: 413"))
}

/// Parses `<RFC 3339 time> <stdout|stderr> <F|P> <text>`.
pub(super) fn parse_entry(entry: &[u8]) -> Option<LogRecord> {
    let mut parts = entry.splitn(4, |byte| *byte == b' ');
    let time: Timestamp = std::str::from_utf8(parts.next()?).ok()?.parse().ok()?;
    let stream = parts.next()?;
    let tag = parts.next()?;
    let text = parts.next()?;
    let stream = ["stdout", "stderr"].into_iter().find(|name| name.as_bytes() == stream)?;
    Some(LogRecord::line(time.max(Timestamp::UNIX_EPOCH).into(), stream, text, tag == b"P"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_namespace_loses_its_oldest_files() {
        for (mebibytes, expected) in [(4, vec![]), (3, vec![1]), (2, vec![1, 2])] {
            let files = ["quiet", "noisy", "noisy", "noisy"].into_iter().enumerate();
            let files = files.map(|(file, namespace)| Retained { file, namespace, bytes: 1 << 20 });
            assert_eq!(excess(files.collect(), mebibytes << 20), expected);
        }
    }
}
