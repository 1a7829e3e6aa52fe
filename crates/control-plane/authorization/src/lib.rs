//! The decisions of the RBAC and Node authorizers. All functions are pure.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod node_access;
pub mod rbac;
pub mod redaction;
