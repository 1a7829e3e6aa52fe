//! Clusters that run as separate `coracle up` processes, for `coracle cluster` and the `kind` drop-in.
//!
//! [`launch`] starts such a process, and [`named`] tracks it under a name and adds it to the user's
//! kubeconfig. The current executable must be the `coracle` binary.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod launch;
pub mod named;
