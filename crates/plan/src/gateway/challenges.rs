//! ACME challenges on their way from the controller that orders a certificate to the gateways, any of which the
//! authority may ask. Each is a Secret in [`NAMESPACE`], named after its host, with the answers of both HTTP-01 and
//! TLS-ALPN-01. Gateways keep ports 80 and 443 open while there is one.

use k8s_openapi::api::core::v1::Secret;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::NAMESPACE;
use super::copies::{CERTIFICATE, PRIVATE_KEY};
use crate::action::{Kind, Write};

/// The `type` of these Secrets.
pub const SECRET_TYPE: &str = "gateway.coracle.dev/acme-challenge";
/// What the path of HTTP-01 has before the token.
const PATH: &str = "/.well-known/acme-challenge/";
/// Key of the body that HTTP-01 is answered with: the token, a dot, and the account's thumbprint.
const KEY_AUTHORIZATION: &str = "key-authorization";
/// The protocol that a handshake of TLS-ALPN-01 asks for.
pub const ALPN: &[u8] = b"acme-tls/1";

/// The name of the Secret for a host, which is given in lower case.
#[must_use]
pub fn name(host: &str) -> String {
    // With a dot, which the name of no copy has.
    format!("acme.{}", hex::encode(&Sha256::digest(host)[..16]))
}

/// Whether a Secret of [`NAMESPACE`] is a challenge.
#[must_use]
pub fn is_challenge(secret: &Secret) -> bool {
    secret.type_.as_deref() == Some(SECRET_TYPE)
}

/// Hands the answers for a host to the gateways.
#[must_use]
pub fn publish(host: &str, key_authorization: &str, certificate_pem: &str, key_pem: &str) -> Write {
    let object = json!({
        "apiVersion": "v1", "kind": "Secret", "type": SECRET_TYPE,
        "metadata": { "name": name(host), "annotations": { "gateway.coracle.dev/host": host } },
        "stringData": { KEY_AUTHORIZATION: key_authorization, CERTIFICATE: certificate_pem, PRIVATE_KEY: key_pem },
    });
    Write::Create {
        kind: Kind::of::<Secret>(),
        namespace: Some(NAMESPACE.to_owned()),
        object,
        outcome_events: None,
    }
}

/// The token that a request asks for, if it is one of HTTP-01.
#[must_use]
pub fn token(path: &str) -> Option<&str> {
    path.strip_prefix(PATH)
}

/// The answer to HTTP-01, if the token is this challenge's.
#[must_use]
pub fn http_response<'a>(challenge: &'a Secret, token: &str) -> Option<&'a [u8]> {
    let body = challenge.data.as_ref()?.get(KEY_AUTHORIZATION)?.0.as_slice();
    body.strip_prefix(token.as_bytes())?.starts_with(b".").then_some(body)
}
