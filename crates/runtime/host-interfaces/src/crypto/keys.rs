//! Generates asymmetric keys, and converts between their numbers and their DER encodings.

use ring::rand::SystemRandom;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use rsa::pkcs1::{self, RsaPrivateKeyRef, RsaPublicKeyRef};
use rsa::pkcs8::der::asn1::{AnyRef, BitStringRef, OctetStringRef, UintRef};
use rsa::pkcs8::der::{Decode as _, Encode as _};
use rsa::pkcs8::{
    AlgorithmIdentifierRef, EncodePrivateKey as _, ObjectIdentifier, PrivateKeyInfoRef,
    SubjectPublicKeyInfoRef,
};
use sec1::{EcParameters, EcPrivateKey};
use x509_parser::parse_x509_certificate;

use super::curves;
use super::wit::{Error, Key, KeyFormat, KeyKind, Result, check_limit, invalid_key};

/// Larger keys are rejected before they are parsed or copied. A 4096-bit RSA key has about 2,400 bytes.
const KEY_BYTES_MAX: usize = 8 << 10;
/// Larger certificates are rejected too. This is the limit of a TLS handshake message.
const CERTIFICATE_BYTES_MAX: usize = 64 << 10;

const EC: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const ED25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");
const X25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.110");
static P256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7");
static P384: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.34");
static P521: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.35");

const KINDS: [KeyKind; 6] =
    [KeyKind::Rsa, KeyKind::P256, KeyKind::P384, KeyKind::P521, KeyKind::Ed25519, KeyKind::X25519];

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
            decode(KeyFormat::Pkcs8, key.to_pkcs8_der().map_err(invalid_key)?.as_bytes())
        }
        KeyKind::P256 | KeyKind::P384 | KeyKind::P521 => {
            complete(from_private(kind, &curves::generate(kind)?))
        }
        KeyKind::Ed25519 | KeyKind::X25519 => {
            let secret = ring::rand::generate::<[u8; 32]>(&SystemRandom::new())?.expose();
            complete(from_private(kind, &secret))
        }
    }
}

/// Validates a key, and brings its numbers into the form that the interface specifies.
pub(super) fn complete(mut key: Key) -> Result<Key> {
    if key.d.is_empty() {
        match key.kind {
            KeyKind::Rsa => drop(super::rsa::public(&key)?),
            KeyKind::Ed25519 | KeyKind::X25519 => drop(curves::bytes32(&key.public_key)?),
            kind => key.public_key = curves::decompress(kind, &key.public_key)?,
        }
        return Ok(key);
    }

    let public_key = match key.kind {
        KeyKind::Rsa => {
            super::rsa::pair(&key)?;
            return Ok(key);
        }
        KeyKind::Ed25519 => {
            Ed25519KeyPair::from_seed_unchecked(&key.d).map_err(invalid_key)?.public_key().as_ref().to_vec()
        }
        KeyKind::X25519 => {
            x25519_dalek::x25519(curves::bytes32(&key.d)?, x25519_dalek::X25519_BASEPOINT_BYTES).to_vec()
        }
        kind => {
            key.d = curves::pad_scalar(kind, &key.d)?;
            if !key.public_key.is_empty() {
                key.public_key = curves::decompress(kind, &key.public_key)?;
            }
            curves::public_point(kind, &key.d)?
        }
    };
    if !key.public_key.is_empty() && key.public_key != public_key {
        return Err(invalid_key("the private and public keys do not match"));
    }
    Ok(Key { public_key, ..key })
}

