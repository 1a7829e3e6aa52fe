//! Targets for certificates and certificate signing requests (CSRs).
//!
//! A fuzzer cannot forge a signature, so an input has only the signed parts, as DER. The target replaces each
//! [`KEY_PLACEHOLDER`] with an Ed25519 key, and signs with that key.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_pki::{Pki, Subject, Usage, nodes, tls};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::asn1_rs::Any;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};
use yasna::models::ObjectIdentifier;

/// Stands for the public key.
pub const KEY_PLACEHOLDER: [u8; 32] = [b'K'; 32];
const ED25519_OID: [u64; 4] = [1, 3, 101, 112];
const CHAIN_LENGTH_MAX: usize = 6;
/// A time in 2027.
const NOW: Duration = Duration::from_secs(1_800_000_000);

static KEY: LazyLock<Ed25519KeyPair> =
    LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap());
static PKI: LazyLock<Pki> = LazyLock::new(|| Pki::load_or_create(None).unwrap());

/// Verifies a chain as that of a client, which may be in X.509 version 1, and as that of a webhook. The last
/// certificate is the root. A leaf with a wrong signature must be rejected.
pub fn certificate(data: &[u8]) -> bool {
    let mut chain = Vec::new();
    let mut rest = data;
    while let Ok((after, _)) = Any::from_der(rest)
        && chain.len() < CHAIN_LENGTH_MAX
    {
        chain.push(CertificateDer::from(sign(&rest[..rest.len() - after.len()])));
        rest = after;
    }

    let [leaf, intermediates @ .., root] = &chain[..] else {
        // The input is a whole certificate, from a client that the CA does not know.
        let root = CertificateDer::from_pem_slice(PKI.ca_pem().as_bytes()).unwrap();
        assert!(!is_trusted(&data.into(), &[], &root), "a forged certificate was accepted");
        return false;
    };
    if !is_trusted(leaf, intermediates, root) {
        return false;
    }

    let mut forged = leaf.to_vec();
    *forged.last_mut().unwrap() ^= 1;
    assert!(!is_trusted(&forged.into(), intermediates, root), "a wrong signature was accepted");
    true
}

fn is_trusted(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    root: &CertificateDer<'_>,
) -> bool {
    let _ = Subject::from_certificate(leaf);
    let _ = tls::not_after(leaf);
    let now = UnixTime::since_unix_epoch(NOW);

    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates([root.clone()]);
    let is_client = tls::client_verifier(Arc::new(roots), true)
        .is_ok_and(|verifier| verifier.verify_client_cert(leaf, intermediates, now).is_ok());

    let Ok(verifier) = tls::webhook_verifier(&to_pem("CERTIFICATE", root)) else { return is_client };
    let is_server = ["hook.example.com", "10.0.0.1"].map(|name| {
        let name = ServerName::try_from(name).unwrap();
        verifier.verify_server_cert(leaf, intermediates, &name, &[], now).is_ok()
    });
    is_client || is_server.contains(&true)
}

/// Signs a CSR. The certificate must have no identity that the approver has not seen. An input that is not DER is
/// used as the PEM text.
pub fn signing_request(data: &[u8]) -> bool {
    let text = match data.first() {
        Some(0x30) => to_pem("CERTIFICATE REQUEST", &sign(data)),
        _ => String::from_utf8_lossy(data).into_owned(),
    };
    let Ok(approved) = coracle_api::csr::parse_identity(&STANDARD.encode(&text)) else { return false };
    let Ok(issued) = PKI.sign(&text, Usage::Client, 3600) else { return false };
    let _ = nodes::validate_renewal(PKI.ca_pem(), &issued, &text);

    let der = CertificateDer::from_pem_slice(issued.as_bytes()).unwrap();
    if let Some(Subject { user, groups, uid }) = Subject::from_certificate(&der) {
        assert_eq!(user, approved.user);
        assert!(groups.iter().all(|group| approved.groups.contains(group)), "{groups:?}, {approved:?}");
        assert_eq!(uid, None);
    }

    let Ok((_, certificate)) = X509Certificate::from_der(&der) else { return false };
    assert!(!certificate.is_ca());
    let names = certificate.subject_alternative_name().ok().flatten();
    for name in names.iter().flat_map(|names| &names.value.general_names) {
        let is_approved = match name {
            GeneralName::DNSName(name) => approved.dns_names.iter().any(|approved| approved == name),
            GeneralName::IPAddress(_) => approved.has_addresses,
            _ => approved.has_other_names,
        };
        assert!(is_approved, "{name:?}, {approved:?}");
    }
    true
}

/// Completes a certificate or a CSR, which have the same outer structure.
fn sign(content: &[u8]) -> Vec<u8> {
    let mut content = content.to_vec();
    while let Some(at) = content.windows(KEY_PLACEHOLDER.len()).position(|window| window == KEY_PLACEHOLDER) {
        content[at..at + KEY_PLACEHOLDER.len()].copy_from_slice(KEY.public_key().as_ref());
    }
    let signature = KEY.sign(&content);
    let algorithm = ObjectIdentifier::from_slice(&ED25519_OID);
    yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_der(&content);
            fields.next().write_sequence(|fields| fields.next().write_oid(&algorithm));
            fields.next().write_bitvec_bytes(signature.as_ref(), 8 * signature.as_ref().len());
        });
    })
}

fn to_pem(label: &str, der: &[u8]) -> String {
    pem::encode(&pem::Pem::new(label, der))
}
