//! Secrets: an unusable TLS key pair is stored, but with a warning.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::meta::text;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{Error, InconsistentKeys};
use serde_json::Value;

use crate::registry::strategy::Strategy;

pub(super) struct SecretStrategy;

impl Strategy for SecretStrategy {
    /// Warns about an invalid key pair in a `kubernetes.io/tls` Secret.
    fn warnings(&self, secret: &Value) -> Vec<String> {
        if text(secret, "type") != "kubernetes.io/tls" {
            return Vec::new();
        }
        let data = |key: &str| {
            let value = secret.get("data").map(|data| text(data, key)).unwrap_or_default();
            STANDARD.decode(value).unwrap_or_default()
        };
        let checked = check_key_pair(&data("tls.crt"), &data("tls.key"));
        checked.err().into_iter().map(|reason| format!("tls: {reason}")).collect()
    }
}

/// Why a TLS key pair is unusable, worded as Go's `crypto/tls` does.
#[derive(Debug, thiserror::Error)]
enum KeyPairError {
    #[error("failed to find any PEM data in certificate input")]
    NoCertificate,
    #[error("failed to find any PEM data in key input")]
    NoKey,
    #[error("private key does not match public key")]
    Mismatch,
    #[error("failed to parse certificate")]
    InvalidCertificate,
    #[error("failed to parse private key")]
    InvalidKey,
}

/// Checks that a PEM certificate chain and private key match.
fn check_key_pair(chain: &[u8], key: &[u8]) -> Result<(), KeyPairError> {
    let chain: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(chain).flatten().collect();
    if chain.is_empty() {
        return Err(KeyPairError::NoCertificate);
    }
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| KeyPairError::NoKey)?;
    let provider = coracle_pki::tls::ring_provider();
    match rustls::sign::CertifiedKey::from_der(chain, key, &provider) {
        Ok(_) => Ok(()),
        Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => Err(KeyPairError::Mismatch),
        Err(Error::InvalidCertificate(_)) => Err(KeyPairError::InvalidCertificate),
        Err(_) => Err(KeyPairError::InvalidKey),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_invalid_key_pairs() {
        let certificate = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        let key = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n";
        let rows = [
            ("", "not a key", "failed to find any PEM data in certificate input"),
            (key, key, "failed to find any PEM data in certificate input"),
            (certificate, "not a key", "failed to find any PEM data in key input"),
            (certificate, key, "failed to parse private key"),
        ];
        for (chain, key, reason) in rows {
            let error = check_key_pair(chain.as_bytes(), key.as_bytes()).unwrap_err();
            assert_eq!(error.to_string(), reason, "{chain} {key}");
        }
    }
}
