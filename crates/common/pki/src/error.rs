//! Errors in creating, loading or verifying keys, certificates and tokens.

use std::path::PathBuf;

use coracle_hint::Hints;

/// A PKI error, with the affected file or object.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An unknown cipher suite.
    #[error("unknown cipher suite {name:?}: expected one of {known}")]
    CipherSuite {
        /// The requested name.
        name: String,
        /// The supported suites.
        known: String,
    },
    /// A file of the PKI directory cannot be read or written.
    #[error("failed to {action} {}", path.display())]
    Io {
        /// The failed operation: `read`, `write` or `create`.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// Only one file of a certificate and key pair exists.
    #[error("{} is missing although {} exists; restore the missing file, or remove both to generate a new CA", missing.display(), present.display())]
    HalfPair {
        /// The existing file.
        present: PathBuf,
        /// The missing file.
        missing: PathBuf,
    },
    /// A server's CAs are neither the cluster's current ones nor, during a rotation, the previous ones.
    #[error("the cluster's CAs were rotated without this server")]
    MissedRotation(#[source] Hints),
    /// A certificate or key could not be generated, parsed or signed.
    #[error("certificate error ({subject}): {source}")]
    Certificate {
        /// Common name, or the file that was read.
        subject: String,
        /// The cause.
        #[source]
        source: rcgen::Error,
    },
    /// PEM text holds no usable item.
    #[error("failed to find a valid {what}")]
    Pem {
        /// The expected item.
        what: &'static str,
    },
    /// A certificate signing request was rejected.
    #[error("certificate signing request rejected: {0}")]
    Refused(&'static str),
    /// An error from rustls.
    #[error("invalid TLS configuration: {0}")]
    Tls(#[from] rustls::Error),
    /// The client CA bundle is unusable.
    #[error("invalid client CA: {0}")]
    ClientCa(#[from] rustls::server::VerifierBuilderError),
    /// A token could not be signed.
    #[error("failed to sign token: {0}")]
    Sign(#[source] jsonwebtoken::errors::Error),
    /// A token is untrusted, malformed or expired. The message is safe to show to the client.
    #[error("invalid bearer token: {0}")]
    Token(String),
}
