//! The backend of the web console, whose frontend is in `ui/`. `docs/reference/console-api.md` describes the wire formats.
//!
//! - [`Service`] handles requests below `/ui/` and for the host names of proxied pod pages.
//! - `files` serves the bundle under its Content-Security-Policy.
//! - `sessions` exchanges one-time codes for tokens, `oidc` does so with an issuer; `vault` stores what they
//!   issue.
//! - `modules` lists the imports of a pod's modules.
//! - `history` samples metrics of nodes, pods and routes.
//! - `pages` proxies a pod's web port on a separate origin.
//!
//! Authentication and authorization are delegated to the [`ApiServer`]. This crate does no work before the
//! first request.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod api;
mod files;
mod history;
mod modules;
mod oidc;
mod outbound;
mod pages;
mod rollouts;
mod service;
mod sessions;
mod vault;
mod wire;

pub use api::{ApiServer, Caller, Credential};
pub use files::{EMBEDDED, Files, not_built_message};
pub use history::Prometheus;
pub use oidc::Oidc;
pub use service::{Config, Service};
