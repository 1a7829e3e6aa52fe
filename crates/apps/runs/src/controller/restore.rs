//! Recognizes the Runs and runner pods that have come back with a backup. What they did after it is unknown.

use coracle_client::api_message;
use coracle_objects::restore::{PATH, Restore};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::requests::new_backoff;

/// The time of the cluster's last restore, if there was one.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastRestore(Option<Timestamp>);

impl LastRestore {
    /// Retries until the API server answers. A restore restarts all servers, so the result stays valid.
    pub(super) async fn read(client: &kube::Client) -> Self {
        let mut backoff = new_backoff();
        loop {
            let response = async {
                let request = http::Request::get(PATH).body(Vec::new()).map_err(kube::Error::HttpError)?;
                client.request::<Vec<Restore>>(request).await
            };
            match response.await {
                Ok(restores) => return Self(restores.last().map(|restore| restore.restore_time.0)),
                Err(error) => {
                    tracing::warn!(error = api_message(&error), "failed to get the cluster's restores")
                }
            }
            backoff.sleep().await;
        }
    }

    /// Whether the object was in the backup.
    pub(super) fn has_restored(self, metadata: &ObjectMeta) -> bool {
        metadata.creation_timestamp.as_ref().is_some_and(|created| Some(created.0) < self.0)
    }
}
