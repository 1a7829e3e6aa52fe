//! Runs guests, and implements the host functions that they import: WASI 0.1, 0.2 and 0.3, and Coracle's extensions.
//!
//! # From a module to a host call
//!
//! 1. [`host`] is shared by all guests in a process: the engines, the guest threads, and the loaded programs.
//! 2. [`program`] links a module's code, once per process. `imports` rejects unsupported imports.
//! 3. [`workload`] runs a container as its [`spec`] describes: a command once, or an HTTP component for each request,
//!    through the export that `handler` finds. [`spin`] prepares the components of a Spin application.
//! 4. `guest` is the host state of one instance, which every host function receives.
//! 5. The host functions are in [`files`], `sockets`, [`http`], [`stdio`], `spawn`, `lifecycle` and `permissions`.
//!    `preview1` exposes them to core modules, and `p3` to components that use WASI 0.3. `capabilities` connects
//!    those of `coracle-host-interfaces`.
//!
//! # Other modules
//!
//! - [`process`] tracks a container's processes, [`exec`] starts additional ones, and [`profile`] samples their stacks.
//! - [`cpu`] schedules guests, and [`account`] tracks their usage and limits. `footprint`, `stacks` and
//!   `store_limits` measure and bound what wasmtime holds for an instance.
//! - [`run`] has the messages with which a container that is a run exchanges its input and output.
//! - [`inspection`] examines a module without running it.
//! - [`BuildTool`] runs a command outside of pods.
//!
//! # Invariants
//!
//! - A guest sees no host environment, directory or socket unless its pod specifies it.
//! - Even a guest that never yields can be stopped: compiled loops check the epoch, which forces a yield, and
//!   its future is then dropped.
//! - Whatever the host holds for a guest is charged to its container's or pod's budget, and released on drop.
//! - While no guest is running, nothing here wakes up.
//! - The store's data type is private, and futures that run guests are spawned or boxed here. Otherwise, other crates
//!   would compile wasmtime's generic code again.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod account;
mod blocking;
mod build_tool;
mod capabilities;
pub mod cpu;
mod describe;
pub mod exec;
pub mod exit;
pub mod files;
mod footprint;
mod guest;
mod handler;
mod handles;
pub mod host;
pub mod http;
pub mod image;
mod imports;
pub mod inspection;
mod lifecycle;
pub mod log;
mod p3;
mod permissions;
mod preview1;
pub mod process;
mod process_type;
pub mod profile;
pub mod program;
pub mod run;
pub mod set_aside;
mod sockets;
mod spawn;
pub mod spec;
pub mod spin;
mod stacks;
mod static_check;
pub mod stdio;
mod store_limits;
mod telemetry;
mod thread_usage;
mod trigger_status;
pub mod usage;
pub mod workload;

pub use build_tool::{BuildTool, BuildToolError};
pub use imports::is_unimplemented;
