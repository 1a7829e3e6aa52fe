//! An allocation bitmap over a fixed range of ports.

/// Which of `len` numbers are taken.
#[derive(Debug, Clone)]
pub(super) struct Bitmap {
    words: Vec<u64>,
    len: usize,
}

impl Bitmap {
    /// Creates a bitmap with all numbers free.
    pub(super) fn new(len: usize) -> Self {
        Self { words: vec![0; len.div_ceil(64)], len }
    }

    /// How many numbers there are.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Whether `index` is allocated.
    pub(super) fn is_taken(&self, index: usize) -> bool {
        self.words.get(index / 64).is_some_and(|word| word & (1 << (index % 64)) != 0)
    }

    /// Allocates `index`; `false` if it is already allocated or out of range.
    pub(super) fn take(&mut self, index: usize) -> bool {
        if index >= self.len || self.is_taken(index) {
            return false;
        }
        self.words[index / 64] |= 1 << (index % 64);
        true
    }

    /// Frees `index`.
    pub(super) fn release(&mut self, index: usize) {
        if let Some(word) = self.words.get_mut(index / 64) {
            *word &= !(1 << (index % 64));
        }
    }

    /// Takes the first free number at or after `start`, wrapping around within `from..len`
    /// and then looking below `from`; `None` when all are taken.
    pub(super) fn take_any(&mut self, from: usize, start: usize) -> Option<usize> {
        let start = start.clamp(from.min(self.len), self.len);
        let free = self
            .free_in(start, self.len)
            .or_else(|| self.free_in(from.min(self.len), start))
            .or_else(|| self.free_in(0, from.min(self.len)))?;
        self.take(free).then_some(free)
    }

    fn free_in(&self, from: usize, to: usize) -> Option<usize> {
        let mut index = from;
        while index < to {
            // Whole words that are full are skipped at once.
            if index.is_multiple_of(64) && self.words.get(index / 64) == Some(&u64::MAX) {
                index += 64;
            } else if self.is_taken(index) {
                index += 1;
            } else {
                return Some(index);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocates_and_releases_unique_numbers() {
        let mut bits = Bitmap::new(70);
        assert!(bits.take(69) && !bits.take(69) && !bits.take(70));
        bits.release(69);
        assert!(bits.take(69));
    }

    #[test]
    fn allocates_entire_range_upper_band_first() {
        let mut bits = Bitmap::new(130);
        let order: Vec<usize> = std::iter::from_fn(|| bits.take_any(16, 100)).collect();
        assert_eq!(order.len(), 130);
        assert_eq!((order[0], order[30], order[129]), (100, 16, 15));
        assert_eq!(bits.take_any(16, 0), None);
    }
}
