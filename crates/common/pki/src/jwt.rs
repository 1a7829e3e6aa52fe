//! Keys and signatures for JSON Web Tokens (RFC 7515, 7517, 7518), with ring as the crypto provider of
//! `jsonwebtoken`.

use std::sync::Once;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{ErrorKind, new_error};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, EncodingKey, Header};
use rcgen::{KeyPair, PublicKeyData};
use ring::rand::SystemRandom;
use ring::signature as algorithms;
use ring::signature::{EcdsaKeyPair, RsaKeyPair, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::public_key::PublicKey as Parsed;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::Error;

/// A token signing key, with its public key.
pub(crate) struct PrivateKey {
    signing: Signer,
    pub(crate) public: PublicKey,
}

/// A token verification key.
#[derive(Clone)]
pub(crate) struct PublicKey {
    /// The key id, derived as in kube-apiserver: the SHA-256 of the SubjectPublicKeyInfo.
    pub(crate) id: String,
    pub(crate) algorithm: Algorithm,
    pub(crate) key: DecodingKey,
    /// The key as a JWK (RFC 7517).
    pub(crate) jwk: Value,
}

fn unusable(reason: impl std::fmt::Display) -> Error {
    Error::Token(format!("the key cannot sign tokens: {reason}"))
}

impl PrivateKey {
    /// Parses a P-256 or RSA key.
    pub(crate) fn from_pem(pem: &str) -> Result<Self, Error> {
        install_crypto_provider();
        let der =
            PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| Error::Pem { what: "private key" })?;
        let der = match der {
            PrivateKeyDer::Pkcs8(der) => der.secret_pkcs8_der().to_vec(),
            PrivateKeyDer::Pkcs1(der) => pkcs1_to_pkcs8(der.secret_pkcs1_der()),
            _ => return Err(unusable("convert it to PKCS#8")),
        };
        let pair = KeyPair::try_from(der.clone()).map_err(unusable)?;
        let public = PublicKey::from_spki(&pair.subject_public_key_info())?;
        let signing = Signer::new(public.algorithm, &der).map_err(unusable)?;
        Ok(Self { signing, public })
    }

    /// Signs a JWS in compact form (RFC 7515, 3.1). Bypasses `jsonwebtoken`, which would parse the key for
    /// every token at a higher cost than signing.
    pub(crate) fn sign(&self, header: &Header, claims: &impl Serialize) -> Result<String, Error> {
        let part = |json: serde_json::Result<Vec<u8>>| json.map(|json| URL_SAFE_NO_PAD.encode(json));
        let header = part(serde_json::to_vec(header)).map_err(|e| Error::Sign(e.into()))?;
        let claims = part(serde_json::to_vec(claims)).map_err(|e| Error::Sign(e.into()))?;
        let mut token = format!("{header}.{claims}");
        let signed = signature::Signer::try_sign(&self.signing, token.as_bytes());
        let signed = signed.map_err(|e| Error::Sign(e.into()))?;
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(signed, &mut token);
        Ok(token)
    }
}

/// Wraps a PKCS#1 key in PKCS#8 (RFC 5208).
fn pkcs1_to_pkcs8(pkcs1: &[u8]) -> Vec<u8> {
    /// Version 0, and the identifier of RSA encryption.
    const HEAD: [u8; 18] = [2, 1, 0, 0x30, 13, 6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1, 5, 0];
    let element = |tag: u8, content: &[u8]| {
        let length = content.len().to_be_bytes();
        let length: Vec<u8> = length.into_iter().skip_while(|byte| *byte == 0).collect();
        let mut out = vec![tag];
        if content.len() >= 128 {
            out.push(0x80 | length.len() as u8);
        }
        out.extend(length);
        out.extend(content);
        out
    };
    element(0x30, &[&HEAD[..], &element(4, pkcs1)].concat())
}

impl PublicKey {
    /// Parses all public keys and certificates in `pem`, or, if there are none, a private key.
    pub(crate) fn all_from_pem(pem: &str) -> Result<Vec<Self>, Error> {
        install_crypto_provider();
        let public: Vec<_> = SubjectPublicKeyInfoDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
        let mut keys = public.iter().map(|der| Self::from_spki(der)).collect::<Result<Vec<_>, _>>()?;
        for der in CertificateDer::pem_slice_iter(pem.as_bytes()).flatten() {
            let (_, certificate) = X509Certificate::from_der(&der).map_err(unusable)?;
            keys.push(Self::from_spki(certificate.public_key().raw)?);
        }
        if keys.is_empty() {
            keys.push(PrivateKey::from_pem(pem)?.public);
        }
        Ok(keys)
    }

