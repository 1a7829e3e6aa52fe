//! The `coracle` command line.
//!
//! [`cli`] defines the arguments. [`commands`] converts them to library configuration, calls the library crates
//! and prints the results. [`process`] sets up the allocator and logging. [`terminal`] prints errors, hints and
//! progress.
//!
//! The default `server` feature includes the control plane, the development commands and the test tools. Without it,
//! the binary has only the commands that run and maintain an agent.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod cli;
pub mod commands;
#[cfg(all(test, feature = "server"))]
mod metrics_reference;
pub mod process;

pub use coracle_cli_support::terminal;
use coracle_cli_support::yaml;
use coracle_workspace_hack as _;
