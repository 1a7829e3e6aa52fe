//! Host capabilities for components: key-value stores, blobs, databases, MQTT, cryptography, TLS, compression,
//! configuration, logging and telemetry.
//!
//! Each capability is one module, with a thin adapter for each version of its interface. They reach files and the
//! network only through the [`Container`] that the runtime provides.
//!
//! # Invariants
//!
//! - Connections use the pod's network, so its DNS configuration and NetworkPolicies apply.
//! - Whatever the host holds for a guest is charged to the container's budget.
//! - Blocking jobs and connection tasks count against the container's CPU limit.
//! - A back end that fails returns an error, never an empty result.
//! - Nothing is read, opened or connected before a guest uses it, except for the state of triggers and the outbox.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod blobstore;
mod compression;
mod config;
mod container;
mod context;
pub mod cron;
mod crypto;
pub mod files;
pub mod keyvalue;
mod logging;
pub mod mqtt;
mod otel;
mod postgres;
mod redis;
mod rows;
mod sqlite;
mod stream;
#[cfg(test)]
mod testing;
mod tls;
mod tls_sessions;
mod trace;
mod variables;

use wasmtime::component::Linker;

pub use blobstore::never_finishes_blobs;
use container::spawn;
pub use container::{Container, HttpBody};
pub use context::{CapabilitiesView, Context, Grants, View};
pub use sqlite::maintenance;
pub use variables::Variables;

/// The interfaces that [`add_to_linker`] defines, besides `wasi:config` and `wasi:logging`.
pub const INTERFACES: &[&str] = &[
    "coracle:compression/codecs@0.1.0",
    "coracle:crypto/primitives@0.1.0",
    "coracle:tls/sessions@0.1.0",
    "fermyon:spin/key-value@2.0.0",
    "fermyon:spin/mqtt@2.0.0",
    "fermyon:spin/postgres@2.0.0",
    "fermyon:spin/rdbms-types@2.0.0",
    "fermyon:spin/redis@2.0.0",
    "fermyon:spin/sqlite@2.0.0",
    "fermyon:spin/variables@2.0.0",
    "spin:key-value/key-value@3.0.0",
    "spin:mqtt/mqtt@3.0.0",
    "spin:postgres/postgres@3.0.0",
    "spin:postgres/postgres@4.0.0",
    "spin:postgres/postgres@4.1.0",
    "spin:postgres/postgres@4.2.0",
    "spin:redis/redis@3.0.0",
    "spin:sqlite/sqlite@3.0.0",
    "spin:sqlite/sqlite@3.1.0",
    "spin:variables/variables@3.0.0",
    "wasi:blobstore/blobstore@0.2.0-draft",
    "wasi:blobstore/container@0.2.0-draft",
    "wasi:blobstore/types@0.2.0-draft",
    "wasi:keyvalue/atomics@0.2.0-draft",
    "wasi:keyvalue/atomics@0.2.0-draft2",
    "wasi:keyvalue/batch@0.2.0-draft",
    "wasi:keyvalue/batch@0.2.0-draft2",
    "wasi:keyvalue/store@0.2.0-draft",
    "wasi:keyvalue/store@0.2.0-draft2",
    "wasi:otel/logs@0.2.0-rc.2",
    "wasi:otel/metrics@0.2.0-rc.2",
    "wasi:otel/tracing@0.2.0-rc.2",
    "wasi:otel/types@0.2.0-rc.2",
];

/// Whether [`add_to_linker`] defines the interface with this name and version.
#[must_use]
pub fn implements(interface: &str) -> bool {
    [INTERFACES, &logging::INTERFACES, &variables::CONFIG_INTERFACES, &variables::SPIN1_INTERFACES]
        .iter()
        .any(|names| names.contains(&interface))
}

/// Defines every interface. Asynchronous ones are omitted if the engine does not support them.
///
/// # Errors
/// If `linker` already defines one.
pub fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    blobstore::add_to_linker(linker)?;
    compression::add_to_linker(linker)?;
    crypto::add_to_linker(linker)?;
    keyvalue::add_to_linker(linker)?;
    logging::add_to_linker(linker)?;
    mqtt::add_to_linker(linker)?;
    otel::add_to_linker(linker)?;
    postgres::add_to_linker(linker)?;
    redis::add_to_linker(linker)?;
    sqlite::add_to_linker(linker)?;
    tls_sessions::add_to_linker(linker)?;
    variables::add_to_linker(linker)
}
