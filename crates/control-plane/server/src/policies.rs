//! Admission policies implemented as WebAssembly components, run by the pod runtime outside any pod.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use coracle_apiserver::config::{PolicyRuntime, PolicyRuntimeError};
use coracle_images::Store;
use coracle_images::local::open_images;
use coracle_wasi::{Functions, Limits};
use futures::future::BoxFuture;
use tokio::sync::OnceCell;

/// Runs policies from a server's image store. Initialized on the first call.
pub(crate) struct Policies {
    images: PolicyImages,
    functions: OnceCell<Functions>,
}

/// The image store that holds the policies.
pub(crate) enum PolicyImages {
    /// The store in this directory, opened on the first call.
    Directory(PathBuf),
    /// The store that the servers and nodes of an ephemeral cluster share.
    Shared(Store),
}

impl Policies {
    pub(crate) fn new(images: PolicyImages) -> Self {
        Self { images, functions: OnceCell::new() }
    }

    async fn functions(&self) -> Result<&Functions> {
        self.functions.get_or_try_init(|| async { Ok(Functions::new(self.image_store()?)?) }).await
    }

    fn image_store(&self) -> Result<Store> {
        match &self.images {
            PolicyImages::Directory(dir) => Ok(open_images(Some(dir.as_path()))?),
            PolicyImages::Shared(store) => Ok(store.clone()),
        }
    }
}

impl PolicyRuntime for Policies {
    fn review(
        &self,
        image: String,
        review: Bytes,
        timeout: Duration,
        memory_bytes: u64,
    ) -> BoxFuture<'_, Result<Bytes, PolicyRuntimeError>> {
        Box::pin(async move {
            let functions = self
                .functions()
                .await
                .map_err(|error| PolicyRuntimeError::Unavailable { message: format!("{error:#}") })?;
            let reply = functions.call(&image, review, Limits { timeout, memory_bytes }).await;
            reply.map_err(|error| PolicyRuntimeError::Component(Box::new(error)))
        })
    }
}
