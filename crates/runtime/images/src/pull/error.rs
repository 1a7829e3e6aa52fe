//! Pull errors, worded for pod events.

use coracle_confinement::job::JobError;

use crate::form::FormatError;
use crate::oci::ManifestError;
use crate::pull::signatures::SignatureError;
use crate::registry::RegistryError;
use crate::registry::hosts::HostsError;
use crate::store::CommitError;
use crate::{DiskError, InvalidReference, OpenError, SpaceError};

/// An image was not pulled.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    /// The image reference is invalid.
    #[error(transparent)]
    Name(#[from] InvalidReference),
    /// The configuration of its registry is wrong.
    #[error(transparent)]
    Hosts(#[from] HostsError),
    /// No configured server has the required capability.
    #[error("no endpoint is configured for registry {0}")]
    NoServer(String),
    /// A registry request failed.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// The manifest is invalid.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The image is not a WebAssembly image.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// It has files, and no module among them. A module that is too large counts as an ordinary file.
    #[error("the image contains no WebAssembly module, or only modules that exceed --max-module-size")]
    NoModule,
    /// The image's layers or modules are invalid, or exceed a limit.
    #[error("{0}")]
    Rejected(String),
    /// A blob does not have the size that the manifest declares.
    #[error("invalid manifest: blob {digest} has {found} bytes, but {declared} are declared")]
    WrongSize {
        /// The blob.
        digest: crate::Digest,
        /// The size in the manifest.
        declared: u64,
        /// The actual size.
        found: u64,
    },
    /// The image exceeds a size limit.
    #[error("image {what} too large: {bytes} bytes exceeds the limit of {max}")]
    TooLarge {
        /// The part that is too large.
        what: &'static str,
        /// Its size in bytes.
        bytes: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// Content does not match its digest.
    #[error("corrupt blob from {from}: expected {expected}, got {found}")]
    Corrupt {
        /// Where the content came from.
        from: String,
        /// The expected digest.
        expected: String,
        /// What was received instead.
        found: String,
    },
    /// There is not enough disk space.
    #[error(transparent)]
    Space(#[from] SpaceError),
    /// The signature policy rejects the image.
    #[error(transparent)]
    Signature(#[from] SignatureError),
    /// The store cannot be written.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// It was removed while it was pulled.
    #[error("image content was removed during the pull; pull the image again")]
    Removed,
    /// The pull's task was canceled or panicked, or its job was interrupted.
    #[error("image pull aborted: {0}")]
    Aborted(String),
}

impl From<JobError> for PullError {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Rejected(reason) => Self::Rejected(reason),
            JobError::Interrupted(cause) => Self::Aborted(cause),
        }
    }
}

impl From<DiskError> for PullError {
    fn from(error: DiskError) -> Self {
        Self::Store(error.into())
    }
}

impl From<CommitError> for PullError {
    fn from(error: CommitError) -> Self {
        match error {
            CommitError::MissingBlob(_) => Self::Removed,
            CommitError::Open(error) => Self::Store(error),
        }
    }
}

impl PullError {
    /// Whether the disk has no space for the image, or cannot be written.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        match self {
            Self::Space(SpaceError::Share { .. } | SpaceError::Reserve) => true,
            Self::Space(SpaceError::Disk(error)) | Self::Store(OpenError::Disk(error)) => {
                error.is_disk_fault()
            }
            _ => false,
        }
    }

    /// The error with its causes, in a line.
    #[must_use]
    pub fn with_causes(&self) -> String {
        let mut text = self.to_string();
        let mut cause = std::error::Error::source(self);
        while let Some(error) = cause {
            text.push_str(": ");
            text.push_str(&error.to_string());
            cause = error.source();
        }
        text
    }
}
