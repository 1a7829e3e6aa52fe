//! RSA, ECDSA and Ed25519 signatures, and the validation of their keys.

use p521::ecdsa::signature::{Signer as _, Verifier as _};
use ring::agreement::{self, ECDH_P256, ECDH_P384, EphemeralPrivateKey};
use ring::rand::SystemRandom;
use ring::rsa::{KeyPairComponents, PublicKeyComponents};
use ring::signature::{
    self as algorithms, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, RsaEncoding, RsaKeyPair,
    RsaParameters, UnparsedPublicKey, VerificationAlgorithm,
};

use super::wit::{Error, Hash, Key, KeyKind, Result, Scheme, invalid_key};

pub(super) fn sign(scheme: Scheme, hash: Hash, key: &Key, data: &[u8]) -> Result<Vec<u8>> {
    check_scheme(scheme, hash, key.kind)?;
    Ok(match key.kind {
        KeyKind::Rsa => {
            let pair = rsa_pair(key)?;
            let mut signature = vec![0; pair.public().modulus_len()];
            pair.sign(rsa_padding(scheme, hash)?.0, &SystemRandom::new(), data, &mut signature)?;
            signature
        }
        KeyKind::P256 | KeyKind::P384 => ecdsa_pair(key)?.sign(&SystemRandom::new(), data)?.as_ref().to_vec(),
        KeyKind::P521 => {
            let signature: p521::ecdsa::Signature = p521_pair(key)?.try_sign(data).map_err(invalid_key)?;
            signature.to_bytes().to_vec()
        }
        KeyKind::Ed25519 => ed25519_pair(key)?.sign(data).as_ref().to_vec(),
    })
}

pub(super) fn verify(scheme: Scheme, hash: Hash, key: &Key, data: &[u8], signature: &[u8]) -> Result<bool> {
    check_scheme(scheme, hash, key.kind)?;
    let algorithm: &'static dyn VerificationAlgorithm = match key.kind {
        KeyKind::Rsa => {
            return Ok(rsa_public(key)?.verify(rsa_padding(scheme, hash)?.1, data, signature).is_ok());
        }
        KeyKind::P256 => &algorithms::ECDSA_P256_SHA256_FIXED,
        KeyKind::P384 => &algorithms::ECDSA_P384_SHA384_FIXED,
        KeyKind::P521 => {
            let key = p521_public(key)?;
            let signature = p521::ecdsa::Signature::from_slice(signature);
            return Ok(signature.is_ok_and(|signature| key.verify(data, &signature).is_ok()));
        }
        KeyKind::Ed25519 => &algorithms::ED25519,
    };
    Ok(UnparsedPublicKey::new(algorithm, &key.public_key).verify(data, signature).is_ok())
}

pub(super) fn validate_private(key: &Key) -> Result<()> {
    match key.kind {
        KeyKind::Rsa => rsa_pair(key).map(drop),
        KeyKind::P256 | KeyKind::P384 => ecdsa_pair(key).map(drop),
        KeyKind::P521 => p521_pair(key).map(drop),
        KeyKind::Ed25519 => ed25519_pair(key).map(drop),
    }
}

pub(super) fn validate_public(key: &Key) -> Result<()> {
    let curve = match key.kind {
        KeyKind::Rsa => return rsa_public(key).map(drop),
        KeyKind::P256 => &ECDH_P256,
        KeyKind::P384 => &ECDH_P384,
        KeyKind::P521 => return p521_public(key).map(drop),
        KeyKind::Ed25519 if key.public_key.len() == 32 => return Ok(()),
        KeyKind::Ed25519 => return Err(invalid_key("expected 32 bytes")),
    };
    // A key agreement is ring's only way to check a point without a signature.
    let point = agreement::UnparsedPublicKey::new(curve, &key.public_key);
    agreement::agree_ephemeral(EphemeralPrivateKey::generate(curve, &SystemRandom::new())?, &point, |_| ())
        .map_err(|_| invalid_point())
}

/// The algorithm for a P-256 or P-384 key.
pub(super) fn ecdsa_algorithm(kind: KeyKind) -> &'static EcdsaSigningAlgorithm {
    match kind {
        KeyKind::P256 => &algorithms::ECDSA_P256_SHA256_FIXED_SIGNING,
        _ => &algorithms::ECDSA_P384_SHA384_FIXED_SIGNING,
    }
}

