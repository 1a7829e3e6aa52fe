//! The keys and PEM files of the `podCertificate` and `clusterTrustBundle` volume sources.

use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::{KeyPair, PublicKeyData as _, SigningKey as _};
use rsa::Generate as _;
use rsa::pkcs8::{EncodePrivateKey as _, EncodePublicKey as _};
use rsa::signature::Signer as _;
use yasna::Tag;
use yasna::models::ObjectIdentifier;

/// The OIDs of the signature algorithms (RFC 4055, RFC 5758 and RFC 8410).
const RSA_SHA256: &[u64] = &[1, 2, 840, 113_549, 1, 1, 11];
const ECDSA_SHA256: &[u64] = &[1, 2, 840, 10_045, 4, 3, 2];
const ECDSA_SHA384: &[u64] = &[1, 2, 840, 10_045, 4, 3, 3];
const ECDSA_SHA512: &[u64] = &[1, 2, 840, 10_045, 4, 3, 4];
const ED25519: &[u64] = &[1, 3, 101, 112];

/// A new private key, and the proof of its possession.
pub struct PodKey {
    /// The private key, as a PKCS#8 PEM block.
    pub key_pem: String,
    /// A PKCS#10 request without subject or attributes, as DER.
    pub stub_request: Vec<u8>,
}

/// A key could not be generated.
#[derive(Debug, thiserror::Error)]
#[error("failed to generate {key_type} key: {cause}")]
pub struct KeyError {
    key_type: String,
    cause: String,
}

type Generated = Result<PodKey, Box<dyn std::error::Error>>;

impl PodKey {
    /// Generates a key of a `podCertificate` source's `keyType`. An RSA key takes seconds of CPU time.
    ///
    /// # Errors
    /// If the type is unknown, or the system provides no randomness.
    pub fn generate(key_type: &str) -> Result<Self, KeyError> {
        let generated = match key_type {
            "RSA3072" => generate_rsa(3072),
            "RSA4096" => generate_rsa(4096),
            "ECDSAP256" => generate_with_ring(&rcgen::PKCS_ECDSA_P256_SHA256, ECDSA_SHA256),
            "ECDSAP384" => generate_with_ring(&rcgen::PKCS_ECDSA_P384_SHA384, ECDSA_SHA384),
            "ECDSAP521" => generate_p521(),
            "ED25519" => generate_with_ring(&rcgen::PKCS_ED25519, ED25519),
            _ => Err("unknown key type".into()),
        };
        generated.map_err(|cause| KeyError { key_type: key_type.to_owned(), cause: cause.to_string() })
    }
}

/// The certificates in `text` as separate PEM blocks, without headers or the text around them.
///
/// # Errors
/// If a block is malformed.
pub fn certificate_blocks(text: &str) -> Result<Vec<String>, pem::PemError> {
    let blocks = pem::parse_many(text)?.into_iter().filter(|block| block.tag() == "CERTIFICATE");
    Ok(blocks.map(|block| encode("CERTIFICATE", block.contents())).collect())
}

fn generate_rsa(bits: usize) -> Generated {
    let key = rsa::PrivateKey::new(&mut rand::rng(), bits)?.to_pkcs8_der()?;
    from_key_pair(&KeyPair::try_from(key.as_bytes())?, RSA_SHA256)
}

fn generate_with_ring(algorithm: &'static rcgen::SignatureAlgorithm, oid: &[u64]) -> Generated {
    from_key_pair(&KeyPair::generate_for(algorithm)?, oid)
}

fn from_key_pair(key: &KeyPair, oid: &[u64]) -> Generated {
    let info = request_info(&key.subject_public_key_info());
    Ok(PodKey { key_pem: key.serialize_pem(), stub_request: request(&info, oid, &key.sign(&info)?) })
}

fn generate_p521() -> Generated {
    let key = p521::ecdsa::SigningKey::generate_from_rng(&mut rand::rng());
    let info = request_info(key.verifying_key().to_public_key_der()?.as_bytes());
    let signature: p521::ecdsa::DerSignature = key.try_sign(&info)?;
    let key_pem = encode("PRIVATE KEY", key.to_pkcs8_der()?.as_bytes());
    Ok(PodKey { key_pem, stub_request: request(&info, ECDSA_SHA512, signature.as_bytes()) })
}

/// A `CertificationRequestInfo` (RFC 2986). rcgen cannot write one for P-521.
fn request_info(public_key: &[u8]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            // Version, subject, key and attributes.
            fields.next().write_u8(0);
            fields.next().write_sequence(|_| {});
            fields.next().write_der(public_key);
            fields.next().write_tagged_implicit(Tag::context(0), |attributes| attributes.write_set(|_| {}));
        });
    })
}

fn request(info: &[u8], algorithm: &[u64], signature: &[u8]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_der(info);
            fields.next().write_sequence(|identifier| {
                identifier.next().write_oid(&ObjectIdentifier::from_slice(algorithm));
                if algorithm == RSA_SHA256 {
                    identifier.next().write_null();
                }
            });
            fields.next().write_bitvec_bytes(signature, signature.len() * 8);
        });
    })
}

fn encode(tag: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(tag, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}
