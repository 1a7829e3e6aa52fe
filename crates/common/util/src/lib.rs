//! Small utilities that several Coracle crates share. Of those, this crate depends only on `coracle-hint` and
//! `coracle-text`.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod backoff;
pub mod budget;
pub mod checkpoint;
pub mod clock;
pub mod coalesce;
pub mod corruption;
pub mod datadir;
pub mod disk_fault;
pub mod disk_reserve;
pub mod disk_usage;
pub mod durable;
pub mod error;
pub mod fair;
pub mod fs;
pub mod grpc;
pub mod host;
pub mod image;
pub mod io;
pub mod ipc;
pub mod listen;
pub mod lru;
pub mod memory;
pub mod memory_dir;
pub mod no_follow;
pub mod proxy_url;
pub mod sealed;
pub mod spool;
pub mod supervised;
pub mod tasks;
mod temporary;
pub mod text;
pub mod usage;
