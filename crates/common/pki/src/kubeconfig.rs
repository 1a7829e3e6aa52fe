//! The kubeconfig file that clients of the cluster read (client-go's `v1.Config`).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use p521::pkcs8::PrivateKeyInfoRef;
use pem::{EncodeConfig, LineEnding, Pem};
use sec1::der::{Decode as _, Encode as _};
use sec1::{EcParameters, EcPrivateKey};

use crate::{Credential, Error};

/// The contents of a kubeconfig.
#[derive(Debug, Clone)]
pub struct Kubeconfig<'a> {
    /// The API server's URL, for example `https://127.0.0.1:6443`.
    pub server: &'a str,
    /// The cluster CA's certificate, PEM.
    pub ca_pem: &'a str,
    /// The user's client certificate and key.
    pub credential: &'a Credential,
    /// Name of cluster and context.
    pub cluster: &'a str,
    /// Name of the user entry.
    pub user: &'a str,
}

/// Renders a kubeconfig as YAML with its certificates inline.
///
/// The context names a namespace, because some clients, such as fabric8, have no default.
#[must_use]
pub fn kubeconfig(config: &Kubeconfig<'_>) -> String {
    let Kubeconfig { server, cluster, user, .. } = config;
    let ca = STANDARD.encode(config.ca_pem);
    let cert = STANDARD.encode(&config.credential.cert_pem);
    let key = STANDARD.encode(&config.credential.key_pem);
    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: {cluster}\n\
         clusters:\n- name: {cluster}\n  cluster:\n    server: {server}\n    certificate-authority-data: {ca}\n\
         contexts:\n- name: {cluster}\n  context:\n    cluster: {cluster}\n    user: {user}\n    namespace: default\n\
         users:\n- name: {user}\n  user:\n    client-certificate-data: {cert}\n    client-key-data: {key}\n\
         preferences: {{}}\n"
    )
}

impl Credential {
    /// Converts the key to SEC 1 format (RFC 5915), for a user's kubeconfig. The fabric8 Java client assumes that a
    /// key in PKCS#8 format is an RSA key.
    ///
    /// # Errors
    /// If the key is not an elliptic curve key in PKCS#8 format.
    pub fn with_sec1_key(self) -> Result<Self, Error> {
        let key_pem =
            pkcs8_to_sec1(&self.key_pem).ok_or(Error::Pem { what: "elliptic curve private key" })?;
        Ok(Self { key_pem, ..self })
    }
}

fn pkcs8_to_sec1(key_pem: &str) -> Option<String> {
    let block = pem::parse(key_pem).ok()?;
    let info = PrivateKeyInfoRef::from_der(block.contents()).ok()?;
    let mut key = EcPrivateKey::from_der(info.private_key.as_bytes()).ok()?;
    // PKCS#8 names the curve outside the key.
    key.parameters = Some(EcParameters::NamedCurve(info.algorithm.parameters_oid().ok()?));

    let block = Pem::new("EC PRIVATE KEY", key.to_der().ok()?);
    Some(pem::encode_config(&block, EncodeConfig::new().set_line_ending(LineEnding::LF)))
}
