//! The fuzz targets that need only public interfaces. The others are in the `fuzz` module of their crate.
//!
//! `fuzz/` runs each target with libFuzzer, and `cargo test` runs it on its seeds. A target reports a finding by
//! panicking. Most return whether they accepted the input, with which the tests detect outdated seeds.
#![allow(clippy::unwrap_used, reason = "a panic is a finding")]

pub mod api;
pub mod certificates;
mod connection;
#[cfg(target_os = "linux")]
pub mod file_broker;
pub mod listeners;
pub mod spin;
pub mod streams;
#[cfg(test)]
mod tests;
pub mod tokens;
pub mod workers;
