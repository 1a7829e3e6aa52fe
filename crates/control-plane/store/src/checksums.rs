//! Checksums of the state file's blocks, which detect corruption that occurs while the file is open.
//!
//! redb stores a checksum for every page, but verifies them only in a scan of the whole file. That scan runs
//! when the file is opened. [`BlockChecksums`] remembers what the scan read and what has been written since,
//! so every later read is verified before redb interprets it. The file format is unaffected, and the table
//! needs 2 MiB of memory per GiB of file.

use parking_lot::Mutex;

/// redb's page size, in bytes. Pages are aligned to it; only the file header is accessed in smaller pieces.
const BLOCK_BYTES: usize = 4_096;

/// The CRC-32 of each block whose contents are known.
#[derive(Debug, Default)]
pub(crate) struct BlockChecksums(Mutex<Vec<Option<u32>>>);

/// A block does not contain what was last read from it or written to it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("checksum mismatch at offset {offset}")]
pub(crate) struct Mismatch {
    offset: usize,
}

impl BlockChecksums {
    /// Verifies data that was read at `offset`, and remembers blocks that are read for the first time.
    pub(crate) fn verify(&self, offset: u64, data: &[u8]) -> Result<(), Mismatch> {
        for (block, sum) in checksums(offset, data) {
            if *slot(&mut self.0.lock(), block).get_or_insert(sum) != sum {
                return Err(Mismatch { offset: block * BLOCK_BYTES });
            }
        }
        Ok(())
    }

    /// Remembers data that is written at `offset`. Partially overwritten blocks become unknown.
    pub(crate) fn record(&self, offset: u64, data: &[u8]) {
        let start = offset as usize;
        let touched = start / BLOCK_BYTES..(start + data.len()).div_ceil(BLOCK_BYTES);
        self.0.lock().iter_mut().take(touched.end).skip(touched.start).for_each(|sum| *sum = None);
        for (block, sum) in checksums(offset, data) {
            *slot(&mut self.0.lock(), block) = Some(sum);
        }
    }

    /// Forgets the blocks beyond the file's new length.
    pub(crate) fn truncate(&self, length: u64) {
        self.0.lock().truncate(length as usize / BLOCK_BYTES);
    }
}

/// The number and checksum of each block that `data` covers completely. The file header is excluded.
fn checksums(offset: u64, data: &[u8]) -> impl Iterator<Item = (usize, u32)> {
    let first = (offset as usize).div_ceil(BLOCK_BYTES).max(1);
    let aligned = data.get(first * BLOCK_BYTES - offset as usize..).unwrap_or_default();
    (first..).zip(aligned.as_chunks::<BLOCK_BYTES>().0.iter().map(|block| crc32fast::hash(block)))
}

fn slot(sums: &mut Vec<Option<u32>>, block: usize) -> &mut Option<u32> {
    if sums.len() <= block {
        sums.resize(block + 1, None);
    }
    &mut sums[block]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_blocks_that_changed() {
        let sums = BlockChecksums::default();
        let ones = [1; 2 * BLOCK_BYTES];
        let twos = [2; BLOCK_BYTES];
        assert_eq!(sums.verify(4_096, &ones), Ok(()));
        assert_eq!(sums.verify(8_192, &twos), Err(Mismatch { offset: 8_192 }));
        sums.record(8_192, &twos);
        assert_eq!(sums.verify(8_192, &twos), Ok(()));
        assert_eq!(sums.verify(4_096, &ones), Err(Mismatch { offset: 8_192 }));
        sums.record(8_200, &[1]);
        assert_eq!(sums.verify(4_096, &ones), Ok(()), "a partial write makes the block unknown");
        sums.truncate(4_096);
        assert_eq!(sums.verify(4_096, &twos), Ok(()));
    }
}
