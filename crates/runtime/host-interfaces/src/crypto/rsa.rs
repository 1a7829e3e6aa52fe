//! RSA. Only ring uses private keys, because the `rsa` crate has an open advisory for timing attacks
//! (RUSTSEC-2023-0071). ring has no OAEP, so there is encryption but no decryption.

use ring::rand::SystemRandom;
use ring::rsa::{KeyPairComponents, PublicKeyComponents};
use ring::signature::{self as algorithms, RsaEncoding, RsaKeyPair, RsaParameters};
use rsa::{BoxedUint, Oaep};
use sha2::{Sha256, Sha384, Sha512};

use super::wit::{Error, Hash, Key, KeyKind, Result, Scheme, invalid_key};

pub(super) fn sign(scheme: Scheme, hash: Hash, key: &Key, data: &[u8]) -> Result<Vec<u8>> {
    let encoding: &'static dyn RsaEncoding = match (scheme, hash) {
        (_, Hash::Sha1) => return Err(Error::Unsupported("RSA signing with SHA-1 is not supported".into())),
        (Scheme::Pss, Hash::Sha256) => &algorithms::RSA_PSS_SHA256,
        (Scheme::Pss, Hash::Sha384) => &algorithms::RSA_PSS_SHA384,
        (Scheme::Pss, Hash::Sha512) => &algorithms::RSA_PSS_SHA512,
        (_, Hash::Sha256) => &algorithms::RSA_PKCS1_SHA256,
        (_, Hash::Sha384) => &algorithms::RSA_PKCS1_SHA384,
        (_, Hash::Sha512) => &algorithms::RSA_PKCS1_SHA512,
    };
    let pair = pair(key)?;
    let mut signature = vec![0; pair.public().modulus_len()];
    pair.sign(encoding, &SystemRandom::new(), data, &mut signature)?;
    Ok(signature)
}

pub(super) fn verify(scheme: Scheme, hash: Hash, key: &Key, data: &[u8], signature: &[u8]) -> Result<bool> {
    let parameters: &RsaParameters = match (scheme, hash) {
        (Scheme::Pss, Hash::Sha1) => {
            return Err(Error::Unsupported("RSA-PSS with SHA-1 is not supported".into()));
        }
        (Scheme::Pss, Hash::Sha256) => &algorithms::RSA_PSS_2048_8192_SHA256,
        (Scheme::Pss, Hash::Sha384) => &algorithms::RSA_PSS_2048_8192_SHA384,
        (Scheme::Pss, Hash::Sha512) => &algorithms::RSA_PSS_2048_8192_SHA512,
        (_, Hash::Sha1) => &algorithms::RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY,
        (_, Hash::Sha256) => &algorithms::RSA_PKCS1_2048_8192_SHA256,
        (_, Hash::Sha384) => &algorithms::RSA_PKCS1_2048_8192_SHA384,
        (_, Hash::Sha512) => &algorithms::RSA_PKCS1_2048_8192_SHA512,
    };
    Ok(public(key)?.verify(parameters, data, signature).is_ok())
}

pub(super) fn encrypt(hash: Hash, key: &Key, label: Vec<u8>, data: &[u8]) -> Result<Vec<u8>> {
    let PublicKeyComponents { n, e } = public(key)?;
    let key = rsa::PublicKey::new(BoxedUint::from_be_slice_vartime(n), BoxedUint::from_be_slice_vartime(e))
        .map_err(invalid_key)?;
    let random = &mut rand::rng();
    let encrypted = match hash {
        Hash::Sha1 => key.encrypt(random, Oaep::<sha1::Sha1>::new_with_label(label), data),
        Hash::Sha256 => key.encrypt(random, Oaep::<Sha256>::new_with_label(label), data),
        Hash::Sha384 => key.encrypt(random, Oaep::<Sha384>::new_with_label(label), data),
        Hash::Sha512 => key.encrypt(random, Oaep::<Sha512>::new_with_label(label), data),
    };
    encrypted.map_err(|error| Error::Invalid(format!("failed to encrypt: {error}")))
}

pub(super) fn public(key: &Key) -> Result<PublicKeyComponents<&[u8]>> {
    if key.kind != KeyKind::Rsa || key.e.is_empty() {
        return Err(invalid_key("expected an RSA key"));
    }
    if !(256..=1024).contains(&key.public_key.len()) {
        return Err(Error::Unsupported("unsupported RSA key: expected 2048 to 8192 bits".into()));
    }
    Ok(PublicKeyComponents { n: key.public_key.as_slice(), e: key.e.as_slice() })
}

pub(super) fn pair(key: &Key) -> Result<RsaKeyPair> {
    let Key { d, p, q, dp, dq, qi, .. } = key;
    let components = KeyPairComponents { public_key: public(key)?, d, p, q, dP: dp, dQ: dq, qInv: qi };
    RsaKeyPair::from_components(&components).map_err(invalid_key)
}
