//! An in-memory storage backend. Like a sparse file, it allocates only the blocks that were written, because
//! redb doubles the length whenever it is full.

use std::io;
use std::ops::Range;

use parking_lot::RwLock;

use crate::backend::StorageBackend;

/// The unit of allocation: one of redb's pages.
const BLOCK_BYTES: usize = 4096;

/// A backend in memory.
#[derive(Default)]
pub(crate) struct SparseMemory(RwLock<Blocks>);

#[derive(Default)]
struct Blocks {
    len: usize,
    /// `None` reads as zeros, and so does everything beyond `len`.
    blocks: Vec<Option<Box<[u8; BLOCK_BYTES]>>>,
}

impl Blocks {
    /// Splits an access by block. Yields the block index, the range in the block, and the range in the
    /// caller's buffer.
    fn parts(
        &self,
        offset: u64,
        len: usize,
    ) -> io::Result<impl Iterator<Item = (usize, Range<usize>, Range<usize>)> + use<>> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let end = start.checked_add(len).filter(|end| *end <= self.len).ok_or(io::ErrorKind::InvalidInput)?;
        Ok((start / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES)).map(move |block| {
            let base = block * BLOCK_BYTES;
            let from = start.max(base);
            let to = end.min(base + BLOCK_BYTES);
            (block, from - base..to - base, from - start..to - start)
        }))
    }
}

impl StorageBackend for SparseMemory {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.read().len as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let all = self.0.read();
        for (block, within, part) in all.parts(offset, out.len())? {
            match &all.blocks[block] {
                Some(bytes) => out[part].copy_from_slice(&bytes[within]),
                None => out[part].fill(0),
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let len = usize::try_from(len).map_err(io::Error::other)?;
        let mut all = self.0.write();
        all.blocks.resize(len.div_ceil(BLOCK_BYTES), None);
        if let Some(Some(last)) = all.blocks.get_mut(len / BLOCK_BYTES) {
            last[len % BLOCK_BYTES..].fill(0);
        }
        all.len = len;
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut all = self.0.write();
        for (block, within, part) in all.parts(offset, data.len())? {
            all.blocks[block].get_or_insert_with(|| Box::new([0; BLOCK_BYTES]))[within]
                .copy_from_slice(&data[part]);
        }
        Ok(())
    }
}

impl std::fmt::Debug for SparseMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SparseMemory").field("len", &self.0.read().len).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behaves_like_a_sparse_file() {
        let memory = SparseMemory::default();
        memory.set_len(1 << 30).unwrap();
        memory.write(4090, &[7; 10]).unwrap();
        assert_eq!(memory.0.read().blocks.iter().flatten().count(), 2);
        memory.set_len(4098).unwrap();
        assert!(memory.read(4090, &mut [0; 10]).is_err() && memory.write(4098, &[1]).is_err());
        memory.set_len(20_000).unwrap();
        let mut read = vec![1; 10_000];
        memory.read(4089, &mut read).unwrap();
        assert_eq!(read[..10], [0, 7, 7, 7, 7, 7, 7, 7, 7, 0]);
        assert!(read[10..].iter().all(|byte| *byte == 0));
    }
}
