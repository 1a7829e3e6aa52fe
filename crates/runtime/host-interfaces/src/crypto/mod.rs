//! `coracle:crypto`: cryptography for the Python and JavaScript interpreters.
//!
//! The libraries cannot be interrupted, so the work of each call is bounded. A job keeps its memory reservation and
//! its permit until it finishes, even if its guest is killed. Only hashers and ciphers have state, which is charged
//! to the container.

mod aes;
mod authenticated;
mod ciphers;
mod curves;
mod derivation;
mod hashes;
mod keys;
mod resources;
mod rsa;
mod signatures;
#[cfg(test)]
mod tests;
mod wit;

use coracle_util::budget::Reservation;
use subtle::ConstantTimeEq as _;
use wasmtime::component::Linker;

use self::wit::{Argon2Options, Error, Hash, Key, KeyFormat, KeyKind, Result, Scheme};
use crate::context::HasView;
use crate::{CapabilitiesView, Context, View};

/// The most input of one call, which takes about a second to hash. Larger calls fail.
const INPUT_BYTES_MAX: usize = 128 << 20;
/// Up to this size, symmetric operations are about as fast as a switch to a blocking thread.
const INLINE_BYTES_MAX: usize = 8 << 10;

pub(crate) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    wit::add_to_linker::<T, HasView>(linker, T::capabilities)
}

impl wit::Host for View<'_> {
    async fn digest(&mut self, algorithm: String, secret: Option<Vec<u8>>, data: Vec<u8>) -> Result<Vec<u8>> {
        let input = algorithm.len() + secret.as_ref().map_or(0, Vec::len) + data.len();
        let job = move || hashes::digest(&algorithm, secret.as_deref(), &data);
        run(self.context, Cost::Linear, input, Box::new(job)).await
    }

    async fn equal(&mut self, left: Vec<u8>, right: Vec<u8>) -> Result<bool> {
        let input = left.len() + right.len();
        let job = move || Ok(bool::from(left.as_slice().ct_eq(right.as_slice())));
        run(self.context, Cost::Linear, input, Box::new(job)).await
    }

    async fn hkdf(
        &mut self,
        hash: Hash,
        secret: Vec<u8>,
        salt: Vec<u8>,
        info: Vec<u8>,
        length: u32,
    ) -> Result<Vec<u8>> {
        let input = secret.len() + salt.len() + info.len();
        let job = move || derivation::hkdf(hash, &secret, &salt, &info, length);
        run(self.context, Cost::Moderate, input, Box::new(job)).await
    }

    async fn pbkdf2(
        &mut self,
        hash: Hash,
        password: Vec<u8>,
        salt: Vec<u8>,
        iterations: u32,
        length: u32,
    ) -> Result<Vec<u8>> {
        let input = password.len() + salt.len();
        let job = move || derivation::pbkdf2(hash, &password, &salt, iterations, length);
        run(self.context, Cost::Slow { scratch_bytes: 0 }, input, Box::new(job)).await
    }

    async fn scrypt(
        &mut self,
        password: Vec<u8>,
        salt: Vec<u8>,
        n: u32,
        r: u32,
        p: u32,
        length: u32,
    ) -> Result<Vec<u8>> {
        let input = password.len() + salt.len();
        let (parameters, scratch_bytes) = derivation::scrypt_parameters(n, r, p)?;
        let job = move || derivation::scrypt(&password, &salt, &parameters, length);
        run(self.context, Cost::Slow { scratch_bytes }, input, Box::new(job)).await
    }

    async fn argon2(
        &mut self,
        password: Vec<u8>,
        salt: Vec<u8>,
        options: Argon2Options,
        length: u32,
    ) -> Result<Vec<u8>> {
        let input = password.len() + salt.len() + options.secret.len();
        let (parameters, scratch_bytes) = derivation::argon2_parameters(&options)?;
        let job = move || derivation::argon2(&password, &salt, &options, parameters, length);
        run(self.context, Cost::Slow { scratch_bytes }, input, Box::new(job)).await
    }

    async fn generate_key(&mut self, kind: KeyKind, modulus_bits: u32) -> Result<Key> {
        let job = move || keys::generate(kind, modulus_bits);
        run(self.context, Cost::Slow { scratch_bytes: 0 }, 0, Box::new(job)).await
    }

    async fn decode_key(&mut self, format: KeyFormat, der: Vec<u8>) -> Result<Key> {
        let input = der.len();
        run(self.context, Cost::Moderate, input, Box::new(move || keys::decode(format, &der))).await
    }

    async fn complete_key(&mut self, key: Key) -> Result<Key> {
        let input = keys::size(&key)?;
        run(self.context, Cost::Moderate, input, Box::new(move || keys::complete(key))).await
    }

    async fn encode_key(&mut self, format: KeyFormat, key: Key) -> Result<Vec<u8>> {
        let input = keys::size(&key)?;
        run(self.context, Cost::Moderate, input, Box::new(move || keys::encode(format, key))).await
    }

    async fn sign(&mut self, scheme: Scheme, hash: Hash, key: Key, data: Vec<u8>) -> Result<Vec<u8>> {
        let input = keys::size(&key)? + data.len();
        let job = move || signatures::sign(scheme, hash, &key, &data);
        run(self.context, Cost::Moderate, input, Box::new(job)).await
    }

    async fn verify(
        &mut self,
        scheme: Scheme,
        hash: Hash,
        key: Key,
        data: Vec<u8>,
        signature: Vec<u8>,
    ) -> Result<bool> {
        let input = keys::size(&key)? + data.len() + signature.len();
        let job = move || signatures::verify(scheme, hash, &key, &data, &signature);
        run(self.context, Cost::Moderate, input, Box::new(job)).await
    }

    async fn agree(&mut self, private_key: Key, public_key: Key) -> Result<Vec<u8>> {
        let input = keys::size(&private_key)? + keys::size(&public_key)?;
        let job = move || curves::agree(&private_key, &public_key);
        run(self.context, Cost::Moderate, input, Box::new(job)).await
    }

    async fn rsa_oaep_encrypt(
        &mut self,
        hash: Hash,
        key: Key,
        label: Vec<u8>,
        data: Vec<u8>,
    ) -> Result<Vec<u8>> {
        let input = keys::size(&key)? + label.len() + data.len();
        let job = move || rsa::encrypt(hash, &key, label, &data);
        run(self.context, Cost::Moderate, input, Box::new(job)).await
    }
}

