//! Parses the certificate signing requests (PKCS#10, RFC 2986) in API objects.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::X509Error;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::nom;
use x509_parser::pem::{Pem, parse_x509_pem};
use x509_parser::prelude::FromDer;
use x509_parser::x509::AttributeTypeAndValue;

/// The subject and subject alternative names (SANs) of a CSR.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestedIdentity {
    /// The common name: the user.
    pub user: String,
    /// The organisations: the groups.
    pub groups: Vec<String>,
    /// The DNS SANs.
    pub dns_names: Vec<String>,
    /// Whether there are IP address SANs.
    pub has_addresses: bool,
    /// Whether there are other SANs, such as email addresses or URIs.
    pub has_other_names: bool,
    /// The `SubjectPublicKeyInfo`, as DER.
    pub public_key: Vec<u8>,
}

/// A malformed CSR.
#[derive(Debug, thiserror::Error)]
pub enum CsrError {
    /// The request is not base64.
    #[error("{0}")]
    Base64(base64::DecodeError),
    /// The request is not a PEM block of the right type.
    #[error("PEM block type must be CERTIFICATE REQUEST")]
    PemType,
    /// The PEM block does not contain a PKCS#10 request.
    #[error("{0}")]
    Der(nom::Err<X509Error>),
}

/// Parses the requested identity from a base64-encoded PEM CSR.
///
/// # Errors
/// If the CSR is malformed.
pub fn parse_identity(encoded: &str) -> Result<RequestedIdentity, CsrError> {
    let pem = decode_pem(encoded)?;
    let (_, request) = X509CertificationRequest::from_der(&pem.contents).map_err(CsrError::Der)?;
    let subject = &request.certification_request_info.subject;
    let text = |name: &AttributeTypeAndValue<'_>| name.as_str().map(str::to_owned).unwrap_or_default();
    let mut requested = RequestedIdentity {
        user: subject.iter_common_name().next().map(text).unwrap_or_default(),
        groups: subject.iter_organization().map(text).collect(),
        public_key: request.certification_request_info.subject_pki.raw.to_vec(),
        ..RequestedIdentity::default()
    };
    for extension in request.requested_extensions().into_iter().flatten() {
        let ParsedExtension::SubjectAlternativeName(names) = extension else { continue };
        for name in &names.general_names {
            match name {
                GeneralName::DNSName(name) => requested.dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(_) => requested.has_addresses = true,
                _ => requested.has_other_names = true,
            }
        }
    }
    Ok(requested)
}

/// Decodes the PEM block of a base64-encoded CSR.
///
/// # Errors
/// If it is not base64 or not a `CERTIFICATE REQUEST` block.
pub fn decode_pem(encoded: &str) -> Result<Pem, CsrError> {
    let bytes = STANDARD.decode(encoded).map_err(CsrError::Base64)?;
    match parse_x509_pem(&bytes) {
        Ok((_, pem)) if pem.label == "CERTIFICATE REQUEST" => Ok(pem),
        _ => Err(CsrError::PemType),
    }
}
