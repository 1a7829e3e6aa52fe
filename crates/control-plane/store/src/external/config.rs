//! Configuration and connection errors of the external etcd client.

use std::time::Duration;

#[cfg(doc)]
use crate::kv::Error;

/// How to reach an etcd cluster.
#[derive(Clone)]
pub struct ExternalConfig {
    /// Client URLs of its members, `http://host:port` or `https://host:port`.
    pub endpoints: Vec<String>,
    /// The CA certificate for verifying the members, as PEM. Required for `https://`.
    pub ca_pem: Option<String>,
    /// The client certificate, as PEM.
    pub cert_pem: Option<String>,
    /// The client's private key, as PEM.
    pub key_pem: Option<String>,
    /// Timeout for connecting, including the TLS handshake.
    pub dial_timeout: Duration,
    /// Timeout for a request, including retries. It then fails with [`Error::Timeout`] or the last attempt's
    /// error.
    pub request_timeout: Duration,
    /// Interval of keep-alive pings on active connections. etcd requires at least 5 s.
    pub keepalive_interval: Duration,
    /// Timeout for a ping, after which the connection is considered lost.
    pub keepalive_timeout: Duration,
}

impl ExternalConfig {
    /// A configuration without TLS and with timeouts suited to a data center.
    #[must_use]
    pub fn new(endpoints: Vec<String>) -> Self {
        Self {
            endpoints,
            ca_pem: None,
            cert_pem: None,
            key_pem: None,
            dial_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(10),
            keepalive_interval: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(5),
        }
    }
}

impl std::fmt::Debug for ExternalConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The key must not reach a log.
        f.debug_struct("ExternalConfig").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

/// Why an external etcd cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ExternalError {
    /// No endpoints are configured.
    #[error("no etcd endpoints specified")]
    NoEndpoints,
    /// An endpoint URL is invalid.
    #[error("invalid etcd endpoint {endpoint:?}: {reason}")]
    BadEndpoint {
        /// The configured URL.
        endpoint: String,
        /// The reason the endpoint is invalid.
        reason: &'static str,
    },
    /// An `https://` endpoint is configured without a CA certificate.
    #[error("etcd endpoint {0} requires a CA certificate (--datastore-cafile)")]
    NoCa(String),
    /// A certificate or key is invalid.
    #[error("invalid etcd TLS configuration: {0}")]
    Tls(String),
    /// No endpoint responded.
    #[error("failed to reach etcd: {}", .0.join("; "))]
    Unreachable(Vec<String>),
    /// The etcd version is unsupported.
    #[error("etcd at {endpoint} has version {version}; 3.4 or newer is required")]
    TooOld {
        /// The member's URL.
        endpoint: String,
        /// The version it reports.
        version: String,
    },
    /// Two endpoints belong to different clusters.
    #[error("{0} and {1} belong to different etcd clusters")]
    DifferentClusters(String, String),
}
