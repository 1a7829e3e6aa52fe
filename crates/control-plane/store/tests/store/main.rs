//! Integration tests of the store.
//!
//! They share one process. A test that measures memory, is killed, or must replay exactly runs this binary again,
//! and selects a test by its full name.
#![allow(clippy::unwrap_used, reason = "tests panic on failure")]

mod api;
mod cluster;
mod conformance;
mod corruption;
mod crash;
mod disk;
mod embedded;
mod etcdctl;
mod external;
mod fixture;
mod growth;
mod power_loss;
mod simulation;
mod suite;
mod support;
