//! Pull errors, worded for pod events.

use crate::form::FormatError;
use crate::module_size::{describe_module_limit, mebibytes};
use crate::oci::ManifestError;
use crate::pull::signatures::SignatureError;
use crate::registry::RegistryError;
use crate::registry::hosts::HostsError;
use crate::store::CommitError;
use crate::unpack::UnpackError;
use crate::{DiskError, InspectError, InvalidReference, OpenError};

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
    /// The image is a Spin application that cannot run here.
    #[error(transparent)]
    Spin(#[from] coracle_spin::AppError),
    /// It has files, and no module among them. A module that is too large counts as an ordinary file.
    #[error("the image contains no WebAssembly module, or only modules that exceed --max-module-size")]
    NoModule,
    /// A module layer is not valid WebAssembly.
    #[error("invalid WebAssembly layer: {0}")]
    NotWasm(InspectError),
    /// A module's embedded layers cannot be used.
    #[error(transparent)]
    Layers(#[from] crate::embedded::LayerError),
    /// An earlier pull found the image's layers to be invalid or too large.
    #[error("{0}")]
    Rejected(String),
    /// A module exceeds the node's size limit.
    #[error("the module is too large: {} exceeds {}", mebibytes(*.bytes), describe_module_limit())]
    ModuleTooLarge {
        /// Its size in bytes.
        bytes: u64,
    },
    /// The image exceeds another size limit.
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
    /// Its files cannot be unpacked.
    #[error(transparent)]
    Unpack(#[from] UnpackError),
    /// The signature policy rejects the image.
    #[error(transparent)]
    Signature(#[from] SignatureError),
    /// The store cannot be written.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// It was removed while it was pulled.
    #[error("image content was removed during the pull; pull the image again")]
    Removed,
    /// The pull's task was canceled at shutdown, or panicked.
    #[error("image pull aborted: {0}")]
    Aborted(String),
}

impl PullError {
    /// Whether unpacking the same layers would fail again.
    pub(super) fn is_caused_by_layers(&self) -> bool {
        matches!(
            self,
            Self::NotWasm(_)
                | Self::Layers(_)
                | Self::Spin(_)
                | Self::Unpack(
                    UnpackError::Name { .. } | UnpackError::TooLarge { .. } | UnpackError::Archive(_)
                )
        )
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
