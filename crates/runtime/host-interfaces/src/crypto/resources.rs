//! The `hasher` and `cipher` resources. Their calls are short, so they run on the guest's thread.

use wasmtime::component::Resource;

use super::ciphers::Cipher;
use super::hashes::{self, Hasher};
use super::reserve;
use super::wit::{self, CipherMode, Result, check_limit};
use crate::View;

/// The most input of one call, which takes less than a millisecond. Larger calls fail.
const PART_BYTES_MAX: usize = 64 << 10;
/// The state of an HMAC, and its handle.
const HASHER_BYTES: usize = 1 << 10;
/// The round keys, the powers of GCM's hash key, and the handle.
const CIPHER_BYTES: usize = 4 << 10;

impl wit::HostHasher for View<'_> {
    async fn start(&mut self, algorithm: String, secret: Option<Vec<u8>>) -> Result<Resource<Hasher>> {
        check_part(secret.as_deref().unwrap_or_default())?;
        let state = hashes::start(&algorithm, secret.as_deref())?;
        Ok(self.table.push(Hasher { state, _charge: reserve(self.context, HASHER_BYTES)? })?)
    }

    async fn update(&mut self, hasher: Resource<Hasher>, data: Vec<u8>) -> Result<()> {
        check_part(&data)?;
        self.table.get_mut(&hasher)?.state.update(&data);
        Ok(())
    }

    async fn copy(&mut self, hasher: Resource<Hasher>) -> Result<Resource<Hasher>> {
        let state = self.table.get(&hasher)?.state.copy();
        Ok(self.table.push(Hasher { state, _charge: reserve(self.context, HASHER_BYTES)? })?)
    }

    async fn digest(&mut self, hasher: Resource<Hasher>) -> Result<Vec<u8>> {
        Ok(self.table.get(&hasher)?.state.digest())
    }

    async fn drop(&mut self, hasher: Resource<Hasher>) -> wasmtime::Result<()> {
        self.table.delete(hasher)?;
        Ok(())
    }
}

impl wit::HostCipher for View<'_> {
    async fn start(
        &mut self,
        mode: CipherMode,
        is_encrypting: bool,
        secret: Vec<u8>,
        iv: Vec<u8>,
    ) -> Result<Resource<Cipher>> {
        check_part(&iv)?;
        let charge = reserve(self.context, CIPHER_BYTES)?;
        Ok(self.table.push(Cipher::start(mode, is_encrypting, &secret, &iv, charge)?)?)
    }

    async fn authenticate(&mut self, cipher: Resource<Cipher>, data: Vec<u8>) -> Result<()> {
        check_part(&data)?;
        self.table.get_mut(&cipher)?.authenticate(&data)
    }

    async fn set_padding(&mut self, cipher: Resource<Cipher>, is_padded: bool) -> Result<()> {
        self.table.get_mut(&cipher)?.is_padded = is_padded;
        Ok(())
    }

    async fn update(&mut self, cipher: Resource<Cipher>, data: Vec<u8>) -> Result<Vec<u8>> {
        check_part(&data)?;
        self.table.get_mut(&cipher)?.update(data)
    }

    async fn finish(&mut self, cipher: Resource<Cipher>, tag: Vec<u8>) -> Result<Vec<u8>> {
        self.table.get_mut(&cipher)?.finish(&tag)
    }

    async fn drop(&mut self, cipher: Resource<Cipher>) -> wasmtime::Result<()> {
        self.table.delete(cipher)?;
        Ok(())
    }
}

fn check_part(data: &[u8]) -> Result<()> {
    check_limit("the input size in bytes", data.len(), PART_BYTES_MAX)
}
