//! Starts Coracle clusters for Rust tests.
#![doc = include_str!("../README.md")]

mod process;
mod wait;

pub use process::{Builder, Cluster};
pub use wait::{eventually, pod_is_ready};
