//! One key of an `EncryptionConfiguration`, and how its provider seals a value.
//!
//! The associated data (storage key and envelope header) is authenticated with every provider, even those for
//! which Kubernetes does not do so.

use aes::cipher::block_padding::Pkcs7;
use aes::cipher::{
    BlockCipherDecrypt, BlockCipherEncrypt, BlockModeDecrypt as _, BlockModeEncrypt as _, KeyInit,
    KeyIvInit as _,
};
use aes::{Aes128, Aes192, Aes256};
use crypto_secretbox::KeyInit as _;
use crypto_secretbox::XSalsa20Poly1305;
use crypto_secretbox::aead::Aead as _;
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::{hkdf, hmac};
use sha2::{Digest, Sha256};

/// Bytes of an initialization vector: a block of AES.
const IV_BYTES: usize = 16;
/// Bytes of a nonce of XSalsa20.
const LONG_NONCE_BYTES: usize = 24;
/// Bytes of a digest or tag of SHA-256.
const DIGEST_BYTES: usize = 32;

/// The encryption scheme, named after Kubernetes' providers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    /// AES in Galois/counter mode.
    AesGcm,
    /// AES in cipher block chaining mode, with an HMAC over the ciphertext.
    AesCbc,
    /// XSalsa20 and Poly1305.
    Secretbox,
    /// AES-GCM with a per-value key derived from the secret by HKDF. Used for `kms` seeds.
    Seed,
}

impl Method {
    /// The key ID stored in the envelope; never 0.
    pub(super) fn key_id(self, secret: &[u8]) -> u32 {
        let digest = Sha256::new();
        let digest = match self {
            Self::AesGcm => digest,
            Self::AesCbc => digest.chain_update("aescbc"),
            Self::Secretbox => digest.chain_update("secretbox"),
            Self::Seed => digest.chain_update("seed"),
        };
        let digest = digest.chain_update(secret).finalize();
        u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]).max(1)
    }
}

/// An invalid key. The message is worded to follow the key's name.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The secret has the wrong length.
    #[error("expected {expected} bytes, found {bytes}")]
    Length {
        /// The actual length.
        bytes: usize,
        /// The accepted lengths.
        expected: &'static str,
    },
    /// The cipher rejects it.
    #[error("failed to initialize the cipher")]
    Unusable,
}

/// A key for authenticated encryption.
pub(super) enum SealingKey {
    AesGcm(Box<LessSafeKey>),
    AesCbc { secret: Vec<u8>, tags: Box<hmac::Key> },
    Secretbox(Box<XSalsa20Poly1305>),
    Seed(Box<hkdf::Prk>),
}

