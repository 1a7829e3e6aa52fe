//! Hashes and HMAC. ring computes those that it has, because it is the fastest.

use coracle_util::budget::Reservation;
use hmac::digest::block_api::BlockSizeUser;
use hmac::digest::{Digest, FixedOutput, Update};
use hmac::{KeyInit as _, SimpleHmac};

use super::wit::{Error, Result, invalid_key};

/// A hash or an HMAC that a guest updates.
pub struct Hasher {
    pub(super) state: Box<dyn State>,
    pub(super) _charge: Reservation,
}

pub(super) trait State: Send {
    fn update(&mut self, data: &[u8]);
    fn digest(&self) -> Vec<u8>;
    fn copy(&self) -> Box<dyn State>;
}

pub(super) fn digest(algorithm: &str, secret: Option<&[u8]>, data: &[u8]) -> Result<Vec<u8>> {
    let mut state = start(algorithm, secret)?;
    state.update(data);
    Ok(state.digest())
}

pub(super) fn start(algorithm: &str, secret: Option<&[u8]>) -> Result<Box<dyn State>> {
    match algorithm {
        "sha1" => Ok(start_ring(ring::hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret)),
        "sha256" => Ok(start_ring(ring::hmac::HMAC_SHA256, secret)),
        "sha384" => Ok(start_ring(ring::hmac::HMAC_SHA384, secret)),
        "sha512" => Ok(start_ring(ring::hmac::HMAC_SHA512, secret)),
        "md5" => start_other::<md5::Md5>(secret),
        "sha224" => start_other::<sha2::Sha224>(secret),
        "sha512-256" => start_other::<sha2::Sha512_256>(secret),
        "sha3-224" => start_other::<sha3::Sha3_224>(secret),
        "sha3-256" => start_other::<sha3::Sha3_256>(secret),
        "sha3-384" => start_other::<sha3::Sha3_384>(secret),
        "sha3-512" => start_other::<sha3::Sha3_512>(secret),
        _ => Err(Error::Unsupported("unsupported hash algorithm".into())),
    }
}

fn start_ring(algorithm: ring::hmac::Algorithm, secret: Option<&[u8]>) -> Box<dyn State> {
    Box::new(match secret {
        Some(secret) => Ring::Hmac(ring::hmac::Context::with_key(&ring::hmac::Key::new(algorithm, secret))),
        None => Ring::Hash(ring::digest::Context::new(algorithm.digest_algorithm())),
    })
}

fn start_other<D>(secret: Option<&[u8]>) -> Result<Box<dyn State>>
where
    D: Digest + FixedOutput + BlockSizeUser + Clone + Send + 'static,
{
    Ok(match secret {
        Some(secret) => Box::new(Other(SimpleHmac::<D>::new_from_slice(secret).map_err(invalid_key)?)),
        None => Box::new(Other(D::new())),
    })
}

#[derive(Clone)]
enum Ring {
    Hash(ring::digest::Context),
    Hmac(ring::hmac::Context),
}

impl State for Ring {
    fn update(&mut self, data: &[u8]) {
        match self {
            Self::Hash(context) => context.update(data),
            Self::Hmac(context) => context.update(data),
        }
    }

    fn digest(&self) -> Vec<u8> {
        match self.clone() {
            Self::Hash(context) => context.finish().as_ref().to_vec(),
            Self::Hmac(context) => context.sign().as_ref().to_vec(),
        }
    }

    fn copy(&self) -> Box<dyn State> {
        Box::new(self.clone())
    }
}

struct Other<D>(D);

impl<D: FixedOutput + Clone + Send + 'static> State for Other<D> {
    fn update(&mut self, data: &[u8]) {
        Update::update(&mut self.0, data);
    }

    fn digest(&self) -> Vec<u8> {
        self.0.clone().finalize_fixed().to_vec()
    }

    fn copy(&self) -> Box<dyn State> {
        Box::new(Self(self.0.clone()))
    }
}
