//! Challenges, and the answers to them: HTTP-01 and DNS-01 (RFC 8555, section 8), and TLS-ALPN-01 (RFC 8737).

use std::net::SocketAddr;

use coracle_pki::Credential;
use http::Request;
use http::header::{CONTENT_TYPE, HOST};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use ring::digest::{Digest, SHA256, digest};
use serde_json::json;

use crate::Error;
use crate::account::base64url;
use crate::transport::{Transport, successful};

/// How control of a name is proven.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChallengeType {
    /// By a file at port 80.
    Http01,
    /// By a certificate at port 443.
    TlsAlpn01,
    /// By a TXT record.
    Dns01,
}

impl ChallengeType {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Http01 => "http-01",
            Self::TlsAlpn01 => "tls-alpn-01",
            Self::Dns01 => "dns-01",
        }
    }
}

/// What the authority wants to see for one name.
#[derive(Debug, Clone)]
pub struct Challenge {
    /// Where it will look.
    pub type_: ChallengeType,
    /// The name; of a wildcard, its domain.
    pub host: String,
    /// The last segment of HTTP-01's path.
    pub token: String,
    /// The body of HTTP-01's answer.
    pub key_authorization: String,
    pub(crate) url: String,
    pub(crate) authorization_url: String,
}

impl Challenge {
    /// What a handshake with the protocol `acme-tls/1` is to be answered with.
    ///
    /// # Errors
    /// When the host is no name.
    pub fn alpn_certificate(&self) -> Result<Credential, Error> {
        let mut params = CertificateParams::new([self.host.clone()])?;
        params.custom_extensions = vec![CustomExtension::new_acme_identifier(self.digest().as_ref())];
        let key = KeyPair::generate()?;
        Ok(Credential { cert_pem: params.self_signed(&key)?.pem(), key_pem: key.serialize_pem() })
    }

    /// Whether the server at `address` has the answer of HTTP-01.
    pub async fn is_answered_at(&self, transport: &Transport, address: SocketAddr) -> bool {
        let url = format!("http://{address}/.well-known/acme-challenge/{}", self.token);
        let answer = transport.send(Request::get(url).header(HOST, &self.host), Vec::new()).await;
        answer.is_ok_and(|answer| *answer.body() == self.key_authorization)
    }

    /// Asks a webhook to `present` the TXT record of DNS-01, or to `cleanup`. The calls are those of lego's provider
    /// `httpreq`, for which there are servers.
    ///
    /// # Errors
    /// When the webhook is away or refuses.
    pub async fn call_dns_webhook(
        &self,
        transport: &Transport,
        webhook: &str,
        action: &str,
    ) -> Result<(), Error> {
        let record =
            json!({ "fqdn": format!("_acme-challenge.{}.", self.host), "value": base64url(self.digest()) });
        let request = Request::post(format!("{}/{action}", webhook.trim_end_matches('/')));
        let answer = transport
            .send(request.header(CONTENT_TYPE, "application/json"), record.to_string().into())
            .await?;
        successful(answer).map(drop)
    }

    fn digest(&self) -> Digest {
        digest(&SHA256, self.key_authorization.as_bytes())
    }
}
