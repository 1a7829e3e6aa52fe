//! A guest's linear memory during one call, with every access checked.
//!
//! An out-of-bounds pointer traps, as the WASI 0.1 specification requires.

use super::abi::Errno;
use super::{Failure, Result};

/// Maximum buffers per vectored read or write (POSIX `IOV_MAX`). More are rejected as invalid.
const BUFFERS_MAX: u32 = 1024;

/// The bytes of a memory.
pub(super) struct Memory<'a>(pub(super) &'a mut [u8]);

/// An `iovec`: the address and length of a guest buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Buffer {
    pub(super) ptr: u32,
    pub(super) length: u32,
}

fn out_of_bounds(ptr: u32, length: u64) -> Failure {
    Failure::Trap(wasmtime::Error::msg(format!(
        "out-of-bounds memory access in system call: {length} bytes at address {ptr:#x}"
    )))
}

impl Memory<'_> {
    pub(super) fn get(&self, ptr: u32, length: u32) -> Result<&[u8]> {
        let start = ptr as usize;
        self.0
            .get(start..start.saturating_add(length as usize))
            .ok_or_else(|| out_of_bounds(ptr, length.into()))
    }

    pub(super) fn get_mut(&mut self, ptr: u32, length: u32) -> Result<&mut [u8]> {
        let start = ptr as usize;
        self.0
            .get_mut(start..start.saturating_add(length as usize))
            .ok_or_else(|| out_of_bounds(ptr, length.into()))
    }

    pub(super) fn write(&mut self, ptr: u32, bytes: &[u8]) -> Result<()> {
        let length = u32::try_from(bytes.len()).map_err(|_| out_of_bounds(ptr, bytes.len() as u64))?;
        self.get_mut(ptr, length)?.copy_from_slice(bytes);
        Ok(())
    }

    pub(super) fn write_u32(&mut self, ptr: u32, value: u32) -> Result<()> {
        self.write(ptr, &value.to_le_bytes())
    }

    pub(super) fn write_u64(&mut self, ptr: u32, value: u64) -> Result<()> {
        self.write(ptr, &value.to_le_bytes())
    }

    /// Reads a UTF-8 string of at most `bytes_max` bytes.
    pub(super) fn read_string(&self, ptr: u32, length: u32, bytes_max: usize) -> Result<String> {
        let bytes = self.get(ptr, length)?;
        if bytes.len() > bytes_max {
            return Err(Errno::Nametoolong.into());
        }
        std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| Errno::Ilseq.into())
    }

    /// Reads an `iovec` array, skipping empty buffers.
    pub(super) fn buffers(&self, ptr: u32, count: u32) -> Result<Vec<Buffer>> {
        if count > BUFFERS_MAX {
            return Err(Errno::Inval.into());
        }
        let list = self.get(ptr, count * 8)?;
        let number = |bytes: &[u8]| u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
        let all = list
            .as_chunks::<8>()
            .0
            .iter()
            .map(|pair| Buffer { ptr: number(pair), length: number(&pair[4..]) });
        Ok(all.filter(|buffer| buffer.length > 0).collect())
    }

    /// Returns the first non-empty buffer of an `iovec` array, which suffices for a read; else an empty one.
    pub(super) fn first_buffer(&self, ptr: u32, count: u32) -> Result<Buffer> {
        Ok(self.buffers(ptr, count)?.first().copied().unwrap_or(Buffer { ptr: 0, length: 0 }))
    }

    /// Concatenates the contents of `buffers`, up to `bytes_max` bytes.
    pub(super) fn gather(&self, buffers: &[Buffer], bytes_max: usize) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        for buffer in buffers {
            let part = self.get(buffer.ptr, buffer.length)?;
            bytes.extend_from_slice(&part[..part.len().min(bytes_max - bytes.len())]);
            if bytes.len() == bytes_max {
                break;
            }
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_out_of_bounds_access() {
        let mut bytes = [0; 32];
        let mut memory = Memory(&mut bytes);
        for (ptr, length) in [(33, 0), (32, 1), (0, 33), (u32::MAX, 1), (u32::MAX, u32::MAX), (1, u32::MAX)] {
            assert!(matches!(memory.get(ptr, length), Err(Failure::Trap(_))), "{ptr} {length}");
            assert!(matches!(memory.get_mut(ptr, length), Err(Failure::Trap(_))), "{ptr} {length}");
        }
        assert!(memory.get(32, 0).is_ok());
        assert!(memory.write_u64(25, 1).is_err());
    }

    #[test]
    fn buffers_are_gathered_up_to_a_limit() {
        let mut bytes = *b"abcdefgh................        ";
        let mut memory = Memory(&mut bytes);
        for (index, (ptr, length)) in [(0_u32, 3_u32), (9, 0), (5, 2)].into_iter().enumerate() {
            memory.write_u32(8 + index as u32 * 8, ptr).unwrap();
            memory.write_u32(12 + index as u32 * 8, length).unwrap();
        }
        let buffers = memory.buffers(8, 3).unwrap();
        assert_eq!(buffers.len(), 2);
        assert_eq!(memory.gather(&buffers, 100).unwrap(), b"abcfg");
        assert_eq!(memory.gather(&buffers, 4).unwrap(), b"abcf");
        assert!(matches!(memory.buffers(0, BUFFERS_MAX + 1), Err(Failure::Errno(Errno::Inval))));
        assert!(matches!(memory.read_string(8, 24, 4), Err(Failure::Errno(Errno::Nametoolong))));
    }
}
