//! Tests verification of cosign signatures.

use super::*;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};

/// The beginning of a SubjectPublicKeyInfo with a P-256 key (RFC 5480).
const P256_PREFIX: &[u8] = &[
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86,
    0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];

struct Signer(EcdsaKeyPair, SystemRandom);

impl Signer {
    fn new() -> Self {
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &random).unwrap();
        Self(
            EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, key.as_ref(), &random).unwrap(),
            random,
        )
    }

    fn pem(&self) -> String {
        let der = [P256_PREFIX, self.0.public_key().as_ref()].concat();
        format!("-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n", STANDARD.encode(der))
    }

    fn sign(&self, name: &str, digest: Digest) -> SignedPayload {
        let payload = format!(
            r#"{{"critical":{{"identity":{{"docker-reference":"{name}"}},"image":{{"docker-manifest-digest":"{digest}"}},"type":"{TYPE}"}},"optional":null}}"#
        );
        let signature = self.0.sign(&self.1, payload.as_bytes()).unwrap().as_ref().to_vec();
        SignedPayload { payload: payload.into_bytes(), signature }
    }
}

#[test]
fn requires_signature_for_the_image_from_a_trusted_key() {
    let signer = Signer::new();
    let other = Signer::new();
    let keys = PublicKey::from_pem(signer.pem().as_bytes()).unwrap();
    let image = Digest::of(b"image");
    let else_ = Digest::of(b"another");
    let name: Reference = "a.io/x:1".parse().unwrap();
    let check_signatures =
        |found: &[SignedPayload]| verify(found, &keys, Some(&Identity::MatchRepository), &name, image);
    assert!(check_signatures(&[]).unwrap_err().contains("no cosign signature"));
    assert!(check_signatures(&[other.sign("a.io/x", image)]).unwrap_err().contains("trusted key"));
    assert!(check_signatures(&[signer.sign("a.io/x", else_)]).unwrap_err().contains(&else_.to_string()));
    assert!(check_signatures(&[signer.sign("a.io/y", image)]).unwrap_err().contains("a.io/y"));
    let mut changed = signer.sign("a.io/x", image);
    changed.payload.push(b' ');
    assert!(check_signatures(&[changed]).is_err());
    assert_eq!(check_signatures(&[other.sign("a.io/x", image), signer.sign("a.io/x", image)]), Ok(()));
}

#[test]
fn rejects_invalid_public_keys() {
    assert!(PublicKey::from_pem(b"").is_err());
    assert!(PublicKey::from_pem(b"-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n").is_err());
}
