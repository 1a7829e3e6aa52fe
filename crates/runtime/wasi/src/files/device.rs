//! The standard devices in every container's `/dev`. A pod's mounts override them.

use rand::Rng as _;
use wasmtime_wasi::p2::bindings::filesystem::types::{DescriptorStat, DescriptorType, ErrorCode};

use super::node::{FileId, Result, stat};

/// The device number reported for these, distinct from those of trees and of host file systems.
const FILE_SYSTEM: u64 = u64::MAX;

/// The devices by path.
pub(super) const ALL: [(&str, Device); 7] = [
    ("/dev/null", Device::Null),
    ("/dev/zero", Device::Zero),
    ("/dev/random", Device::Random),
    ("/dev/urandom", Device::Random),
    ("/dev/stdin", Device::Standard(StandardStream::Input)),
    ("/dev/stdout", Device::Standard(StandardStream::Output)),
    ("/dev/stderr", Device::Standard(StandardStream::Error)),
];

/// A device that the runtime emulates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Device {
    /// `/dev/null`.
    Null,
    /// `/dev/zero`.
    Zero,
    /// A source of random bytes.
    Random,
    /// A standard stream of the opening process. I/O goes through that stream, not through the file.
    Standard(StandardStream),
}

/// One of the standard streams of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StandardStream {
    /// Standard input.
    Input,
    /// Standard output.
    Output,
    /// Standard error.
    Error,
}

impl Device {
    pub(super) fn read(self, buffer: &mut [u8]) -> Result<usize> {
        match self {
            Self::Null => return Ok(0),
            Self::Zero => buffer.fill(0),
            Self::Random => rand::rng().fill_bytes(buffer),
            Self::Standard(_) => return Err(ErrorCode::Unsupported),
        }
        Ok(buffer.len())
    }

    /// Discards the data. Unsupported for the standard streams.
    pub(super) fn write(self) -> Result<()> {
        if matches!(self, Self::Standard(_)) { Err(ErrorCode::Unsupported) } else { Ok(()) }
    }

    pub(super) fn stat(self) -> DescriptorStat {
        stat(DescriptorType::CharacterDevice, 1, 0, None)
    }

    pub(super) fn identity(self) -> FileId {
        let number = ALL.iter().position(|(_, device)| *device == self);
        (FILE_SYSTEM, number.unwrap_or_default() as u64)
    }
}
