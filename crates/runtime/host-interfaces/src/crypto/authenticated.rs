//! AES-GCM (NIST SP 800-38D) and ChaCha20-Poly1305 (RFC 8439), composed of their stream cipher and their universal
//! hash. The libraries that combine them need the whole message at once, and a fixed IV length.

use aes::Block;
use aes::cipher::{BlockCipherEncrypt as _, InnerIvInit as _, KeyIvInit as _, StreamCipher as _};
use chacha20::ChaCha20;
use ctr::{Ctr32BE, CtrCore};
use ghash::GHash;
use ghash::universal_hash::{KeyInit as _, UniversalHash as _};
use poly1305::Poly1305;

use super::aes::Aes;
use super::wit::{Error, Result};

const BLOCK_BYTES: usize = 16;
/// GCM's counter would repeat after this much data, so further data fails.
const DATA_BYTES_MAX: u64 = (1 << 36) - 32;

pub(super) struct Authenticated {
    algorithm: Algorithm,
    /// Input that does not fill a block of the hash yet.
    unhashed: Vec<u8>,
    aad_bytes: u64,
    data_bytes: u64,
}

enum Algorithm {
    Gcm { keystream: Box<Ctr32BE<Aes>>, hash: Box<GHash>, tag_mask: Block },
    ChaCha { keystream: Box<ChaCha20>, hash: Box<Poly1305> },
}

impl Authenticated {
    pub(super) fn gcm(cipher: Aes, iv: &[u8]) -> Result<Self> {
        let mut hash_key = Block::default();
        cipher.encrypt_block(&mut hash_key);
        let hash = Box::new(GHash::new(&hash_key));

        let mut counter = Block::default();
        match iv.len() {
            0 => return Err(Error::Invalid("invalid IV: expected at least 1 byte".into())),
            12 => {
                counter[..12].copy_from_slice(iv);
                counter[15] = 1;
            }
            length => {
                let mut iv_hash = GHash::clone(&hash);
                iv_hash.update_padded(iv);
                iv_hash.update_padded(&(8 * length as u128).to_be_bytes());
                counter = iv_hash.finalize();
            }
        }

        let mut keystream = Box::new(Ctr32BE::from_core(CtrCore::inner_iv_init(cipher, &counter)));
        let mut tag_mask = Block::default();
        keystream.apply_keystream(&mut tag_mask);
        Ok(Self::new(Algorithm::Gcm { keystream, hash, tag_mask }))
    }

    pub(super) fn chacha20_poly1305(secret: &[u8], iv: &[u8]) -> Result<Self> {
        let mut keystream = ChaCha20::new_from_slices(secret, iv)
            .map_err(|_| Error::Invalid("invalid key or IV: expected 32 and 12 bytes".into()))?;
        // The hash key is the first half of the first block, and the second half is not used.
        let mut hash_key = poly1305::Key::default();
        keystream.apply_keystream(&mut hash_key);
        keystream.apply_keystream(&mut [0; 32]);
        let hash = Box::new(Poly1305::new(&hash_key));
        Ok(Self::new(Algorithm::ChaCha { keystream: Box::new(keystream), hash }))
    }

    fn new(algorithm: Algorithm) -> Self {
        Self { algorithm, unhashed: Vec::new(), aad_bytes: 0, data_bytes: 0 }
    }

    pub(super) fn authenticate(&mut self, aad: &[u8]) -> Result<()> {
        if self.data_bytes > 0 {
            return Err(Error::Invalid("additional data must precede the message".into()));
        }
        self.aad_bytes += aad.len() as u64;
        self.absorb(aad);
        Ok(())
    }

    pub(super) fn update(&mut self, is_encrypting: bool, data: &mut [u8]) -> Result<()> {
        if self.data_bytes == 0 && !data.is_empty() {
            self.pad();
        }
        self.data_bytes += data.len() as u64;
        if self.data_bytes > DATA_BYTES_MAX {
            return Err(Error::Limit(format!("the message exceeds the limit of {DATA_BYTES_MAX} bytes")));
        }

        // The hash covers the ciphertext.
        if !is_encrypting {
            self.absorb(data);
        }
        match &mut self.algorithm {
            Algorithm::Gcm { keystream, .. } => keystream.apply_keystream(data),
            Algorithm::ChaCha { keystream, .. } => keystream.apply_keystream(data),
        }
        if is_encrypting {
            self.absorb(data);
        }
        Ok(())
    }

    pub(super) fn into_tag(mut self) -> Vec<u8> {
        self.pad();
        let lengths = [self.aad_bytes, self.data_bytes];
        match self.algorithm {
            Algorithm::Gcm { mut hash, tag_mask, .. } => {
                hash.update_padded(lengths.map(|bytes| (8 * bytes).to_be_bytes()).as_flattened());
                hash.finalize().iter().zip(tag_mask).map(|(byte, mask)| byte ^ mask).collect()
            }
            Algorithm::ChaCha { mut hash, .. } => {
                hash.update_padded(lengths.map(u64::to_le_bytes).as_flattened());
                hash.finalize().to_vec()
            }
        }
    }

    fn absorb(&mut self, data: &[u8]) {
        let mut blocks = [&self.unhashed, data].concat();
        self.unhashed = blocks.split_off(blocks.len() - blocks.len() % BLOCK_BYTES);
        self.hash_padded(&blocks);
    }

    /// Ends the additional data or the message.
    fn pad(&mut self) {
        let rest = std::mem::take(&mut self.unhashed);
        self.hash_padded(&rest);
    }

    fn hash_padded(&mut self, data: &[u8]) {
        match &mut self.algorithm {
            Algorithm::Gcm { hash, .. } => hash.update_padded(data),
            Algorithm::ChaCha { hash, .. } => hash.update_padded(data),
        }
    }
}
