//! The API traffic that gateways and service proxies have in common with the controllers that manage them.
//!
//! It is separate from `coracle-routing`, which does no I/O, and from `coracle-gateway`, so that an edit to the
//! gateway does not rebuild the controllers.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod gateway_informers;
pub mod load_reports;
