//! Constants and struct layouts of the WASI 0.1 ABI (`typenames.witx` in the WASI repository).

use coracle_pod_network::Error;
use wasmtime_wasi::p2::bindings::clocks::wall_clock::Datetime;
use wasmtime_wasi::p2::bindings::filesystem::types::{DescriptorStat, DescriptorType, ErrorCode};

/// The error codes returned to guests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub(crate) enum Errno {
    Acces = 2,
    Addrinuse = 3,
    Addrnotavail = 4,
    Again = 6,
    Already = 7,
    Badf = 8,
    Busy = 10,
    Connrefused = 14,
    Connreset = 15,
    Deadlk = 16,
    Dquot = 19,
    Exist = 20,
    Fbig = 22,
    Hostunreach = 23,
    Ilseq = 25,
    Inprogress = 26,
    Intr = 27,
    Inval = 28,
    Io = 29,
    Isdir = 31,
    Loop = 32,
    Mlink = 34,
    Msgsize = 35,
    Nametoolong = 37,
    Nodev = 43,
    Noent = 44,
    Noexec = 45,
    Nolck = 46,
    Nomem = 48,
    Nospc = 51,
    Notconn = 53,
    Notdir = 54,
    Notempty = 55,
    Notrecoverable = 56,
    Notsock = 57,
    Notsup = 58,
    Notty = 59,
    Nxio = 60,
    Overflow = 61,
    Perm = 63,
    Pipe = 64,
    Rofs = 69,
    Spipe = 70,
    Timedout = 73,
    Txtbsy = 74,
    Xdev = 75,
}

impl From<&Error> for Errno {
    fn from(error: &Error) -> Self {
        match error {
            Error::ConnectionRefused(_) | Error::DeniedByPolicy(_) => Self::Connrefused,
            Error::TimedOut(_) => Self::Timedout,
            Error::Unreachable { .. } | Error::Detached => Self::Hostunreach,
            Error::AccessDenied { .. } => Self::Acces,
            Error::AddressInUse(_) => Self::Addrinuse,
            Error::AddressNotAvailable(_) => Self::Addrnotavail,
            Error::PortsExhausted(_) | Error::LookupTimedOut(_) => Self::Again,
            Error::Exhausted(_) => Self::Nomem,
            Error::NameNotFound(_) => Self::Noent,
            _ => Self::Io,
        }
    }
}

impl From<ErrorCode> for Errno {
    fn from(code: ErrorCode) -> Self {
        match code {
            ErrorCode::Access => Self::Acces,
            ErrorCode::WouldBlock => Self::Again,
            ErrorCode::Already => Self::Already,
            ErrorCode::BadDescriptor => Self::Badf,
            ErrorCode::Busy => Self::Busy,
            ErrorCode::Deadlock => Self::Deadlk,
            ErrorCode::Quota => Self::Dquot,
            ErrorCode::Exist => Self::Exist,
            ErrorCode::FileTooLarge => Self::Fbig,
            ErrorCode::IllegalByteSequence => Self::Ilseq,
            ErrorCode::InProgress => Self::Inprogress,
            ErrorCode::Interrupted => Self::Intr,
            ErrorCode::Invalid => Self::Inval,
            ErrorCode::Io => Self::Io,
            ErrorCode::IsDirectory => Self::Isdir,
            ErrorCode::Loop => Self::Loop,
            ErrorCode::TooManyLinks => Self::Mlink,
            ErrorCode::MessageSize => Self::Msgsize,
            ErrorCode::NameTooLong => Self::Nametoolong,
            ErrorCode::NoDevice => Self::Nodev,
            ErrorCode::NoEntry => Self::Noent,
            ErrorCode::NoLock => Self::Nolck,
            ErrorCode::InsufficientMemory => Self::Nomem,
            ErrorCode::InsufficientSpace => Self::Nospc,
            ErrorCode::NotDirectory => Self::Notdir,
            ErrorCode::NotEmpty => Self::Notempty,
            ErrorCode::NotRecoverable => Self::Notrecoverable,
            ErrorCode::Unsupported => Self::Notsup,
            ErrorCode::NoTty => Self::Notty,
            ErrorCode::NoSuchDevice => Self::Nxio,
            ErrorCode::Overflow => Self::Overflow,
            ErrorCode::NotPermitted => Self::Perm,
            ErrorCode::Pipe => Self::Pipe,
            ErrorCode::ReadOnly => Self::Rofs,
            ErrorCode::InvalidSeek => Self::Spipe,
            ErrorCode::TextFileBusy => Self::Txtbsy,
            ErrorCode::CrossDevice => Self::Xdev,
        }
    }
}

