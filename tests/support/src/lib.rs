//! Support code for Coracle's own tests. The library for users' tests is `coracle-testkit`.

#![allow(clippy::unwrap_used, reason = "test code reports failures by panicking")]

pub mod builders;
mod cache;
pub mod core_imports;
pub mod corpus;
pub mod fake_api;
mod go;
mod mosquitto;
mod output;
mod skip;

pub use cache::{CODE_CACHE_VARIABLE, cache_variables, code_cache_dir, external_binary, home_variables};
pub use go::Go;
pub use mosquitto::Mosquitto;
pub use output::{captured, isolated};
pub use skip::{python_client, skip, tool};
