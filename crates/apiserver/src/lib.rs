//! The API server: the only door to the store.
//!
//! The rooms have the names of `k8s.io/apiserver`. Each knows only those below it:
//!
//! | room | what is there |
//! |---|---|
//! | [`server`] | the listener, the filters of a request in their order, health, objects that every cluster has |
//! | [`endpoints`] | negotiation, discovery, OpenAPI, reviews, tokens, logs; answers as HTTP responses |
//! | [`aggregator`] | groups of others, which are handed to extension servers |
//! | [`authentication`] | who asks: certificate, bearer token, impersonation |
//! | [`loopback`] | the server's own calls |
//! | [`registry`] | what create, get, list, watch, update, patch and delete mean |
//! | [`admission`] | what the cluster adds to an object, or has against it |
//! | [`audit`] | what is written down about requests |
//! | [`authorization`] | may they: RBAC, nodes, a webhook |
//! | [`outbound`] | calls to webhooks, extension servers and kubelets |
//! | [`resources`] | what is served, and the forms that objects have |
//! | [`storage`] | objects as bytes, in the store and in the watch cache |
//! | [`faults`], `clock` | what tests make go wrong, and the time that they move |
//! | [`request`] | what a request asks for |
//!
//! In-process callers enter at [`Handle::router`] with a `UserInfo` request extension and
//! skip TLS and authentication, never authorization. Identity is never read from a header.
//!
//! Wire behaviour is that of kube-apiserver 1.36; recorded conversations with a real one
//! settle every question of form.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod admission;
mod aggregator;
mod audit;
mod authentication;
mod authorization;
mod clock;
mod endpoints;
pub mod faults;
mod loopback;
mod metrics;
mod outbound;
mod registry;
pub mod request;
mod resources;
mod server;
mod storage;
#[cfg(test)]
mod testing;

pub use server::{Config, Error, Extension, Handle, Service, config, masters, name_server_ip};

/// Where a server with [`faults`] resets a namespace.
pub const RESET_PATH: &str = "/coracle/v1/reset";

/// The prefix of the store's keys for the objects of a resource.
#[must_use]
pub fn key_prefix(group: &str, plural: &str) -> String {
    storage::key::prefix(group, plural)
}
