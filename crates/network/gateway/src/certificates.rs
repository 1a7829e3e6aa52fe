//! The certificates and password hashes that routes reference, read from their copies in the gateways' namespace.
//! Each handshake or request looks them up, so a changed Secret takes effect immediately. They are parsed lazily.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use coracle_pki::Credential;
use coracle_routing::gateway::copies;
use coracle_routing::gateway::copies::{AUTHORITIES, CERTIFICATE, PRIVATE_KEY};
use coracle_routing::gateway::htpasswd::Passwords;
use coracle_routing::gateway::table::{Reference, ReferenceKind};
use k8s_openapi::api::core::v1::Secret;
use parking_lot::RwLock;
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::CertifiedKey;

/// The copied Secrets, keyed by a reference to the original.
#[derive(Debug, Default)]
pub(crate) struct Certificates {
    copies: RwLock<HashMap<Reference, Arc<Entry>>>,
    generation: AtomicU64,
}

#[derive(Debug)]
struct Entry {
    secret: Arc<Secret>,
    key: OnceLock<Option<Arc<CertifiedKey>>>,
    passwords: OnceLock<Option<Arc<Passwords>>>,
}

impl Certificates {
    /// Stores a Secret of the namespace, if it is such a copy.
    pub(crate) fn insert(&self, secret: Arc<Secret>) {
        if let Some(reference) = copies::original(&secret) {
            self.copies.write().insert(
                reference,
                Arc::new(Entry { secret, key: OnceLock::new(), passwords: OnceLock::new() }),
            );
            self.generation.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn remove(&self, secret: &Secret) {
        if let Some(reference) = copies::original(secret) {
            self.copies.write().remove(&reference);
            self.generation.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// All copies, ordered by reference.
    pub(crate) fn secrets(&self) -> Vec<Secret> {
        let copies = self.copies.read();
        let ordered: BTreeMap<_, _> = copies.iter().collect();
        ordered.into_values().map(|entry| Secret::clone(&entry.secret)).collect()
    }

    /// Removes the copies that `is_kept` rejects.
    pub(crate) fn retain(&self, is_kept: impl Fn(&Secret) -> bool) {
        self.copies.write().retain(|_, entry| is_kept(&entry.secret));
        self.generation.fetch_add(1, Ordering::Relaxed);
    }

    /// Incremented on every change.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// A certificate with its key; `None` if it is missing or the two do not match.
    pub(crate) fn certified_key(&self, reference: &Reference) -> Option<Arc<CertifiedKey>> {
        let entry = self.copies.read().get(reference).cloned()?;
        let parse = || {
            let text = |key| String::from_utf8(bytes(&entry.secret, key)?.to_vec()).ok();
            let credential = Credential { cert_pem: text(CERTIFICATE)?, key_pem: text(PRIVATE_KEY)? };
            coracle_pki::tls::to_certified_key(&credential).ok().map(Arc::new)
        };
        entry.key.get_or_init(parse).clone()
    }

    /// The users of a password Secret; `None` if it is missing or has none.
    pub(crate) fn passwords(&self, reference: &Reference) -> Option<Arc<Passwords>> {
        let entry = self.copies.read().get(reference).cloned()?;
        // Every copy is a file, whatever its original.
        let parse = || Passwords::from_secret(&entry.secret, ReferenceKind::PasswordFile).ok().map(Arc::new);
        entry.passwords.get_or_init(parse).clone()
    }

    /// A root store of the referenced CA certificates. Missing ones are skipped.
    pub(crate) fn root_store(&self, references: &[Reference]) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        let copies = self.copies.read();
        for pem in
            references.iter().filter_map(|reference| bytes(&copies.get(reference)?.secret, AUTHORITIES))
        {
            roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem).filter_map(Result::ok));
        }
        roots
    }
}

/// The process-wide rustls crypto provider.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    coracle_pki::tls::install();
    CryptoProvider::get_default().map_or_else(|| Arc::new(coracle_pki::tls::ring_provider()), Arc::clone)
}

fn bytes<'a>(secret: &'a Secret, key: &str) -> Option<&'a [u8]> {
    Some(&secret.data.as_ref()?.get(key)?.0)
}
