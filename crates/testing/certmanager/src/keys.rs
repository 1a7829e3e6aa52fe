//! Private keys, in the encodings that cert-manager reads and writes. rcgen handles only PKCS#8 (RFC 5208), which
//! wraps a key in the format of PKCS#1 (RFC 8017) or SEC 1 (RFC 5915).

use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::{KeyPair, SignatureAlgorithm};
use rsa::pkcs8::EncodePrivateKey as _;
use serde::{Deserialize, Serialize};
use yasna::models::ObjectIdentifier;
use yasna::{ASN1Result, Tag};

const RSA: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const EC_PUBLIC_KEY: &[u64] = &[1, 2, 840, 10_045, 2, 1];
const P256: &[u64] = &[1, 2, 840, 10_045, 3, 1, 7];
const P384: &[u64] = &[1, 3, 132, 0, 34];
const ED25519: &[u64] = &[1, 3, 101, 112];

/// The labels of PEM blocks.
const PKCS8_LABEL: &str = "PRIVATE KEY";
const RSA_LABEL: &str = "RSA PRIVATE KEY";
const EC_LABEL: &str = "EC PRIVATE KEY";

/// Why a key could not be generated or encoded.
pub(crate) type KeyError = Box<dyn std::error::Error + Send + Sync>;

/// A type of key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Algorithm {
    /// With this many bits.
    Rsa(u32),
    P256,
    P384,
    Ed25519,
}

/// A Certificate's `privateKey.encoding`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Encoding {
    /// SEC 1 for ECDSA keys, and PKCS#8 for Ed25519 keys.
    #[default]
    Pkcs1,
    Pkcs8,
}

impl Algorithm {
    /// Generates a key. An RSA key can take seconds of CPU time.
    pub(crate) fn generate(self) -> Result<KeyPair, KeyError> {
        let Self::Rsa(bits) = self else { return Ok(KeyPair::generate_for(self.signature())?) };
        let key = rsa::PrivateKey::new(&mut rand::rng(), usize::try_from(bits)?);
        let der =
            key.map_err(|error| error.to_string())?.to_pkcs8_der().map_err(|error| error.to_string())?;
        Ok(KeyPair::try_from(der.as_bytes())?)
    }

    /// Whether a key has this algorithm. The size of an RSA key is not compared.
    pub(crate) fn matches(self, key: &KeyPair) -> bool {
        key.algorithm() == self.signature()
    }

    /// Encodes a key of this algorithm as PEM.
    pub(crate) fn encode(self, key: &KeyPair, encoding: Encoding) -> Result<String, KeyError> {
        let inner = unwrap_pkcs8(key.serialized_der()).map_err(|error| error.to_string())?;
        Ok(match (encoding, self, self.curve()) {
            (Encoding::Pkcs1, Self::Rsa(_), _) => encode_pem(RSA_LABEL, &inner),
            (Encoding::Pkcs1, _, Some(curve)) => {
                encode_pem(EC_LABEL, &with_curve(&inner, curve).map_err(|error| error.to_string())?)
            }
            // Wrapped again, since ring writes Ed25519 keys in a version of PKCS#8 that OpenSSL rejects.
            _ => encode_pem(PKCS8_LABEL, &self.wrap_pkcs8(&inner)),
        })
    }

    fn signature(self) -> &'static SignatureAlgorithm {
        match self {
            Self::Rsa(_) => &rcgen::PKCS_RSA_SHA256,
            Self::P256 => &rcgen::PKCS_ECDSA_P256_SHA256,
            Self::P384 => &rcgen::PKCS_ECDSA_P384_SHA384,
            Self::Ed25519 => &rcgen::PKCS_ED25519,
        }
    }

    fn curve(self) -> Option<&'static [u64]> {
        match self {
            Self::P256 => Some(P256),
            Self::P384 => Some(P384),
            Self::Rsa(_) | Self::Ed25519 => None,
        }
    }

    fn wrap_pkcs8(self, inner: &[u8]) -> Vec<u8> {
        yasna::construct_der(|writer| {
            writer.write_sequence(|info| {
                info.next().write_u8(0);
                info.next().write_sequence(|algorithm| match (self, self.curve()) {
                    (_, Some(curve)) => {
                        algorithm.next().write_oid(&ObjectIdentifier::from_slice(EC_PUBLIC_KEY));
                        algorithm.next().write_oid(&ObjectIdentifier::from_slice(curve));
                    }
                    (Self::Ed25519, _) => algorithm.next().write_oid(&ObjectIdentifier::from_slice(ED25519)),
                    _ => {
                        algorithm.next().write_oid(&ObjectIdentifier::from_slice(RSA));
                        algorithm.next().write_null();
                    }
                });
                info.next().write_bytes(inner);
            });
        })
    }
}

/// Decodes the first private key in a PEM file; `None` if there is none of a supported type.
pub(crate) fn decode(text: &[u8]) -> Option<KeyPair> {
    pem::parse_many(text).ok()?.iter().find_map(|block| {
        let unwrapped = |algorithm: Algorithm| KeyPair::try_from(algorithm.wrap_pkcs8(block.contents())).ok();
        match block.tag() {
            PKCS8_LABEL => KeyPair::try_from(block.contents()).ok(),
            RSA_LABEL => unwrapped(Algorithm::Rsa(0)),
            EC_LABEL => unwrapped(Algorithm::P256).or_else(|| unwrapped(Algorithm::P384)),
            _ => None,
        }
    })
}

/// Encodes a PEM block.
pub(crate) fn encode_pem(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

/// The `privateKey` field of a PKCS#8 document.
fn unwrap_pkcs8(der: &[u8]) -> ASN1Result<Vec<u8>> {
    let fields = yasna::parse_ber(der, |reader| reader.collect_sequence_of(|field| field.read_der()))?;
    yasna::parse_ber(fields.get(2).map_or(&[][..], Vec::as_slice), |field| field.read_bytes())
}

/// Adds the curve to an `ECPrivateKey`, which lacks it inside PKCS#8.
fn with_curve(der: &[u8], curve: &[u64]) -> ASN1Result<Vec<u8>> {
    let mut fields = yasna::parse_der(der, |reader| reader.collect_sequence_of(|field| field.read_der()))?;
    let parameters = yasna::construct_der(|writer| {
        writer.write_tagged(Tag::context(0), |field| field.write_oid(&ObjectIdentifier::from_slice(curve)));
    });
    if !fields.contains(&parameters) {
        // After the version and the key.
        fields.insert(fields.len().min(2), parameters);
    }
    Ok(yasna::construct_der(|writer| {
        writer.write_sequence(|sequence| fields.iter().for_each(|field| sequence.next().write_der(field)));
    }))
}
