//! The Kubernetes user identity in a certificate's subject.

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// The attribute of a subject that Kubernetes reads a user's uid from.
pub(crate) const UID_OID: [u64; 8] = [1, 3, 6, 1, 4, 1, 57683, 2];

/// The subject of a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subject {
    /// The common name.
    pub user: String,
    /// The organisations.
    pub groups: Vec<String>,
    /// The uid, if it has one.
    pub uid: Option<String>,
}

impl Subject {
    /// Extracts the subject of an already verified certificate; `None` if it has no common name.
    #[must_use]
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate.as_ref()).ok()?;
        let subject = parsed.subject();
        let user = subject.iter_common_name().next()?.as_str().ok().filter(|name| !name.is_empty())?;
        let groups = subject.iter_organization().filter_map(|one| one.as_str().ok()).map(str::to_owned);
        let mut attributes = subject.iter_attributes();
        let uid = attributes.find(|one| one.attr_type().iter().is_some_and(|arcs| arcs.eq(UID_OID)));
        let uid = uid.and_then(|uid| uid.as_str().ok()).map(str::to_owned);
        Some(Self { user: user.to_owned(), groups: groups.collect(), uid })
    }
}
