//! Signature verification keys: ECDSA (cosign's default), Ed25519 and RSA.

use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::FromDer;
use x509_parser::x509::SubjectPublicKeyInfo;

type Algorithm = &'static dyn VerificationAlgorithm;

const P256: &[Algorithm] = &[&signature::ECDSA_P256_SHA256_ASN1];
const P384: &[Algorithm] = &[&signature::ECDSA_P384_SHA256_ASN1, &signature::ECDSA_P384_SHA384_ASN1];
const ED25519: &[Algorithm] = &[&signature::ED25519];
const RSA: &[Algorithm] = &[&signature::RSA_PKCS1_2048_8192_SHA256];

/// A public key and its signature algorithms.
pub(super) struct PublicKey {
    bytes: Vec<u8>,
    algorithms: &'static [Algorithm],
}

impl PublicKey {
    /// Every key in a PEM text.
    ///
    /// # Errors
    /// If there is no key, or one of an unsupported type.
    pub(super) fn from_pem(pem: &[u8]) -> Result<Vec<Self>, String> {
        let found = SubjectPublicKeyInfoDer::pem_slice_iter(pem);
        let keys: Vec<Self> = found
            .map(|der| Self::parse(&der.map_err(|error| format!("{error:?}"))?))
            .collect::<Result<_, String>>()?;
        if keys.is_empty() { Err("no PUBLIC KEY block found".to_owned()) } else { Ok(keys) }
    }

    fn parse(der: &[u8]) -> Result<Self, String> {
        let (_, info) = SubjectPublicKeyInfo::from_der(der).map_err(|error| error.to_string())?;
        let curve =
            info.algorithm.parameters.as_ref().and_then(|p| p.as_oid().ok()).map(|oid| oid.to_id_string());
        let algorithms = match (info.algorithm.algorithm.to_id_string().as_str(), curve.as_deref()) {
            ("1.2.840.10045.2.1", Some("1.2.840.10045.3.1.7")) => P256,
            ("1.2.840.10045.2.1", Some("1.3.132.0.34")) => P384,
            ("1.3.101.112", _) => ED25519,
            ("1.2.840.113549.1.1.1", _) => RSA,
            (other, _) => return Err(format!("unsupported key algorithm {other}")),
        };
        Ok(Self { bytes: info.subject_public_key.data.to_vec(), algorithms })
    }

    pub(super) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        let by = |algorithm: &Algorithm| {
            UnparsedPublicKey::new(*algorithm, &self.bytes).verify(message, signature).is_ok()
        };
        self.algorithms.iter().any(by)
    }
}
