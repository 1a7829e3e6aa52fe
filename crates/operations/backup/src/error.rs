//! Errors of backup operations. Their hints tell the user what to do.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use coracle_hint::Hints;
use coracle_store::snapshot::SnapshotError;

/// Why a backup cannot be created, stored, verified or restored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file or object cannot be accessed.
    #[error("failed to {action} {what}")]
    Io {
        /// The operation, such as `read`.
        action: &'static str,
        /// The file or URL.
        what: String,
        /// The cause.
        source: io::Error,
    },
    /// The archive is truncated, corrupt, or not a backup.
    #[error("invalid archive: {0}")]
    Corrupt(String),
    /// The archive was written in an older or a newer format.
    #[error("the archive has format {0}, which this version does not support")]
    UnsupportedFormat(u32, #[source] Hints),
    /// The archive is encrypted, and no identity was supplied.
    #[error("the archive is encrypted")]
    IdentityRequired(#[source] Hints),
    /// No supplied identity decrypts the archive.
    #[error("the archive is not encrypted to any key in the identity file")]
    WrongIdentity,
    /// An age recipient is malformed, or cannot be combined with the others.
    #[error("invalid age recipient: {0}")]
    Recipient(String),
    /// An unencrypted archive would leave the machine.
    #[error("archives contain the cluster's keys, so uploading to {0} requires an age recipient")]
    RecipientRequired(String),
    /// A location is neither a path nor an S3 URL.
    #[error("invalid location {0:?}: expected a path or s3://BUCKET/PATH")]
    Location(String),
    /// Writing the archive would leave too little free space.
    #[error("not enough free space in {}: {needed} bytes needed, {available} available", dir.display())]
    NoSpace {
        /// The directory.
        dir: PathBuf,
        /// The archive's size plus a reserve, in bytes.
        needed: u64,
        /// The free space, in bytes.
        available: u64,
    },
    /// The data directory has no CA key.
    #[error("no server data found in {}", .0.display())]
    NoServerData(PathBuf, #[source] Hints),
    /// A restore would replace a server's data.
    #[error("{} already contains server data", .0.display())]
    NotEmpty(PathBuf, #[source] Hints),
    /// A restore stopped while it was moving files into place.
    #[error("a restore into {} was interrupted", .0.display())]
    Interrupted(PathBuf, #[source] Hints),
    /// The store snapshot cannot be read or restored.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

impl Error {
    /// Returns [`Self::NoServerData`] for `data_dir`.
    #[must_use]
    pub fn no_server_data(data_dir: &Path) -> Self {
        let hint =
            "run this command on a server of a cluster that is not ephemeral, with the same --data-dir";
        Self::NoServerData(data_dir.to_owned(), hint.into())
    }

    /// Returns a function that wraps an I/O error.
    pub(crate) fn io<E: Into<io::Error>>(action: &'static str, what: impl Display) -> impl Fn(E) -> Self {
        move |source| Self::Io { action, what: what.to_string(), source: source.into() }
    }

    /// Wraps an error from reading an archive, which may be the fault of its contents or of its storage.
    pub(crate) fn reading(source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::UnexpectedEof => Self::truncated(),
            io::ErrorKind::InvalidData => Self::Corrupt(source.to_string()),
            _ => Self::Io { action: "read", what: "the archive".to_owned(), source },
        }
    }

    pub(crate) fn truncated() -> Self {
        Self::Corrupt("the file is truncated".to_owned())
    }
}
