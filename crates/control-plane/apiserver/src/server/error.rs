//! Errors of starting a server.

use std::io;
use std::net::SocketAddr;

use crate::outbound::KubeconfigError;
use crate::{audit, authentication, registry};

/// Why an API server failed to start or run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address cannot be listened on.
    #[error("failed to listen on {address} (choose another port or stop the process using it)")]
    Listen {
        /// The requested address.
        address: SocketAddr,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// An authentication configuration file is invalid.
    #[error(transparent)]
    Authentication(#[from] authentication::SettingsError),
    /// The authorization webhook's kubeconfig is invalid.
    #[error("invalid authorization webhook kubeconfig")]
    AuthorizationWebhook(#[source] KubeconfigError),
    /// The audit log cannot be opened.
    #[error(transparent)]
    Audit(#[from] audit::OpenError),
    /// The registry could not read the store.
    #[error("failed to start the API resource registry")]
    Registry(#[source] registry::StartError),
    /// A default object could not be written.
    #[error("failed to bootstrap {what}: {message}")]
    Bootstrap {
        /// The object concerned.
        what: String,
        /// The registry's error message.
        message: String,
    },
}
