//! Checks that stored certificates and keys are intact. A flipped bit often leaves a file that still parses,
//! so these checks verify signatures. They ignore validity periods, since the clock may be wrong.

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::oid_registry::OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// Whether `ca_pem` holds at least one certificate, and all are correctly self-signed. An intermediate CA,
/// which names the key of its issuer, cannot be checked and is accepted.
#[must_use]
pub fn is_intact_ca(ca_pem: &str) -> bool {
    let is_intact = |der: &CertificateDer<'_>| {
        X509Certificate::from_der(der).is_ok_and(|(_, ca)| {
            let names_issuer = ca
                .extensions()
                .iter()
                .any(|extension| extension.oid == OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER);
            ca.verify_signature(None).is_ok() || names_issuer
        })
    };
    let all = certificates(ca_pem);
    !all.is_empty() && all.iter().all(is_intact)
}

/// Whether the first certificate in `cert_pem` is signed by one of those in `ca_pem`.
#[must_use]
pub fn is_signed_by(cert_pem: &str, ca_pem: &str) -> bool {
    let chain = certificates(cert_pem);
    let Some(Ok((_, leaf))) = chain.first().map(|der| X509Certificate::from_der(der)) else { return false };
    certificates(ca_pem).iter().any(|der| {
        X509Certificate::from_der(der)
            .is_ok_and(|(_, ca)| leaf.verify_signature(Some(ca.public_key())).is_ok())
    })
}

/// Whether `key_pem` holds a private key that is consistent with its public part.
#[must_use]
pub fn is_intact_key(key_pem: &str) -> bool {
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes());
    key.is_ok_and(|key| crate::tls::provider().key_provider.load_private_key(key).is_ok())
}

/// Empty if any PEM block is malformed.
fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CertRequest, Pki};

    /// Copies of `pem` with one bit of the encoded structure flipped, for every byte.
    fn flipped(pem: &str) -> impl Iterator<Item = String> {
        let block = pem::parse(pem).unwrap();
        (0..block.contents().len()).map(move |index| {
            let mut der = block.contents().to_vec();
            der[index] ^= 4;
            pem::encode(&pem::Pem::new(block.tag(), der))
        })
    }

    #[test]
    fn detects_flipped_bits() {
        let pki = Pki::load_or_create(None).unwrap();
        let leaf = pki.issue(&CertRequest::client("c", None)).unwrap();
        assert!(is_intact_ca(pki.ca_pem()) && is_intact_key(&leaf.key_pem));
        assert!(
            is_signed_by(&leaf.cert_pem, pki.ca_pem()) && !is_signed_by(&leaf.cert_pem, pki.peer_ca_pem())
        );
        assert!(flipped(&leaf.key_pem).all(|pem| !is_intact_key(&pem)));
        // A few bytes of framing are outside the signed part.
        assert!(flipped(pki.ca_pem()).filter(|pem| is_intact_ca(pem)).count() < 16);
        assert!(flipped(&leaf.cert_pem).filter(|pem| is_signed_by(pem, pki.ca_pem())).count() < 16);
    }
}
