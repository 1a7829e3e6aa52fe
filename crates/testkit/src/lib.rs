//! The library for tests in Rust.
//!
#![doc = include_str!("../README.md")]

mod process;
mod skip;
mod wait;

pub use process::{Builder, Cluster};
// For Coracle's own tests, whose skips CI tracks.
#[doc(hidden)]
pub use skip::{python_client, skip, tool};
pub use wait::{eventually, pod_is_ready};
