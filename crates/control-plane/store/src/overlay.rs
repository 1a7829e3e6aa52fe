//! A storage backend that reads a file and keeps all changes in memory, so that a store can be recovered without
//! modifying it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use parking_lot::RwLock;

use crate::backend::StorageBackend;

/// The unit of copying: one of redb's pages.
const BLOCK_BYTES: u64 = 4096;

/// A copy-on-write view of a file.
pub(crate) struct Overlay(RwLock<State>);

struct State {
    file: File,
    /// The part of the file that was never truncated. Unwritten bytes beyond it read as zeros.
    file_len: u64,
    len: u64,
    /// Modified blocks, by offset.
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl Overlay {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let len = file.metadata()?.len();
        Ok(Self(RwLock::new(State { file, file_len: len, len, blocks: BTreeMap::new() })))
    }
}

impl State {
    fn read_file(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let in_file = self.file_len.saturating_sub(offset).min(out.len() as u64) as usize;
        out[in_file..].fill(0);
        self.file.read_exact_at(&mut out[..in_file], offset)
    }
}

/// Splits an access by block. Yields the block's offset, the range in the block, and the range in the caller's
/// buffer.
fn parts(start: u64, len: usize) -> impl Iterator<Item = (u64, Range<usize>, Range<usize>)> {
    let end = start + len as u64;
    (start / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES)).map(move |block| {
        let base = block * BLOCK_BYTES;
        let from = start.max(base);
        let to = end.min(base + BLOCK_BYTES);
        let relative = |origin: u64| (from - origin) as usize..(to - origin) as usize;
        (base, relative(base), relative(start))
    })
}

impl StorageBackend for Overlay {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.read().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let state = self.0.read();
        if offset.saturating_add(out.len() as u64) > state.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        state.read_file(offset, out)?;
        for (base, within, part) in parts(offset, out.len()) {
            if let Some(block) = state.blocks.get(&base) {
                out[part].copy_from_slice(&block[within]);
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.0.write();
        state.blocks.split_off(&len);
        if let Some(last) = state.blocks.get_mut(&(len - len % BLOCK_BYTES)) {
            last[(len % BLOCK_BYTES) as usize..].fill(0);
        }
        state.len = len;
        state.file_len = state.file_len.min(len);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut state = self.0.write();
        for (base, within, part) in parts(offset, data.len()) {
            let mut block = state.blocks.remove(&base).unwrap_or_default();
            if block.is_empty() {
                block.resize(BLOCK_BYTES as usize, 0);
                state.read_file(base, &mut block)?;
            }
            block[within].copy_from_slice(&data[part]);
            state.blocks.insert(base, block);
        }
        state.len = state.len.max(offset + data.len() as u64);
        Ok(())
    }
}

impl std::fmt::Debug for Overlay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Overlay").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behaves_like_a_file_without_modifying_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let original: Vec<u8> = (0..10_000).map(|n| n as u8 | 1).collect();
        std::fs::write(&file, &original).unwrap();
        let overlay = Overlay::open(file.path()).unwrap();
        let mut model = original.clone();
        for (len, offset) in [(10_000, 4_090), (4_100, 0), (20_000, 12_000)] {
            overlay.set_len(len as u64).unwrap();
            overlay.write(offset as u64, &[0xfe; 100]).unwrap();
            model.resize(len, 0);
            model[offset..offset + 100].fill(0xfe);
            let mut read = vec![9; len];
            overlay.read(0, &mut read).unwrap();
            assert_eq!(read, model);
        }
        assert!(overlay.read(19_999, &mut [0; 2]).is_err());
        assert_eq!(std::fs::read(&file).unwrap(), original);
    }
}
