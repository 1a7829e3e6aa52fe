//! An ACME (RFC 8555) client built on `instant-acme`: an [`Order`] returns the CA's challenges, and the
//! caller publishes the responses. It stores nothing, and the caller decides when to order.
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
