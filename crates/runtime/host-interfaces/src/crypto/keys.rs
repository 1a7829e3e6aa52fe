//! Generates asymmetric keys, and converts between their numbers and their DER encodings.

use ring::rand::SystemRandom;
use ring::signature::{EcdsaKeyPair, Ed25519KeyPair, KeyPair as _};
use rsa::Generate as _;
use rsa::pkcs1::{self, RsaPrivateKeyRef, RsaPublicKeyRef};
use rsa::pkcs8::der::asn1::{AnyRef, BitStringRef, OctetStringRef, UintRef};
use rsa::pkcs8::der::{Decode as _, Encode as _};
use rsa::pkcs8::{
    AlgorithmIdentifierRef, EncodePrivateKey as _, ObjectIdentifier, PrivateKeyInfoRef,
    SubjectPublicKeyInfoRef,
};
use sec1::EcPrivateKey;

use super::signatures::{ecdsa_algorithm, validate_private, validate_public};
use super::wit::{Error, Key, KeyFormat, KeyKind, Result, check_limit, invalid_key};

/// Larger keys are rejected before they are parsed or copied. A 4096-bit RSA key has about 2,400 bytes.
const KEY_BYTES_MAX: usize = 8 << 10;

const EC: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const ED25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");
static P256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7");
static P384: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.34");
static P521: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.35");

const KINDS: [KeyKind; 5] = [KeyKind::Rsa, KeyKind::P256, KeyKind::P384, KeyKind::P521, KeyKind::Ed25519];

/// Returns the size in bytes, or an error if it exceeds the limit.
pub(super) fn size(key: &Key) -> Result<usize> {
    let Key { kind: _, public_key, e, d, p, q, dp, dq, qi } = key;
    let bytes = [public_key, e, d, p, q, dp, dq, qi].into_iter().map(Vec::len).sum();
    check_limit("the key size in bytes", bytes, KEY_BYTES_MAX)?;
    Ok(bytes)
}

pub(super) fn generate(kind: KeyKind, modulus_bits: u32) -> Result<Key> {
    match kind {
        KeyKind::Rsa if !matches!(modulus_bits, 2048 | 3072 | 4096) => {
            Err(Error::Unsupported("unsupported RSA modulus length: expected 2048, 3072, or 4096".into()))
        }
        KeyKind::Rsa => {
            let key = rsa::PrivateKey::new(&mut rand::rng(), modulus_bits as usize).map_err(invalid_key)?;
            decode_private(key.to_pkcs8_der().map_err(invalid_key)?.as_bytes())
        }
        KeyKind::P256 | KeyKind::P384 => decode_private(
            EcdsaKeyPair::generate_pkcs8(ecdsa_algorithm(kind), &SystemRandom::new())?.as_ref(),
        ),
        KeyKind::P521 => {
            let key = p521::ecdsa::SigningKey::generate_from_rng(&mut rand::rng());
            decode_private(key.to_pkcs8_der().map_err(invalid_key)?.as_bytes())
        }
        KeyKind::Ed25519 => from_seed(&ring::rand::generate::<[u8; 32]>(&SystemRandom::new())?.expose()),
    }
}

pub(super) fn decode(format: KeyFormat, der: &[u8]) -> Result<Key> {
    check_limit("the key size in bytes", der.len(), KEY_BYTES_MAX)?;
    match format {
        KeyFormat::Pkcs8 => decode_private(der),
        KeyFormat::Spki => decode_public(der),
    }
}

pub(super) fn encode(format: KeyFormat, key: &Key) -> Result<Vec<u8>> {
    match format {
        KeyFormat::Pkcs8 => encode_private(key),
        KeyFormat::Spki => encode_public(key),
    }
}

fn decode_private(der: &[u8]) -> Result<Key> {
    let info = PrivateKeyInfoRef::from_der(der).map_err(invalid_key)?;
    let kind = kind_of(&info.algorithm)?;
    let inner = info.private_key.as_bytes();
    let key = match kind {
        KeyKind::Rsa => {
            let key = RsaPrivateKeyRef::from_der(inner)?;
            Key {
                kind,
                public_key: key.modulus.as_bytes().to_vec(),
                e: key.public_exponent.as_bytes().to_vec(),
                d: key.private_exponent.as_bytes().to_vec(),
                p: key.prime1.as_bytes().to_vec(),
                q: key.prime2.as_bytes().to_vec(),
                dp: key.exponent1.as_bytes().to_vec(),
                dq: key.exponent2.as_bytes().to_vec(),
                qi: key.coefficient.as_bytes().to_vec(),
            }
        }
        KeyKind::Ed25519 => from_seed(<&OctetStringRef>::from_der(inner)?.as_bytes())?,
        KeyKind::P256 | KeyKind::P384 | KeyKind::P521 => {
            let key = EcPrivateKey::from_der(inner)?;
            let point = key
                .public_key
                .ok_or_else(|| Error::Unsupported("EC private keys must include their public key".into()))?;
            Key { d: key.private_key.to_vec(), ..from_public(kind, point) }
        }
    };
    validate_private(&key)?;
    Ok(key)
}

