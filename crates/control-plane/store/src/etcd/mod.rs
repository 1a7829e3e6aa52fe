//! etcd's v3 gRPC API: the wire types, and a server on top of the embedded engine.
//!
//! - [`pb`] is generated from `proto/etcd`.
//! - [`convert`] maps those messages to and from the types of [`Kv`](crate::Kv); [`status`] maps errors.
//! - [`Server`] listens and serves. Each service has its own module, which converts requests and calls the
//!   store, and keeps no state except streams.

mod auth;
mod authority;
mod cluster;
pub mod convert;
mod dispatch;
mod health;
mod kv;
mod lease;
mod maintenance;
mod meter;
mod node;
pub mod pb;
mod server;
pub mod status;
mod watch;

pub use server::{Config, ServeError, Server};
