//! Errors from packing an application.

use std::path::PathBuf;

use coracle_hint::Hints;

use crate::{DiskError, InspectError};

/// An application could not be packed.
#[derive(Debug, thiserror::Error)]
pub enum PackError {
    /// The manifest is invalid or unsupported.
    #[error(transparent)]
    Manifest(#[from] coracle_spin::manifest::ManifestError),
    /// A file's path in the guest is invalid.
    #[error(transparent)]
    App(#[from] coracle_spin::AppError),
    /// A file could not be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A component's source does not exist.
    #[error("source {0} not found")]
    NotBuilt(PathBuf, #[source] Hints),
    /// A component's source is not WebAssembly.
    #[error("the source of component {component:?} is not a WebAssembly module: {problem}")]
    NotWasm {
        /// The component's id.
        component: String,
        /// The parser's error.
        problem: InspectError,
    },
    /// A component's source is a core module that cannot be converted to a component.
    #[error("failed to convert the source of component {component:?} to a component: {problem}")]
    Componentize {
        /// The component's id.
        component: String,
        /// The encoder's message.
        problem: String,
    },
    /// A component's source could not be downloaded, or does not match its digest.
    #[error("failed to download {url}: {problem}")]
    Download {
        /// The source's URL.
        url: String,
        /// The cause.
        problem: String,
    },
    /// An entry of `files` or `exclude_files` is invalid.
    #[error("invalid file pattern {pattern:?}: {problem}")]
    Pattern {
        /// The entry.
        pattern: String,
        /// The reason.
        problem: String,
    },
    /// A component's source needs a download or conversion, which only clients perform.
    #[error("the source of component {0:?} is a URL or a core module")]
    Unresolved(String, #[source] Hints),
    /// A module's embedded layers cannot be used.
    #[error(transparent)]
    Layers(#[from] crate::embedded::LayerError),
    /// An archive is corrupt.
    #[error("invalid archive: {0}")]
    Archive(String),
    /// An archive has nothing to run or serve.
    #[error(
        "invalid archive: expected app.wasm, spin.toml, or an index.html without source code at the top level"
    )]
    NoApplication,
    /// A file cannot be part of an application.
    #[error("invalid file path {path:?}: {problem}")]
    Path {
        /// The file.
        path: String,
        /// The reason.
        problem: &'static str,
    },
    /// These files may hold credentials or user data, and the user has not listed them.
    #[error("refusing to package sensitive files that are not listed: {0}")]
    Sensitive(String, #[source] Hints),
    /// The application has more files than this.
    #[error("the application exceeds the limit of {0} files")]
    TooMany(usize),
    /// No node would accept the application.
    #[error("the application's {what} exceeds the limit of {max} bytes")]
    TooLarge {
        /// The part that is too large.
        what: &'static str,
        /// The limit in bytes.
        max: u64,
    },
}

impl PackError {
    pub(super) fn pattern(pattern: &str, problem: impl std::fmt::Display) -> Self {
        Self::Pattern { pattern: pattern.to_owned(), problem: problem.to_string() }
    }
}
