//! Renewal of CA certificates with the same key and subject.
//!
//! The original and the renewed certificate verify the same chains, so machines and clients can switch in any order.
//! A certificate is only ever replaced by one that its own key has signed and that expires later.

use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::KeyIdMethod;
use x509_parser::extensions::ParsedExtension;

use crate::ca::{Authority, CA_DAYS, CA_NAME, FRONT_PROXY_CA_NAME, PEER_CA_NAME};
use crate::integrity::is_signed_by;
use crate::{Error, Keys, Pki, tls};

/// The remaining validity below which a CA is renewed, in seconds. It is half of the lifetime, because servers renew
/// only when they start, and clients then need time to get the new certificate.
const RENEW_BEFORE_S: i64 = CA_DAYS / 2 * 24 * 3600;

/// The renewed CA certificates of a cluster. Servers share them through the store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RenewedCas(Vec<String>);

impl RenewedCas {
    /// Parses the result of [`RenewedCas::to_pem`]. Invalid input is ignored, since certificates can be renewed again.
    #[must_use]
    pub fn from_pem(text: &[u8]) -> Self {
        // Encoding each block again drops any text that its signature does not cover.
        let encode = |block: Pem| {
            let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
            pem::encode_config(&Pem::new("CERTIFICATE", block.into_contents()), config)
        };
        let blocks = pem::parse_many(text).unwrap_or_default();
        Self(blocks.into_iter().map(encode).filter(|ca| tls::roots(ca).is_ok()).collect())
    }

    /// The certificates, as PEM.
    #[must_use]
    pub fn to_pem(&self) -> String {
        self.0.concat()
    }

    /// Renews the generated CAs of `pki` that are due at `now_s` (Unix seconds). Returns whether there were any.
    ///
    /// # Errors
    /// If a certificate cannot be parsed or signed.
    pub fn renew_due(&mut self, pki: &Pki, now_s: i64) -> Result<bool, Error> {
        let count = self.0.len();
        for (ca, name) in
            [(&pki.ca, CA_NAME), (&pki.peer_ca, PEER_CA_NAME), (&pki.front_proxy_ca, FRONT_PROXY_CA_NAME)]
        {
            let (_, not_after) = tls::validity(&self.update_bundle(&ca.pem))?;
            if not_after.saturating_sub(now_s) < RENEW_BEFORE_S {
                self.0.extend(reissue(ca, name)?);
            }
        }
        Ok(self.0.len() > count)
    }

    /// Returns the keys that a server with `pki` must switch to, or `None` if it has them. They omit the encryption
    /// keys, which do not change.
    #[must_use]
    pub fn apply(&self, pki: &Pki) -> Option<Keys> {
        let mut keys = Keys { encryption: None, ..pki.export_keys() };
        let mut is_changed = false;
        for file in [&mut keys.ca.0, &mut keys.peer_ca.0, &mut keys.front_proxy_ca.0] {
            let updated = self.update_bundle(file);
            is_changed |= updated != *file;
            *file = updated;
        }
        is_changed.then_some(keys)
    }

    /// Whether the first CA in `bundle` has ever been renewed.
    #[must_use]
    pub fn includes(&self, bundle: &str) -> bool {
        self.0.iter().any(|renewed| is_same_ca(renewed, bundle))
    }

    /// Replaces each CA in a PEM bundle with its latest certificate.
    #[must_use]
    pub fn update_bundle(&self, bundle: &str) -> String {
        let not_after = |ca: &str| tls::validity(ca).ok().map(|(_, not_after)| not_after);
        let update = |ca: &str| {
            let candidates = self.0.iter().filter(|renewed| is_same_ca(renewed, ca));
            match candidates.max_by_key(|renewed| not_after(renewed.as_str())) {
                Some(latest) if not_after(latest.as_str()) > not_after(ca) => {
                    ca.replace(ca.trim(), latest.trim())
                }
                _ => ca.to_owned(),
            }
        };
        tls::split_bundle(bundle).map(update).collect()
    }
}

/// Issues a new certificate for `ca`, unless a user has supplied that CA. Generated names start with `prefix`.
fn reissue(ca: &Authority, prefix: &str) -> Result<Option<String>, Error> {
    let name = tls::issuer_name(&ca.pem)?;
    if !name.starts_with(prefix) {
        return Ok(None);
    }
    let mut params = Authority::params(&name);
    // Issued certificates refer to their CA by this identifier.
    let key_id = tls::inspect(&ca.pem, |cert| {
        cert.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        })
    })?;
    let Some(key_id) = key_id else { return Ok(None) };
    params.key_identifier_method = KeyIdMethod::PreSpecified(key_id);
    let signed = params.self_signed(ca.issuer.key());
    let renewed = signed.map_err(|source| Error::Certificate { subject: name, source })?.pem();
    Ok(is_same_ca(&renewed, &ca.pem).then_some(renewed))
}