pub(super) fn decode(format: KeyFormat, der: &[u8]) -> Result<Key> {
    let bytes_max = if format == KeyFormat::Certificate { CERTIFICATE_BYTES_MAX } else { KEY_BYTES_MAX };
    check_limit("the key size in bytes", der.len(), bytes_max)?;
    let key = match format {
        KeyFormat::Pkcs8 => decode_pkcs8(der)?,
        KeyFormat::Pkcs1Private => decode_rsa_private(der)?,
        KeyFormat::Sec1 => decode_sec1(None, der)?,
        KeyFormat::Spki => decode_spki(der)?,
        KeyFormat::Pkcs1Public => decode_rsa_public(der)?,
        KeyFormat::Certificate => {
            let (_, certificate) = parse_x509_certificate(der).map_err(invalid_key)?;
            decode_spki(certificate.public_key().raw)?
        }
    };
    if is_private(format) && key.d.is_empty() {
        return Err(invalid_key("expected a private key"));
    }
    complete(key)
}

pub(super) fn encode(format: KeyFormat, key: Key) -> Result<Vec<u8>> {
    if is_private(format) && key.d.is_empty() {
        return Err(invalid_key("expected a private key"));
    }
    let key = complete(key)?;
    match (format, key.kind) {
        (KeyFormat::Pkcs8, _) => encode_pkcs8(&key),
        (KeyFormat::Pkcs1Private, KeyKind::Rsa) => encode_rsa_private(&key),
        (KeyFormat::Sec1, KeyKind::P256 | KeyKind::P384 | KeyKind::P521) => {
            encode_sec1(Some(identifier(key.kind).parameters_oid().map_err(invalid_key)?), &key)
        }
        (KeyFormat::Spki, _) => encode_spki(&key),
        (KeyFormat::Pkcs1Public, KeyKind::Rsa) => encode_rsa_public(&key),
        _ => Err(invalid_key("the format does not apply to this kind of key")),
    }
}

fn is_private(format: KeyFormat) -> bool {
    matches!(format, KeyFormat::Pkcs8 | KeyFormat::Pkcs1Private | KeyFormat::Sec1)
}

fn decode_pkcs8(der: &[u8]) -> Result<Key> {
    let info = PrivateKeyInfoRef::from_der(der).map_err(invalid_key)?;
    let inner = info.private_key.as_bytes();
    match kind_of(&info.algorithm)? {
        KeyKind::Rsa => decode_rsa_private(inner),
        kind @ (KeyKind::Ed25519 | KeyKind::X25519) => {
            Ok(from_private(kind, <&OctetStringRef>::from_der(inner)?.as_bytes()))
        }
        kind => decode_sec1(Some(kind), inner),
    }
}

fn decode_rsa_private(der: &[u8]) -> Result<Key> {
    let key = RsaPrivateKeyRef::from_der(der)?;
    Ok(Key {
        kind: KeyKind::Rsa,
        public_key: key.modulus.as_bytes().to_vec(),
        e: key.public_exponent.as_bytes().to_vec(),
        d: key.private_exponent.as_bytes().to_vec(),
        p: key.prime1.as_bytes().to_vec(),
        q: key.prime2.as_bytes().to_vec(),
        dp: key.exponent1.as_bytes().to_vec(),
        dq: key.exponent2.as_bytes().to_vec(),
        qi: key.coefficient.as_bytes().to_vec(),
    })
}

/// Inside PKCS #8, the enclosing structure names the curve.
fn decode_sec1(kind: Option<KeyKind>, der: &[u8]) -> Result<Key> {
    let key = EcPrivateKey::from_der(der)?;
    let kind = match (kind, key.parameters.and_then(EcParameters::named_curve)) {
        (Some(kind), _) => kind,
        (None, Some(curve)) => {
            kind_of(&AlgorithmIdentifierRef { oid: EC, parameters: Some((&curve).into()) })?
        }
        (None, None) => return Err(invalid_key("expected a named curve")),
    };
    Ok(Key { d: key.private_key.to_vec(), ..from_public(kind, key.public_key.unwrap_or_default()) })
}

fn decode_spki(der: &[u8]) -> Result<Key> {
    let info = SubjectPublicKeyInfoRef::from_der(der).map_err(invalid_key)?;
    let inner = info.subject_public_key.as_bytes().ok_or_else(|| invalid_key("expected whole bytes"))?;
    match kind_of(&info.algorithm)? {
        KeyKind::Rsa => decode_rsa_public(inner),
        kind => Ok(from_public(kind, inner)),
    }
}

