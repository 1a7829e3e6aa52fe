//! Host capabilities for components: key-value stores, blobs, databases, configuration and logging.
//!
//! Each capability is one module, with a thin adapter for each version of its interface. They reach files and the
//! network only through the [`Container`] that the runtime provides.
//!
//! # Invariants
//!
//! - Connections use the pod's network, so its DNS configuration and NetworkPolicies apply.
//! - Whatever the host holds for a guest is charged to the container's budget.
//! - A back end that fails returns an error, never an empty result.
//! - Nothing is read, opened or connected before a guest uses it.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod config;
mod container;
mod context;
pub mod keyvalue;

pub use container::{BoxIo, Container, Io};
pub use context::{CapabilitiesView, Context, Grants, View};