impl SealingKey {
    /// Builds the key for `method` from a secret.
    ///
    /// # Errors
    /// If `method` does not accept the secret's length.
    pub(super) fn new(method: Method, secret: &[u8]) -> Result<Self, KeyError> {
        let bad_length = |expected| KeyError::Length { bytes: secret.len(), expected };
        match method {
            Method::AesGcm => {
                let algorithm = match secret.len() {
                    16 => &AES_128_GCM,
                    32 => &AES_256_GCM,
                    _ => return Err(bad_length("16 or 32")),
                };
                let key = UnboundKey::new(algorithm, secret).map_err(|_| KeyError::Unusable)?;
                Ok(Self::AesGcm(Box::new(LessSafeKey::new(key))))
            }
            Method::AesCbc => {
                if !matches!(secret.len(), 16 | 24 | 32) {
                    return Err(bad_length("16, 24 or 32"));
                }
                // Derive a separate MAC key from the secret.
                let given = hmac::Key::new(hmac::HMAC_SHA256, secret);
                let own = hmac::sign(&given, b"coracle aescbc tags");
                Ok(Self::AesCbc {
                    secret: secret.to_vec(),
                    tags: Box::new(hmac::Key::new(hmac::HMAC_SHA256, own.as_ref())),
                })
            }
            Method::Secretbox => {
                let cipher = XSalsa20Poly1305::new_from_slice(secret).map_err(|_| bad_length("32"))?;
                Ok(Self::Secretbox(Box::new(cipher)))
            }
            Method::Seed => {
                if secret.len() != DIGEST_BYTES {
                    return Err(bad_length("32"));
                }
                let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, b"coracle seed");
                Ok(Self::Seed(Box::new(salt.extract(secret))))
            }
        }
    }

    /// Encrypts `plaintext` with the associated data `aad`; `None` if it is too long.
    pub(super) fn seal(&self, plaintext: &[u8], aad: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::AesGcm(key) => seal_gcm(key, plaintext, aad),
            Self::AesCbc { secret, tags } => {
                let iv: [u8; IV_BYTES] = rand::random();
                let body = match secret.len() {
                    16 => encrypt_cbc::<Aes128>(secret, &iv, plaintext),
                    24 => encrypt_cbc::<Aes192>(secret, &iv, plaintext),
                    _ => encrypt_cbc::<Aes256>(secret, &iv, plaintext),
                }?;
                let mut sealed = [&iv[..], &body].concat();
                let tag = hmac::sign(tags, &[&Sha256::digest(aad), &sealed[..]].concat());
                sealed.extend_from_slice(tag.as_ref());
                Some(sealed)
            }
            Self::Secretbox(cipher) => {
                let nonce: [u8; LONG_NONCE_BYTES] = rand::random();
                // Secretbox has no associated data, so prepend its digest to the plaintext.
                let body = [&Sha256::digest(aad), plaintext].concat();
                let body = cipher.encrypt(&nonce.into(), &body[..]).ok()?;
                Some([&nonce[..], &body].concat())
            }
            Self::Seed(seed) => {
                let salt: [u8; DIGEST_BYTES] = rand::random();
                let body = seal_gcm(&derive_data_key(seed, &salt)?, plaintext, aad)?;
                Some([&salt[..], &body].concat())
            }
        }
    }

    /// Decrypts the output of [`SealingKey::seal`]; `None` if the key or `aad` differs, or the data was
    /// modified.
    pub(super) fn open(&self, sealed: &[u8], aad: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::AesGcm(key) => open_gcm(key, sealed, aad),
            Self::AesCbc { secret, tags } => {
                let (sealed, tag) = sealed.split_at_checked(sealed.len().checked_sub(DIGEST_BYTES)?)?;
                hmac::verify(tags, &[&Sha256::digest(aad), sealed].concat(), tag).ok()?;
                let (iv, body) = sealed.split_at_checked(IV_BYTES)?;
                match secret.len() {
                    16 => decrypt_cbc::<Aes128>(secret, iv, body),
                    24 => decrypt_cbc::<Aes192>(secret, iv, body),
                    _ => decrypt_cbc::<Aes256>(secret, iv, body),
                }
            }
            Self::Secretbox(cipher) => {
                let (nonce, body) = sealed.split_at_checked(LONG_NONCE_BYTES)?;
                let nonce: [u8; LONG_NONCE_BYTES] = nonce.try_into().ok()?;
                let mut body = cipher.decrypt(&nonce.into(), body).ok()?;
                let plaintext = body.strip_prefix(&Sha256::digest(aad)[..])?.len();
                Some(body.split_off(body.len() - plaintext))
            }
            Self::Seed(seed) => {
                let (salt, sealed) = sealed.split_at_checked(DIGEST_BYTES)?;
                open_gcm(&derive_data_key(seed, salt)?, sealed, aad)
            }
        }
    }
}

fn derive_data_key(seed: &hkdf::Prk, salt: &[u8]) -> Option<LessSafeKey> {
    let key = seed.expand(&[salt], &AES_256_GCM).ok()?.into();
    Some(LessSafeKey::new(key))
}

fn seal_gcm(key: &LessSafeKey, plaintext: &[u8], aad: &[u8]) -> Option<Vec<u8>> {
    let nonce: [u8; NONCE_LEN] = rand::random();
    let mut body = Vec::with_capacity(plaintext.len() + key.algorithm().tag_len());
    body.extend_from_slice(plaintext);
    let once = Nonce::assume_unique_for_key(nonce);
    key.seal_in_place_append_tag(once, Aad::from(aad), &mut body).ok()?;
    Some([&nonce[..], &body].concat())
}

fn open_gcm(key: &LessSafeKey, sealed: &[u8], aad: &[u8]) -> Option<Vec<u8>> {
    let (nonce, body) = sealed.split_at_checked(NONCE_LEN)?;
    let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
    let mut body = body.to_vec();
    let length = key.open_in_place(nonce, Aad::from(aad), &mut body).ok()?.len();
    body.truncate(length);
    Some(body)
}

fn encrypt_cbc<C>(secret: &[u8], iv: &[u8], plaintext: &[u8]) -> Option<Vec<u8>>
where
    C: BlockCipherEncrypt + KeyInit,
{
    Some(cbc::Encryptor::<C>::new_from_slices(secret, iv).ok()?.encrypt_padded_vec::<Pkcs7>(plaintext))
}

fn decrypt_cbc<C>(secret: &[u8], iv: &[u8], body: &[u8]) -> Option<Vec<u8>>
where
    C: BlockCipherDecrypt + KeyInit,
{
    cbc::Decryptor::<C>::new_from_slices(secret, iv).ok()?.decrypt_padded_vec::<Pkcs7>(body).ok()
}
