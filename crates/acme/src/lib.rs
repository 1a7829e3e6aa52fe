//! Certificates by ACME (RFC 8555), which `instant-acme` speaks: an [`Order`] hands the authority's challenges to its
//! caller, who publishes the answers. It keeps nothing, and leaves it to the caller when to ask.
//!
//! Architecture invariant: nothing here knows Kubernetes.
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod certificate;
mod challenge;
mod error;
mod order;
mod transport;

pub use challenge::Challenge;
pub use error::Error;
pub use instant_acme::ChallengeType;
pub use order::{Account, Order};
pub use transport::Transport;
