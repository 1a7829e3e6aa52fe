//! The applications API: deploys a WebAssembly module with one request. `coracle run` and the console are its
//! clients, and `openapi.json` describes it.
//!
//! An application is a Deployment, a Service and an Ingress with the same name. Every change creates a `release`:
//!
//! 1. `change` derives the release from the request, using `upload`, `images` and `sources`.
//! 2. `deploy` checks it with dry runs, and adds it to the `journal`.
//! 3. On every server, `runner` watches its trial pod and then its rollout. `steps` makes the writes in between.
//! 4. If the client asks for it, `wait` waits for the outcome, and `probe` confirms that a gateway routes to it.
//!
//! [`Service`] accepts requests, and `routes` passes them to these modules and to those for logs and data.
//!
//! # Invariants
//!
//! - Any server can handle any request, and can continue any deployment.
//! - An application's objects are written as the caller, and only with the application's lock.
//! - A request that fails validation, authorization or admission changes nothing but `managedFields`.
//! - A Deployment gets pods only from a template that has passed a trial.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod app;
mod backups;
mod caller;
mod change;
mod deploy;
mod hosts;
mod id;
mod images;
mod journal;
mod keyvalue;
mod logs;
mod manage;
mod objects;
mod options;
mod ownership;
mod probe;
mod query;
mod release;
mod request;
mod response;
mod restore;
mod retention;
mod rollout;
mod routes;
mod runner;
mod runtime_config;
mod schedules;
mod service;
mod snapshot;
mod sources;
mod sql;
mod staged;
mod steps;
mod upload;
mod urls;
mod volume;
mod wait;
mod watch;

pub use app::{App, State};
pub use backups::{Backup, BackupList, VolumeBackups};
pub use caller::{ApiServer, Handler};
pub use id::{AppId, NAME_LABEL};
pub use images::release_images;
pub use journal::{JournalChange, JournalStore};
pub use keyvalue::{KeyValueOperation, KeyValueRequest, KeyValueResponse, KeyValues};
pub use options::{Issuer, Options};
pub use release::{Release, ReleaseState};
pub use restore::Restored;
pub use rollout::pod_failure;
pub use service::{Config, Service};

/// The `reason` of errors that clients can act on, in addition to those of Kubernetes.
pub mod reason {
    /// 422: the body is not a module that the runtime can run.
    pub const INVALID_MODULE: &str = "InvalidModule";
    /// 409: an object that this API did not create has the application's name.
    pub const NAME_CONFLICT: &str = "NameConflict";
    /// 409: another Ingress or namespace has one of the hosts.
    pub const HOST_CONFLICT: &str = "HostConflict";
    /// 422: the release did not become healthy. An earlier one continues to serve.
    pub const ROLLOUT_FAILED: &str = "RolloutFailed";
    /// 504: the release was accepted, and its deployment continues.
    pub const ROLLOUT_TIMEOUT: &str = "RolloutTimeout";
}
