//! Verifies ECDSA signatures on the curve P-521, which Go supports and ring does not.

use std::sync::OnceLock;

use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use p521::ecdsa::{Signature, VerifyingKey};
use ring::digest;
use rustls::SignatureScheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id};
use x509_parser::oid_registry::{
    OID_NIST_EC_P521, OID_SIG_ECDSA_WITH_SHA256, OID_SIG_ECDSA_WITH_SHA384, OID_SIG_ECDSA_WITH_SHA512,
};
use x509_parser::prelude::X509Certificate;

type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

static SHA256: P521 = P521 { id: alg_id::ECDSA_SHA256, hash: &digest::SHA256 };
static SHA384: P521 = P521 { id: alg_id::ECDSA_SHA384, hash: &digest::SHA384 };
static SHA512: P521 = P521 { id: alg_id::ECDSA_SHA512, hash: &digest::SHA512 };
static FOR_CERTIFICATES: Algorithms = &[&SHA256, &SHA384, &SHA512];
static FOR_HANDSHAKES: Algorithms = &[&SHA512];

/// Adds the curve to ring's algorithms.
pub(crate) fn added_to(ring: WebPkiSupportedAlgorithms) -> WebPkiSupportedAlgorithms {
    static ALL: OnceLock<Vec<&dyn SignatureVerificationAlgorithm>> = OnceLock::new();
    static MAPPING: OnceLock<Vec<(SignatureScheme, Algorithms)>> = OnceLock::new();
    let scheme = (SignatureScheme::ECDSA_NISTP521_SHA512, FOR_HANDSHAKES);
    WebPkiSupportedAlgorithms {
        all: ALL.get_or_init(|| [ring.all, FOR_CERTIFICATES].concat()),
        mapping: MAPPING.get_or_init(|| [ring.mapping, &[scheme]].concat()),
    }
}

/// Whether `issuer` has a key on this curve, and has signed `child`.
pub(crate) fn has_signed(issuer: &X509Certificate<'_>, child: &X509Certificate<'_>) -> bool {
    let key = issuer.public_key();
    let curve = key.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
    let algorithm = match &child.signature_algorithm.algorithm {
        id if *id == OID_SIG_ECDSA_WITH_SHA256 => &SHA256,
        id if *id == OID_SIG_ECDSA_WITH_SHA384 => &SHA384,
        id if *id == OID_SIG_ECDSA_WITH_SHA512 => &SHA512,
        _ => return false,
    };
    let message = child.tbs_certificate.as_ref();
    curve == Some(OID_NIST_EC_P521)
        && algorithm
            .verify_signature(&key.subject_public_key.data, message, &child.signature_value.data)
            .is_ok()
}

#[derive(Debug)]
struct P521 {
    id: AlgorithmIdentifier,
    hash: &'static digest::Algorithm,
}

impl SignatureVerificationAlgorithm for P521 {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        let digest = digest::digest(self.hash, message);
        key.verify_prehash(digest.as_ref(), &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}
