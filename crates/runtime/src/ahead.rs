//! Compiling an image before the first container wants it.

use coracle_images::{ReadError, Store};

use crate::host::{Host, HostError};
use crate::program::ProgramError;

/// An image cannot be compiled.
#[derive(Debug, thiserror::Error)]
pub enum CompileError {
    /// Nothing can be compiled here.
    #[error(transparent)]
    Host(#[from] HostError),
    /// There is no such image.
    #[error("there is no image {0}")]
    NoImage(String),
    /// It cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// One of its modules does not compile.
    #[error("{path}: {reason}")]
    Module {
        /// Where it is in the image; empty for an image that is a module.
        path: String,
        /// What is wrong with it.
        reason: String,
    },
}

/// Compiles all modules of an image, unless their code is kept already. Nodes that share the store, or start with it
/// later, have it then.
///
/// # Errors
/// [`CompileError`].
pub async fn compile(images: &Store, name: &str) -> Result<(), CompileError> {
    let found = images.resolve(name).ok_or_else(|| CompileError::NoImage(name.to_owned()))?;
    let host = Host::shared()?;
    for module in images.image(&found)?.modules {
        let compiled = host.load_or_compile(images, &module.digest).await;
        let failed =
            |error: ProgramError| CompileError::Module { path: module.path, reason: error.to_string() };
        compiled.map_err(failed)?;
    }
    Ok(())
}
