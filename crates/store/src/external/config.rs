//! How to reach an etcd cluster, and why one cannot be used. Values only.

use std::time::Duration;

#[cfg(doc)]
use crate::kv::Error;

/// How to reach an etcd cluster.
#[derive(Clone)]
pub struct ExternalConfig {
    /// Client URLs of its members, `http://host:port` or `https://host:port`.
    pub endpoints: Vec<String>,
    /// Authority of the members' certificates, PEM; needed for `https://`.
    pub ca_pem: Option<String>,
    /// Certificate to show, PEM.
    pub cert_pem: Option<String>,
    /// Its key, PEM.
    pub key_pem: Option<String>,
    /// Longest time for a connection to come about, TLS included.
    pub dial_timeout: Duration,
    /// Longest time of a request, with all its attempts. Beyond it: [`Error::Timeout`], or
    /// why the last attempt failed.
    pub request_timeout: Duration,
    /// How often a connection in use is probed. etcd allows no less than 5 s.
    pub keepalive_interval: Duration,
    /// How long such a probe may take before the connection counts as lost.
    pub keepalive_timeout: Duration,
}

impl ExternalConfig {
    /// Without TLS, with times that suit a data centre.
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
    /// Nowhere to connect to.
    #[error("no endpoint of etcd is given")]
    NoEndpoints,
    /// An endpoint that cannot be one.
    #[error("{endpoint:?} is no endpoint of etcd: {reason}")]
    BadEndpoint {
        /// As it was given.
        endpoint: String,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// TLS without a way to know the server.
    #[error("{0} needs the certificate of its authority (--datastore-cafile)")]
    NoCa(String),
    /// Certificates or keys that cannot be used.
    #[error("TLS to etcd: {0}")]
    Tls(String),
    /// No endpoint answered.
    #[error("etcd cannot be reached: {}", .0.join("; "))]
    Unreachable(Vec<String>),
    /// An etcd without what is needed.
    #[error("etcd at {endpoint} has version {version}; 3.4 or newer is needed")]
    TooOld {
        /// Where it was found.
        endpoint: String,
        /// What it says of itself.
        version: String,
    },
    /// Endpoints that do not belong together.
    #[error("{0} and {1} are of different etcd clusters")]
    DifferentClusters(String, String),
}