fn decode_rsa_public(der: &[u8]) -> Result<Key> {
    let key = RsaPublicKeyRef::from_der(der)?;
    Ok(Key {
        e: key.public_exponent.as_bytes().to_vec(),
        ..from_public(KeyKind::Rsa, key.modulus.as_bytes())
    })
}

fn encode_pkcs8(key: &Key) -> Result<Vec<u8>> {
    let inner = match key.kind {
        KeyKind::Rsa => encode_rsa_private(key)?,
        KeyKind::Ed25519 | KeyKind::X25519 => OctetStringRef::new(&key.d)?.to_der()?,
        KeyKind::P256 | KeyKind::P384 | KeyKind::P521 => encode_sec1(None, key)?,
    };
    Ok(PrivateKeyInfoRef::new(identifier(key.kind), OctetStringRef::new(&inner)?).to_der()?)
}

fn encode_rsa_private(key: &Key) -> Result<Vec<u8>> {
    let numbers = RsaPrivateKeyRef {
        modulus: UintRef::new(&key.public_key)?,
        public_exponent: UintRef::new(&key.e)?,
        private_exponent: UintRef::new(&key.d)?,
        prime1: UintRef::new(&key.p)?,
        prime2: UintRef::new(&key.q)?,
        exponent1: UintRef::new(&key.dp)?,
        exponent2: UintRef::new(&key.dq)?,
        coefficient: UintRef::new(&key.qi)?,
        other_prime_infos: None,
    };
    Ok(numbers.to_der()?)
}

fn encode_sec1(curve: Option<ObjectIdentifier>, key: &Key) -> Result<Vec<u8>> {
    let parameters = curve.map(EcParameters::NamedCurve);
    Ok(EcPrivateKey { private_key: &key.d, parameters, public_key: Some(&key.public_key) }.to_der()?)
}

fn encode_spki(key: &Key) -> Result<Vec<u8>> {
    let inner = if key.kind == KeyKind::Rsa { encode_rsa_public(key)? } else { key.public_key.clone() };
    let subject_public_key = BitStringRef::from_bytes(&inner)?;
    Ok(SubjectPublicKeyInfoRef { algorithm: identifier(key.kind), subject_public_key }.to_der()?)
}

fn encode_rsa_public(key: &Key) -> Result<Vec<u8>> {
    let modulus = UintRef::new(&key.public_key)?;
    Ok(RsaPublicKeyRef { modulus, public_exponent: UintRef::new(&key.e)? }.to_der()?)
}

fn kind_of(algorithm: &AlgorithmIdentifierRef<'_>) -> Result<KeyKind> {
    let oids = Some(algorithm.oids()?);
    let kind = KINDS.into_iter().find(|kind| identifier(*kind).oids().ok() == oids);
    kind.ok_or_else(|| {
        Error::Unsupported("unsupported key: expected RSA, P-256, P-384, P-521, Ed25519, or X25519".into())
    })
}

fn identifier(kind: KeyKind) -> AlgorithmIdentifierRef<'static> {
    let (oid, curve) = match kind {
        KeyKind::Rsa => return pkcs1::ALGORITHM_ID,
        KeyKind::P256 => (EC, Some(&P256)),
        KeyKind::P384 => (EC, Some(&P384)),
        KeyKind::P521 => (EC, Some(&P521)),
        KeyKind::Ed25519 => (ED25519, None),
        KeyKind::X25519 => (X25519, None),
    };
    AlgorithmIdentifierRef { oid, parameters: curve.map(AnyRef::from) }
}

fn from_private(kind: KeyKind, d: &[u8]) -> Key {
    Key { d: d.to_vec(), ..from_public(kind, &[]) }
}

fn from_public(kind: KeyKind, public_key: &[u8]) -> Key {
    let [e, d, p, q, dp, dq, qi] = [const { Vec::new() }; 7];
    Key { kind, public_key: public_key.to_vec(), e, d, p, q, dp, dq, qi }
}