    fn from_spki(der: &[u8]) -> Result<Self, Error> {
        let (_, info) = SubjectPublicKeyInfo::from_der(der).map_err(unusable)?;
        let encoded = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let id = encoded(&Sha256::digest(der));
        match info.parsed().map_err(unusable)? {
            Parsed::EC(point) if point.data().len() == 65 => {
                let (x, y) = point.data()[1..].split_at(32);
                let jwk = json!({"use": "sig", "kty": "EC", "kid": id, "crv": "P-256", "alg": "ES256",
                    "x": encoded(x), "y": encoded(y)});
                Ok(Self { id, algorithm: Algorithm::ES256, key: DecodingKey::from_ec_der(point.data()), jwk })
            }
            Parsed::RSA(rsa) => {
                let bare =
                    |number: &[u8]| number.iter().copied().skip_while(|byte| *byte == 0).collect::<Vec<u8>>();
                let n = bare(rsa.modulus);
                let e = bare(rsa.exponent);
                let jwk = json!({"use": "sig", "kty": "RSA", "kid": id, "alg": "RS256", "n": encoded(&n), "e": encoded(&e)});
                Ok(Self {
                    id,
                    algorithm: Algorithm::RS256,
                    key: DecodingKey::from_rsa_raw_components(&n, &e),
                    jwk,
                })
            }
            _ => Err(unusable("only RSA and P-256 keys are supported")),
        }
    }
}

/// Installs ring as the crypto provider of `jsonwebtoken`. Idempotent.
pub(crate) fn install_crypto_provider() {
    static ONCE: Once = Once::new();
    static PROVIDER: CryptoProvider = CryptoProvider {
        signer_factory: new_signer,
        verifier_factory: new_verifier,
        key_utils: KeyUtils::new_unimplemented(),
    };
    ONCE.call_once(|| {
        // This fails only if a provider is already installed.
        let _ = PROVIDER.install_default();
    });
}

fn new_signer(algorithm: &Algorithm, key: &EncodingKey) -> jsonwebtoken::errors::Result<Box<dyn JwtSigner>> {
    Ok(Box::new(Signer::new(*algorithm, key.as_bytes())?))
}

fn new_verifier(
    algorithm: &Algorithm,
    key: &DecodingKey,
) -> jsonwebtoken::errors::Result<Box<dyn JwtVerifier>> {
    Ok(Box::new(Verifier(*algorithm, key.clone())))
}

enum Pair {
    Ec(Box<EcdsaKeyPair>),
    Rsa(Box<RsaKeyPair>),
}

struct Signer(Pair);

impl Signer {
    fn new(algorithm: Algorithm, pkcs8: &[u8]) -> jsonwebtoken::errors::Result<Self> {
        match algorithm {
            Algorithm::ES256 => {
                let form = &algorithms::ECDSA_P256_SHA256_FIXED_SIGNING;
                let pair = EcdsaKeyPair::from_pkcs8(form, pkcs8, &SystemRandom::new());
                Ok(Self(Pair::Ec(Box::new(pair.map_err(|_| new_error(ErrorKind::InvalidEcdsaKey))?))))
            }
            Algorithm::RS256 => {
                let pair = RsaKeyPair::from_pkcs8(pkcs8);
                Ok(Self(Pair::Rsa(Box::new(
                    pair.map_err(|e| new_error(ErrorKind::InvalidRsaKey(e.to_string())))?,
                ))))
            }
            _ => Err(new_error(ErrorKind::InvalidAlgorithm)),
        }
    }
}

impl signature::Signer<Vec<u8>> for Signer {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, signature::Error> {
        let random = SystemRandom::new();
        match &self.0 {
            Pair::Ec(pair) => pair.sign(&random, message).map(|signed| signed.as_ref().to_vec()),
            Pair::Rsa(pair) => {
                let mut signed = vec![0; pair.public().modulus_len()];
                pair.sign(&algorithms::RSA_PKCS1_SHA256, &random, message, &mut signed).map(|()| signed)
            }
        }
        .map_err(|_| signature::Error::new())
    }
}

impl JwtSigner for Signer {
    fn algorithm(&self) -> Algorithm {
        match self.0 {
            Pair::Ec(_) => Algorithm::ES256,
            Pair::Rsa(_) => Algorithm::RS256,
        }
    }
}

struct Verifier(Algorithm, DecodingKey);

impl signature::Verifier<Vec<u8>> for Verifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        let invalid = || signature::Error::new();
        let rsa: Option<&RsaParameters> = match self.0 {
            Algorithm::RS256 => Some(&algorithms::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => Some(&algorithms::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => Some(&algorithms::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => Some(&algorithms::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => Some(&algorithms::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => Some(&algorithms::RSA_PSS_2048_8192_SHA512),
            _ => None,
        };
        if let Some(parameters) = rsa {
            let DecodingKeyKind::RsaModulusExponent { n, e } = self.1.kind() else { return Err(invalid()) };
            return RsaPublicKeyComponents { n, e }
                .verify(parameters, message, signature)
                .map_err(|_| invalid());
        }
        let parameters: &dyn algorithms::VerificationAlgorithm = match self.0 {
            Algorithm::ES256 => &algorithms::ECDSA_P256_SHA256_FIXED,
            Algorithm::ES384 => &algorithms::ECDSA_P384_SHA384_FIXED,
            Algorithm::EdDSA => &algorithms::ED25519,
            _ => return Err(invalid()),
        };
        let key = self.1.try_get_as_bytes().map_err(|_| invalid())?;
        UnparsedPublicKey::new(parameters, key).verify(message, signature).map_err(|_| invalid())
    }
}

impl JwtVerifier for Verifier {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}
