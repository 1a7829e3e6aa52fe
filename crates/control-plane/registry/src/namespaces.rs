//! Deletes a namespace's repositories when its Namespace is deleted.
//!
//! Only a deletion that the store reports counts: a prefix that has no Namespace keeps its images. Every server follows
//! the deletions, because each has its own blobs.

use std::convert::Infallible;
use std::time::Duration;

use coracle_store::{EventKind, KeyRange, WatchFilters, WatchMessage, WatchRequest};
use futures::future::BoxFuture;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::blobs::BLOB_AGE_MIN;
use crate::response::RegistryError;
use crate::service::Service;

/// Delay before a failed watch resumes.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay between a deletion and the removal of blobs, so that one pass covers many namespaces.
const SWEEP_DELAY: Duration = Duration::from_secs(10);

impl Service {
    /// Deletes the repositories of each Namespace that is deleted, until `shutdown`. The store key of a Namespace is
    /// `key_prefix` followed by its name.
    ///
    /// # Errors
    /// None: failures are retried.
    pub fn follow_namespaces(
        self,
        key_prefix: String,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, Result<(), Infallible>> {
        Box::pin(async move {
            let deleted = Notify::new();
            let following = async {
                let mut revision = 0;
                loop {
                    if let Err(error) = self.follow_deletions(&key_prefix, &mut revision, &deleted).await {
                        tracing::debug!(
                            why = error.message,
                            "failed to delete the images of deleted namespaces"
                        );
                    }
                    sleep(RETRY_DELAY).await;
                }
            };
            shutdown.run_until_cancelled(futures::future::join(following, self.sweep_after(&deleted))).await;
            Ok(())
        })
    }

    /// Handles deletions from `revision` on, or from now if that is 0, and leaves it at the revision to resume from.
    async fn follow_deletions(
        &self,
        key_prefix: &str,
        revision: &mut i64,
        deleted: &Notify,
    ) -> Result<(), RegistryError> {
        let request = WatchRequest {
            start_revision: *revision,
            progress_notify: true,
            filters: WatchFilters { no_put: true, no_delete: false },
            ..WatchRequest::new(KeyRange::prefix(key_prefix.to_owned()))
        };
        let mut changes =
            self.0.metadata.0.watch(request).await.inspect_err(|error| skip_compacted(error, revision))?;
        while let Some(message) = changes.recv().await {
            match message.inspect_err(|error| skip_compacted(error, revision))? {
                WatchMessage::Progress { revision: reached } => *revision = reached + 1,
                WatchMessage::Events { revision: reached, events } => {
                    *revision = reached;
                    for event in events.iter().filter(|event| event.kind == EventKind::Delete) {
                        let key = String::from_utf8_lossy(&event.kv.key);
                        let Some(namespace) = key.strip_prefix(key_prefix) else { continue };
                        self.0.metadata.delete_namespace(namespace, &key).await?;
                        deleted.notify_one();
                    }
                    *revision = reached + 1;
                }
            }
        }
        Ok(())
    }

    /// Removes unlinked blobs after each deletion, and again when those that were too recent are old enough.
    async fn sweep_after(&self, deleted: &Notify) {
        loop {
            deleted.notified().await;
            self.sweep_soon().await;
            while timeout(BLOB_AGE_MIN, deleted.notified()).await.is_ok() {
                self.sweep_soon().await;
            }
            self.sweep_soon().await;
        }
    }

    async fn sweep_soon(&self) {
        sleep(SWEEP_DELAY).await;
        if let Err(error) = self.remove_unlinked_blobs(Some(BLOB_AGE_MIN)).await {
            tracing::warn!(why = error.message, "failed to remove the blobs of deleted namespaces");
        }
    }
}

/// Resumes from the present if the store no longer has the history.
fn skip_compacted(error: &coracle_store::Error, revision: &mut i64) {
    if matches!(error, coracle_store::Error::Compacted { .. }) {
        *revision = 0;
    }
}
