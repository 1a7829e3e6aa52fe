//! Key derivation and password hashing. Calls that exceed a limit fail before they do any work.

use std::num::NonZeroU32;

use ring::{hkdf, pbkdf2};

use super::wit::{Argon2Kind, Argon2Options, Error, Hash, Result, check_limit};

/// Bounds the output, and the salt or info that is hashed again for each of its blocks.
const BYTES_MAX: usize = 16 << 10;
/// Iterations times output blocks, which take a few seconds. Django 6.0 uses 1.2 million.
const PBKDF2_WORK_MAX: usize = 5_000_000;
/// `n * r * p`, which takes a few seconds. This is four times OWASP's recommendation.
const SCRYPT_WORK_MAX: usize = 1 << 22;
/// `r * p`, which determines the work of scrypt's two PBKDF2 steps.
const SCRYPT_BLOCKS_MAX: usize = 1024;
/// KiB of memory times passes, which take a few seconds. This is twice the costliest option of RFC 9106.
const ARGON2_WORK_MAX: usize = 1 << 22;
/// Each lane starts with two long hashes.
const ARGON2_LANES_MAX: usize = 1024;

pub(super) fn hkdf(hash: Hash, secret: &[u8], salt: &[u8], info: &[u8], length: u32) -> Result<Vec<u8>> {
    let algorithm = match hash {
        Hash::Sha1 => hkdf::HKDF_SHA1_FOR_LEGACY_USE_ONLY,
        Hash::Sha256 => hkdf::HKDF_SHA256,
        Hash::Sha384 => hkdf::HKDF_SHA384,
        Hash::Sha512 => hkdf::HKDF_SHA512,
    };
    let mut output = allocate_output(info, length)?;
    hkdf::Salt::new(algorithm, salt)
        .extract(secret)
        .expand(&[info], OutputLength(output.len()))
        .map_err(|_| {
            Error::Invalid("invalid HKDF length: expected at most 255 times the hash length".into())
        })?
        .fill(&mut output)?;
    Ok(output)
}

pub(super) fn pbkdf2(
    hash: Hash,
    password: &[u8],
    salt: &[u8],
    iterations: u32,
    length: u32,
) -> Result<Vec<u8>> {
    let (algorithm, block_bytes) = match hash {
        Hash::Sha1 => (pbkdf2::PBKDF2_HMAC_SHA1, 20),
        Hash::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, 32),
        Hash::Sha384 => (pbkdf2::PBKDF2_HMAC_SHA384, 48),
        Hash::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, 64),
    };
    let mut output = allocate_output(salt, length)?;
    let work = output.len().div_ceil(block_bytes).saturating_mul(iterations as usize);
    check_limit("PBKDF2's iterations * output blocks", work, PBKDF2_WORK_MAX)?;
    let iterations = NonZeroU32::new(iterations)
        .ok_or_else(|| Error::Invalid("invalid PBKDF2 iterations: expected at least 1".into()))?;
    pbkdf2::derive(algorithm, iterations, salt, password, &mut output);
    Ok(output)
}

/// Returns the parameters and the bytes that scrypt allocates with them.
pub(super) fn scrypt_parameters(n: u32, r: u32, p: u32) -> Result<(scrypt::Params, usize)> {
    let invalid = || {
        Error::Invalid("invalid scrypt parameters: expected a power of 2 for n, and positive r and p".into())
    };
    if n < 2 || !n.is_power_of_two() {
        return Err(invalid());
    }
    let blocks = (r as usize).saturating_mul(p as usize);
    check_limit("scrypt's r * p", blocks, SCRYPT_BLOCKS_MAX)?;
    check_limit("scrypt's n * r * p", blocks.saturating_mul(n as usize), SCRYPT_WORK_MAX)?;
    let parameters = scrypt::Params::new(n.ilog2() as u8, r, p).map_err(|_| invalid())?;
    Ok((parameters, 128 * r as usize * (n + p + 1) as usize))
}

pub(super) fn scrypt(
    password: &[u8],
    salt: &[u8],
    parameters: &scrypt::Params,
    length: u32,
) -> Result<Vec<u8>> {
    let mut output = allocate_output(salt, length)?;
    scrypt::scrypt(password, salt, parameters, &mut output)
        .map_err(|error| Error::Invalid(error.to_string()))?;
    Ok(output)
}

/// Returns the parameters and the bytes that Argon2 allocates with them.
pub(super) fn argon2_parameters(options: &Argon2Options) -> Result<(argon2::Params, usize)> {
    let memory_kib = options.memory_kib as usize;
    let work = memory_kib.saturating_mul(options.passes as usize);
    check_limit("Argon2's memory in KiB * passes", work, ARGON2_WORK_MAX)?;
    check_limit("Argon2's parallelism", options.lanes as usize, ARGON2_LANES_MAX)?;
    let associated_bytes = options.associated_data.len();
    check_limit("Argon2's associated data in bytes", associated_bytes, argon2::Params::MAX_DATA_LEN)?;

    let parameters = argon2::ParamsBuilder::new()
        .m_cost(options.memory_kib)
        .t_cost(options.passes)
        .p_cost(options.lanes)
        .data(argon2::AssociatedData::new(&options.associated_data).map_err(invalid_argon2)?)
        .build()
        .map_err(invalid_argon2)?;
    Ok((parameters, memory_kib << 10))
}

pub(super) fn argon2(
    password: &[u8],
    salt: &[u8],
    options: &Argon2Options,
    parameters: argon2::Params,
    length: u32,
) -> Result<Vec<u8>> {
    let algorithm = match options.kind {
        Argon2Kind::Argon2d => argon2::Algorithm::Argon2d,
        Argon2Kind::Argon2i => argon2::Algorithm::Argon2i,
        Argon2Kind::Argon2id => argon2::Algorithm::Argon2id,
    };
    let mut output = allocate_output(salt, length)?;
    argon2::Argon2::new_with_secret(&options.secret, algorithm, argon2::Version::V0x13, parameters)
        .and_then(|hasher| hasher.hash_password_into(password, salt, &mut output))
        .map_err(invalid_argon2)?;
    Ok(output)
}

fn invalid_argon2(cause: argon2::Error) -> Error {
    Error::Invalid(format!("invalid Argon2 parameters: {cause}"))
}

fn allocate_output(salt: &[u8], length: u32) -> Result<Vec<u8>> {
    check_limit("the salt or info size in bytes", salt.len(), BYTES_MAX)?;
    check_limit("the output size in bytes", length as usize, BYTES_MAX)?;
    Ok(vec![0; length as usize])
}

struct OutputLength(usize);

impl hkdf::KeyType for OutputLength {
    fn len(&self) -> usize {
        self.0
    }
}
