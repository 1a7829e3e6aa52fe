//! etcd's v3 API over gRPC: what it says on the wire, and a server of it over the embedded
//! engine.
//!
//! - [`pb`] is generated from `proto/etcd`.
//! - [`convert`] is the translation between those messages and the types of
//!   [`Kv`](crate::Kv), both ways; [`status`] that of errors.
//! - [`Server`] listens and serves; each service has a file of its own, which translates and
//!   calls the store, and holds nothing but streams.

mod auth;
mod authority;
mod calls;
mod cluster;
pub mod convert;
mod health;
mod kv;
mod lease;
mod maintenance;
mod node;
pub mod pb;
mod server;
pub mod status;
mod watch;

pub use server::{Config, ServeError, Server};
