//! Coracle as a library: everything that the `coracle` program wires together.
//!
//! This is the only crate that depends on all others. [`cluster::Cluster`] is a whole cluster in one process,
//! [`server::Server`] a server, [`agent::Agent`] a worker; the command line in [`cli`] and `commands` starts
//! them. It contains no Kubernetes logic of its own.
//!
//! The release profile does not optimise this crate (decision 14). Work per request or per byte belongs in
//! another, behind a function that is neither generic nor `async`: those are compiled where they are called.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod agent;
mod api_servers;
pub mod cli;
pub mod cluster;
pub mod commands;
mod compiling;
mod console;
pub mod controls;
pub mod datadir;
mod directory;
pub mod etcd;
mod expired_certs;
mod heartbeats;
pub mod images;
pub mod joining;
mod kubeconfig;
pub mod loopback;
pub mod manifest;
mod nodes;
pub mod overrides;
mod policies;
pub mod process;
pub mod progress;
mod reach;
mod registry;
pub mod renewals;
mod security;
pub mod server;
pub mod servers;
pub mod snapshot;
pub mod store;
mod switches;
pub mod tasks;
mod upgrade;

/// Returns the lower-cased host name for use as a node name, or `localhost` if it is empty or invalid.
#[must_use]
pub fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().to_ascii_lowercase();
    let usable =
        !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'.');
    if usable { name } else { "localhost".to_owned() }
}
