//! Executes runs in warm pods, and records their results. See `docs/contributing/decisions/0066-runs.md`.
//!
//! | Module | Job |
//! |---|---|
//! | `runs` | [`Runs`], through which the REST API starts, stops and reads runs. Its state is in `service` |
//! | `direct` | Executes a run whose client waits, and stores it afterward. `unrecorded` tracks it until then |
//! | `controller` | Executes stored Runs, and deletes expired Runs and finished pods. Its decisions are in `plan` |
//! | `pools` | This server's runner pods |
//! | `nodes` | Calls to the runners, whose events `collector` turns into a result |
//! | `data` | Files and long output, in the cluster's registry |
//! | `output` | Reads the output of a run, from its node or from where it is stored |
//! | `observer` | Watches one Run |
//! | `usage` | Limits what the Runs of an application or a namespace hold |
//!
//! # Invariants
//!
//! - An attempt is sent once, by the task that has leased its pod. For a stored Run, that task has first written the
//!   attempt to the Run. Any other task only follows it, which also makes the runner refuse it if it has not arrived.
//! - Another attempt starts only if the runner has refused the previous one, or the Run has retries.
//! - Every write of a Run's status is a compare-and-swap, so two leaders cannot both start or finish it.
//! - Only the pool that has created a pod sends attempts to it.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod collector;
mod controller;
mod data;
mod direct;
mod nodes;
mod observer;
mod output;
mod plan;
mod pools;
mod requests;
mod runs;
mod service;
mod unrecorded;
mod usage;

pub use data::ByteStream;
pub use nodes::Nodes;
pub use observer::Observer;
pub use output::{Part, Piece, Snapshot, Stream};
pub use requests::{Handler, USER};
pub use runs::{Config, Runs};
