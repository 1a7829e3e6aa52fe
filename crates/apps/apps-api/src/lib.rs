//! The applications API: deploys a WebAssembly module with one request. `coracle deploy`, `coracle app` and the console
//! are its clients, and `openapi.json` describes it.
//!
//! It is a thin layer over the `App` object, which the App controller releases. [`Service`] accepts requests, and
//! `routes` passes them to these modules:
//!
//! - `deploy` stores an upload, writes the App, and watches its status.
//! - `application` describes an App and its releases.
//! - `runs` starts a job.
//! - `logs` and `data` reach what is on nodes and in the store.
//!
//! # Invariants
//!
//! - Any server can handle any request. Nothing here continues a deployment.
//! - The App is written as the caller, so RBAC, admission and auditing apply.
//! - Everything else is read or written with the server's permissions, after the caller's permission on the App has been
//!   checked.
//! - A request that fails validation, authorization or admission does not change the App.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod application;
mod caller;
mod data;
mod deploy;
mod id;
mod logs;
mod query;
mod request;
mod response;
mod routes;
mod runs;
mod service;

pub use application::{Application, ReleaseState, ReleaseSummary, State};
pub use caller::{ApiServer, Handler};
pub use data::backups::{Backup, BackupList, VolumeBackups};
pub use data::keyvalue::{KeyValueOperation, KeyValueRequest, KeyValueResponse, KeyValues};
pub use data::restore::Restored;
pub use deploy::images::release_images;
pub use id::AppId;
pub use query::invalid_setting;
pub use service::{Config, Service};

/// The `reason` of errors that clients can act on, in addition to those of Kubernetes.
pub mod reason {
    /// 422: the body is not a module that the runtime can run.
    pub const INVALID_MODULE: &str = "InvalidModule";
    /// 409: an object that is not part of an application has the application's name.
    pub const NAME_CONFLICT: &str = coracle_apps_types::reason::NAME_CONFLICT;
    /// 422: the release did not become healthy. An earlier one continues to serve.
    pub const ROLLOUT_FAILED: &str = "RolloutFailed";
    /// 504: the change was accepted, and its release continues. The cause tells what it waits for.
    pub const ROLLOUT_TIMEOUT: &str = "RolloutTimeout";
}
