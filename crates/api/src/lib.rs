//! The basic types of the Kubernetes 1.36 API: resources, schemas, and the syntax of names, quantities,
//! selectors and schedules.
//!
//! Everything here is pure: no I/O, clock or randomness. Request semantics are in `machinery` and the
//! drivers.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod cron;
pub mod csr;
pub mod faults;
pub mod field;
pub mod meta;
pub mod names;
pub mod protobuf;
pub mod quantity;
pub mod resource;
pub mod schema;
pub mod selector;
pub mod status;
pub mod time;
pub mod user;

pub use field::{FieldError, FieldErrors, FieldPath};
pub use resource::{Gvk, Resource, Scope};
pub use status::Status;
pub use user::UserInfo;

/// The Kubernetes version that every component reports, with Coracle's build suffix.
pub const VERSION: &str = "v1.36.0+coracle";

/// The endpoint that resets a namespace, on a server with [`faults`] enabled.
pub const RESET_PATH: &str = "/coracle/v1/reset";
