//! The TLS sessions that a client with a rotating [`Identity`] resumes.
//!
//! A resumed session has the client certificate of its first handshake. Once a node has been readmitted, that
//! certificate is bound to a Node that no longer exists, and every resumed connection would be rejected.

use std::sync::Arc;

use rustls::NamedGroup;
use rustls::client::{
    ClientSessionMemoryCache, ClientSessionStore, Resumption, Tls12ClientSessionValue,
    Tls13ClientSessionValue,
};
use rustls::pki_types::ServerName;

use crate::tls::Identity;

/// The size of the cache, as by default in rustls.
const SESSIONS_MAX: usize = 256;

/// Resumes sessions until the subject of `identity` changes. Clearing the cache then would not be enough, because a
/// handshake in progress could add to it.
pub(crate) fn resumption(identity: &Arc<Identity>) -> Resumption {
    let cache = ClientSessionMemoryCache::new(SESSIONS_MAX);
    Resumption::store(Arc::new(Sessions { identity: Arc::clone(identity), cache }))
}

#[derive(Debug)]
struct Sessions {
    identity: Arc<Identity>,
    cache: ClientSessionMemoryCache,
}

impl Sessions {
    fn resumable(&self) -> Option<&ClientSessionMemoryCache> {
        (!self.identity.has_new_subject()).then_some(&self.cache)
    }
}

impl ClientSessionStore for Sessions {
    fn set_kx_hint(&self, server: ServerName<'static>, group: NamedGroup) {
        self.cache.set_kx_hint(server, group);
    }

    fn kx_hint(&self, server: &ServerName<'_>) -> Option<NamedGroup> {
        self.cache.kx_hint(server)
    }

    fn set_tls12_session(&self, server: ServerName<'static>, session: Tls12ClientSessionValue) {
        self.cache.set_tls12_session(server, session);
    }

    fn tls12_session(&self, server: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        self.resumable()?.tls12_session(server)
    }

    fn remove_tls12_session(&self, server: &ServerName<'static>) {
        self.cache.remove_tls12_session(server);
    }

    fn insert_tls13_ticket(&self, server: ServerName<'static>, ticket: Tls13ClientSessionValue) {
        self.cache.insert_tls13_ticket(server, ticket);
    }

    fn take_tls13_ticket(&self, server: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.resumable()?.take_tls13_ticket(server)
    }
}
