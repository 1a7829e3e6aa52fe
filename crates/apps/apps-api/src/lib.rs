//! The applications API: deploys or runs a WebAssembly module with one request. The CLI and the console are its clients.
//!
//! It is a thin layer over Kubernetes objects. [`Service`] accepts requests, and `api` routes them and generates the
//! OpenAPI document. Its handlers call these modules:
//!
//! - `uploads` stores a module. `deploy` writes the App and watches its status, and `previews` copies one.
//! - `application` describes an App and its releases, and `traffic` its requests.
//! - `runs` runs a job, a command or a module to completion.
//! - `password` stores the password for visitors.
//! - `tokens` manages access tokens, which are ServiceAccounts.
//! - `logs` and `data` reach what is on nodes and in the store.
//!
//! # Invariants
//!
//! - Any server can handle any request. Nothing here continues a deployment.
//! - The App is written as the caller, so admission and auditing apply. `Caller::may_use` authorizes that,
//!   because permissions on an application extend to its previews.
//! - Everything else is read or written with the server's permissions, after the caller's permission on the App has been
//!   checked.
//! - A request that fails validation, authorization or admission does not change the App.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod api;
mod application;
mod backends;
mod caller;
mod data;
mod deploy;
mod env_file;
mod id;
mod image_stores;
mod invalid;
mod logs;
mod password;
mod previews;
mod request;
mod run_caches;
mod runs;
mod service;
mod shared;
mod tokens;
mod traffic;
mod uploads;

pub use application::{Application, ReleaseState, ReleaseSummary, State};
pub use backends::{KeyValueOperation, KeyValueRequest, KeyValueResponse, KeyValues, VolumeBackups};
pub use caller::{ApiServer, Handler};
pub use coracle_apps_types::{RunReason, RunState};
pub use data::restore::Restored;
pub use id::AppId;
pub use invalid::invalid_setting;
pub use runs::{Output, OutputFile, Run};
pub use service::{Config, Service};
pub use tokens::{Role, Token, TokenRequest};
pub use traffic::{FailedRequest, Latency, Traffic, TrafficGap, TrafficGapReason, TrafficInterval};

/// The `reason` of errors that clients can act on, in addition to those of Kubernetes.
pub mod reason {
    /// 422: the body is not a module that the runtime can run.
    pub const INVALID_MODULE: &str = "InvalidModule";
    /// 409: an object that is not part of an application has the application's name.
    pub const NAME_CONFLICT: &str = coracle_apps_types::reason::NAME_CONFLICT;
    /// 412: the application has changed since the client read its `ETag`.
    pub const PRECONDITION_FAILED: &str = "PreconditionFailed";
    /// 422: an earlier request with the same idempotency key was a different one.
    pub const IDEMPOTENCY_KEY_REUSED: &str = "IdempotencyKeyReused";
    /// 422: the release did not become healthy. An earlier one continues to serve.
    pub const ROLLOUT_FAILED: &str = "RolloutFailed";
    /// 504: the change was accepted, and its release continues. The cause tells what it waits for.
    pub const ROLLOUT_TIMEOUT: &str = "RolloutTimeout";
}
