//! A container runtime for WebAssembly that speaks the Container Runtime Interface: what
//! containerd is to Linux containers, for modules and components.
//!
//! A [`Service`] serves, on one unix socket, `runtime.v1.RuntimeService` and
//! `ImageService` to a kubelet, and `coracle.network.v1.NodeNetwork` to whoever programs
//! the node's network. It learns about pods only from CRI fields and from annotations:
//! `io.kubernetes.container.ports`, which real kubelets send as well, and a few that it can do without.
//!
//! # How it fits together
//!
//! - `service` is CRI on the wire; `node` is what its operations do; `record` is what of
//!   it is on disk.
//! - `program` makes a module ready to start, once per process; `imports` refuses what cannot be offered, and
//!   `compiler` compiles large modules in processes of their own. `go` mends what Go cannot do in WASI.
//! - `image` says which module of an image a container starts, and with what; pulling is in
//!   `coracle-images`, reached through `service::images`.
//! - `workload` runs a container: a command once, an HTTP component through
//!   `workload::server` with an instance per request.
//! - `process` is what runs in a container; by `spawn` its programs start each other.
//! - `exec` starts programs beside it; `streaming` is how clients reach their standard
//!   streams (`stdio`) and the pod's ports.
//! - `guest` is what an instance can reach: wasmtime's WASI, with the container's own files
//!   (`files`), and the sockets (`sockets`) and outgoing HTTP (`http`) of the pod's own network, in
//!   place of the host's; beside it `keyvalue`, `lifecycle` and `permissions`. `preview1` shows the same to core
//!   modules. `identity` says who its programs are.
//! - `dns` is how names are completed, and the file that says so.
//! - `cpu` is how guests share the processors; `account` is what a container uses and may.
//! - `functions` runs commands outside of pods, as functions from bytes to bytes.
//! - `host` is shared by all nodes of a process: the engine, and the threads that guests
//!   run on, apart from those that serve CRI.
//!
//! # Invariants
//!
//! - Nothing of the host reaches a guest that its pod does not name: no environment, no
//!   directory, no socket.
//! - A guest that never yields is stopped all the same: every loop of compiled code looks
//!   at the epoch, which makes it yield, and its future is then dropped.
//! - Every instance charges its memory to its container's account, and gives all of it
//!   back.
//! - While no guest is on a thread, nothing here wakes up.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod account;
mod ahead;
mod compiler;
mod cost;
mod cpu;
mod dns;
mod engine;
mod exec;
mod exit;
mod files;
mod functions;
mod go;
mod guest;
mod handles;
mod host;
mod http;
mod identity;
mod image;
mod imports;
mod keyvalue;
mod lifecycle;
mod log;
mod mounts;
mod node;
mod permissions;
mod preview1;
mod process;
mod program;
mod record;
pub mod remote;
mod server;
mod service;
mod sockets;
mod spawn;
mod spec;
mod stdio;
mod streaming;
mod workload;

pub use ahead::{CompileError, compile};
pub use compiler::compile_if_child;
pub use functions::{FunctionError, Functions, Limits};
pub use host::{HostError, WarmEngine, warm_engine};
pub use record::StateError;
pub use server::{Config, Error, Service};
