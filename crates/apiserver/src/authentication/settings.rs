//! What an administrator may add to the credentials that every cluster believes.

use std::sync::Arc;

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use futures::future::BoxFuture;

use crate::authentication::given::TokenFileError;
use crate::authentication::oidc::ConfigurationError;
use crate::outbound::{ConfigFile, KubeconfigError};

/// Credentials that an administrator adds. Files are given as their texts, which are read as
/// kube-apiserver does.
#[derive(Clone, Default)]
pub struct Authentication {
    /// Lines `token,user,uid,"group1,group2"` (`--token-auth-file`).
    pub tokens: Option<String>,
    /// An `AuthenticationConfiguration` of `apiserver.config.k8s.io/v1` (`--authentication-config`).
    pub configuration: Option<String>,
    /// The kubeconfig of a server that answers TokenReviews
    /// (`--authentication-token-webhook-config-file`).
    pub webhook: Option<ConfigFile>,
    /// Knows the tokens that the console makes.
    pub sessions: Option<Arc<dyn TokenAuthenticator>>,
}

/// A component of the program around this server that makes bearer tokens of its own.
pub trait TokenAuthenticator: Send + Sync {
    /// The user of a token, which is not remembered; `None` if the token is of another kind.
    fn user_of<'a>(&'a self, token: &'a str) -> Option<BoxFuture<'a, Result<UserInfo, Status>>>;
}

/// Which of the files of [`Authentication`] is not what it should be.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// Of the tokens.
    #[error("the token file")]
    Tokens(#[source] TokenFileError),
    /// Of the issuers.
    #[error("the authentication configuration")]
    Configuration(#[source] ConfigurationError),
    /// Of the webhook.
    #[error("the kubeconfig of the token webhook")]
    Webhook(#[source] KubeconfigError),
}
