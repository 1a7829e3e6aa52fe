//! Configuration of the optional authenticators.

use std::sync::Arc;

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use futures::future::BoxFuture;

use crate::authentication::external_tokens::TokenFileError;
use crate::authentication::oidc::{Configuration, ConfigurationError};
use crate::outbound::{ConfigFile, KubeconfigError};

/// Optional authenticators. Files are passed by content, in kube-apiserver's formats.
#[derive(Clone, Default)]
pub struct Authentication {
    /// Lines `token,user,uid,"group1,group2"` (`--token-auth-file`).
    pub tokens: Option<String>,
    /// An `AuthenticationConfiguration` of `apiserver.config.k8s.io/v1` (`--authentication-config`).
    pub configuration: Option<Configuration>,
    /// The kubeconfig of a server that handles TokenReviews (`--authentication-token-webhook-config-file`).
    pub webhook: Option<ConfigFile>,
    /// Authenticates the console's session tokens.
    pub sessions: Option<Arc<dyn TokenAuthenticator>>,
}

/// Authenticates bearer tokens issued by the embedding application.
pub trait TokenAuthenticator: Send + Sync {
    /// Authenticates a token; `None` if it is of another type. The result is not cached.
    fn user_of<'a>(&'a self, token: &'a str) -> Option<BoxFuture<'a, Result<UserInfo, Status>>>;
}

/// An invalid file in [`Authentication`].
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The token file is invalid.
    #[error("invalid token file")]
    Tokens(#[source] TokenFileError),
    /// The `AuthenticationConfiguration` is invalid.
    #[error("invalid authentication configuration")]
    Configuration(#[source] ConfigurationError),
    /// The webhook's kubeconfig is invalid.
    #[error("invalid token authentication webhook kubeconfig")]
    Webhook(#[source] KubeconfigError),
}
