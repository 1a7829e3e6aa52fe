//! Symmetric ciphers that process a message in parts.

use aes::Block;
use aes::cipher::block_padding::{Padding as _, Pkcs7};
use aes::cipher::common::InnerInit as _;
use aes::cipher::{
    BlockCipherDecrypt as _, BlockCipherEncrypt as _, BlockModeDecrypt as _, BlockModeEncrypt as _,
    InnerIvInit as _, StreamCipher as _,
};
use aes_kw::AesKw;
use coracle_util::budget::Reservation;
use ctr::{Ctr128BE, CtrCore};
use subtle::ConstantTimeEq as _;

use super::aes::Aes;
use super::authenticated::Authenticated;
use super::wit::{CipherMode, Error, Result};

const BLOCK_BYTES: usize = 16;
/// The shortest tag that NIST SP 800-38D allows. Shorter ones never match.
const TAG_BYTES_MIN: usize = 4;

/// Encrypts or decrypts one message.
pub struct Cipher {
    mode: Mode,
    is_encrypting: bool,
    pub(super) is_padded: bool,
    _charge: Reservation,
}

/// Encrypts or decrypts the next blocks in place.
type Transform = Box<dyn FnMut(&mut [Block]) + Send>;

enum Mode {
    /// `held` is an incomplete block, or the last one if it can contain padding.
    Blocks {
        transform: Transform,
        held: Vec<u8>,
    },
    Counter(Box<Ctr128BE<Aes>>),
    Authenticated(Authenticated),
    KeyWrap(Box<AesKw<Aes>>),
    Finished,
}

impl Cipher {
    pub(super) fn start(
        mode: CipherMode,
        is_encrypting: bool,
        secret: &[u8],
        iv: &[u8],
        charge: Reservation,
    ) -> Result<Self> {
        let aes = Aes::new(secret)?;
        let block_iv =
            || Block::try_from(iv).map_err(|_| Error::Invalid("invalid IV: expected 16 bytes".into()));
        let blocks = |transform| Mode::Blocks { transform, held: Vec::new() };
        let mode = match mode {
            CipherMode::AesEcb | CipherMode::AesKw if !iv.is_empty() => {
                return Err(Error::Invalid("invalid IV: expected none".into()));
            }
            CipherMode::AesEcb if is_encrypting => blocks(Box::new(move |data| aes.encrypt_blocks(data))),
            CipherMode::AesEcb => blocks(Box::new(move |data| aes.decrypt_blocks(data))),
            CipherMode::AesCbc if is_encrypting => {
                let mut cbc = cbc::Encryptor::inner_iv_init(aes, &block_iv()?);
                blocks(Box::new(move |data| cbc.encrypt_blocks(data)))
            }
            CipherMode::AesCbc => {
                let mut cbc = cbc::Decryptor::inner_iv_init(aes, &block_iv()?);
                blocks(Box::new(move |data| cbc.decrypt_blocks(data)))
            }
            CipherMode::AesCtr => {
                Mode::Counter(Box::new(Ctr128BE::from_core(CtrCore::inner_iv_init(aes, &block_iv()?))))
            }
            CipherMode::AesGcm => Mode::Authenticated(Authenticated::gcm(aes, iv)?),
            CipherMode::AesKw => Mode::KeyWrap(Box::new(AesKw::inner_init(aes))),
            CipherMode::Chacha20Poly1305 => {
                Mode::Authenticated(Authenticated::chacha20_poly1305(secret, iv)?)
            }
        };
        Ok(Self { mode, is_encrypting, is_padded: true, _charge: charge })
    }

    pub(super) fn authenticate(&mut self, aad: &[u8]) -> Result<()> {
        match &mut self.mode {
            Mode::Authenticated(cipher) => cipher.authenticate(aad),
            _ => Err(Error::Invalid("the cipher does not accept additional data".into())),
        }
    }

    pub(super) fn update(&mut self, mut data: Vec<u8>) -> Result<Vec<u8>> {
        match &mut self.mode {
            Mode::Blocks { transform, held } => {
                data = [held.as_slice(), &data].concat();
                let can_end_in_padding = self.is_padded && !self.is_encrypting;
                let available = data.len().saturating_sub(usize::from(can_end_in_padding));
                *held = data.split_off(available - available % BLOCK_BYTES);
                transform(Block::slice_as_chunks_mut(&mut data).0);
            }
            Mode::Counter(keystream) => keystream.apply_keystream(&mut data),
            Mode::Authenticated(cipher) => cipher.update(self.is_encrypting, &mut data)?,
            Mode::KeyWrap(cipher) => return wrap(cipher, self.is_encrypting, &data),
            Mode::Finished => return Err(finished()),
        }
        Ok(data)
    }

    pub(super) fn finish(&mut self, expected_tag: &[u8]) -> Result<Vec<u8>> {
        match std::mem::replace(&mut self.mode, Mode::Finished) {
            Mode::Blocks { held, .. } if !self.is_padded && held.is_empty() => Ok(held),
            Mode::Blocks { mut transform, held } if self.is_padded && self.is_encrypting => {
                let mut last = [Block::default()];
                last[0][..held.len()].copy_from_slice(&held);
                Pkcs7::pad(&mut last[0], held.len());
                transform(&mut last);
                Ok(last[0].to_vec())
            }
            Mode::Blocks { mut transform, held } => {
                let mut last = [Block::try_from(&held[..])
                    .map_err(|_| Error::Invalid("invalid message length: expected whole blocks".into()))?];
                transform(&mut last);
                if !self.is_padded {
                    return Ok(last[0].to_vec());
                }
                Ok(Pkcs7::unpad(&last[0]).map_err(|_| not_authentic())?.to_vec())
            }
            Mode::Authenticated(cipher) if self.is_encrypting => Ok(cipher.into_tag()),
            Mode::Authenticated(cipher) => {
                let mut tag = cipher.into_tag();
                tag.truncate(expected_tag.len().max(TAG_BYTES_MIN));
                if bool::from(tag.as_slice().ct_eq(expected_tag)) {
                    Ok(Vec::new())
                } else {
                    Err(not_authentic())
                }
            }
            Mode::Counter(_) | Mode::KeyWrap(_) => Ok(Vec::new()),
            Mode::Finished => Err(finished()),
        }
    }
}

fn wrap(cipher: &AesKw<Aes>, is_encrypting: bool, data: &[u8]) -> Result<Vec<u8>> {
    const CHECK_BYTES: usize = 8;

    let key_bytes = if is_encrypting { data.len() } else { data.len().saturating_sub(CHECK_BYTES) };
    if key_bytes < BLOCK_BYTES {
        return Err(Error::Invalid("invalid key to wrap: expected at least 16 bytes".into()));
    }
    let mut buffer = vec![0; key_bytes + CHECK_BYTES];
    let output =
        if is_encrypting { cipher.wrap_key(data, &mut buffer) } else { cipher.unwrap_key(data, &mut buffer) };
    Ok(output.map_err(|error| Error::Invalid(format!("failed to wrap or unwrap the key: {error}")))?.to_vec())
}

fn not_authentic() -> Error {
    Error::Invalid("failed to decrypt: wrong key or modified data".into())
}

fn finished() -> Error {
    Error::Invalid("the cipher is finished".into())
}
