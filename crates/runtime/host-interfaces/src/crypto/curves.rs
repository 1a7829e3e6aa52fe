//! ECDSA and ECDH on the NIST curves, and X25519. ring cannot reuse a key for agreements, or sign with another hash
//! than that of the curve.

use p256::ecdsa::signature::hazmat::{PrehashSigner as _, PrehashVerifier as _};
use p256::elliptic_curve::Generate as _;
use p256::elliptic_curve::sec1::ToSec1Point as _;

use super::wit::{Key, KeyKind, Result, Scheme, invalid_key};

/// Evaluates `$body` with `$curve` naming the crate for `$kind`.
macro_rules! with_curve {
    ($kind:expr, $curve:ident => $body:expr) => {
        match $kind {
            KeyKind::P256 => {
                use p256 as $curve;
                $body
            }
            KeyKind::P384 => {
                use p384 as $curve;
                $body
            }
            KeyKind::P521 => {
                use p521 as $curve;
                $body
            }
            _ => return Err(invalid_key("expected P-256, P-384, or P-521")),
        }
    };
}

/// Returns a private scalar.
pub(super) fn generate(kind: KeyKind) -> Result<Vec<u8>> {
    Ok(with_curve!(kind, curve => curve::SecretKey::generate_from_rng(&mut rand::rng()).to_bytes().to_vec()))
}

/// Restores the leading zeros that some encoders omit.
pub(super) fn pad_scalar(kind: KeyKind, scalar: &[u8]) -> Result<Vec<u8>> {
    let length = with_curve!(kind, curve => size_of::<curve::FieldBytes>());
    let zeros = length.checked_sub(scalar.len()).ok_or_else(|| invalid_key("the private key is too long"))?;
    Ok([&vec![0; zeros], scalar].concat())
}

pub(super) fn public_point(kind: KeyKind, scalar: &[u8]) -> Result<Vec<u8>> {
    with_curve!(kind, curve => {
        let secret = curve::SecretKey::from_slice(scalar).map_err(invalid_key)?;
        Ok(secret.public_key().to_sec1_point(false).as_bytes().to_vec())
    })
}

/// Also validates a point that is not compressed.
pub(super) fn decompress(kind: KeyKind, point: &[u8]) -> Result<Vec<u8>> {
    with_curve!(kind, curve => {
        let point = curve::PublicKey::from_sec1_bytes(point).map_err(|_| invalid_key("expected a point on the curve"))?;
        Ok(point.to_sec1_point(false).as_bytes().to_vec())
    })
}

pub(super) fn sign(scheme: Scheme, key: &Key, digest: &[u8]) -> Result<Vec<u8>> {
    with_curve!(key.kind, curve => {
        let key = curve::ecdsa::SigningKey::from_slice(&key.d).map_err(invalid_key)?;
        let signature: curve::ecdsa::Signature = key.sign_prehash(digest).map_err(invalid_key)?;
        match scheme {
            Scheme::EcdsaDer => Ok(signature.to_der().as_bytes().to_vec()),
            _ => Ok(signature.to_bytes().to_vec()),
        }
    })
}

pub(super) fn verify(scheme: Scheme, key: &Key, digest: &[u8], signature: &[u8]) -> Result<bool> {
    with_curve!(key.kind, curve => {
        let key = curve::ecdsa::VerifyingKey::from_sec1_bytes(&key.public_key).map_err(invalid_key)?;
        let signature = match scheme {
            Scheme::EcdsaDer => curve::ecdsa::Signature::from_der(signature),
            _ => curve::ecdsa::Signature::from_slice(signature),
        };
        Ok(signature.is_ok_and(|signature| key.verify_prehash(digest, &signature).is_ok()))
    })
}

pub(super) fn agree(private: &Key, public: &Key) -> Result<Vec<u8>> {
    if private.kind != public.kind {
        return Err(invalid_key("expected two keys on the same curve"));
    }
    if private.kind == KeyKind::X25519 {
        let secret = x25519_dalek::StaticSecret::from(bytes32(&private.d)?);
        let shared = secret.diffie_hellman(&bytes32(&public.public_key)?.into());
        if !shared.was_contributory() {
            return Err(invalid_key("the public key has a small order"));
        }
        return Ok(shared.as_bytes().to_vec());
    }
    with_curve!(private.kind, curve => {
        let secret = curve::SecretKey::from_slice(&private.d).map_err(invalid_key)?;
        let point = curve::PublicKey::from_sec1_bytes(&public.public_key).map_err(invalid_key)?;
        let shared = curve::ecdh::diffie_hellman(secret.to_nonzero_scalar(), point.as_affine());
        Ok(shared.raw_secret_bytes().to_vec())
    })
}

/// Checks the length of an Ed25519 or X25519 key.
pub(super) fn bytes32(key: &[u8]) -> Result<[u8; 32]> {
    key.try_into().map_err(|_| invalid_key("expected 32 bytes"))
}
