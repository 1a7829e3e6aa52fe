//! What tests can do to an ephemeral cluster: inject faults, move its clock, reset a namespace, take a snapshot.
//!
//! [`Controls`] is the client, of the command line and of tests alike. The paths lie beside the Kubernetes API and
//! are authorized as non-resource URLs, so only administrators reach them. A cluster that keeps its state must not
//! serve them.

mod endpoints;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
pub use coracle_apiserver::faults::{RequestFault, RequestMatch};
use http::Method;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use endpoints::TestTools;

const FAULTS: &str = "/coracle/v1/faults";
const CLOCK: &str = "/coracle/v1/clock";
const SNAPSHOT: &str = "/coracle/v1/snapshot";

/// Something that goes wrong, or ceases to.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Fault {
    /// A node of the cluster's process loses power: its containers end, and it tells nobody.
    NodeDown(String),
    /// It starts again.
    NodeUp(String),
    /// Requests are slow, or fail.
    Api(RequestFault),
    /// Watches that are open end with 410.
    ExpireWatches(RequestMatch),
    /// Calls of the admission webhook of this name hang until they time out.
    Webhook(String),
}

/// The faults that are in force.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ActiveFaults {
    /// Nodes that are down.
    pub nodes_down: Vec<String>,
    /// Faults of requests.
    pub api: Vec<RequestFault>,
    /// Webhooks that hang.
    pub webhooks: Vec<String>,
}

/// What a fault has hit at once.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FaultOutcome {
    /// How many watches were ended.
    pub expired_watches: usize,
}

#[derive(Serialize, Deserialize)]
struct Time {
    now: Timestamp,
}

/// A snapshot that lies in the cluster's own directory: the API writes nowhere else.
#[derive(Serialize, Deserialize)]
struct SnapshotLocation {
    path: PathBuf,
}

/// Controls an ephemeral cluster. Every call fails with a clear error at any other.
#[derive(Clone)]
pub struct Controls(kube::Client);

impl Controls {
    /// `client` must be an administrator's.
    #[must_use]
    pub fn new(client: kube::Client) -> Self {
        Self(client)
    }

    /// Returns when the fault is in force: a node that goes down does nothing any more, one that comes up is Ready.
    ///
    /// # Errors
    /// For a node that the cluster's process does not run, and a fault that could never show.
    pub async fn inject(&self, fault: Fault) -> Result<FaultOutcome> {
        self.call(Method::POST, FAULTS, json!(fault)).await
    }

    /// The faults that are in force.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn faults(&self) -> Result<ActiveFaults> {
        self.call(Method::GET, FAULTS, Value::Null).await
    }

    /// Ends all faults, and returns when the nodes that were down are Ready.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn clear_faults(&self) -> Result<()> {
        self.call::<Value>(Method::DELETE, FAULTS, Value::Null).await.map(drop)
    }

    /// The cluster's time.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn now(&self) -> Result<Timestamp> {
        Ok(self.call::<Time>(Method::GET, CLOCK, Value::Null).await?.now)
    }

    /// Moves the cluster's clock forward and tells its time. What has become due happens right after.
    ///
    /// # Errors
    /// Beyond five years in all.
    pub async fn advance(&self, by: Duration) -> Result<Timestamp> {
        let body = json!({"advance": format!("{}ms", by.as_millis())});
        Ok(self.call::<Time>(Method::POST, CLOCK, body).await?.now)
    }

    /// Removes all objects of a namespace at once, whatever finalizers they have.
    ///
    /// # Errors
    /// For a namespace that does not exist, or is the cluster's own.
    pub async fn reset_namespace(&self, namespace: &str) -> Result<()> {
        let body = json!({"namespace": namespace});
        self.call::<Value>(Method::POST, coracle_apiserver::RESET_PATH, body).await.map(drop)
    }

    /// Writes a snapshot to a new directory. The cluster must run on this machine, as this user.
    ///
    /// # Errors
    /// When the directory exists or cannot be written.
    pub async fn snapshot(&self, to: &Path) -> Result<()> {
        ensure!(!to.exists(), "{} exists already", to.display());
        let SnapshotLocation { path } = self.call(Method::POST, SNAPSHOT, Value::Null).await?;
        crate::snapshot::relocate(&path, to)
            .with_context(|| format!("cannot move {} to {}", path.display(), to.display()))
    }

    async fn call<T: DeserializeOwned>(&self, method: Method, path: &str, body: Value) -> Result<T> {
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let request = http::Request::builder().method(method).uri(path);
        let request = request.header(http::header::CONTENT_TYPE, "application/json").body(body)?;
        match self.0.request_text(request).await {
            Ok(response) => Ok(serde_json::from_str(&response)?),
            // An object that is not found is named.
            Err(kube::Error::Api(status))
                if status.code == 404 && status.details.as_ref().is_none_or(|it| it.name.is_empty()) =>
            {
                Err(anyhow!("only a cluster of `coracle up --ephemeral` can do this"))
            }
            Err(error) => Err(anyhow!(coracle_client::api_message(&error))),
        }
    }
}
