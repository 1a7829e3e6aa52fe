//! Storage errors and their API statuses.

use coracle_api::status::Status;

use crate::storage::envelope::EnvelopeError;

/// The `Retry-After` of a transient failure.
const RETRY_AFTER_S: u32 = 1;

/// Why a read or a write failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StorageError {
    /// A store request failed.
    #[error(transparent)]
    Store(#[from] coracle_store::Error),
    /// A stored value cannot be read, or a new one cannot be encrypted.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// A read requested a future revision.
    #[error("Too large resource version: {requested}, current: {current}")]
    TooLargeResourceVersion {
        /// The resourceVersion that the client names.
        requested: i64,
        /// The store's current revision.
        current: i64,
    },
}

/// Unavailability maps to 503 and timeouts to 504. Store errors without a status of their own are a 500 with
/// the store's message, as in kube-apiserver.
impl From<StorageError> for Status {
    fn from(error: StorageError) -> Self {
        use coracle_store::Error;
        match &error {
            StorageError::Store(source) => match source {
                Error::Compacted { .. } => {
                    Self::expired("The resourceVersion for the provided list is too old.")
                }
                Error::NoLeader | Error::Closed | Error::Unavailable(_) | Error::TooManyRequests => {
                    Self::service_unavailable(source.to_string())
                }
                Error::Timeout | Error::LeaderChanged | Error::WatchLagging => {
                    Self::timeout(source, RETRY_AFTER_S)
                }
                Error::RequestTooLarge => {
                    Self::too_large(format!("limit is {}", coracle_store::REQUEST_BYTES_MAX))
                }
                _ => Self::failure(500, "", source.to_string()),
            },
            StorageError::Envelope(source) => Self::internal(source),
            StorageError::TooLargeResourceVersion { .. } => Self::timeout(&error, RETRY_AFTER_S).with_cause(
                "ResourceVersionTooLarge",
                "Too large resource version",
                "",
            ),
        }
    }
}

impl From<EnvelopeError> for Status {
    fn from(error: EnvelopeError) -> Self {
        Self::internal(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_change_has_the_text_that_helm_retries_on() {
        let status = Status::from(StorageError::Store(coracle_store::Error::LeaderChanged));
        assert_eq!(status.code, 504);
        assert!(status.message.ends_with("etcdserver: leader changed"), "{status}");
    }
}
