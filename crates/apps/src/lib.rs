//! The applications API: deploys a WebAssembly module with one request. `coracle run` and the console are its
//! clients, and `openapi.json` describes it.
//!
//! An application is a Deployment, a Service and an Ingress with the same name.
//!
//! - [`Service`] routes requests; `deploy`, `manage` and `logs` handle them.
//! - `upload` receives modules and pushes them to the cluster's registry.
//! - `wait` watches a rollout, and `probe` confirms that a gateway routes to it.
//! - `caller` sends requests to the API server.
//! - `query`, `options`, `objects`, `hosts`, `snapshot` and `rollout` are pure.
//!
//! # Invariants
//!
//! - Nothing is stored except ordinary objects and images, so any server can handle any request.
//! - All writes, and all reads whose result is returned, are made as the caller.
//! - A request that fails validation, authorization or admission changes no object.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod backups;
mod caller;
mod deploy;
mod hosts;
mod images;
mod keyvalue;
mod logs;
mod manage;
mod objects;
mod options;
mod probe;
mod query;
mod restore;
mod rollout;
mod schedules;
mod service;
mod snapshot;
mod sql;
mod upload;
mod volume;
mod urls;
mod wait;

pub use backups::{Backup, BackupList, VolumeBackups};
pub use caller::{ApiServer, Handler};
pub use keyvalue::{KeyValueOperation, KeyValueRequest, KeyValueResponse, KeyValues};
pub use objects::{AppId, NAME_LABEL};
pub use options::{Issuer, Options};
pub use restore::Restored;
pub use rollout::{App, Revision, State};
pub use service::Service;

/// The `reason` of errors that clients can act on, in addition to those of Kubernetes.
pub mod reason {
    /// 422: the body is not a module that the runtime can run.
    pub const INVALID_MODULE: &str = "InvalidModule";
    /// 409: an object that this API did not create has the application's name.
    pub const NAME_CONFLICT: &str = "NameConflict";
    /// 409: another Ingress or namespace has one of the hosts.
    pub const HOST_CONFLICT: &str = "HostConflict";
    /// 422: the objects were applied, but the new version does not start.
    pub const ROLLOUT_FAILED: &str = "RolloutFailed";
    /// 504: the objects were applied, and the rollout continues.
    pub const ROLLOUT_TIMEOUT: &str = "RolloutTimeout";
}
