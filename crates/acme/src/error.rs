//! Why no certificate came.

use std::time::Duration;

use instant_acme::Problem;

/// Of a server's explanation, which goes into events; the rest is cut off.
const DETAIL_CHARS_MAX: usize = 500;

/// What ended an exchange with an authority, or with who answers its challenges.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No answer came.
    #[error("cannot reach {url}")]
    Unreachable {
        /// What was asked.
        url: String,
        /// Why.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The answer was a refusal (RFC 8555, section 6.7).
    #[error("{kind}: {detail}")]
    Refused {
        /// The last part of the problem's type, such as `rateLimited`; or else the status code.
        kind: String,
        /// The server's explanation.
        detail: String,
        /// How long it wants to be left alone.
        retry_after: Option<Duration>,
    },
    /// The answer was not what the protocol prescribes.
    #[error("the authority's answer is not understood: {0}")]
    Protocol(String),
    /// The authority did not come to a decision.
    #[error("the authority has not decided in time")]
    Timeout,
    /// A key cannot be read or made.
    #[error("the account's key is unusable")]
    Key,
    /// A certificate or a request for one cannot be made.
    #[error("cannot make a request for these names")]
    Certificate(#[from] rcgen::Error),
    /// There is no authority to verify servers with.
    #[error("cannot set up TLS")]
    Tls(#[from] coracle_pki::Error),
}

impl Error {
    /// A refusal by a problem document (RFC 7807).
    pub(crate) fn from_problem(problem: &Problem, retry_after: Option<Duration>) -> Self {
        let short = |text: Option<&str>| text.unwrap_or_default().chars().take(DETAIL_CHARS_MAX).collect();
        let kind = short(problem.r#type.as_deref().and_then(|it| it.rsplit(':').next()));
        Self::Refused { kind, detail: short(problem.detail.as_deref()), retry_after }
    }
}

impl From<instant_acme::Error> for Error {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            instant_acme::Error::Api(problem) => Self::from_problem(&problem, None),
            instant_acme::Error::Timeout(_) => Self::Timeout,
            // What our transport has answered the library with.
            instant_acme::Error::Other(other) => {
                other.downcast().map_or_else(|other| Self::Protocol(other.to_string()), |ours| *ours)
            }
            other => Self::Protocol(other.to_string()),
        }
    }
}
