//! The kubeconfig file that clients of the cluster read (client-go's `v1.Config`).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::Credential;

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
#[must_use]
pub fn kubeconfig(config: &Kubeconfig<'_>) -> String {
    let Kubeconfig { server, cluster, user, .. } = config;
    let ca = STANDARD.encode(config.ca_pem);
    let cert = STANDARD.encode(&config.credential.cert_pem);
    let key = STANDARD.encode(&config.credential.key_pem);
    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: {cluster}\n\
         clusters:\n- name: {cluster}\n  cluster:\n    server: {server}\n    certificate-authority-data: {ca}\n\
         contexts:\n- name: {cluster}\n  context:\n    cluster: {cluster}\n    user: {user}\n\
         users:\n- name: {user}\n  user:\n    client-certificate-data: {cert}\n    client-key-data: {key}\n\
         preferences: {{}}\n"
    )
}
