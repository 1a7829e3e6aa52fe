//! Connects requests to the [cache](crate::cache), after they have passed access control.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use http::Response;
use http::request::Parts;
use hyper::body::Incoming;

use super::Connection;
use crate::body::RequestBody;
use crate::cache::{CACHE_CONTROL, Fill, Key};
use crate::routing::Rule;
use crate::upstream::{Endpoint, Upstream};

/// The result of consulting the cache.
pub(super) enum Lookup {
    Hit(Response<Bytes>),
    /// The response may be stored under this key.
    Miss(Key),
    Bypass,
}

/// Finds a stored response that NetworkPolicies allow this client to receive.
pub(super) fn look_up(
    connection: &Connection,
    rule: &Rule,
    backend_id: u64,
    upstream: &Upstream,
    head: &Parts,
    body: &RequestBody,
) -> Lookup {
    if !upstream.uses_cache.load(Ordering::Relaxed) || !matches!(body, RequestBody::Empty) {
        return Lookup::Bypass;
    }
    let endpoints = upstream.endpoints();
    // A session must not get another endpoint's response.
    if rule.affinity.is_some() || endpoints.has_client_affinity {
        return Lookup::Bypass;
    }

    let Some(key) = Key::of(head, endpoints.version, backend_id) else { return Lookup::Bypass };
    match connection.gateway.cache.get(&key) {
        Some(entry) if connection.may_share(&entry.endpoint, &endpoints) => {
            Lookup::Hit(entry.respond(&head.headers))
        }
        _ => Lookup::Miss(key),
    }
}

/// Starts to store a response if it asks for that, and removes the header with which it does.
pub(super) fn offer(
    connection: &Connection,
    upstream: &Upstream,
    key: Option<Key>,
    endpoint: &Arc<Endpoint>,
    response: &mut Response<Incoming>,
) -> Option<Box<Fill>> {
    if !response.headers().contains_key(CACHE_CONTROL) {
        return None;
    }
    upstream.uses_cache.store(true, Ordering::Relaxed);

    let cache = &connection.gateway.cache;
    let fill = key.and_then(|key| {
        let slot = Arc::clone(&upstream.fills).try_acquire_owned().ok()?;
        cache.begin_fill(slot, key, endpoint, response.status(), response.headers())
    });
    response.headers_mut().remove(CACHE_CONTROL);
    fill
}
