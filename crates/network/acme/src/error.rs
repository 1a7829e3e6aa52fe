//! Errors in obtaining a certificate.

use std::time::Duration;

use instant_acme::Problem;

/// A server's error detail is truncated to this length, since it ends up in events.
const DETAIL_CHARS_MAX: usize = 500;

/// An error in an exchange with the CA or a challenge solver.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request got no response.
    #[error("failed to reach {url}")]
    Unreachable {
        /// The request's URL.
        url: String,
        /// The underlying error.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The server returned an error (RFC 8555, section 6.7).
    #[error("{kind}: {detail}")]
    Refused {
        /// The last part of the problem's type, such as `rateLimited`; or else the status code.
        kind: String,
        /// The server's explanation.
        detail: String,
        /// The server's `Retry-After`, if any.
        retry_after: Option<Duration>,
    },
    /// The response violates the protocol.
    #[error("unexpected response from the ACME server: {0}")]
    Protocol(String),
    /// Polling the CA for a result timed out.
    #[error("timed out waiting for the ACME server to process the order")]
    Timeout,
    /// The account key cannot be parsed or used.
    #[error("invalid ACME account key")]
    Key,
    /// Generating a certificate or a signing request failed.
    #[error("failed to create certificate signing request")]
    Certificate(#[from] rcgen::Error),
    /// There are no root certificates to verify servers with.
    #[error("failed to set up TLS")]
    Tls(#[from] coracle_pki::Error),
}

impl Error {
    /// Converts a problem document (RFC 7807).
    pub(crate) fn from_problem(problem: &Problem, retry_after: Option<Duration>) -> Self {
        let short = |text: Option<&str>| text.unwrap_or_default().chars().take(DETAIL_CHARS_MAX).collect();
        let kind = short(problem.r#type.as_deref().and_then(|urn| urn.rsplit(':').next()));
        Self::Refused { kind, detail: short(problem.detail.as_deref()), retry_after }
    }
}

impl From<instant_acme::Error> for Error {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            instant_acme::Error::Api(problem) => Self::from_problem(&problem, None),
            instant_acme::Error::Timeout(_) => Self::Timeout,
            // Recover the error that our transport returned to the library.
            instant_acme::Error::Other(other) => {
                other.downcast().map_or_else(|other| Self::Protocol(other.to_string()), |ours| *ours)
            }
            other => Self::Protocol(other.to_string()),
        }
    }
}
