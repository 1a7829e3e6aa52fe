//! The life cycle of the keys that servers share. The agent's side is in `coracle-bootstrap`.
//!
//! - [`ca_rotation`] replaces the CAs, and [`ca_renewal`] extends their certificates.
//! - [`expired_certs`] renews the certificates of nodes that were offline for too long.
//! - [`encryption`] rotates the key that encrypts Secrets and Runs.
//! - [`token_key`] retires the generated ServiceAccount signing key.
//! - [`key_files`] checks the keys on disk before they are loaded or backed up.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod ca_renewal;
pub mod ca_rotation;
pub mod encryption;
pub mod expired_certs;
pub mod key_files;
mod readmission;
pub mod restores;
pub mod token_key;
