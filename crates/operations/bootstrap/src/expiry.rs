//! Reports when the certificates that a server or node is using expire.
//!
//! Expiry times are read from the objects that TLS sessions use, so they follow renewals and CA rotations.

use std::collections::BTreeMap;
use std::sync::Arc;

use coracle_metrics::{Exposition, MetricSet as _, Source, metrics};
use coracle_pki::TrustBundle;
use coracle_pki::tls::{self, Identity};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

metrics! {
    /// Metrics of the certificates of a server or node.
    pub(crate) struct CertificateMetrics {
        /// Expiry time of a certificate in use, in Unix seconds. While two CAs are trusted during a rotation, it is
        /// that of the one that expires first.
        expiration: Gauge("coracle_certificate_expiration_timestamp_seconds", ["certificate"]),
    }
}

/// The certificates of a server or node, by name. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct CertificatesInUse(Arc<Mutex<BTreeMap<&'static str, Certificate>>>);

/// Where a certificate in use is held.
#[derive(Debug)]
pub enum Certificate {
    /// A leaf certificate, which can be renewed.
    Leaf(Arc<Identity>),
    /// CAs that can be replaced.
    TrustBundle(Arc<TrustBundle>),
    /// CAs that do not change until a restart, as PEM.
    Cas(String),
}

impl CertificatesInUse {
    /// Adds a certificate, replacing any other of this name.
    pub fn insert(&self, name: &'static str, certificate: Certificate) {
        self.0.lock().insert(name, certificate);
    }

    /// The current expiry times, in Unix seconds.
    #[must_use]
    pub fn expiry_times(&self) -> BTreeMap<&'static str, i64> {
        let certificates = self.0.lock();
        certificates
            .iter()
            .filter_map(|(name, certificate)| Some((*name, certificate.not_after()?)))
            .collect()
    }
}

impl Source for CertificatesInUse {
    fn collect<'a>(&'a self, exposition: &'a mut Exposition) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let metrics = CertificateMetrics::for_scrape();
            for (name, not_after) in self.expiry_times() {
                metrics.expiration.with([name]).set(not_after);
            }
            exposition.add(&metrics);
        })
    }
}

impl Certificate {
    fn not_after(&self) -> Option<i64> {
        match self {
            Self::Leaf(identity) => identity.not_after(),
            Self::TrustBundle(bundle) => earliest_expiry(&bundle.pem()),
            Self::Cas(pem) => earliest_expiry(pem),
        }
    }
}

fn earliest_expiry(pem: &str) -> Option<i64> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).filter_map(|cert| tls::not_after(&cert.ok()?)).min()
}

#[cfg(test)]
mod tests {
    use coracle_pki::{CertRequest, Credential, Pki, Usage};

    use super::*;

    #[test]
    fn expiry_times_follow_replacements() {
        let pki = Pki::load_or_create(None).unwrap();
        let issue = |lifetime_s| {
            let (request, key_pem) = CertRequest::client("c", None).to_pkcs10().unwrap();
            Credential { cert_pem: pki.sign(&request, Usage::Client, lifetime_s).unwrap(), key_pem }
        };
        let not_after = |pem: &str| tls::validity(pem).unwrap().1;
        let short = issue(3_600);
        let long = issue(864_000);
        let identity = Identity::new(&short).unwrap();
        let trust = TrustBundle::new(pki.ca_pem()).unwrap();
        let certificates = CertificatesInUse::default();
        certificates.insert("ca", Certificate::TrustBundle(trust.clone()));
        certificates.insert("leaf", Certificate::Leaf(identity.clone()));
        let expected = [("ca", not_after(pki.ca_pem())), ("leaf", not_after(&short.cert_pem))];
        assert_eq!(certificates.expiry_times(), BTreeMap::from(expected));

        identity.replace(&long).unwrap();
        trust.replace(&format!("{}{}", pki.ca_pem(), short.cert_pem)).unwrap();
        let expected = [("ca", not_after(&short.cert_pem)), ("leaf", not_after(&long.cert_pem))];
        assert_eq!(certificates.expiry_times(), BTreeMap::from(expected));
    }
}
