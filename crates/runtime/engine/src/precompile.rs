//! Precompiles an image before any container needs it.

use coracle_images::{ReadError, Store};
use futures::future::BoxFuture;

use crate::code::Compilations;
use crate::error::HostError;
use crate::error::ProgramError;

/// An image cannot be compiled.
#[derive(Debug, thiserror::Error)]
pub enum CompileError {
    /// The wasm host could not be initialized.
    #[error(transparent)]
    Host(#[from] HostError),
    /// There is no such image.
    #[error("image {0} not found")]
    NoImage(String),
    /// The image cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// One of its modules does not compile.
    #[error("{path}: {reason}")]
    Module {
        /// The module's path in the image; empty if the image is a bare module.
        path: String,
        /// The error message.
        reason: String,
    },
}

/// Compiles every module of an image that is not in the code cache yet. Nodes that use the same store, now or
/// later, reuse the code.
///
/// # Errors
/// [`CompileError`].
pub fn compile<'a>(images: &'a Store, name: &'a str) -> BoxFuture<'a, Result<(), CompileError>> {
    Box::pin(compile_inner(images, name))
}

async fn compile_inner(images: &Store, name: &str) -> Result<(), CompileError> {
    let found = images.resolve(name).ok_or_else(|| CompileError::NoImage(name.to_owned()))?;
    let loader = Compilations::shared()?.loader(images, "");
    for module in images.image(&found)?.modules {
        let compiled = loader.load(module.digest).await;
        let failed =
            |error: ProgramError| CompileError::Module { path: module.path, reason: error.to_string() };
        compiled.map_err(failed)?;
    }
    Ok(())
}
