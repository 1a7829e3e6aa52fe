//! Signatures for native code that a server compiles for a device. They are ECDSA P-256 with the cluster CA's
//! key, so a device needs only the CA certificate that it already has.

use ring::digest::{SHA256, digest};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use x509_parser::pem::Pem;

use crate::{Error, Pki};

/// Compiled code, with the module and target that the signature binds it to.
#[derive(Debug, Clone, Copy)]
pub struct CompiledCode<'a> {
    /// SHA-256 of the module.
    pub module: &'a [u8; 32],
    /// The compilation target.
    pub target: &'a str,
    /// The code.
    pub code: &'a [u8],
}

impl CompiledCode<'_> {
    /// Signs the code and returns the DER signature.
    ///
    /// # Errors
    /// When the key cannot sign.
    pub fn sign(&self, pki: &Pki) -> Result<Vec<u8>, Error> {
        pki.sign_message(&self.message())
    }

    /// Whether `signature` is valid for this code under one of the CAs in `ca_pem`.
    #[must_use]
    pub fn is_signature_valid(&self, signature: &[u8], ca_pem: &str) -> bool {
        let message = self.message();
        Pem::iter_from_buffer(ca_pem.as_bytes()).map_while(Result::ok).any(|pem| {
            pem.parse_x509().is_ok_and(|authority| {
                let key = &authority.public_key().subject_public_key.data;
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key).verify(&message, signature).is_ok()
            })
        })
    }

    /// The signed message. It starts with a letter and so is not a DER sequence: the signature can never pass
    /// for a certificate's.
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

    // Threat model: Remote compilation
    #[test]
    fn signature_is_bound_to_module_target_code_and_cluster() {
        let pki = Pki::load_or_create(None).unwrap();
        let other = Pki::load_or_create(None).unwrap();
        let signed = CompiledCode { module: &[1; 32], target: "aarch64", code: b"code" };
        let signature = signed.sign(&pki).unwrap();
        assert!(signed.is_signature_valid(&signature, pki.ca_pem()));
        assert!(
            !signed.is_signature_valid(&signature, other.ca_pem())
                && !signed.is_signature_valid(&[], pki.ca_pem())
        );
        for changed in [
            CompiledCode { module: &[2; 32], ..signed },
            CompiledCode { target: "x86_64", ..signed },
            CompiledCode { code: b"evil", ..signed },
        ] {
            assert!(!changed.is_signature_valid(&signature, pki.ca_pem()));
        }
    }
}
