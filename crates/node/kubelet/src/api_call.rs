//! Timeouts for single requests to the API server.

use std::time::Duration;

use coracle_client::api_message;

/// A failed API request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiError {
    /// The API server returned an error or is unreachable.
    #[error("{}", api_message(.0))]
    Request(#[from] kube::Error),
    /// The request timed out.
    #[error("request timed out after {limit_s}s")]
    Timeout { limit_s: u64 },
}

impl ApiError {
    /// The HTTP status code; `None` if there was no response.
    pub(crate) fn code(&self) -> Option<u16> {
        match self {
            Self::Request(kube::Error::Api(status)) => Some(status.code),
            _ => None,
        }
    }
}

/// Awaits an API response for at most `timeout`.
pub(crate) async fn with_timeout<T>(
    timeout: Duration,
    response: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, ApiError> {
    match tokio::time::timeout(timeout, response).await {
        Ok(response) => Ok(response?),
        Err(_) => Err(ApiError::Timeout { limit_s: timeout.as_secs() }),
    }
}
