//! Reads the current context of a kubeconfig, and renders kubeconfigs for this cluster.

use std::path::{Path, PathBuf};

use coracle_api::encoding::decode_base64;
use coracle_pki::{Credential, Kubeconfig, kubeconfig, tls};
use kube::config::{AuthInfo, Cluster};
use secrecy::ExposeSecret as _;

/// Why a kubeconfig cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read or parsed.
    #[error(transparent)]
    Load(#[from] coracle_client::connect::Error),
    /// `current-context` is unset or refers to a missing context.
    #[error("kubeconfig {} has no current context", .0.display())]
    NoContext(PathBuf),
    /// The cluster has no server URL.
    #[error("kubeconfig {} has no server URL", .0.display())]
    NoServer(PathBuf),
    /// The cluster has no CA.
    #[error("the kubeconfig has no certificate authority")]
    NoCa,
    /// The user has no supported credentials.
    #[error("the kubeconfig has neither a client certificate nor a token")]
    NoCredentials,
    /// An inline certificate or key cannot be decoded.
    #[error("invalid certificate or key in the kubeconfig: expected base64-encoded PEM")]
    InvalidData,
    /// A certificate or key file cannot be read.
    #[error("failed to read {0}")]
    Read(String, #[source] std::io::Error),
    /// A certificate or key is malformed.
    #[error(transparent)]
    Tls(#[from] coracle_pki::Error),
}

/// The cluster and the user of a current context, for connections that are not a `kube::Client`'s.
pub struct CurrentContext {
    /// The API server's URL.
    pub server: String,
    cluster: Cluster,
    user: AuthInfo,
}

impl CurrentContext {
    /// Reads the current context of the kubeconfig at `path`, which may be a list of files.
    ///
    /// # Errors
    /// If the file cannot be read, or has no server URL.
    pub fn read(path: &Path) -> Result<Self, Error> {
        Self::of(coracle_client::read_kubeconfig(path)?, path)
    }

    /// Returns the current context of `config`, which was read from `path`.
    ///
    /// # Errors
    /// If the context does not exist, or has no server URL.
    pub fn of(config: kube::config::Kubeconfig, path: &Path) -> Result<Self, Error> {
        let current = config
            .contexts
            .into_iter()
            .find(|context| Some(&context.name) == config.current_context.as_ref());
        let context = current.and_then(|context| context.context);
        let context = context.ok_or_else(|| Error::NoContext(path.to_owned()))?;
        let cluster = config.clusters.into_iter().find(|cluster| cluster.name == context.cluster);
        let cluster = cluster.and_then(|cluster| cluster.cluster).unwrap_or_default();
        let user = config.auth_infos.into_iter().find(|user| Some(&user.name) == context.user.as_ref());
        Ok(Self {
            server: cluster.server.clone().ok_or_else(|| Error::NoServer(path.to_owned()))?,
            cluster,
            user: user.and_then(|user| user.auth_info).unwrap_or_default(),
        })
    }

    /// The user's bearer token; empty without one.
    pub fn token(&self) -> &str {
        self.user.token.as_ref().map_or("", |token| token.expose_secret())
    }

    /// Builds a TLS configuration with the user's client certificate. It trusts the cluster CA, or else the system's CAs.
    /// Fails if the user has neither a certificate nor a token.
    pub fn tls(&self) -> Result<rustls::ClientConfig, Error> {
        let identity = self.credential()?;
        if identity.is_none() && self.token().is_empty() {
            return Err(Error::NoCredentials);
        }
        match self.ca_pem() {
            Err(Error::NoCa) => {
                let identity = identity.as_ref().map(tls::Identity::new).transpose()?;
                Ok(tls::public_client(identity.as_ref())?)
            }
            ca_pem => Ok(tls::client(identity.as_ref(), &ca_pem?)?),
        }
    }

    /// Returns the user's client certificate and key, if both are set.
    ///
    /// # Errors
    /// If either cannot be read.
    pub fn credential(&self) -> Result<Option<Credential>, Error> {
        let user = &self.user;
        let cert_pem = pem(user.client_certificate_data.as_deref(), user.client_certificate.as_deref())?;
        let key_data = user.client_key_data.as_ref().map(|key| key.expose_secret());
        let pair = cert_pem.zip(pem(key_data, user.client_key.as_deref())?);
        Ok(pair.map(|(cert_pem, key_pem)| Credential { cert_pem, key_pem }))
    }

    /// Returns the cluster CA as PEM.
    ///
    /// # Errors
    /// If the CA is not set or cannot be read.
    pub fn ca_pem(&self) -> Result<String, Error> {
        let Cluster { certificate_authority_data: data, certificate_authority: file, .. } = &self.cluster;
        pem(data.as_deref(), file.as_deref())?.ok_or(Error::NoCa)
    }
}

/// Returns the PEM from an inline `NAME-data` field, or else from the file in `NAME`.
fn pem(data: Option<&str>, file: Option<&str>) -> Result<Option<String>, Error> {
    if let Some(data) = data {
        let bytes = decode_base64(data).ok();
        return bytes.and_then(|bytes| String::from_utf8(bytes).ok()).map(Some).ok_or(Error::InvalidData);
    }
    file.map(|file| coracle_util::text::read(file).map_err(|source| Error::Read(file.to_owned(), source)))
        .transpose()
}

/// A kubeconfig of this cluster for `credential`.
#[must_use]
pub fn kubeconfig_text(ca_pem: &str, url: &str, credential: &Credential, user: &str) -> String {
    kubeconfig(&Kubeconfig { server: url, ca_pem, credential, cluster: "coracle", user })
}
