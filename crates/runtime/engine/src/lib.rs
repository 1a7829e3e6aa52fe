//! Turns WebAssembly modules into native code with wasmtime. It defines no host functions and runs no guests: that is
//! `coracle-wasi`.
//!
//! - [`config`] configures wasmtime's engines, according to the process's [`settings`].
//! - [`code`] gets a module's native code from the cache, from a server ([`remote`]), or from a [`compiler`] job.
//!   `compile_queue` orders compilations by their `cost`.
//! - `go` and [`release_candidate`] patch modules before they are compiled.
//! - [`native`] loads compiled code into an engine, and [`load_cache`] shares the result between containers.
//! - [`reexec`] starts this executable as a worker.
//!
//! # Invariants
//!
//! - Native code is loaded only if this node compiled it or has verified its signature.
//! - Only jobs parse modules, and only they and the processes that run guests load compiled code.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod code;
mod compile_queue;
pub mod compiler;
pub mod config;
mod cost;
mod error;
mod go;
pub mod instance_size;
pub mod load_cache;
pub mod metrics;
pub mod native;
mod precompile;
pub mod reexec;
pub mod release_candidate;
pub mod remote;
pub mod settings;

pub use error::{HostError, ProgramError, UnsupportedImport};
pub use precompile::{CompileError, compile};
