//! Certificates bound to a Node: the subject carries the Node's uid, so they are valid only while it exists.
//!
//! Such a certificate can be renewed even after it has expired, with a CSR signed by the same key. The caller
//! must check that the Node still exists.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use sha2::{Digest as _, Sha256};
use x509_parser::asn1_rs::Oid;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer as _, X509Certificate, X509CertificationRequest};

use crate::{Error, Subject, tls};

/// The domain of all [`serving_name`]s. Names below `invalid` never resolve (RFC 6761, section 6.4).
const SERVING_SUFFIX: &str = ".node.invalid";
/// How much of the digest a [`serving_name`] has, in bytes. A DNS label holds at most 31 bytes in hexadecimal.
const SERVING_DIGEST_BYTES: usize = 20;
const INVALID_REQUEST: Error = Error::Pem { what: "certificate request" };

/// Returns the only DNS name in a node's serving certificate, which servers and other nodes verify.
///
/// Agents choose their node names, and share a CA with the servers. A certificate for the node name itself would
/// therefore be valid for any server that has that name, now or later. The name is hashed so that the result is a
/// valid DNS name, whatever its length and characters.
#[must_use]
pub fn serving_name(node_name: &str) -> String {
    let digest = Sha256::digest(node_name);
    hex::encode(&digest[..SERVING_DIGEST_BYTES]) + SERVING_SUFFIX
}

/// Whether a certificate has the [`serving_name`] of a node.
///
/// # Errors
/// If the PEM holds no certificate.
pub fn has_serving_name(cert_pem: &str, node_name: &str) -> Result<bool, Error> {
    let expected = serving_name(node_name);
    tls::inspect(cert_pem, |cert| {
        let Ok(Some(extension)) = cert.subject_alternative_name() else { return false };
        let mut names = extension.value.general_names.iter();
        names.any(|name| matches!(name, GeneralName::DNSName(name) if *name == expected))
    })
}

/// Whether a DNS name is reserved for the serving certificates of nodes.
#[must_use]
pub fn is_serving_name(name: &str) -> bool {
    name.trim_end_matches('.').to_ascii_lowercase().ends_with(SERVING_SUFFIX)
}

/// Validates a renewal and returns its subject. `cert_pem` must be a client certificate issued by `ca_pem`,
/// expired or not. The CSR (PKCS#10) must have the same key and subject and no extensions.
/// [`Pki::sign`](crate::Pki::sign) verifies the CSR's signature.
///
/// # Errors
/// [`Error::Refused`], [`Error::Tls`] for a certificate from another CA or for another usage, [`Error::Pem`].
pub fn validate_renewal(ca_pem: &str, cert_pem: &str, request_pem: &str) -> Result<Subject, Error> {
    let unreadable = || Error::Pem { what: "certificate" };
    let der = CertificateDer::from_pem_slice(cert_pem.as_bytes()).map_err(|_| unreadable())?;
    let (_, certificate) = X509Certificate::from_der(der.as_ref()).map_err(|_| unreadable())?;
    let last_second = u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0);
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::new(tls::roots(ca_pem)?), tls::provider());
    let then = UnixTime::since_unix_epoch(Duration::from_secs(last_second));
    verifier.build()?.verify_client_cert(&der, &[], then)?;

    let subject = Subject::from_certificate(&der).ok_or_else(unreadable)?;
    let Subject { user, groups, .. } = &subject;
    // The signer would retain only the last one, which need not be the one that the caller checks.
    if groups.len() > 1 {
        return Err(Error::Refused("the subject has multiple groups"));
    }
    with_request(request_pem, |request| {
        let info = &request.certification_request_info;
        if info.subject_pki.raw != certificate.public_key().raw {
            return Err(Error::Refused("the public key does not match the existing certificate"));
        }
        let names = info.subject.iter_common_name().map(|one| one.as_str().ok());
        let organisations = info.subject.iter_organization().map(|one| one.as_str().ok());
        let is_same =
            names.eq([Some(user.as_str())]) && organisations.eq(groups.iter().map(|one| Some(one.as_str())));
        if !is_same || request.requested_extensions().is_some_and(|mut all| all.next().is_some()) {
            return Err(Error::Refused("the requested names do not match the existing certificate"));
        }
        Ok(())
    })?;
    Ok(subject)
}

