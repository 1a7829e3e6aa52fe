//! Compares a password with a hash from an htpasswd file, in constant time.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_routing::gateway::htpasswd::Hash;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN, digest};
use sha_crypt::{PasswordVerifier as _, ShaCrypt};
use subtle::ConstantTimeEq as _;

/// Whether the password matches. A malformed hash matches nothing. This can block for about a second.
pub(super) fn verify(password: &[u8], hash: &str) -> bool {
    let equal = |left: &[u8], right: &[u8]| bool::from(left.ct_eq(right));
    match Hash::parse(hash) {
        Some(Hash::Bcrypt(hash)) => bcrypt::verify(password, hash).unwrap_or(false),
        Some(Hash::ShaCrypt(hash)) => ShaCrypt::SHA512.verify_password(password, hash).is_ok(),
        Some(Hash::LegacyCrypt(hash)) => crypt3_rs::unix::crypt(password, hash)
            .is_ok_and(|computed| equal(computed.as_str().as_bytes(), hash.as_bytes())),
        Some(Hash::Sha1(encoded)) => {
            let decoded = STANDARD.decode(encoded).unwrap_or_default();
            decoded.split_at_checked(SHA1_OUTPUT_LEN).is_some_and(|(expected, salt)| {
                equal(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[password, salt].concat()).as_ref(), expected)
            })
        }
        Some(Hash::Plain(expected)) => equal(password, expected.as_bytes()),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hashes are from OpenSSL and libxcrypt.
    #[test]
    fn verifies_every_format() {
        for hash in [
            "$apr1$abcdefgh$h9FWgUz3n9YxylKLlR5SQ/",
            "$1$abc$iCQ2D3nhptRYi27fDYv2s1",
            "$5$abcdefgh$gruCpC7VkOTspMQTTSAR8mtlO9Upms.fwqE5y16JVM.",
            "$6$rounds=1000$abcdefgh$nhYjN017qxiYztzyUpZtPnUQcnLy62KsunSLHNeLahp2EHPlAKmFFlrjEwSXGo2kgY5hR2.peKEg2VGUqIJJu1",
            "$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW",
            "abNANd1rDfiNc",
            "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=",
            "{SSHA}gVK8WC9YyFT1gMsQHTGCgT3sSv5zYWx0",
            "{PLAIN}secret",
        ] {
            assert!(verify(b"secret", hash), "{hash}");
            assert!(!verify(b"Secret", hash) && !verify(b"", hash), "{hash}");
            assert!((0..hash.len()).all(|end| !verify(b"secret", &hash[..end])), "a prefix of {hash}");
        }
    }
}
