//! Conversions between the types of `wasi:filesystem` 0.2, which the file system uses, and those of 0.3.

use wasmtime_wasi::p2::bindings::clocks::wall_clock::Datetime;
use wasmtime_wasi::p2::bindings::filesystem::types as p2;
use wasmtime_wasi::p2::{FsError, StreamError};
use wasmtime_wasi::p3::bindings::clocks::system_clock::Instant;
use wasmtime_wasi::p3::bindings::filesystem::types as p3;
use wasmtime_wasi::p3::filesystem::FilesystemError;

/// Converts the cases that have the same name in two enums.
macro_rules! same_case {
    ($value:expr, $name:ident, [$($case:ident)*]) => {
        match $value {
            $(p2::$name::$case => p3::$name::$case,)*
            _ => p3::$name::Other(None),
        }
    };
}

/// Converts flags that have the same names in two types.
macro_rules! same_flags {
    ($value:expr, $from:ident => $to:ident, $name:ident, [$($flag:ident)*]) => {{
        let mut flags = $to::$name::empty();
        $(if $value.contains($from::$name::$flag) { flags |= $to::$name::$flag; })*
        flags
    }};
}

pub(super) fn error(error: FsError) -> FilesystemError {
    error.downcast().map_or_else(FilesystemError::trap, |code| error_code(code).into())
}

pub(super) fn stream_error(error: StreamError) -> p3::ErrorCode {
    match error {
        StreamError::LastOperationFailed(error) => error.downcast().map_or(p3::ErrorCode::Io, error_code),
        _ => p3::ErrorCode::Pipe,
    }
}

pub(super) fn error_code(code: p2::ErrorCode) -> p3::ErrorCode {
    same_case!(code, ErrorCode, [
        Access Already BadDescriptor Busy Deadlock Quota Exist FileTooLarge IllegalByteSequence InProgress Interrupted
        Invalid Io IsDirectory Loop TooManyLinks MessageSize NameTooLong NoDevice NoEntry NoLock InsufficientMemory
        InsufficientSpace NotDirectory NotEmpty NotRecoverable Unsupported NoTty NoSuchDevice Overflow NotPermitted
        Pipe ReadOnly InvalidSeek TextFileBusy CrossDevice
    ])
}

pub(super) fn kind(kind: p2::DescriptorType) -> p3::DescriptorType {
    same_case!(kind, DescriptorType, [BlockDevice CharacterDevice Directory Fifo SymbolicLink RegularFile Socket])
}

pub(super) fn stat(stat: p2::DescriptorStat) -> p3::DescriptorStat {
    let instant =
        |time: Datetime| Instant { seconds: time.seconds.cast_signed(), nanoseconds: time.nanoseconds };
    p3::DescriptorStat {
        type_: kind(stat.type_),
        link_count: stat.link_count,
        size: stat.size,
        data_access_timestamp: stat.data_access_timestamp.map(instant),
        data_modification_timestamp: stat.data_modification_timestamp.map(instant),
        status_change_timestamp: stat.status_change_timestamp.map(instant),
    }
}

pub(super) fn hash(p2::MetadataHashValue { lower, upper }: p2::MetadataHashValue) -> p3::MetadataHashValue {
    p3::MetadataHashValue { lower, upper }
}

/// Times before 1970 become so large that setting them fails with `overflow`.
pub(super) fn timestamp(timestamp: p3::NewTimestamp) -> p2::NewTimestamp {
    match timestamp {
        p3::NewTimestamp::NoChange => p2::NewTimestamp::NoChange,
        p3::NewTimestamp::Now => p2::NewTimestamp::Now,
        p3::NewTimestamp::Timestamp(Instant { seconds, nanoseconds }) => {
            p2::NewTimestamp::Timestamp(Datetime { seconds: seconds.cast_unsigned(), nanoseconds })
        }
    }
}

pub(super) fn open_flags(flags: p3::OpenFlags) -> p2::OpenFlags {
    same_flags!(flags, p3 => p2, OpenFlags, [CREATE DIRECTORY EXCLUSIVE TRUNCATE])
}

pub(super) fn requested_flags(flags: p3::DescriptorFlags) -> p2::DescriptorFlags {
    same_flags!(flags, p3 => p2, DescriptorFlags, [
        READ WRITE FILE_INTEGRITY_SYNC DATA_INTEGRITY_SYNC REQUESTED_WRITE_SYNC MUTATE_DIRECTORY
    ])
}

pub(super) fn granted_flags(flags: p2::DescriptorFlags) -> p3::DescriptorFlags {
    same_flags!(flags, p2 => p3, DescriptorFlags, [READ WRITE MUTATE_DIRECTORY])
}
