//! Challenges and their responses: HTTP-01 and DNS-01 (RFC 8555, section 8), and TLS-ALPN-01 (RFC 8737).

use std::net::SocketAddr;

use coracle_pki::Credential;
use http::Request;
use http::header::{CONTENT_TYPE, HOST};
use instant_acme::{ChallengeType, KeyAuthorization};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use serde_json::json;

use crate::Error;
use crate::transport::{Transport, error_for_status};

/// A challenge that proves control of one name to the CA.
#[derive(Debug)]
pub struct Challenge {
    /// The validation method.
    pub type_: ChallengeType,
    /// The host name; for a wildcard, its base domain.
    pub host: String,
    /// The last segment of HTTP-01's path.
    pub token: String,
    /// The key authorization, which is also the HTTP-01 response body.
    pub key_authorization: KeyAuthorization,
    pub(crate) authorization_url: String,
}

impl Challenge {
    /// Generates the certificate for an `acme-tls/1` handshake (TLS-ALPN-01).
    ///
    /// # Errors
    /// If the host name is invalid.
    pub fn alpn_certificate(&self) -> Result<Credential, Error> {
        let mut params = CertificateParams::new([self.host.clone()])?;
        params.custom_extensions =
            vec![CustomExtension::new_acme_identifier(self.key_authorization.digest().as_ref())];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        Ok(Credential { cert_pem: params.self_signed(&key)?.pem(), key_pem: key.serialize_pem() })
    }

    /// Whether the server at `address` serves the expected HTTP-01 response.
    pub async fn is_served_at(&self, transport: &Transport, address: SocketAddr) -> bool {
        let url = format!("http://{address}/.well-known/acme-challenge/{}", self.token);
        let response = transport.send(Request::get(url).header(HOST, &self.host), Vec::new()).await;
        response.is_ok_and(|response| *response.body() == self.key_authorization.as_str())
    }

    /// Asks a webhook to `present` or `cleanup` the DNS-01 TXT record. The API is that of lego's `httpreq`
    /// provider, so existing servers work.
    ///
    /// # Errors
    /// If the webhook is unreachable or returns an error.
    pub async fn call_dns_webhook(
        &self,
        transport: &Transport,
        webhook: &str,
        action: &str,
    ) -> Result<(), Error> {
        let record = json!({ "fqdn": format!("_acme-challenge.{}.", self.host), "value": self.key_authorization.dns_value() });
        let request = Request::post(format!("{}/{action}", webhook.trim_end_matches('/')));
        let response = transport
            .send(request.header(CONTENT_TYPE, "application/json"), record.to_string().into())
            .await?;
        error_for_status(response).map(drop)
    }
}
