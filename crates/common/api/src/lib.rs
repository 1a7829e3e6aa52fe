//! The basic types of the Kubernetes API: resources, schemas, and the syntax of names, quantities,
//! selectors and schedules.
//!
//! Everything here is pure: no I/O, clock or randomness. Request semantics are in `api-semantics` and the
//! drivers.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod cron;
pub mod csr;
pub mod encoding;
pub mod excerpt;
pub mod faults;
pub mod field;
pub mod history;
pub mod meta;
pub mod names;
pub mod protobuf;
pub mod quantity;
pub mod resource;
pub mod schema;
pub mod selector;
mod served;
pub mod status;
pub mod time;
pub mod user;
mod version;

pub use field::{FieldError, FieldErrors, FieldPath};
pub use resource::{Gvk, Resource, Scope};
pub use served::ServedApis;
pub use status::Status;
pub use user::UserInfo;
pub use version::{InvalidVersion, Version};

/// The Kubernetes version of this binary, with Coracle's build suffix: [`Version::CURRENT`] in full.
pub const VERSION: &str = "v1.37.0+coracle";

/// The endpoint that resets a namespace, on a server with [`faults`] enabled.
pub const RESET_PATH: &str = "/coracle/v1/reset";

/// A request extension with which a dry-run create is checked against ResourceQuotas as if nothing were used, so that
/// they reject only an object that can never fit. It has no effect on other requests. Only in-process callers
/// can set it.
#[derive(Debug, Clone, Copy)]
pub struct IgnoreQuotaUsage;

/// A watch with at least this `timeoutSeconds` gets few bookmarks, to save traffic on metered links.
pub const QUIET_WATCH_TIMEOUT_S: u32 = 6 * 3600;
