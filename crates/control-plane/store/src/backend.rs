//! The interface to the bytes of a database or of the Raft log.

use std::{fmt::Debug, io};

/// Random-access storage with the semantics of a file. Offsets and lengths are in bytes.
///
/// Every method returns the error that the corresponding file operation would return.
#[expect(clippy::len_without_is_empty, reason = "mirrors `std::fs::Metadata::len`")]
pub trait StorageBackend: Debug + Send + Sync + 'static {
    /// Returns the current length.
    fn len(&self) -> io::Result<u64>;

    /// Fills `out`, and fails if it would extend beyond the end.
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;

    /// Truncates the storage, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Makes all earlier changes durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Writes all of `data`.
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()>;
}
