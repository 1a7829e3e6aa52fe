//! An append-only buffer that moves from memory to a file once it is large.
//!
//! The file has no name, so nothing remains after a crash. Nothing is synced.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::disk_reserve::Unreserved;

/// The most bytes that a spool holds in memory.
const MEMORY_BYTES_MAX: usize = 256 << 10;

/// A shared handle to the buffer. One task appends, and any number can read meanwhile.
#[derive(Debug, Clone)]
pub struct Spool {
    directory: Arc<Path>,
    content: Arc<Mutex<Content>>,
}

#[derive(Debug)]
enum Content {
    Memory(Vec<u8>),
    File { file: Arc<File>, length: u64 },
}

impl Spool {
    /// An empty spool, whose file will be in `directory`. The directory is created if necessary.
    #[must_use]
    pub fn new(directory: Arc<Path>) -> Self {
        Self { directory, content: Arc::new(Mutex::new(Content::Memory(Vec::new()))) }
    }

    /// The number of bytes that can be read.
    #[must_use]
    pub fn len(&self) -> u64 {
        match &*self.content.lock() {
            Content::Memory(bytes) => bytes.len() as u64,
            Content::File { length, .. } => *length,
        }
    }

    /// Whether nothing has been appended.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the content has moved to a file.
    #[must_use]
    pub fn is_on_disk(&self) -> bool {
        matches!(*self.content.lock(), Content::File { .. })
    }

    /// Adds bytes to the end.
    ///
    /// # Errors
    /// If the file cannot be written, or the disk has only its reserve left. The content is then unchanged.
    pub async fn append(&self, bytes: Bytes) -> io::Result<()> {
        if let Content::Memory(held) = &mut *self.content.lock()
            && held.len() + bytes.len() <= MEMORY_BYTES_MAX
        {
            held.extend_from_slice(&bytes);
            return Ok(());
        }
        let spool = self.clone();
        tokio::task::spawn_blocking(move || spool.append_to_file(&bytes)).await?
    }

    /// Reads `bytes_max` bytes at an offset, or as many as there are.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub async fn read_at(&self, offset: u64, bytes_max: usize) -> io::Result<Bytes> {
        let count = self.len().saturating_sub(offset).min(bytes_max as u64) as usize;
        let file = match &*self.content.lock() {
            _ if count == 0 => return Ok(Bytes::new()),
            Content::Memory(bytes) => return Ok(Bytes::copy_from_slice(&bytes[offset as usize..][..count])),
            Content::File { file, .. } => Arc::clone(file),
        };
        let read = move || {
            let mut bytes = vec![0; count];
            file.read_exact_at(&mut bytes, offset)?;
            Ok(bytes.into())
        };
        tokio::task::spawn_blocking(read).await?
    }

    fn append_to_file(&self, bytes: &[u8]) -> io::Result<()> {
        let offset = self.len();
        let (existing, held) = match &*self.content.lock() {
            Content::Memory(held) => (None, held.clone()),
            Content::File { file, .. } => (Some(Arc::clone(file)), Vec::new()),
        };
        let file = match existing {
            Some(file) => file,
            None => {
                std::fs::create_dir_all(&self.directory)?;
                Arc::new(tempfile::tempfile_in(&self.directory)?)
            }
        };

        Unreserved::of(file.as_fd())?.check((held.len() + bytes.len()) as u64)?;
        file.write_all_at(&held, 0)?;
        file.write_all_at(bytes, offset)?;
        *self.content.lock() = Content::File { file, length: offset + bytes.len() as u64 };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_the_same_from_memory_and_from_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let spool = Spool::new(directory.path().join("spool").into());
        let mut expected = Vec::new();
        for byte in 0..5 {
            let chunk = vec![byte; 100_000];
            expected.extend_from_slice(&chunk);
            spool.append(chunk.into()).await.unwrap();
            assert_eq!(spool.is_on_disk(), expected.len() > MEMORY_BYTES_MAX);
            assert_eq!(spool.read_at(7, usize::MAX).await.unwrap(), expected[7..]);
        }
        assert_eq!(spool.read_at(99_999, 2).await.unwrap(), [0, 1][..]);
        assert!(spool.read_at(u64::MAX, 1).await.unwrap().is_empty());
        assert_eq!(std::fs::read_dir(directory.path().join("spool")).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn a_failed_append_keeps_the_content() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let spool = Spool::new(file.path().into());
        spool.append("kept".into()).await.unwrap();
        spool.append(vec![0; MEMORY_BYTES_MAX].into()).await.unwrap_err();
        assert_eq!(spool.read_at(0, 100).await.unwrap(), "kept");
    }
}
