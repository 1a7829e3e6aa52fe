//! Builds pods and containers from the guests of `coracle-wasi`, and connects clients to them.
//!
//! - [`backend`] has the traits through which `coracle-cri-server` creates, starts and controls containers.
//! - [`pod`] and `running` implement them in the process that runs the guests. That is the node's, or one of
//!   `coracle-worker`.
//! - [`mounts`], [`dns`] and `identity` resolve a container's volumes, its `/etc/resolv.conf`, and its user and groups.
//! - [`streaming`] serves exec, attach and port forwarding.
//! - [`host_container`] delegates a container to a process outside of the sandbox.
//! - [`databases`] backs up the SQLite databases of a volume and runs commands on them, without a pod.
//!
//! This crate starts no operating system processes, and has no state that survives a restart.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod backend;
pub mod databases;
pub mod dns;
pub mod error;
pub mod host_container;
mod identity;
pub mod mounts;
pub mod pod;
mod running;
pub mod streaming;
