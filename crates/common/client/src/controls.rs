//! Test controls for an ephemeral cluster: inject faults, advance the clock, reset a namespace, take a
//! snapshot.
//!
//! [`Controls`] is the client for both the CLI and tests. The endpoints are authorized as non-resource URLs,
//! so only administrators can reach them. A persistent cluster must not serve them.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use coracle_util::fs::copy_tree;
use http::Method;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use coracle_api::faults::{RequestFault, RequestMatch};

/// The endpoint that injects, lists and clears faults.
pub const FAULTS: &str = "/coracle/v1/faults";
/// The endpoint that reads and advances the clock.
pub const CLOCK: &str = "/coracle/v1/clock";
/// The endpoint that takes a snapshot.
pub const SNAPSHOT: &str = "/coracle/v1/snapshot";
/// The name prefix of the directory that a server writes a snapshot to.
pub const SNAPSHOT_DIR_PREFIX: &str = "snapshot-";
/// The file in a snapshot that holds the cluster state.
pub const SNAPSHOT_STATE_FILE: &str = "state.json";

/// A fault to inject or lift.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Fault {
    /// An in-process node loses power: its containers stop and nothing is reported.
    NodeDown(String),
    /// A node that is down restarts.
    NodeUp(String),
    /// Requests are slow, or fail.
    Api(RequestFault),
    /// Open watches fail with 410.
    ExpireWatches(RequestMatch),
    /// Calls of the admission webhook of this name hang until they time out.
    Webhook(String),
}

/// The currently active faults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ActiveFaults {
    /// Nodes that are down.
    pub nodes_down: Vec<String>,
    /// Injected request delays and failures.
    pub api: Vec<RequestFault>,
    /// Webhooks that hang.
    pub webhooks: Vec<String>,
}

/// The immediate effect of injecting a fault.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FaultOutcome {
    /// How many watches were expired.
    pub expired_watches: usize,
}

/// The response of the clock endpoint.
#[derive(Serialize, Deserialize)]
pub struct Time {
    /// The cluster's current time.
    pub now: Timestamp,
}

/// The path of a snapshot inside the cluster's directory; the API never writes elsewhere.
#[derive(Serialize, Deserialize)]
pub struct SnapshotLocation {
    /// The snapshot directory.
    pub path: PathBuf,
}

/// Why a test control failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster does not serve test controls.
    #[error("this operation requires a cluster started with `coracle up --ephemeral`")]
    NotEphemeral,
    /// The API request failed.
    #[error("{}", crate::api_message(.0))]
    Api(Box<kube::Error>),
    /// The request could not be built.
    #[error(transparent)]
    Request(#[from] http::Error),
    /// The response is malformed.
    #[error(transparent)]
    Response(#[from] serde_json::Error),
    /// The snapshot destination already exists.
    #[error("{} already exists", .0.display())]
    SnapshotExists(PathBuf),
    /// The snapshot could not be moved from the first path to the second.
    #[error("failed to move snapshot {} to {}", .0.display(), .1.display())]
    MoveSnapshot(PathBuf, PathBuf, #[source] io::Error),
}

/// A client for an ephemeral cluster's test controls. Against any other cluster, calls fail with a clear
/// error.
#[derive(Clone)]
pub struct Controls(kube::Client);

impl Controls {
    /// `client` must be an administrator's.
    #[must_use]
    pub fn new(client: kube::Client) -> Self {
        Self(client)
    }

    /// Injects a fault and waits until it takes effect: a downed node has stopped, a restarted one is Ready.
    ///
    /// # Errors
    /// If the node does not run in the cluster's process, or the fault could never trigger.
    pub async fn inject(&self, fault: Fault) -> Result<FaultOutcome, Error> {
        self.call(Method::POST, FAULTS, json!(fault)).await
    }

    /// Lists the active faults.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn faults(&self) -> Result<ActiveFaults, Error> {
        self.call(Method::GET, FAULTS, Value::Null).await
    }

    /// Clears all faults, and returns when the nodes that were down are Ready.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn clear_faults(&self) -> Result<(), Error> {
        self.call::<Value>(Method::DELETE, FAULTS, Value::Null).await.map(drop)
    }

    /// The cluster's time.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn now(&self) -> Result<Timestamp, Error> {
        Ok(self.call::<Time>(Method::GET, CLOCK, Value::Null).await?.now)
    }

    /// Advances the cluster's clock and returns the new time. Timers that are now due fire right afterward.
    ///
    /// # Errors
    /// If the total offset would exceed five years.
    pub async fn advance_clock(&self, by: Duration) -> Result<Timestamp, Error> {
        let body = json!({"advance": format!("{}ms", by.as_millis())});
        Ok(self.call::<Time>(Method::POST, CLOCK, body).await?.now)
    }

    /// Removes all objects of a namespace at once, ignoring finalizers.
    ///
    /// # Errors
    /// If the namespace does not exist or is a system namespace.
    pub async fn reset_namespace(&self, namespace: &str) -> Result<(), Error> {
        let body = json!({"namespace": namespace});
        self.call::<Value>(Method::POST, coracle_api::RESET_PATH, body).await.map(drop)
    }

    /// Writes a snapshot to a new directory. The cluster must run on this machine, as this user.
    ///
    /// # Errors
    /// When the directory exists or cannot be written.
    pub async fn snapshot(&self, to: &Path) -> Result<(), Error> {
        if to.exists() {
            return Err(Error::SnapshotExists(to.to_owned()));
        }
        let SnapshotLocation { path } = self.call(Method::POST, SNAPSHOT, Value::Null).await?;
        relocate(&path, to).map_err(|source| Error::MoveSnapshot(path, to.to_owned(), source))
    }

    async fn call<T: DeserializeOwned>(&self, method: Method, path: &str, body: Value) -> Result<T, Error> {
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let request = http::Request::builder().method(method).uri(path);
        let request = request.header(http::header::CONTENT_TYPE, "application/json").body(body)?;
        match self.0.request_text(request).await {
            Ok(response) => Ok(serde_json::from_str(&response)?),
            // A 404 for a missing object names it; without a name, the endpoint itself is missing.
            Err(kube::Error::Api(status))
                if status.code == 404
                    && status.details.as_ref().is_none_or(|details| details.name.is_empty()) =>
            {
                Err(Error::NotEphemeral)
            }
            Err(error) => Err(Error::Api(Box::new(error))),
        }
    }
}

/// Moves a snapshot, across file systems if needed. It appears at `to` atomically.
fn relocate(from: &Path, to: &Path) -> io::Result<()> {
    // The path comes from the server, so check that it is a snapshot before moving it.
    let is_named = from
        .file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(SNAPSHOT_DIR_PREFIX.as_bytes()));
    if !is_named || !from.join(SNAPSHOT_STATE_FILE).is_file() {
        return Err(io::Error::other("the cluster must run on this machine as the current user"));
    }
    let to = std::path::absolute(to)?;
    let parent = to.parent().unwrap_or(&to);
    fs::create_dir_all(parent)?;
    if fs::rename(from, &to).is_ok() {
        return Ok(());
    }
    let partial = tempfile::tempdir_in(parent)?;
    copy_tree(from, &partial.path().join("snapshot"))?;
    fs::rename(partial.path().join("snapshot"), &to)?;
    fs::remove_dir_all(from)
}
