//! Describes a peer's certificate, for guests that have no X.509 parser.

use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate, X509Name};

use super::wit::Certificate;

/// A certificate that was not verified can be malformed. Its description then has only `der`.
pub(super) fn describe(der: &[u8]) -> Certificate {
    let mut description = Certificate {
        der: der.to_vec(),
        version: 0,
        serial_number: Vec::new(),
        subject: Vec::new(),
        issuer: Vec::new(),
        not_before: 0,
        not_after: 0,
        dns_names: Vec::new(),
        ip_addresses: Vec::new(),
    };
    let Ok((_, parsed)) = X509Certificate::from_der(der) else { return description };

    // The encoded version starts at 0.
    description.version = parsed.version().0.saturating_add(1);
    description.serial_number = parsed.serial.to_bytes_be();
    description.subject = attributes(parsed.subject());
    description.issuer = attributes(parsed.issuer());
    description.not_before = parsed.validity().not_before.timestamp();
    description.not_after = parsed.validity().not_after.timestamp();

    let extension = parsed.subject_alternative_name().ok().flatten();
    for name in extension.iter().flat_map(|extension| &extension.value.general_names) {
        match name {
            GeneralName::DNSName(name) => description.dns_names.push((*name).to_owned()),
            GeneralName::IPAddress(address) => description.ip_addresses.push(address.to_vec()),
            _ => {}
        }
    }
    description
}

fn attributes(name: &X509Name<'_>) -> Vec<(String, String)> {
    name.iter_attributes()
        .map(|attribute| {
            let value = String::from_utf8_lossy(attribute.as_slice());
            (attribute.attr_type().to_id_string(), value.into_owned())
        })
        .collect()
}
