//! Runs guests in confined child processes, so that a bug in the runtime harms only one namespace (decision 45).
//!
//! | module | process | purpose |
//! |---|---|---|
//! | `protocol` | both | the messages |
//! | `pool` | node | assigns pods to workers |
//! | `container` | node | the proxy of a container |
//! | `process` | node | what the node knows about a worker, and calls to it |
//! | `services` | node | serves a worker's requests |
//! | `supervisor` | node | starts, measures and kills workers; `memory` decides |
//! | `shared_code` | node | compiled code that workers map |
//! | `child` | worker | the main function |
//! | `node_client` | worker | requests to the node |
//!
//! # Invariants
//!
//! - The node trusts nothing that a worker sends. A worker that breaks the protocol is killed.
//! - The node can stop any container without the worker's help.
//! - A worker holds no state that must outlive it.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod child;
mod container;
mod cpu;
#[cfg(debug_assertions)]
mod faults;
mod memory;
mod node_client;
mod pool;
mod process;
mod protocol;
mod services;
mod shared_code;
mod supervisor;

pub use child::main;
pub use pool::WorkerPool;
pub use protocol::ARG0;
