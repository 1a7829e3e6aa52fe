//! Admission policies implemented as WebAssembly components, run by the pod runtime outside any pod.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use coracle_apiserver::config::PolicyRuntime;
use coracle_runtime::{Functions, Limits};
use futures::future::BoxFuture;
use tokio::sync::OnceCell;

use crate::images::open_images;

/// Runs policies from a master's image store. Initialised on the first call.
pub(crate) struct Policies {
    images: Option<std::path::PathBuf>,
    functions: OnceCell<Functions>,
}

impl Policies {
    /// Uses the image store in `images`; with `None`, only the samples are available.
    pub(crate) fn new(images: Option<&Path>) -> Self {
        Self { images: images.map(Path::to_owned), functions: OnceCell::new() }
    }

    async fn functions(&self) -> Result<&Functions> {
        self.functions
            .get_or_try_init(|| async { Ok(Functions::new(open_images(self.images.as_deref())?)?) })
            .await
    }
}

impl PolicyRuntime for Policies {
    fn review(
        &self,
        image: String,
        review: Bytes,
        timeout: Duration,
        memory_bytes: u64,
    ) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async move {
            let functions = self.functions().await.map_err(|error| format!("{error:#}"))?;
            functions.call(&image, review, Limits { timeout, memory_bytes }).await.map_err(|e| e.to_string())
        })
    }
}