/// Descriptor rights. Guests use them to request read or write access when opening a file.
pub(super) mod rights {
    pub(in super::super) const FD_DATASYNC: u64 = 1 << 0;
    pub(in super::super) const FD_READ: u64 = 1 << 1;
    pub(in super::super) const FD_SEEK: u64 = 1 << 2;
    pub(in super::super) const FD_FDSTAT_SET_FLAGS: u64 = 1 << 3;
    pub(in super::super) const FD_SYNC: u64 = 1 << 4;
    pub(in super::super) const FD_TELL: u64 = 1 << 5;
    pub(in super::super) const FD_WRITE: u64 = 1 << 6;
    pub(in super::super) const FD_ADVISE: u64 = 1 << 7;
    pub(in super::super) const FD_ALLOCATE: u64 = 1 << 8;
    pub(in super::super) const PATH_CREATE_DIRECTORY: u64 = 1 << 9;
    pub(in super::super) const PATH_CREATE_FILE: u64 = 1 << 10;
    pub(in super::super) const PATH_LINK_SOURCE: u64 = 1 << 11;
    pub(in super::super) const PATH_LINK_TARGET: u64 = 1 << 12;
    pub(in super::super) const PATH_OPEN: u64 = 1 << 13;
    pub(in super::super) const FD_READDIR: u64 = 1 << 14;
    pub(in super::super) const PATH_READLINK: u64 = 1 << 15;
    pub(in super::super) const PATH_RENAME_SOURCE: u64 = 1 << 16;
    pub(in super::super) const PATH_RENAME_TARGET: u64 = 1 << 17;
    pub(in super::super) const PATH_FILESTAT_GET: u64 = 1 << 18;
    pub(in super::super) const PATH_FILESTAT_SET_SIZE: u64 = 1 << 19;
    pub(in super::super) const PATH_FILESTAT_SET_TIMES: u64 = 1 << 20;
    pub(in super::super) const FD_FILESTAT_GET: u64 = 1 << 21;
    pub(in super::super) const FD_FILESTAT_SET_SIZE: u64 = 1 << 22;
    pub(in super::super) const FD_FILESTAT_SET_TIMES: u64 = 1 << 23;
    pub(in super::super) const PATH_SYMLINK: u64 = 1 << 24;
    pub(in super::super) const PATH_REMOVE_DIRECTORY: u64 = 1 << 25;
    pub(in super::super) const PATH_UNLINK_FILE: u64 = 1 << 26;
    pub(in super::super) const POLL_FD_READWRITE: u64 = 1 << 27;
    pub(in super::super) const SOCK_SHUTDOWN: u64 = 1 << 28;
    pub(in super::super) const SOCK_ACCEPT: u64 = 1 << 29;
    /// All rights.
    pub(in super::super) const ALL: u64 = (1 << 30) - 1;
}

