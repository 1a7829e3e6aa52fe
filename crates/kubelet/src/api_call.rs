//! Single requests to the API server, each with a time limit.

use std::time::Duration;

use coracle_client::api_message;

/// A request that did not do what it should.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiError {
    /// The API server said no, or is not there.
    #[error("{}", api_message(.0))]
    Request(#[from] kube::Error),
    /// It did not answer in time.
    #[error("no answer within {limit_s} s")]
    Timeout { limit_s: u64 },
}

impl ApiError {
    /// The HTTP status of an answer; `None` where there was none.
    pub(crate) fn code(&self) -> Option<u16> {
        match self {
            Self::Request(kube::Error::Api(status)) => Some(status.code),
            _ => None,
        }
    }
}

/// Waits for an answer, but no longer than `limit`.
pub(crate) async fn with_timeout<T>(
    timeout: Duration,
    response: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, ApiError> {
    match tokio::time::timeout(timeout, response).await {
        Ok(response) => Ok(response?),
        Err(_) => Err(ApiError::Timeout { limit_s: timeout.as_secs() }),
    }
}