/// How long a job takes.
enum Cost {
    /// Proportional to its input.
    Linear,
    /// Up to milliseconds, even for little input.
    Moderate,
    /// Up to seconds.
    Slow { scratch_bytes: usize },
}

type Job<T> = Box<dyn FnOnce() -> Result<T> + Send>;

/// Runs a job within the container's limits.
async fn run<T: Send + 'static>(context: &Context, cost: Cost, input_bytes: usize, job: Job<T>) -> Result<T> {
    wit::check_limit("the input size in bytes", input_bytes, INPUT_BYTES_MAX)?;
    if matches!(cost, Cost::Linear) && input_bytes <= INLINE_BYTES_MAX {
        return job();
    }
    let input = reserve(context, input_bytes)?;
    let slow = if let Cost::Slow { scratch_bytes } = cost {
        let permit = context.admit_slow_job().await;
        Some((reserve(context, scratch_bytes)?, permit))
    } else {
        None
    };
    let finished = context.container.blocking(move || {
        let _slow = slow;
        // The output can reuse the input's buffer, so it stays charged until the guest resumes.
        (job(), input)
    });
    finished.await.map_err(|error| Error::Limit(error.to_string()))?.0
}

fn reserve(context: &Context, bytes: usize) -> Result<Reservation> {
    context
        .reserve(bytes)
        .map_err(|_| Error::Limit(format!("failed to allocate {bytes} bytes: the memory limit was reached")))
}