pub(super) mod fdflags {
    pub(in super::super) const APPEND: u16 = 1 << 0;
    pub(in super::super) const DSYNC: u16 = 1 << 1;
    pub(in super::super) const NONBLOCK: u16 = 1 << 2;
    pub(in super::super) const RSYNC: u16 = 1 << 3;
    pub(in super::super) const SYNC: u16 = 1 << 4;
    pub(in super::super) const ALL: u16 = (1 << 5) - 1;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Filetype {
    Unknown = 0,
    BlockDevice = 1,
    CharacterDevice = 2,
    Directory = 3,
    RegularFile = 4,
    SocketDgram = 5,
    SocketStream = 6,
    SymbolicLink = 7,
}

impl From<DescriptorType> for Filetype {
    fn from(kind: DescriptorType) -> Self {
        match kind {
            DescriptorType::RegularFile => Self::RegularFile,
            DescriptorType::Directory => Self::Directory,
            DescriptorType::BlockDevice => Self::BlockDevice,
            DescriptorType::CharacterDevice => Self::CharacterDevice,
            DescriptorType::SymbolicLink => Self::SymbolicLink,
            DescriptorType::Socket => Self::SocketStream,
            DescriptorType::Fifo | DescriptorType::Unknown => Self::Unknown,
        }
    }
}

impl Filetype {
    /// The file type of a standard stream.
    pub(super) fn of_stream(is_terminal: bool) -> Self {
        if is_terminal { Self::CharacterDevice } else { Self::Unknown }
    }
}

/// `fdstat`, 24 bytes.
pub(super) struct Fdstat {
    pub(super) filetype: Filetype,
    pub(super) flags: u16,
    pub(super) rights: u64,
    /// Rights of descriptors opened through this one.
    pub(super) inheriting: u64,
}

impl Fdstat {
    pub(super) fn to_bytes(&self) -> [u8; 24] {
        let mut bytes = [0; 24];
        bytes[0] = self.filetype as u8;
        bytes[2..4].copy_from_slice(&self.flags.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.rights.to_le_bytes());
        bytes[16..].copy_from_slice(&self.inheriting.to_le_bytes());
        bytes
    }
}

/// Bytes of a directory entry before its name.
pub(super) const DIRENT_BYTES: usize = 24;

/// Encodes a `dirent`: the next entry's cookie, inode number, name length and file type.
pub(super) fn dirent(next: u64, inode: u64, name_bytes: u32, filetype: Filetype) -> [u8; DIRENT_BYTES] {
    let mut bytes = [0; DIRENT_BYTES];
    bytes[..8].copy_from_slice(&next.to_le_bytes());
    bytes[8..16].copy_from_slice(&inode.to_le_bytes());
    bytes[16..20].copy_from_slice(&name_bytes.to_le_bytes());
    bytes[20] = filetype as u8;
    bytes
}

/// The ABI revision that a module was compiled for. They differ in two struct layouts and the order of
/// `whence`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    /// `wasi_unstable`.
    Preview0,
    /// `wasi_snapshot_preview1`.
    Preview1,
}

/// The device number in `filestat`. Guests see a single device.
const DEVICE: u64 = 1;

/// Encodes a `filestat`: 64 bytes, or 56 in preview 0, whose link count has 32 bits.
pub(super) fn filestat(
    version: Version,
    stat: Option<&DescriptorStat>,
    filetype: Filetype,
    inode: u64,
) -> Vec<u8> {
    let device = if stat.is_some() { DEVICE } else { 0 };
    let time = |time: Option<Datetime>| time.map_or(0, nanoseconds);
    let (links, size, times) = match stat {
        Some(stat) => {
            let times =
                [stat.data_access_timestamp, stat.data_modification_timestamp, stat.status_change_timestamp];
            (stat.link_count, stat.size, times.map(time))
        }
        None => (0, 0, [0; 3]),
    };
    let mut bytes = Vec::with_capacity(64);
    bytes.extend_from_slice(&device.to_le_bytes());
    bytes.extend_from_slice(&inode.to_le_bytes());
    bytes.push(filetype as u8);
    match version {
        Version::Preview0 => {
            bytes.extend_from_slice(&[0; 3]);
            bytes.extend_from_slice(&u32::try_from(links).unwrap_or(u32::MAX).to_le_bytes());
        }
        Version::Preview1 => {
            bytes.extend_from_slice(&[0; 7]);
            bytes.extend_from_slice(&links.to_le_bytes());
        }
    }
    for number in [size].into_iter().chain(times) {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    bytes
}

/// Nanoseconds since the Unix epoch, saturating in the year 2554.
pub(super) fn nanoseconds(time: Datetime) -> u64 {
    time.seconds.saturating_mul(1_000_000_000).saturating_add(time.nanoseconds.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn struct_sizes_match_the_abi() {
        let stat = DescriptorStat {
            type_: DescriptorType::RegularFile,
            link_count: 2,
            size: 7,
            data_access_timestamp: None,
            data_modification_timestamp: Some(Datetime { seconds: 1, nanoseconds: 5 }),
            status_change_timestamp: None,
        };
        let new = filestat(Version::Preview1, Some(&stat), Filetype::RegularFile, 9);
        assert_eq!((new.len(), new[16], new[24], new[32]), (64, 4, 2, 7));
        assert_eq!(u64::from_le_bytes(new[48..56].try_into().unwrap()), 1_000_000_005);
        let old = filestat(Version::Preview0, Some(&stat), Filetype::RegularFile, 9);
        assert_eq!((old.len(), old[16], old[20], old[24]), (56, 4, 2, 7));
        assert_eq!(dirent(3, 9, 4, Filetype::Directory)[16..21], [4, 0, 0, 0, 3]);
    }
}
