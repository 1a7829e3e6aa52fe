//! Why an image was not pulled, as pod events say it.

use crate::form::FormatError;
use crate::oci::ManifestError;
use crate::pull::signatures::SignatureError;
use crate::registry::RegistryError;
use crate::registry::hosts::HostsError;
use crate::store::CommitError;
use crate::unpack::UnpackError;
use crate::{DiskError, InvalidReference, OpenError};

/// An image was not pulled.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    /// Its name is none.
    #[error(transparent)]
    Name(#[from] InvalidReference),
    /// The configuration of its registry is wrong.
    #[error(transparent)]
    Hosts(#[from] HostsError),
    /// No server that may be asked for it is configured.
    #[error("no server is configured for images of {0}")]
    NoServer(String),
    /// Its registry does not give it.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// Its manifest is not one.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// It is not for sandboxes.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// It has files, and no module among them.
    #[error("none of its files is a WebAssembly module")]
    NoModule,
    /// A layer that should be a module is none.
    #[error("a layer is not a WebAssembly module that can run: {0}")]
    NotWasm(String),
    /// It is larger than an image may be.
    #[error("its {what} have {bytes} bytes, more than {max}")]
    TooLarge {
        /// Of what.
        what: &'static str,
        /// How many there are.
        bytes: u64,
        /// How many there may be.
        max: u64,
    },
    /// Some bytes are not those that their digest promises.
    #[error("what {from} gives for {expected} is something else: {found}")]
    Corrupt {
        /// Who gave them.
        from: String,
        /// What was asked for.
        expected: String,
        /// What came.
        found: String,
    },
    /// Its files cannot be unpacked.
    #[error(transparent)]
    Unpack(#[from] UnpackError),
    /// The policy wants a signature that it does not have.
    #[error(transparent)]
    Signature(#[from] SignatureError),
    /// The store cannot keep it.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// It was removed while it was pulled.
    #[error("parts of it were removed meanwhile; pull it again")]
    Removed,
    /// The process stops, or a part of it failed.
    #[error("the pull was given up: {0}")]
    Aborted(String),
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
