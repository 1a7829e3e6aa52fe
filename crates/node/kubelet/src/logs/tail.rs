//! Finds the last lines of a file by scanning backwards.

use std::io;

use tokio::fs::File;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, SeekFrom};

use super::LINE_BYTES_MAX;

/// Block size of the backward scan.
const BLOCK_BYTES: u64 = 64 << 10;

/// The offset of the last `lines` lines before `end`. As upstream, a final line without a newline is included
/// but not counted. The scan stops after [`LINE_BYTES_MAX`] per line.
pub(super) async fn tail_offset(file: &mut File, end: u64, lines: u64) -> io::Result<u64> {
    let earliest = end.saturating_sub(lines.saturating_add(1).saturating_mul(LINE_BYTES_MAX));
    let mut at = end;
    let mut newlines = 0;
    let mut block = Vec::new();
    while at > earliest {
        let begin = at.saturating_sub(BLOCK_BYTES);
        file.seek(SeekFrom::Start(begin)).await?;
        block.clear();
        (&mut *file).take(at - begin).read_to_end(&mut block).await?;
        for (index, _) in block.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            // The requested lines start after the newline of the line before them.
            if newlines == lines {
                return Ok(begin + index as u64 + 1);
            }
            newlines += 1;
        }
        at = begin;
    }
    Ok(earliest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lines_are_counted_from_the_end() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("log");
        let text = "a\nbb\nccc\nunfinished";
        std::fs::write(&path, text).unwrap();
        let mut file = File::open(&path).await.unwrap();
        for (lines, start) in [(0, 9), (1, 5), (2, 2), (3, 0), (9, 0), (u64::MAX, 0)] {
            for end in [9, text.len() as u64] {
                assert_eq!(tail_offset(&mut file, end, lines).await.unwrap(), start, "{lines} before {end}");
            }
        }
        let long = "x".repeat(100_000);
        std::fs::write(&path, format!("{long}\n{long}\nlast\n")).unwrap();
        let mut file = File::open(&path).await.unwrap();
        assert_eq!(tail_offset(&mut file, 200_007, 2).await.unwrap(), 100_001);
    }
}
