//! Tests the runtime as a kubelet uses it: over its unix socket, with the sample images, on a real fabric.
//!
//! On Linux, guests run in worker processes unless `CORACLE_TEST_IN_PROCESS=1` is set.
#![allow(clippy::unwrap_used, missing_docs)]
// CRI messages are large, and tests do not box their futures.
#![allow(clippy::large_futures)]

mod budget;
mod commands;
mod components;
mod exec;
mod files;
mod fuzz;
mod http;
mod images;
mod lifecycle;
mod limits;
mod permissions;
mod profile;
mod restart;
mod reuse;
mod runs;
mod serving;
mod shell;
mod soak;
mod sockets;
mod store_limits;
mod support;
mod toolchains;
#[cfg(target_os = "linux")]
mod workers;
