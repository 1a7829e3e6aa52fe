//! A container runtime for WebAssembly that speaks the Container Runtime Interface: what
//! containerd is to Linux containers, for modules and components.
//!
//! A [`Service`] serves, on one unix socket, `runtime.v1.RuntimeService` and
//! `ImageService` to a kubelet, and `coracle.network.v1.NodeNetwork` to the proxy that programs
//! the node's network. It learns about pods only from CRI fields and from annotations:
//! `io.kubernetes.container.ports`, which real kubelets send as well, and a few that it can do without.
//!
//! # How it fits together
//!
//! - `service` is the CRI gRPC layer; `node` implements its operations; `record` persists their state.
//! - `backend` separates the node from `pod`, which creates and starts containers. Depending on the `isolation`,
//!   that runs in the node's process or in a confined child process (`worker`).
//! - `code` gets a module's native code from the cache, a server or the compiler.
//! - `program` prepares a module for instantiation, once per process; `imports` rejects unsupported imports,
//!   and `compiler` compiles modules in child processes. `go` patches Go's signal handling.
//! - `describe` reports what a module's imports allow.
//! - `image` resolves a container's module, arguments and environment; pulling is in `coracle-images`,
//!   reached through `service::images`.
//! - `workload` runs a container: a command once, an HTTP component through
//!   `workload::server`, which calls the export that `handler` finds.
//! - `host_container` delegates a container to a [`HostCommandRunner`] instead; `running` is either kind.
//! - `process` tracks a container's processes; `spawn` lets them start children.
//! - `exec` starts additional processes; `streaming` connects clients to their standard streams (`stdio`) and
//!   to the pod's ports. `profile` answers an exec request with a CPU profile.
//! - `guest` is an instance's host state: wasmtime's WASI, but with the container's file system (`files`) and
//!   the pod network's sockets (`sockets`) and outgoing HTTP (`http`), plus `capabilities`, `lifecycle` and
//!   `permissions`. `preview1` exposes the same to core modules, and `p3` to
//!   components that use WASI 0.3. `identity` resolves the container's user and
//!   groups.
//! - `databases` backs up the SQLite databases of a volume and runs commands on them, without a pod.
//! - `spin` prepares the components of a Spin application.
//! - `telemetry` connects containers and their requests to `coracle-telemetry`.
//! - `dns` provides search domains and `/etc/resolv.conf`.
//! - `cpu` schedules guests; `account` tracks a container's usage and limits, and `footprint`, `stacks` and
//!   `instance_size` measure what wasmtime holds for an instance.
//! - `metrics` reports the node's budget and compilations.
//! - `functions` runs commands outside of pods, as functions from bytes to bytes. `build_tool` runs one for a build.
//! - `host` is shared by all guests in a process: the engine, and the guest threads, which are separate from
//!   those that serve CRI.
//!
//! # Invariants
//!
//! - The only processes that this crate starts are compilers and workers. The node trusts neither.
//! - A guest sees no host environment, directory or socket unless its pod specifies it.
//! - Even a guest that never yields can be stopped: compiled loops check the epoch, which forces a yield, and
//!   its future is then dropped.
//! - Whatever the host holds for a guest is charged to its container's or pod's budget, and released on drop.
//! - While no guest is running, nothing here wakes up.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod account;
mod backend;
mod blocking;
mod build_tool;
mod capabilities;
mod child;
mod code;
mod compile_queue;
mod compiler;
mod cost;
mod cpu;
mod databases;
mod describe;
mod dns;
mod engine;
mod error;
mod exec;
mod exit;
mod files;
mod footprint;
mod functions;
mod go;
mod guest;
mod handler;
mod handles;
mod host;
mod host_container;
mod http;
mod identity;
mod image;
mod imports;
mod instance_size;
mod isolation;
mod lifecycle;
mod load_cache;
mod log;
mod metrics;
mod mounts;
mod node;
mod p3;
mod permissions;
mod pod;
mod precompile;
mod preview1;
mod process;
mod profile;
mod program;
mod record;
mod reexec;
mod release_candidate;
pub mod remote;
mod running;
mod server;
mod service;
mod settings;
mod sockets;
mod spawn;
mod spec;
mod spin;
mod stacks;
mod static_check;
mod stdio;
mod streaming;
mod telemetry;
mod thread_usage;
mod trigger_status;
mod usage;
mod validate;
mod worker;
mod workload;

pub use account::Capacity;
pub use build_tool::{BuildTool, BuildToolError};
pub use child::run_if_child;
pub use coracle_cri::PROFILE_COMMAND;
pub use describe::describe;
pub use engine::HostError;
pub use exit::Exit;
pub use functions::{FunctionError, Functions, Limits};
pub use host::{WarmEngine, warm_engine};
pub use host_container::{
    HostCommandError, HostCommandRequest, HostCommandRunner, HostMount, PreparedCommand, ProcessIo,
    ProcessOutput,
};
pub use imports::is_unimplemented;
pub use isolation::{ConfinementError, Isolation, WorkerConfig};
pub use precompile::{CompileError, compile};
pub use record::StateError;
pub use server::{Config, Error, Service};
pub use settings::{disable_wasi_p3, set_winch_threshold, winch_threshold};
pub use validate::{ValidationError, validate};

/// The metrics that this crate defines.
pub const METRICS: &[&[coracle_metrics::Definition]] = {
    use coracle_metrics::MetricSet as _;
    &[metrics::AccountMetrics::DEFINITIONS, metrics::ModuleMetrics::DEFINITIONS]
};
