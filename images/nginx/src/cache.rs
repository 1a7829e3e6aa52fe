//! Caches what is expensive to compute from a file: its content hash and its compressed form.

use std::collections::HashMap;
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _};
use std::rc::Rc;

use flate2::Compression;
use flate2::read::GzEncoder;

/// Maximum cached hashes. Beyond that, all are discarded.
const HASHES_MAX: usize = 1 << 16;
/// Maximum size of a hashed file in bytes, since hashing blocks other requests. Larger files, which exceed the default
/// upload limit, are identified by their modification time.
const HASHED_BYTES_MAX: u64 = 256 << 20;
/// Bytes of compressed content, beyond which it is discarded. While all of it is being sent, nothing is compressed.
const COMPRESSED_BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub struct Cache {
    /// By the hash of a file's path, size and modification time.
    hashes: HashMap<u64, u64>,
    /// By content hash.
    compressed: HashMap<u64, Rc<[u8]>>,
}

impl Cache {
    /// Hashes the content, because the modification time of an image's file does not identify its version.
    pub fn hash(&mut self, path: &str, mut file: &File) -> io::Result<u64> {
        let metadata = file.metadata()?;
        let mut hasher = DefaultHasher::new();
        (path, metadata.len(), metadata.modified().ok()).hash(&mut hasher);
        let version = hasher.finish();
        if metadata.len() > HASHED_BYTES_MAX {
            return Ok(version);
        }
        if let Some(hash) = self.hashes.get(&version) {
            return Ok(*hash);
        }
        let mut hasher = DefaultHasher::new();
        let mut reader = BufReader::with_capacity(64 << 10, file);
        while !reader.fill_buf()?.is_empty() {
            hasher.write(reader.buffer());
            reader.consume(reader.buffer().len());
        }
        file.rewind()?;
        if self.hashes.len() == HASHES_MAX {
            self.hashes.clear();
        }
        self.hashes.insert(version, hasher.finish());
        Ok(hasher.finish())
    }

    /// Returns the file in gzip format, or `None` without reading it if the cache is full.
    pub fn compress(&mut self, hash: u64, file: &File) -> io::Result<Option<Rc<[u8]>>> {
        if let Some(content) = self.compressed.get(&hash) {
            return Ok(Some(content.clone()));
        }
        if self.is_full() {
            self.compressed.retain(|_, content| Rc::strong_count(content) > 1);
        }
        if self.is_full() {
            return Ok(None);
        }
        let mut content = Vec::new();
        GzEncoder::new(file, Compression::new(4)).read_to_end(&mut content)?;
        Ok(Some(self.compressed.entry(hash).or_insert(content.into()).clone()))
    }

    fn is_full(&self) -> bool {
        self.compressed.values().map(|content| content.len()).sum::<usize>() >= COMPRESSED_BYTES_MAX
    }
}
