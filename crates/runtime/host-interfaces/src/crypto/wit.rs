//! The generated types of `coracle:crypto`, and conversions to its error.

pub(super) use self::generated::coracle::crypto::primitives::{
    Argon2Kind, Argon2Options, CipherMode, Error, Hash, Host, HostCipher, HostHasher, Key, KeyFormat,
    KeyKind, Scheme, add_to_linker,
};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/coracle-crypto-0.1.0.wit",
        world: "imports",
        imports: { default: async },
        with: {
            "coracle:crypto/primitives.cipher": crate::crypto::ciphers::Cipher,
            "coracle:crypto/primitives.hasher": crate::crypto::hashes::Hasher,
        },
    });
}

pub(super) type Result<T> = std::result::Result<T, Error>;

pub(super) fn check_limit(quantity: &str, value: usize, max: usize) -> Result<()> {
    if value > max {
        return Err(Error::Limit(format!("{quantity} is {value}, which exceeds the limit of {max}")));
    }
    Ok(())
}

pub(super) fn invalid_key(cause: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("invalid key: {cause}"))
}

impl From<rsa::pkcs8::der::Error> for Error {
    fn from(error: rsa::pkcs8::der::Error) -> Self {
        invalid_key(error)
    }
}

impl From<ring::error::Unspecified> for Error {
    fn from(_: ring::error::Unspecified) -> Self {
        Self::Invalid("the cryptographic operation failed".into())
    }
}

impl From<wasmtime::component::ResourceTableError> for Error {
    fn from(error: wasmtime::component::ResourceTableError) -> Self {
        Self::Limit(error.to_string())
    }
}
