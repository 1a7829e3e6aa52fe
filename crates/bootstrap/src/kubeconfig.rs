//! Locates a command's kubeconfig and reads its current context.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use coracle_pki::{Credential, tls};
use kube::config::{AuthInfo, Cluster};
use secrecy::ExposeSecret as _;

/// Returns the value of `--kubeconfig` or `KUBECONFIG`, which may be a list. `None` if unset or empty.
pub(crate) fn explicit_path(argument: Option<&Path>) -> Option<&Path> {
    argument.filter(|path| !path.as_os_str().is_empty())
}

/// Returns the explicit kubeconfig, falling back to the data directory's.
pub(crate) fn path(argument: Option<&Path>, data_dir: &Path) -> PathBuf {
    explicit_path(argument).map_or_else(|| data_dir.join("kubeconfig"), Path::to_owned)
}

/// The cluster and the user of a current context, for connections that are not a `kube::Client`'s.
pub(crate) struct CurrentContext {
    pub(crate) server: String,
    cluster: Cluster,
    user: AuthInfo,
}

impl CurrentContext {
    /// Fails when the file cannot be read, or names no server.
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let config = coracle_client::read_kubeconfig(path)?;
        let current =
            config.contexts.into_iter().find(|it| Some(&it.name) == config.current_context.as_ref());
        let context = current.and_then(|it| it.context);
        let context = context.with_context(|| format!("{} has no current context", path.display()))?;
        let cluster = config.clusters.into_iter().find(|it| it.name == context.cluster);
        let cluster = cluster.and_then(|it| it.cluster).unwrap_or_default();
        let user = config.auth_infos.into_iter().find(|it| Some(&it.name) == context.user.as_ref());
        Ok(Self {
            server: cluster.server.clone().with_context(|| format!("{} names no server", path.display()))?,
            cluster,
            user: user.and_then(|it| it.auth_info).unwrap_or_default(),
        })
    }

    /// The user's bearer token; empty without one.
    pub(crate) fn token(&self) -> &str {
        self.user.token.as_ref().map_or("", |token| token.expose_secret())
    }

    /// Builds a TLS configuration with the cluster CA and the user's client certificate. Fails if there is no
    /// CA, or the user has neither a certificate nor a token.
    pub(crate) fn tls(&self) -> Result<rustls::ClientConfig> {
        let Self { cluster, user, .. } = self;
        let cert_pem = pem(user.client_certificate_data.as_deref(), user.client_certificate.as_deref())?;
        let key_data = user.client_key_data.as_ref().map(|key| key.expose_secret());
        let pair = cert_pem.zip(pem(key_data, user.client_key.as_deref())?);
        let identity = pair.map(|(cert_pem, key_pem)| Credential { cert_pem, key_pem });
        ensure!(
            identity.is_some() || !self.token().is_empty(),
            "the kubeconfig has neither a client certificate nor a token"
        );
        let authority =
            pem(cluster.certificate_authority_data.as_deref(), cluster.certificate_authority.as_deref())?;
        Ok(tls::client(
            identity.as_ref(),
            &authority.context("the kubeconfig names no authority of the server")?,
        )?)
    }
}

/// Returns the PEM from an inline `NAME-data` field, or else from the file in `NAME`.
fn pem(data: Option<&str>, file: Option<&str>) -> Result<Option<String>> {
    if let Some(data) = data {
        let bytes = base64::engine::general_purpose::STANDARD.decode(data);
        return Ok(Some(String::from_utf8(bytes.context("a certificate or key in the kubeconfig")?)?));
    }
    file.map(|file| std::fs::read_to_string(file).with_context(|| file.to_owned())).transpose()
}
