//! The interface through which the embedding program runs WebAssembly admission policies.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

/// Runs admission policy components (`admission.coracle.dev`).
pub trait PolicyRuntime: Send + Sync {
    /// Passes an AdmissionReview to a component and returns its response. The run is limited by `timeout` and
    /// `memory_bytes`.
    ///
    /// # Errors
    /// A message, if the component produces no response.
    fn review(
        &self,
        image: String,
        review: Bytes,
        timeout: Duration,
        memory_bytes: u64,
    ) -> BoxFuture<'_, Result<Bytes, String>>;
}
