//! AES with any key size. With the library's own types, each mode would be compiled for three key sizes and for every
//! instruction set.

use aes::cipher::consts::{U1, U16};
use aes::cipher::{
    BlockCipherDecBackend, BlockCipherDecClosure, BlockCipherDecrypt, BlockCipherEncBackend,
    BlockCipherEncClosure, BlockCipherEncrypt, BlockSizeUser, InOut, KeyInit as _, ParBlocksSizeUser,
};
use aes::{Aes128, Aes192, Aes256, Block};

use super::wit::{Result, invalid_key};

pub(super) enum Aes {
    Bits128(Aes128),
    Bits192(Aes192),
    Bits256(Aes256),
}

impl Aes {
    pub(super) fn new(secret: &[u8]) -> Result<Self> {
        let cipher = match secret.len() {
            16 => Aes128::new_from_slice(secret).map(Self::Bits128),
            24 => Aes192::new_from_slice(secret).map(Self::Bits192),
            _ => Aes256::new_from_slice(secret).map(Self::Bits256),
        };
        cipher.map_err(|_| invalid_key("expected 128, 192, or 256 bits"))
    }
}

impl BlockSizeUser for Aes {
    type BlockSize = U16;
}

impl ParBlocksSizeUser for Aes {
    type ParBlocksSize = U1;
}

impl BlockCipherEncrypt for Aes {
    fn encrypt_with_backend(&self, operation: impl BlockCipherEncClosure<BlockSize = U16>) {
        operation.call(self);
    }
}

impl BlockCipherDecrypt for Aes {
    fn decrypt_with_backend(&self, operation: impl BlockCipherDecClosure<BlockSize = U16>) {
        operation.call(self);
    }
}

impl BlockCipherEncBackend for Aes {
    fn encrypt_block(&self, block: InOut<'_, '_, Block>) {
        match self {
            Self::Bits128(cipher) => cipher.encrypt_block_inout(block),
            Self::Bits192(cipher) => cipher.encrypt_block_inout(block),
            Self::Bits256(cipher) => cipher.encrypt_block_inout(block),
        }
    }
}

impl BlockCipherDecBackend for Aes {
    fn decrypt_block(&self, block: InOut<'_, '_, Block>) {
        match self {
            Self::Bits128(cipher) => cipher.decrypt_block_inout(block),
            Self::Bits192(cipher) => cipher.decrypt_block_inout(block),
            Self::Bits256(cipher) => cipher.decrypt_block_inout(block),
        }
    }
}