fn check_scheme(scheme: Scheme, hash: Hash, kind: KeyKind) -> Result<()> {
    match (scheme, kind, hash) {
        (Scheme::Pkcs1 | Scheme::Pss, KeyKind::Rsa, _)
        | (Scheme::Ecdsa, KeyKind::P256, Hash::Sha256)
        | (Scheme::Ecdsa, KeyKind::P384, Hash::Sha384)
        | (Scheme::Ecdsa, KeyKind::P521, Hash::Sha512)
        | (Scheme::Ed25519, KeyKind::Ed25519, Hash::Sha512) => Ok(()),
        _ => Err(Error::Unsupported("unsupported signature scheme or hash for this key".into())),
    }
}

fn rsa_padding(scheme: Scheme, hash: Hash) -> Result<(&'static dyn RsaEncoding, &'static RsaParameters)> {
    let encoding: &'static dyn RsaEncoding = match (scheme, hash) {
        (_, Hash::Sha1) => {
            return Err(Error::Unsupported("RSA signatures with SHA-1 are not supported".into()));
        }
        (Scheme::Pss, Hash::Sha256) => &algorithms::RSA_PSS_SHA256,
        (Scheme::Pss, Hash::Sha384) => &algorithms::RSA_PSS_SHA384,
        (Scheme::Pss, Hash::Sha512) => &algorithms::RSA_PSS_SHA512,
        (_, Hash::Sha256) => &algorithms::RSA_PKCS1_SHA256,
        (_, Hash::Sha384) => &algorithms::RSA_PKCS1_SHA384,
        (_, Hash::Sha512) => &algorithms::RSA_PKCS1_SHA512,
    };
    let parameters = match (scheme, hash) {
        (Scheme::Pss, Hash::Sha256) => &algorithms::RSA_PSS_2048_8192_SHA256,
        (Scheme::Pss, Hash::Sha384) => &algorithms::RSA_PSS_2048_8192_SHA384,
        (Scheme::Pss, _) => &algorithms::RSA_PSS_2048_8192_SHA512,
        (_, Hash::Sha256) => &algorithms::RSA_PKCS1_2048_8192_SHA256,
        (_, Hash::Sha384) => &algorithms::RSA_PKCS1_2048_8192_SHA384,
        _ => &algorithms::RSA_PKCS1_2048_8192_SHA512,
    };
    Ok((encoding, parameters))
}

fn rsa_public(key: &Key) -> Result<PublicKeyComponents<&[u8]>> {
    if !(256..=1024).contains(&key.public_key.len()) {
        return Err(Error::Unsupported("unsupported RSA key: expected 2048 to 8192 bits".into()));
    }
    Ok(PublicKeyComponents { n: key.public_key.as_slice(), e: key.e.as_slice() })
}

fn rsa_pair(key: &Key) -> Result<RsaKeyPair> {
    let Key { d, p, q, dp, dq, qi, .. } = key;
    let components = KeyPairComponents { public_key: rsa_public(key)?, d, p, q, dP: dp, dQ: dq, qInv: qi };
    RsaKeyPair::from_components(&components).map_err(invalid_key)
}

fn ecdsa_pair(key: &Key) -> Result<EcdsaKeyPair> {
    let algorithm = ecdsa_algorithm(key.kind);
    EcdsaKeyPair::from_private_key_and_public_key(algorithm, &key.d, &key.public_key, &SystemRandom::new())
        .map_err(invalid_key)
}

fn p521_public(key: &Key) -> Result<p521::ecdsa::VerifyingKey> {
    let is_uncompressed = key.public_key.starts_with(&[4]);
    let point = p521::ecdsa::VerifyingKey::from_sec1_bytes(&key.public_key);
    point.ok().filter(|_| is_uncompressed).ok_or_else(invalid_point)
}

fn p521_pair(key: &Key) -> Result<p521::ecdsa::SigningKey> {
    let pair = p521::ecdsa::SigningKey::from_slice(&key.d).map_err(invalid_key)?;
    if *pair.verifying_key() != p521_public(key)? {
        return Err(invalid_key("the private and public keys do not match"));
    }
    Ok(pair)
}

fn ed25519_pair(key: &Key) -> Result<Ed25519KeyPair> {
    Ed25519KeyPair::from_seed_and_public_key(&key.d, &key.public_key).map_err(invalid_key)
}

fn invalid_point() -> Error {
    invalid_key("expected an uncompressed point on the curve")
}
