//! The server's side of the web console, whose sources are in `ui/`. `docs/console.md` has the wire forms.
//!
//! - [`Service`] answers requests below `/ui/`, and those for the host names of pods' pages.
//! - `files` serves the bundle under its Content-Security-Policy.
//! - `sessions` exchanges one-time codes for tokens, `oidc` does so with an issuer; `vault` keeps what they hand out.
//! - `modules` takes a `.wasm` file, and says what a pod's modules import.
//! - `history` samples what nodes, pods and routes use.
//! - `pages` shows a pod's web port on an origin that is not the console's.
//!
//! Who asks, and what they may, is decided by the [`ApiServer`]. Nothing here runs, reads or writes before the
//! first request.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod api;
mod files;
mod history;
mod modules;
mod oidc;
mod outbound;
mod pages;
mod service;
mod sessions;
mod vault;
mod wire;

pub use api::{ApiServer, Caller, Credential};
pub use files::Files;
pub use history::Prometheus;
pub use oidc::Oidc;
pub use service::{Config, Service};
