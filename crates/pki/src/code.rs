//! The cluster's signature under native code that a master has compiled for a device: ECDSA P-256 by the key of the
//! cluster's authority, so that a device needs nothing but the certificate that it has anyway.

use ring::digest::{SHA256, digest};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use x509_parser::pem::Pem;

use crate::{Error, Pki};

/// Code, and what it is said to be.
#[derive(Debug, Clone, Copy)]
pub struct Compiled<'a> {
    /// SHA-256 of the module.
    pub module: &'a [u8; 32],
    /// The machine that it is for.
    pub target: &'a str,
    /// The code.
    pub code: &'a [u8],
}

impl Compiled<'_> {
    /// The signature, in DER.
    ///
    /// # Errors
    /// When the key cannot sign.
    pub fn sign(&self, pki: &Pki) -> Result<Vec<u8>, Error> {
        pki.sign_message(&self.message())
    }

    /// Whether an authority of `ca_pem` has signed exactly this.
    #[must_use]
    pub fn is_signed(&self, signature: &[u8], ca_pem: &str) -> bool {
        let message = self.message();
        Pem::iter_from_buffer(ca_pem.as_bytes()).map_while(Result::ok).any(|pem| {
            pem.parse_x509().is_ok_and(|authority| {
                let key = &authority.public_key().subject_public_key.data;
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key).verify(&message, signature).is_ok()
            })
        })
    }

    /// It begins with a letter, and so is no DER sequence: this signature can never be taken for a certificate's.
    fn message(&self) -> Vec<u8> {
        [
            b"coracle compiled code\0",
            &self.module[..],
            digest(&SHA256, self.code).as_ref(),
            self.target.as_bytes(),
        ]
        .concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_is_for_one_module_target_code_and_cluster() {
        let (pki, other) = (Pki::load_or_create(None).unwrap(), Pki::load_or_create(None).unwrap());
        let signed = Compiled { module: &[1; 32], target: "aarch64", code: b"code" };
        let signature = signed.sign(&pki).unwrap();
        assert!(signed.is_signed(&signature, pki.ca_pem()));
        assert!(!signed.is_signed(&signature, other.ca_pem()) && !signed.is_signed(&[], pki.ca_pem()));
        for changed in [
            Compiled { module: &[2; 32], ..signed },
            Compiled { target: "x86_64", ..signed },
            Compiled { code: b"evil", ..signed },
        ] {
            assert!(!changed.is_signed(&signature, pki.ca_pem()));
        }
    }
}
