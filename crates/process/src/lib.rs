//! What a process has one of: the global allocator, which linking this crate installs, and the log subscriber.
//!
//! Every request passes through both, so they are kept out of the `coracle` crate, which the release profile
//! does not optimise (decision 14).

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod footprint;
pub mod heap;
pub mod logs;