fn decode_public(der: &[u8]) -> Result<Key> {
    let info = SubjectPublicKeyInfoRef::from_der(der).map_err(invalid_key)?;
    let inner = info.subject_public_key.as_bytes().ok_or_else(|| invalid_key("expected whole bytes"))?;
    let key = match kind_of(&info.algorithm)? {
        KeyKind::Rsa => {
            let key = RsaPublicKeyRef::from_der(inner)?;
            Key {
                e: key.public_exponent.as_bytes().to_vec(),
                ..from_public(KeyKind::Rsa, key.modulus.as_bytes())
            }
        }
        kind => from_public(kind, inner),
    };
    validate_public(&key)?;
    Ok(key)
}

fn encode_private(key: &Key) -> Result<Vec<u8>> {
    validate_private(key)?;
    let inner = match key.kind {
        KeyKind::Rsa => RsaPrivateKeyRef {
            modulus: UintRef::new(&key.public_key)?,
            public_exponent: UintRef::new(&key.e)?,
            private_exponent: UintRef::new(&key.d)?,
            prime1: UintRef::new(&key.p)?,
            prime2: UintRef::new(&key.q)?,
            exponent1: UintRef::new(&key.dp)?,
            exponent2: UintRef::new(&key.dq)?,
            coefficient: UintRef::new(&key.qi)?,
            other_prime_infos: None,
        }
        .to_der()?,
        KeyKind::Ed25519 => OctetStringRef::new(&key.d)?.to_der()?,
        KeyKind::P256 | KeyKind::P384 | KeyKind::P521 => {
            EcPrivateKey { private_key: &key.d, parameters: None, public_key: Some(&key.public_key) }
                .to_der()?
        }
    };
    Ok(PrivateKeyInfoRef::new(identifier(key.kind), OctetStringRef::new(&inner)?).to_der()?)
}

fn encode_public(key: &Key) -> Result<Vec<u8>> {
    validate_public(key)?;
    let inner = match key.kind {
        KeyKind::Rsa => RsaPublicKeyRef {
            modulus: UintRef::new(&key.public_key)?,
            public_exponent: UintRef::new(&key.e)?,
        }
        .to_der()?,
        _ => key.public_key.clone(),
    };
    let subject_public_key = BitStringRef::from_bytes(&inner)?;
    Ok(SubjectPublicKeyInfoRef { algorithm: identifier(key.kind), subject_public_key }.to_der()?)
}

fn kind_of(algorithm: &AlgorithmIdentifierRef<'_>) -> Result<KeyKind> {
    let oids = Some(algorithm.oids()?);
    let kind = KINDS.into_iter().find(|kind| identifier(*kind).oids().ok() == oids);
    kind.ok_or_else(|| invalid_key("expected RSA, P-256, P-384, P-521, or Ed25519"))
}

fn identifier(kind: KeyKind) -> AlgorithmIdentifierRef<'static> {
    let (oid, curve) = match kind {
        KeyKind::Rsa => return pkcs1::ALGORITHM_ID,
        KeyKind::P256 => (EC, Some(&P256)),
        KeyKind::P384 => (EC, Some(&P384)),
        KeyKind::P521 => (EC, Some(&P521)),
        KeyKind::Ed25519 => (ED25519, None),
    };
    AlgorithmIdentifierRef { oid, parameters: curve.map(AnyRef::from) }
}

fn from_seed(seed: &[u8]) -> Result<Key> {
    let pair = Ed25519KeyPair::from_seed_unchecked(seed).map_err(invalid_key)?;
    Ok(Key { d: seed.to_vec(), ..from_public(KeyKind::Ed25519, pair.public_key().as_ref()) })
}

fn from_public(kind: KeyKind, public_key: &[u8]) -> Key {
    let [e, d, p, q, dp, dq, qi] = [const { Vec::new() }; 7];
    Key { kind, public_key: public_key.to_vec(), e, d, p, q, dp, dq, qi }
}