/// Rejects a CSR whose certificate would not have the names that approval sees.
///
/// Approval checks the first common name, but the certificate would get the last. Approval also compares the types of
/// attributes as bytes, but the signer decodes them. So a padded type would become a group only in the certificate.
pub(crate) fn reject_ambiguous_names(request_pem: &str) -> Result<(), Error> {
    with_request(request_pem, |request| {
        let subject = &request.certification_request_info.subject;
        if subject.iter_common_name().count() > 1 {
            return Err(Error::Refused("the subject has multiple common names"));
        }

        let mut types: Vec<_> = subject.iter_attributes().map(|attribute| attribute.attr_type()).collect();
        for extension in request.requested_extensions().into_iter().flatten() {
            let ParsedExtension::SubjectAlternativeName(names) = extension else { continue };
            for name in &names.general_names {
                if let GeneralName::OtherName(kind, _) = name {
                    types.push(kind);
                }
            }
        }
        if !types.into_iter().all(is_canonical_oid) {
            return Err(Error::Refused("a name has an invalid object identifier"));
        }
        Ok(())
    })
}

/// Whether the signer would encode `oid` as the same bytes. It panics for one that it cannot encode.
fn is_canonical_oid(oid: &Oid<'_>) -> bool {
    let arcs: Vec<u64> = oid.iter().into_iter().flatten().collect();
    matches!(arcs[..], [0..=2, _, ..])
        && Oid::from(&arcs).is_ok_and(|again| again.as_bytes() == oid.as_bytes())
}

