//! A single error type for all redb failures.

use std::{fmt, io};

use crate::codec::DecodeError;

/// A database failure or unreadable data, as opposed to a request error. It is fatal to openraft, which must
/// not continue on state that cannot be read or written.
#[derive(Debug)]
pub(crate) struct Fault(Box<redb::Error>);

impl Fault {
    /// The error for using a closed database.
    pub(crate) fn closed() -> Self {
        redb::StorageError::DatabaseClosed.into()
    }

    /// The error for corrupt data.
    pub(crate) fn corrupted(reason: impl Into<String>) -> Self {
        redb::StorageError::Corrupted(reason.into()).into()
    }

    /// The underlying redb error.
    pub(crate) fn redb(&self) -> &redb::Error {
        &self.0
    }

    /// Whether this or an earlier I/O operation failed, so that the file must be reopened.
    pub(crate) fn is_io(&self) -> bool {
        matches!(self.redb(), redb::Error::Io(_) | redb::Error::PreviousIo)
    }

    /// The error for a failed database that has not been reopened yet.
    pub(crate) fn needs_reopen() -> Self {
        redb::StorageError::PreviousIo.into()
    }

    /// Unwraps the redb error.
    pub(crate) fn into_inner(self) -> redb::Error {
        *self.0
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for Fault {}

impl From<Fault> for io::Error {
    fn from(fault: Fault) -> Self {
        io::Error::other(fault)
    }
}

impl From<DecodeError> for Fault {
    fn from(e: DecodeError) -> Self {
        Self::corrupted(e.to_string())
    }
}

macro_rules! from_redb {
    ($($error:ident),*) => {$(
        impl From<redb::$error> for Fault {
            fn from(e: redb::$error) -> Self {
                Self(Box::new(e.into()))
            }
        }
    )*};
}

from_redb!(
    CommitError,
    CompactionError,
    CursorError,
    DatabaseError,
    SetDurabilityError,
    StorageError,
    TableError,
    TransactionError
);
