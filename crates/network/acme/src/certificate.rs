//! Certificate signing requests, and inspection of issued certificates.

use jiff::Timestamp;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;

use crate::Error;

/// Maximum length of a common name (RFC 5280); a longer host appears only as an alternative name.
const COMMON_NAME_BYTES_MAX: usize = 64;

/// A new P-256 key and a certificate signing request for it (PKCS#10).
pub struct SigningRequest {
    pub(crate) der: Vec<u8>,
    /// The request, PEM.
    pub pem: String,
    /// The key, PKCS#8 PEM.
    pub key_pem: String,
}

impl SigningRequest {
    /// Generates a key and a request for these host names.
    ///
    /// # Errors
    /// If a host name is invalid.
    pub fn new(hosts: &[String]) -> Result<Self, Error> {
        let mut params = CertificateParams::new(hosts)?;
        params.distinguished_name = DistinguishedName::new();
        if let Some(host) = hosts.iter().find(|host| host.len() <= COMMON_NAME_BYTES_MAX) {
            params.distinguished_name.push(DnType::CommonName, host.as_str());
        }
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let request = params.serialize_request(&key)?;
        Ok(Self { der: request.der().to_vec(), pem: request.pem()?, key_pem: key.serialize_pem() })
    }
}

/// Returns the DNS names, `notBefore` and `notAfter` of the first certificate in a chain.
#[must_use]
pub fn names_and_validity(chain_pem: &[u8]) -> Option<(Vec<String>, Timestamp, Timestamp)> {
    let (_, pem) = parse_x509_pem(chain_pem).ok()?;
    let certificate = pem.parse_x509().ok()?;
    let names = &certificate.subject_alternative_name().ok()??.value.general_names;
    let host = |name: &GeneralName<'_>| {
        if let GeneralName::DNSName(host) = name { Some((*host).to_owned()) } else { None }
    };
    let validity = certificate.validity();
    let [begin, end] =
        [validity.not_before, validity.not_after].map(|time| Timestamp::from_second(time.timestamp()));
    Some((names.iter().filter_map(host).collect(), begin.ok()?, end.ok()?))
}
