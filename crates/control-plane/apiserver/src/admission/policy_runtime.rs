//! The interface through which the embedding application runs WebAssembly admission policies.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

/// Runs admission policy components (`admission.coracle.dev`).
pub trait PolicyRuntime: Send + Sync {
    /// Passes an AdmissionReview to a component and returns its response. The run is limited by `timeout` and
    /// `memory_bytes`.
    ///
    /// # Errors
    /// If the component produces no response.
    fn review(
        &self,
        image: String,
        review: Bytes,
        timeout: Duration,
        memory_bytes: u64,
    ) -> BoxFuture<'_, Result<Bytes, PolicyRuntimeError>>;
}

/// Why a component produced no response. The text is shown to the client.
#[derive(Debug, thiserror::Error)]
pub enum PolicyRuntimeError {
    /// The runtime could not be started.
    #[error("{message}")]
    Unavailable {
        /// The failure with its causes.
        message: String,
    },
    /// The component could not be loaded, failed or exceeded a limit.
    #[error("{0}")]
    Component(Box<dyn std::error::Error + Send + Sync>),
}
