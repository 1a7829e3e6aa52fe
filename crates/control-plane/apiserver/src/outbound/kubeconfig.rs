//! Kubeconfig files that configure authentication and authorization webhooks.

use std::io;
use std::path::{Path, PathBuf};
use std::string::FromUtf8Error;
use std::time::Duration;

use coracle_api::encoding::{Base64Error, decode_base64};
use coracle_api::meta::text;
use serde_json::Value;

use super::{AddressError, CallError, Outbound, Server, ServerAuth, Verification};

/// A configuration file that may contain relative paths.
#[derive(Debug, Clone)]
pub struct ConfigFile {
    /// The file's contents.
    pub text: String,
    /// The directory that relative paths are resolved against.
    pub directory: PathBuf,
}

/// An invalid webhook kubeconfig.
#[derive(Debug, thiserror::Error)]
pub enum KubeconfigError {
    /// Invalid YAML. The parser's message already includes its causes.
    #[error("{0}")]
    Yaml(coracle_json::yaml::Error),
    /// An embedded certificate or key is not valid base64.
    #[error("{key}-data")]
    Base64 {
        /// Its field, without `-data`.
        key: &'static str,
        /// The decode error.
        source: Base64Error,
    },
    /// An embedded certificate or key is not UTF-8.
    #[error("{key}-data")]
    Text {
        /// Its field, without `-data`.
        key: &'static str,
        /// The decode error.
        source: FromUtf8Error,
    },
    /// A file that it names cannot be read.
    #[error("{}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The server's URL is missing or wrong.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The user's credential type is unsupported.
    #[error("kubeconfig user field {field} is not supported; use a client certificate or a token")]
    Credentials {
        /// The field that has them.
        field: &'static str,
    },
}

/// Timeout of a webhook call.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(30);

/// A webhook's server and request path.
#[derive(Clone, Debug)]
pub(crate) struct ReviewWebhook {
    server: Server,
    path: String,
}

impl ReviewWebhook {
    /// Reads the current context of a kubeconfig, resolving relative paths against `directory`.
    ///
    /// # Errors
    /// If the kubeconfig is invalid or a referenced file cannot be read.
    pub(crate) fn from_kubeconfig(yaml: &str, directory: &Path) -> Result<Self, KubeconfigError> {
        let config = coracle_json::yaml::parse(yaml).map_err(KubeconfigError::Yaml)?;
        let named = |list: &str, name: &str, what: &str| -> Value {
            let entries = config.get(list).and_then(Value::as_array).into_iter().flatten();
            let found = entries.into_iter().find(|entry| name.is_empty() || text(entry, "name") == name);
            found.and_then(|entry| entry.get(what)).cloned().unwrap_or_default()
        };
        let context = named("contexts", text(&config, "current-context"), "context");
        let cluster = named("clusters", text(&context, "cluster"), "cluster");
        let user = named("users", text(&context, "user"), "user");
        let ca_pem = read_pem(&cluster, "certificate-authority", directory)?.into_bytes();
        let verification = Verification::of_webhook(cluster.get("insecure-skip-tls-verify"));
        let (mut server, path) = Server::from_url(text(&cluster, "server"), ca_pem, verification)?;
        let certificate = read_pem(&user, "client-certificate", directory)?;
        if !certificate.is_empty() {
            server.auth = ServerAuth::Certificate(certificate, read_pem(&user, "client-key", directory)?);
        } else if !text(&user, "token").is_empty() {
            server.auth = ServerAuth::Token(text(&user, "token").to_owned());
        } else if !text(&user, "tokenFile").is_empty() {
            server.auth = ServerAuth::TokenFile(directory.join(text(&user, "tokenFile")));
        }
        if let Some(field) =
            ["username", "exec", "auth-provider"].into_iter().find(|field| user.get(*field).is_some())
        {
            return Err(KubeconfigError::Credentials { field });
        }
        Ok(Self { server, path })
    }

    /// Posts a review and reads it back with its status.
    ///
    /// # Errors
    /// Same as [`Outbound::post_json`].
    pub(crate) async fn review(&self, outbound: &Outbound, review: &Value) -> Result<Value, CallError> {
        outbound.post_json(&self.server, &self.path, review, WEBHOOK_TIMEOUT).await
    }
}

/// Reads a cluster's or user's PEM from `<key>-data` or from the file at `<key>`; empty if neither is set.
fn read_pem(section: &Value, key: &'static str, directory: &Path) -> Result<String, KubeconfigError> {
    let data = text(section, &format!("{key}-data"));
    let file = text(section, key);
    if !data.is_empty() {
        let bytes = decode_base64(data).map_err(|source| KubeconfigError::Base64 { key, source })?;
        return String::from_utf8(bytes).map_err(|source| KubeconfigError::Text { key, source });
    }
    if file.is_empty() {
        return Ok(String::new());
    }
    let path = directory.join(file);
    coracle_util::text::read(&path).map_err(|source| KubeconfigError::File { path, source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbound::ServerLocation;

    #[test]
    fn uses_current_context() {
        let yaml = "
clusters: [{name: other, cluster: {server: 'https://x'}}, {name: c, cluster: {server: 'https://h:1/authn', certificate-authority-data: YQ==}}]
users: [{name: u, user: {client-certificate-data: Yg==, client-key-data: Yw==}}]
contexts: [{name: k, context: {cluster: c, user: u}}]
current-context: k
";
        let remote = ReviewWebhook::from_kubeconfig(yaml, Path::new("/")).unwrap();
        assert_eq!(
            (remote.server.location, remote.path.as_str()),
            (ServerLocation::Host("h".into(), 1), "/authn")
        );
        assert_eq!(remote.server.auth, ServerAuth::Certificate("b".into(), "c".into()));
        assert!(ReviewWebhook::from_kubeconfig("clusters: []", Path::new("/")).is_err());
    }
}
