//! Distributes ACME challenges from the ordering controller to all gateways, since the CA may contact any of
//! them. Each is a Secret in the gateways' namespace, named after its host, with the responses for HTTP-01 and
//! TLS-ALPN-01. Gateways keep ports 80 and 443 open while one exists.
//!
//! The challenge for the API host is in another namespace, which only servers read.

use coracle_objects::action::{ResourceType, Write};
use k8s_openapi::api::core::v1::Secret;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::copies::{CERTIFICATE, PRIVATE_KEY};

/// The `type` of these Secrets.
pub const SECRET_TYPE: &str = "gateway.coracle.dev/acme-challenge";
/// The HTTP-01 path prefix.
const PATH: &str = "/.well-known/acme-challenge/";
/// Secret key of the HTTP-01 response body: the token, a dot and the account's thumbprint.
const KEY_AUTHORIZATION: &str = "key-authorization";

/// The name of the Secret for a host, which is given in lower case.
#[must_use]
pub fn secret_name(host: &str) -> String {
    // The dot prevents collisions with the names of certificate copies.
    format!("acme.{}", hex::encode(&Sha256::digest(host)[..16]))
}

/// Whether a Secret is a challenge.
#[must_use]
pub fn is_challenge(secret: &Secret) -> bool {
    secret.type_.as_deref() == Some(SECRET_TYPE)
}

/// Creates the Secret that holds the challenge responses for a host.
#[must_use]
pub fn publish(
    namespace: &str,
    host: &str,
    key_authorization: &str,
    certificate_pem: &str,
    key_pem: &str,
) -> Write {
    let object = json!({
        "apiVersion": "v1", "kind": "Secret", "type": SECRET_TYPE,
        "metadata": { "name": secret_name(host), "annotations": { "gateway.coracle.dev/host": host } },
        "stringData": { KEY_AUTHORIZATION: key_authorization, CERTIFICATE: certificate_pem, PRIVATE_KEY: key_pem },
    });
    Write::Create {
        resource: ResourceType::of::<Secret>(),
        namespace: Some(namespace.to_owned()),
        object,
        outcome_events: None,
    }
}

/// Extracts the token from an HTTP-01 request path.
#[must_use]
pub fn token_from_path(path: &str) -> Option<&str> {
    path.strip_prefix(PATH)
}

/// The HTTP-01 response body, if the token is this challenge's.
#[must_use]
pub fn http_response<'a>(challenge: &'a Secret, token: &str) -> Option<&'a [u8]> {
    let body = challenge.data.as_ref()?.get(KEY_AUTHORIZATION)?.0.as_slice();
    body.strip_prefix(token.as_bytes())?.starts_with(b".").then_some(body)
}
