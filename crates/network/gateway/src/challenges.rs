//! Serves the ACME challenge responses that a controller has published (RFC 8555, section 8.3, and RFC 8737).
//! They take precedence over all routes, so that redirects, passthrough or mutual TLS cannot block issuance.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use coracle_objects::object;
use coracle_pki::tls;
use coracle_routing::gateway::challenges;
use coracle_routing::gateway::copies::{CERTIFICATE, PRIVATE_KEY};
use k8s_openapi::api::core::v1::Secret;
use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::server::ClientHello;

/// Pending challenges, keyed by Secret name.
#[derive(Debug, Default)]
pub(crate) struct Challenges(RwLock<HashMap<String, Arc<Secret>>>);

impl Challenges {
    /// Stores a Secret of the gateways' namespace, if it is a challenge.
    pub(crate) fn insert(&self, secret: &Arc<Secret>) {
        if challenges::is_challenge(secret) {
            self.0.write().insert(object::name(&secret.metadata).to_owned(), Arc::clone(secret));
        }
    }

    pub(crate) fn remove(&self, secret: &Secret) {
        self.0.write().remove(object::name(&secret.metadata));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.read().is_empty()
    }

    /// The response body for an HTTP-01 request. Unknown tokens are routed normally: an application may be an
    /// ACME client itself.
    pub(crate) fn http01_response(&self, host: &str, path: &str) -> Option<Bytes> {
        let token = challenges::token_from_path(path)?;
        challenges::http_response(&*self.get(host)?, token).map(Bytes::copy_from_slice)
    }

    /// The server configuration for a TLS-ALPN-01 handshake.
    pub(crate) fn tls_alpn01_config(
        &self,
        hello: &ClientHello<'_>,
        server_name: &str,
    ) -> Option<ServerConfig> {
        if !tls::is_acme_validation(hello) {
            return None;
        }
        let secret = self.get(server_name)?;
        let pem = |key| Some(&secret.data.as_ref()?.get(key)?.0);
        tls::acme_challenge_server(pem(CERTIFICATE)?, pem(PRIVATE_KEY)?)
    }

    fn get(&self, host: &str) -> Option<Arc<Secret>> {
        self.0.read().get(&challenges::secret_name(host)).cloned()
    }
}
