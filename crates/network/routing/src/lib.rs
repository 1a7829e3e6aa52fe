//! Computes routing state from Services, NetworkPolicies, Ingresses and Gateway API objects.
//!
//! Nodes program their networks with the results, and controllers derive statuses from them, so the two cannot
//! disagree. All functions are pure.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod cidr;
pub mod custom_dns;
pub mod gateway;
pub mod local;
pub mod networkpolicy;
pub mod services;