/// Whether two certificates are self-signed and have the same key, subject and extensions.
fn is_same_ca(one: &str, other: &str) -> bool {
    let identity = |ca: &str| {
        let first = tls::split_bundle(ca).next().filter(|first| is_signed_by(first, first))?;
        let parts = tls::inspect(first, |cert| {
            let mut extensions: Vec<_> = cert
                .extensions()
                .iter()
                .map(|extension| (extension.oid.to_id_string(), extension.value.to_vec()))
                .collect();
            extensions.sort();
            (cert.public_key().raw.to_vec(), cert.subject().as_raw().to_vec(), extensions)
        });
        parts.ok()
    };
    identity(one).is_some_and(|one| Some(one) == identity(other))
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa};
    use time::{Duration, OffsetDateTime};

    use super::*;
    use crate::{CertRequest, Rotation};

    fn generate() -> Pki {
        Pki::load_or_create(None).unwrap()
    }

    /// Gives the cluster CA a certificate with `params` that expires in `days`.
    fn expiring(pki: &Pki, mut params: CertificateParams, days: i64) -> Pki {
        params.not_after = OffsetDateTime::now_utc() + Duration::days(days);
        let cert = params.self_signed(pki.ca.issuer.key()).unwrap().pem();
        let mut keys = pki.export_keys();
        let first = tls::split_bundle(&keys.ca.0).next().unwrap().to_owned();
        keys.ca.0 = keys.ca.0.replace(&first, cert.trim());
        Pki::from_keys(&keys).unwrap()
    }

    /// Renews `pki` as a server does, and checks that a second attempt changes nothing.
    fn renew(pki: &Pki) -> Option<Pki> {
        let mut cas = RenewedCas::default();
        let now_s = OffsetDateTime::now_utc().unix_timestamp();
        let was_due = cas.renew_due(pki, now_s).unwrap();
        let mut cas = RenewedCas::from_pem(cas.to_pem().as_bytes());
        assert!(!cas.renew_due(pki, now_s).unwrap());
        assert_eq!(cas.includes(pki.ca_pem()), was_due);
        let renewed = Pki::from_keys(&cas.apply(pki)?).unwrap();
        assert!(cas.apply(&renewed).is_none());
        Some(renewed)
    }

    #[test]
    fn renews_after_half_of_the_lifetime_even_if_expired() {
        for (days, is_due) in [(30_000, false), (1_830, false), (1_820, true), (-1, true)] {
            let pki = expiring(&generate(), Authority::params(CA_NAME), days);
            assert_eq!(renew(&pki).is_some(), is_due, "{days}");
        }
    }

    #[test]
    fn renewal_preserves_pins_and_issued_certificates() {
        let before = expiring(&generate(), Authority::params(CA_NAME), 30);
        let after = renew(&before).unwrap();
        assert_eq!(tls::fingerprint(before.ca_pem()).unwrap(), tls::fingerprint(after.ca_pem()).unwrap());
        for (signer, verifier) in [(&before, &after), (&after, &before)] {
            let leaf = signer.issue(&CertRequest::client("c", None)).unwrap();
            assert!(is_signed_by(&leaf.cert_pem, verifier.ca_pem()));
        }
    }

    #[test]
    fn does_not_renew_user_supplied_cas() {
        let mut constrained = Authority::params(CA_NAME);
        constrained.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        for params in [Authority::params("corporate-ca"), constrained] {
            assert!(renew(&expiring(&generate(), params, 30)).is_none());
        }
    }

    #[test]
    fn ignores_forged_and_older_certificates() {
        let pki = expiring(&generate(), Authority::params(CA_NAME), 30);
        let other = generate();
        let forged =
            Authority::params(CA_NAME).signed_by(pki.ca.issuer.key(), &other.ca.issuer).unwrap().pem();
        let older = expiring(&pki, Authority::params(CA_NAME), 10);
        for stored in [forged.as_str(), other.ca_pem(), older.ca_pem(), "corrupt"] {
            assert!(RenewedCas::from_pem(stored.as_bytes()).apply(&pki).is_none(), "{stored}");
        }
    }

    #[test]
    fn rotation_recognizes_renewed_cas() {
        let before = expiring(&generate(), Authority::params(CA_NAME), 30);
        let rotation = Rotation::start(&before, None).unwrap();
        let renewed = renew(&before).unwrap();
        let during = Pki::from_keys(&rotation.apply(&renewed).unwrap().unwrap()).unwrap();
        let during = renew(&expiring(&during, Authority::params(rotation.issuer()), 30)).unwrap();
        assert!(rotation.apply(&during).unwrap().is_none());

        let rotation = rotation.finish();
        assert!(rotation.apply(&during).unwrap().is_some());
        assert_eq!(rotation.without_retired(&[before.ca_pem(), renewed.ca_pem()].concat()).trim(), "");
    }
}
