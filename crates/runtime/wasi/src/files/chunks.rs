//! The content of a file in memory. It is stored in chunks, so that growing never holds two copies of it.

use std::collections::TryReserveError;

const CHUNK_BYTES: usize = 64 << 10;

/// All chunks but the last are full.
#[derive(Default)]
pub(super) struct Chunks(Vec<Vec<u8>>);

impl Chunks {
    pub(super) fn len(&self) -> usize {
        self.0.last().map_or(0, |last| (self.0.len() - 1) * CHUNK_BYTES + last.len())
    }

    /// Truncates the content, or extends it with zeros. After an error, it is unchanged.
    pub(super) fn resize(&mut self, size: usize) -> Result<(), TryReserveError> {
        let before = self.len();
        self.resize_chunks(size).or_else(|error| self.resize_chunks(before).and(Err(error)))
    }

    fn resize_chunks(&mut self, size: usize) -> Result<(), TryReserveError> {
        let count = size.div_ceil(CHUNK_BYTES);
        let unchanged = self.0.len().min(count).saturating_sub(1);
        resize_tightly(&mut self.0, count, usize::MAX)?;
        for (index, chunk) in self.0.iter_mut().enumerate().skip(unchanged) {
            resize_tightly(chunk, CHUNK_BYTES.min(size - index * CHUNK_BYTES), CHUNK_BYTES)?;
        }
        Ok(())
    }

    /// Extends the content if needed.
    pub(super) fn write(&mut self, mut data: &[u8], mut offset: usize) -> Result<(), TryReserveError> {
        self.resize(self.len().max(offset + data.len()))?;
        while !data.is_empty() {
            let target = &mut self.0[offset / CHUNK_BYTES][offset % CHUNK_BYTES..];
            let count = target.len().min(data.len());
            target[..count].copy_from_slice(&data[..count]);
            data = &data[count..];
            offset += count;
        }
        Ok(())
    }

    /// Returns how many bytes were read.
    pub(super) fn read(&self, buffer: &mut [u8], offset: usize) -> usize {
        let total = buffer.len().min(self.len().saturating_sub(offset));
        let mut done = 0;
        while done < total {
            let source = &self.0[(offset + done) / CHUNK_BYTES][(offset + done) % CHUNK_BYTES..];
            let count = source.len().min(total - done);
            buffer[done..done + count].copy_from_slice(&source[..count]);
            done += count;
        }
        total
    }
}

/// Keeps at most an eighth of spare capacity, since only the length is charged.
fn resize_tightly<T: Clone + Default>(
    items: &mut Vec<T>,
    length: usize,
    capacity_max: usize,
) -> Result<(), TryReserveError> {
    if length > items.capacity() {
        items.try_reserve_exact(length.max(capacity_max.min(items.len() + items.len() / 8)) - items.len())?;
    }
    items.resize(length, T::default());
    items.shrink_to(length + length / 8);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_allocation_leaves_the_content_unchanged() {
        let mut chunks = Chunks::default();
        chunks.write(b"kept", 0).unwrap();
        assert!(chunks.resize(usize::MAX).is_err() && chunks.write(b"x", usize::MAX - 1).is_err());
        assert_eq!(chunks.0, [b"kept"]);
    }

    #[test]
    fn behaves_like_one_vector_without_a_large_allocation() {
        let mut chunks = Chunks::default();
        let mut expected = Vec::new();
        for (size, offset, length) in
            [(0, 5, 3), (6, CHUNK_BYTES - 1, 2), (CHUNK_BYTES, 200_000, 140_000), (70_000, 9, 0), (0, 0, 0)]
        {
            chunks.resize(size).unwrap();
            chunks.write(&vec![7; length], offset).unwrap();
            expected.resize(size, 0);
            expected.resize(size.max(offset + length), 0);
            expected[offset..offset + length].fill(7);
            let mut buffer = vec![1; 400_000];
            let count = chunks.read(&mut buffer, 3);
            assert!(
                buffer[..count] == *expected.get(3..).unwrap_or_default() && chunks.len() == expected.len()
            );
            assert!(chunks.0.iter().all(|chunk| chunk.capacity() <= CHUNK_BYTES));
        }
    }
}
