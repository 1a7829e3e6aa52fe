//! Validates a module before it is deployed, in a resource-limited process.

use bytes::Bytes;
use coracle_engine::compiler::{self, CompilerError};
use futures::future::BoxFuture;

use crate::static_check;

/// Why a module was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum ValidationError {
    /// No node can run the module.
    #[error("{0}")]
    Invalid(String),
    /// Another attempt may succeed.
    #[error("failed to validate the module: {0}")]
    Interrupted(String),
}

/// Checks that a module is valid, has an entry point, and imports only what this runtime provides. That takes a
/// small part of the time to compile it.
///
/// # Errors
/// See [`ValidationError`].
pub fn validate(wasm: Bytes) -> BoxFuture<'static, Result<(), ValidationError>> {
    Box::pin(validate_inner(wasm))
}

async fn validate_inner(wasm: Bytes) -> Result<(), ValidationError> {
    if compiler::is_available() {
        return compiler::check(&wasm).await.map_err(|error| match error {
            CompilerError::Rejected(problem) => ValidationError::Invalid(problem),
            CompilerError::Interrupted(cause) => ValidationError::Interrupted(cause),
        });
    }
    let checked = tokio::task::spawn_blocking(move || static_check::check(&wasm)).await;
    let checked = checked.map_err(|error| ValidationError::Interrupted(error.to_string()))?;
    checked.map_err(|error| ValidationError::Invalid(error.to_string()))
}
