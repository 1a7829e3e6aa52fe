//! HMAC and AES-GCM.

use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, Nonce, UnboundKey};

use super::wit::{Error, Hash, Result};

pub(super) fn hmac(hash: Hash, secret: &[u8], data: &[u8]) -> Vec<u8> {
    ring::hmac::sign(&ring::hmac::Key::new(hmac_algorithm(hash), secret), data).as_ref().to_vec()
}

pub(super) fn encrypt(secret: &[u8], nonce: &[u8], aad: &[u8], mut data: Vec<u8>) -> Result<Vec<u8>> {
    let (key, nonce) = aes_gcm(secret, nonce)?;
    data.reserve_exact(MAX_TAG_LEN);
    key.seal_in_place_append_tag(nonce, Aad::from(aad), &mut data)?;
    Ok(data)
}

pub(super) fn decrypt(secret: &[u8], nonce: &[u8], aad: &[u8], mut data: Vec<u8>) -> Result<Vec<u8>> {
    let (key, nonce) = aes_gcm(secret, nonce)?;
    let opened = key.open_in_place(nonce, Aad::from(aad), &mut data);
    let length =
        opened.map_err(|_| Error::Invalid("failed to decrypt: wrong key or modified data".into()))?.len();
    data.truncate(length);
    Ok(data)
}

fn aes_gcm(secret: &[u8], nonce: &[u8]) -> Result<(LessSafeKey, Nonce)> {
    let algorithm = if secret.len() == 16 { &AES_128_GCM } else { &AES_256_GCM };
    let key = UnboundKey::new(algorithm, secret)
        .map_err(|_| Error::Unsupported("unsupported AES key: expected 128 or 256 bits".into()))?;
    let nonce = Nonce::try_assume_unique_for_key(nonce)
        .map_err(|_| Error::Unsupported("unsupported AES-GCM IV: expected 12 bytes".into()))?;
    Ok((LessSafeKey::new(key), nonce))
}

fn hmac_algorithm(hash: Hash) -> ring::hmac::Algorithm {
    match hash {
        Hash::Sha1 => ring::hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
        Hash::Sha256 => ring::hmac::HMAC_SHA256,
        Hash::Sha384 => ring::hmac::HMAC_SHA384,
        Hash::Sha512 => ring::hmac::HMAC_SHA512,
    }
}
