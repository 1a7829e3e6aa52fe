//! The public key of a PodCertificateRequest. Signers rely on the API server to check the PKCS#10 signature, which
//! proves possession of the private key, so a signature that cannot be verified is rejected.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::FieldError;
use p521::ecdsa::signature::Verifier as _;
use p521::ecdsa::{Signature, VerifyingKey};
use serde_json::Value;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_SIG_ECDSA_WITH_SHA512, OID_SIG_ED25519,
};
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::view::text;

const PATH: &str = "spec.stubPKCS10Request";
/// Maximum size of the request, as in kube-apiserver.
const REQUEST_BYTES_MAX: usize = 10 << 10;

/// Verifies the request and returns its `SubjectPublicKeyInfo`, as DER.
pub(super) fn requested_key(object: &Value) -> Result<Vec<u8>, FieldError> {
    let der = STANDARD.decode(text(object, PATH)).unwrap_or_default();
    if der.len() > REQUEST_BYTES_MAX {
        return Err(FieldError::too_long(PATH, REQUEST_BYTES_MAX));
    }
    let Ok(([], request)) = X509CertificationRequest::from_der(&der) else {
        return Err(FieldError::invalid_without_value(PATH, "must be a valid PKCS#10 CSR"));
    };
    let key = &request.certification_request_info.subject_pki;
    check_key_type(key)?;
    if request.verify_signature().is_err() && !has_p521_signature(&request) {
        return Err(FieldError::invalid_without_value(PATH, "invalid signature"));
    }
    Ok(key.raw.to_vec())
}

fn check_key_type(key: &SubjectPublicKeyInfo<'_>) -> Result<(), FieldError> {
    let curve = key.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
    let detail = match key.parsed() {
        _ if key.algorithm.algorithm == OID_SIG_ED25519 => return Ok(()),
        Ok(PublicKey::RSA(rsa)) => {
            let bits = rsa.modulus.iter().skip_while(|byte| **byte == 0).count() * 8;
            let detail = "RSA keys must have modulus size 3072 or 4096";
            return match bits {
                3072 | 4096 => Ok(()),
                _ => Err(FieldError::invalid(PATH, format!("{bits}-bit modulus"), detail)),
            };
        }
        Ok(PublicKey::EC(_)) => match curve {
            Some(curve) if [OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521].contains(&curve) => {
                return Ok(());
            }
            _ => "elliptic public keys must use curve P256, P384, or P521",
        },
        _ => "unknown public key type; supported types are Ed25519, ECDSA, and RSA",
    };
    Err(FieldError::invalid_without_value(PATH, detail))
}

/// x509-parser verifies with ring, which lacks this curve.
fn has_p521_signature(request: &X509CertificationRequest<'_>) -> bool {
    let info = &request.certification_request_info;
    let curve = info.subject_pki.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
    let key = VerifyingKey::from_sec1_bytes(&info.subject_pki.subject_public_key.data);
    let (Ok(key), Ok(signature)) = (key, Signature::from_der(&request.signature_value.data)) else {
        return false;
    };
    curve == Some(OID_NIST_EC_P521)
        && request.signature_algorithm.algorithm == OID_SIG_ECDSA_WITH_SHA512
        && key.verify(info.raw, &signature).is_ok()
}
