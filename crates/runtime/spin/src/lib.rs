//! [Spin](https://spinframework.dev) applications. This crate does no I/O.
//!
//! - [`manifest`] turns a `spin.toml` into a locked application and lists the files that belong to it.
//! - [`locked`] is the JSON form of an application in an OCI artifact.
//! - [`App`] is a validated locked application that Coracle can run.
//! - [`ComponentLayout`] is the part of it that is needed to unpack an image.
//! - [`routes`] selects the component for a request and computes Spin's request headers.
//! - [`cron`] decides when cron triggers run.
//! - [`variables`] expands templates.
//! - [`outbound`] evaluates `allowed_outbound_hosts`.
//! - [`runtime_config`] assigns back ends to stores and databases.
//!
//! Formats and behavior follow Spin's documentation and implementation. All input is untrusted.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod app;
pub mod cron;
pub mod locked;
pub mod manifest;
pub mod outbound;
pub mod routes;
pub mod runtime_config;
pub mod variables;

pub use app::{
    App, AppError, Component, ComponentLayout, Content, EventSource, EventTrigger, Settings, Subscription,
};
pub use manifest::Manifest;
pub use outbound::AllowedHosts;
pub use routes::{Match, Router, StaticResponse, Target};
