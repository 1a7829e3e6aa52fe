//! Selects the signature algorithm for a key.

use ring::signature::{ED25519, Ed25519KeyPair, UnparsedPublicKey};

use super::wit::{Error, Hash, Key, KeyKind, Result, Scheme, invalid_key};
use super::{curves, rsa};

pub(super) fn sign(scheme: Scheme, hash: Hash, key: &Key, data: &[u8]) -> Result<Vec<u8>> {
    check_scheme(scheme, hash, key.kind)?;
    match scheme {
        Scheme::Pkcs1 | Scheme::Pss => rsa::sign(scheme, hash, key, data),
        Scheme::Ecdsa | Scheme::EcdsaDer => curves::sign(scheme, key, digest(hash, data).as_ref()),
        Scheme::Ed25519 => {
            let pair =
                Ed25519KeyPair::from_seed_and_public_key(&key.d, &key.public_key).map_err(invalid_key)?;
            Ok(pair.sign(data).as_ref().to_vec())
        }
    }
}

pub(super) fn verify(scheme: Scheme, hash: Hash, key: &Key, data: &[u8], signature: &[u8]) -> Result<bool> {
    check_scheme(scheme, hash, key.kind)?;
    match scheme {
        Scheme::Pkcs1 | Scheme::Pss => rsa::verify(scheme, hash, key, data, signature),
        Scheme::Ecdsa | Scheme::EcdsaDer => {
            curves::verify(scheme, key, digest(hash, data).as_ref(), signature)
        }
        Scheme::Ed25519 => {
            Ok(UnparsedPublicKey::new(&ED25519, &key.public_key).verify(data, signature).is_ok())
        }
    }
}

fn check_scheme(scheme: Scheme, hash: Hash, kind: KeyKind) -> Result<()> {
    match (scheme, kind, hash) {
        (Scheme::Pkcs1 | Scheme::Pss, KeyKind::Rsa, _)
        | (Scheme::Ecdsa | Scheme::EcdsaDer, KeyKind::P256 | KeyKind::P384 | KeyKind::P521, _)
        | (Scheme::Ed25519, KeyKind::Ed25519, Hash::Sha512) => Ok(()),
        _ => Err(Error::Unsupported("unsupported signature scheme or hash for this key".into())),
    }
}

fn digest(hash: Hash, data: &[u8]) -> ring::digest::Digest {
    let algorithm = match hash {
        Hash::Sha1 => &ring::digest::SHA1_FOR_LEGACY_USE_ONLY,
        Hash::Sha256 => &ring::digest::SHA256,
        Hash::Sha384 => &ring::digest::SHA384,
        Hash::Sha512 => &ring::digest::SHA512,
    };
    ring::digest::digest(algorithm, data)
}
