//! Policies that are WebAssembly components, and the program around this server that runs them.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

/// Runs components that judge what is written (`admission.coracle.dev`).
pub trait PolicyRuntime: Send + Sync {
    /// Gives a component an AdmissionReview, and what it answers back. It is stopped after `time`, and
    /// has no more than `memory_bytes`.
    ///
    /// # Errors
    /// Why there is no answer.
    fn review(
        &self,
        image: String,
        review: Bytes,
        timeout: Duration,
        memory_bytes: u64,
    ) -> BoxFuture<'_, Result<Bytes, String>>;
}