fn with_request(
    request_pem: &str,
    check: impl FnOnce(&X509CertificationRequest<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let der = decode_request(request_pem)?;
    let (_, request) = X509CertificationRequest::from_der(&der).map_err(|_| INVALID_REQUEST)?;
    check(&request)
}

/// Decodes a CSR with the PEM parser that approval uses, in `coracle_api::csr`.
///
/// Parsers disagree about line endings and about which of several blocks they read. With a second parser, a client
/// could have one request approved and another one signed.
pub(crate) fn decode_request(request_pem: &str) -> Result<CertificateSigningRequestDer<'static>, Error> {
    if request_pem.matches("-----BEGIN").count() > 1 || request_pem.matches("-----END").count() > 1 {
        return Err(Error::Refused("the request contains multiple PEM blocks"));
    }
    let (_, block) = parse_x509_pem(request_pem.as_bytes()).map_err(|_| INVALID_REQUEST)?;
    Ok(block.contents.into())
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    use super::*;
    use crate::subject::UID_OID;
    use crate::{CertRequest, Pki, Usage};

    fn node(name: &str) -> CertRequest {
        CertRequest::client(&format!("system:node:{name}"), Some("system:nodes"))
    }

    /// A request whose subject has these attributes.
    fn request_of(attributes: &[(DnType, &str)]) -> String {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        for (kind, value) in attributes {
            params.distinguished_name.push(kind.clone(), *value);
        }
        params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap()
    }

    #[test]
    fn recognizes_only_the_serving_name_of_the_node() {
        let pki = Pki::load_or_create(None).unwrap();
        for (name, expected) in [(serving_name("a"), true), (serving_name("b"), false), ("a".into(), false)] {
            let issued = pki.issue(&CertRequest { sans: vec![name], usage: Usage::Server, ..node("a") });
            assert_eq!(has_serving_name(&issued.unwrap().cert_pem, "a").unwrap(), expected);
        }
    }

    // Threat model: Node certificates
    #[test]
    fn an_expired_certificate_is_renewed_for_its_own_key_and_name_only() {
        let pki = Pki::load_or_create(None).unwrap();
        let other = Pki::load_or_create(None).unwrap();
        let (request, key) = node("a").to_pkcs10().unwrap();
        let expired = pki.sign_with_uid(&request, Usage::Client, -60, Some("u")).unwrap();
        let subject = validate_renewal(pki.ca_pem(), &expired, &request).unwrap();
        assert_eq!((subject.user.as_str(), subject.uid.as_deref()), ("system:node:a", Some("u")));

        let with_host = CertRequest { sans: vec!["kubernetes".into()], ..node("a") };
        let as_server = CertRequest::client("system:node:a", Some("system:masters"));
        for wrong in [node("b"), with_host, as_server] {
            assert!(validate_renewal(pki.ca_pem(), &expired, &wrong.to_pkcs10_with(&key).unwrap()).is_err());
        }
        assert!(validate_renewal(pki.ca_pem(), &expired, &node("a").to_pkcs10().unwrap().0).is_err());
        assert!(validate_renewal(other.ca_pem(), &expired, &request).is_err());
        let serving = pki.sign_with_uid(&request, Usage::Server, 60, Some("u")).unwrap();
        assert!(validate_renewal(pki.ca_pem(), &serving, &request).is_err());
    }

    #[test]
    fn a_forged_certificate_with_a_second_group_is_not_renewed() {
        let pki = Pki::load_or_create(None).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 10]), "system:masters");
        let forged = params.signed_by(&key, &pki.ca.issuer).unwrap().pem();
        let request = params.serialize_request(&key).unwrap().pem().unwrap();
        assert!(matches!(validate_renewal(pki.ca_pem(), &forged, &request), Err(Error::Refused(_))));
    }

    // Threat model: Certificate requests
    #[test]
    fn csr_cannot_set_a_uid_or_second_common_name() {
        let pki = Pki::load_or_create(None).unwrap();
        let own = (DnType::CommonName, "system:node:a");
        let with_uid = request_of(&[own.clone(), (DnType::CustomDnType(UID_OID.to_vec()), "chosen")]);
        for given in [None, Some("u")] {
            let signed = pki.sign_with_uid(&with_uid, Usage::Client, 60, given).unwrap();
            let subject =
                Subject::from_certificate(&CertificateDer::from_pem_slice(signed.as_bytes()).unwrap());
            assert_eq!(subject.unwrap().uid.as_deref(), given);
        }
        let twice =
            request_of(&[own, (DnType::CustomDnType(vec![2, 5, 4, 3]), "system:kube-controller-manager")]);
        assert!(matches!(pki.sign(&twice, Usage::Client, 60), Err(Error::Refused(_))));
    }

    // Threat model: Certificate requests
    #[test]
    fn csr_cannot_hide_a_group_in_a_padded_object_identifier() {
        let pki = Pki::load_or_create(None).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 138]), "system:masters");
        let template = params.serialize_request(&key).unwrap();
        let (_, parsed) = X509CertificationRequest::from_der(template.der()).unwrap();

        // The type as it is, that of the organization with padding, and one that cannot be encoded again.
        let original = [0x55, 4, 0x81, 10];
        for (kind, is_signed) in [(original, true), ([0x55, 4, 0x80, 10], false), ([0xae, 4, 1, 10], false)] {
            let mut info = parsed.certification_request_info.raw.to_vec();
            let at = info.windows(4).position(|window| window == original).unwrap();
            info[at..at + 4].copy_from_slice(&kind);
            let signature = rcgen::SigningKey::sign(&key, &info).unwrap();
            let algorithm = parsed.signature_algorithm.algorithm.iter().unwrap().collect::<Vec<_>>().into();
            let der = yasna::construct_der(|writer| {
                writer.write_sequence(|fields| {
                    fields.next().write_der(&info);
                    fields.next().write_sequence(|fields| fields.next().write_oid(&algorithm));
                    fields.next().write_bitvec_bytes(&signature, 8 * signature.len());
                });
            });
            let request = pem::encode(&pem::Pem::new("CERTIFICATE REQUEST", der));
            assert_eq!(pki.sign(&request, Usage::Client, 60).is_ok(), is_signed, "{kind:x?}");
        }
    }

    // Threat model: Certificate requests
    #[test]
    fn csr_cannot_hide_a_second_request_from_approval() {
        let pki = Pki::load_or_create(None).unwrap();
        let (approved, _) = node("a").to_pkcs10().unwrap();
        let (hidden, _) = CertRequest::client("admin", Some("system:masters")).to_pkcs10().unwrap();
        // To a parser that splits lines only at `\n`, the hidden request is a part of the header.
        let (_, rest) = approved.split_once('\n').unwrap();
        let request = format!("{}\n{rest}", hidden.trim_end().replace('\n', "\r"));
        assert!(matches!(pki.sign(&request, Usage::Client, 60), Err(Error::Refused(_))));
        assert!(pki.sign(&approved.replace('\n', "\r\n"), Usage::Client, 60).is_ok());
    }
}
