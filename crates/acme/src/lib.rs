//! A client of ACME (RFC 8555): an [`Account`] orders a certificate, and hands the authority's challenges to its
//! caller, who publishes the answers. It keeps nothing, and leaves it to the caller when to ask.
//!
//! Architecture invariant: nothing here knows Kubernetes.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod account;
pub mod certificate;
mod challenge;
mod error;
mod order;
mod transport;

pub use account::Account;
pub use challenge::{Challenge, ChallengeType};
pub use error::Error;
pub use order::Order;
pub use transport::Transport;
