//! The cluster's PKI: certificate authorities, the certificates they issue, TLS configurations, kubeconfigs,
//! and ServiceAccount tokens.
//!
//! [`Pki`] owns the CA keys and the token signing key; they live in one directory
//! (0700, files 0600) or, for ephemeral clusters, only in memory. Certificates of components are
//! signed at start and never stored, so there is nothing to rotate on disk but the CA.
//!
//! The cluster's keys are ECDSA P-256. This crate never opens a socket.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod ca;
mod ca_renewal;
pub mod code;
mod ecdsa_p521;
mod encryption;
mod error;
pub mod integrity;
mod jwt;
mod kubeconfig;
mod node_clock;
pub mod nodes;
pub mod pod_certificate;
mod rotation;
mod security_config;
mod server_chain;
mod sessions;
mod subject;
pub mod tls;
pub mod tokens;
mod trust_bundle;
mod validity;
mod version1;

pub use ca::{CertRequest, Credential, Keys, Pki, Usage};
pub use ca_renewal::RenewedCas;
pub use error::Error;
pub use kubeconfig::{Kubeconfig, kubeconfig};
pub use node_clock::NodeClock;
pub use rotation::Rotation;
pub use security_config::SecurityConfig;
pub use subject::Subject;
pub use trust_bundle::TrustBundle;
