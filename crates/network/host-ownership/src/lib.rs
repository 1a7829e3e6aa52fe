//! Decides which namespace may serve a host name, or get a certificate for it (decision 28).
//!
//! The API server records [`claim_times`]. Gateways and controllers collect the [`claims`] of the [`served`] objects,
//! and derive the same [`owners`] from them. All functions are pure.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod claim_times;
pub mod claims;
pub mod index;
pub mod nginx;
pub mod owners;
pub mod served;
