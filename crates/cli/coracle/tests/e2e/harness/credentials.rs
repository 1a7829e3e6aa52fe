//! The keys and certificates on the [machines](super::machines) of a [`Cluster`], and clients that use them.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use coracle_pki::{CertRequest, Credential, Pki, Usage, tls};
use serde_json::Value;

use super::Cluster;

impl Cluster {
    /// The path of a file in a node's `pki` directory.
    pub(crate) fn key_file(&self, node: &str, file: &str) -> PathBuf {
        self.data(node).join(node).join("pki").join(file)
    }

    /// A node's client credential, as an attacker would read it from disk.
    pub(crate) fn credential(&self, node: &str) -> Credential {
        let read = |file| fs::read_to_string(self.key_file(node, file)).unwrap();
        Credential { cert_pem: read("client.crt"), key_pem: read("client.key") }
    }

    /// A client with an optional certificate, optionally impersonating a user.
    pub(crate) fn client_with(&self, credential: Option<&Credential>, as_user: Option<&str>) -> kube::Client {
        let ca_pem = fs::read_to_string(self.data_dir().join("pki/ca.crt")).unwrap();
        let servers = coracle_client::ApiServers::new(&[self.url()]).unwrap();
        let tls = tls::client(credential, &ca_pem).unwrap();
        match as_user {
            Some(user) => coracle_client::remote_impersonating(&servers, tls, user, "test").unwrap(),
            None => coracle_client::remote_with_tls(&servers, tls, None, "test").unwrap(),
        }
    }

    /// Replaces the certificates of `node` with expired ones.
    pub(crate) fn expire_certificates(&self, node: &str, uid: &Value) -> Result<()> {
        let pki = Pki::load_or_create(Some(&self.data_dir().join("pki")))?;
        let client = CertRequest::client(&format!("system:node:{node}"), Some("system:nodes"));
        let serving = CertRequest { sans: vec![coracle_pki::nodes::serving_name(node)], ..client.clone() };
        for (name, request, usage) in [("client", client, Usage::Client), ("serving", serving, Usage::Server)]
        {
            let key = fs::read_to_string(self.key_file(node, &format!("{name}.key")))?;
            let certificate = pki.sign_with_uid(&request.to_pkcs10_with(&key)?, usage, -60, uid.as_str())?;
            fs::write(self.key_file(node, &format!("{name}.crt")), certificate)?;
        }
        Ok(())
    }
}
