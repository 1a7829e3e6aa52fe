//! What the `coracle` command shares with its drop-ins and named clusters.
//!
//! [`terminal`] prints errors, hints and progress, and [`logs`] sets up logging. [`lifecycle`] runs components until a
//! signal arrives, and [`listener`] serves HTTP. [`security`] defines the API server's flags, and [`yaml`] parses
//! users' files. [`kubeconfig`] edits the user's kubeconfig.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod kubeconfig;
pub mod lifecycle;
pub mod listener;
pub mod logs;
pub mod security;
pub mod terminal;
pub mod yaml;

/// The line that a debug build prints when it starts a cluster, a server or an agent.
pub const DEBUG_BUILD_NOTE: &str =
    "note: this is a debug build; use `--release` for real use and for measurements";
