//! Test controls for an ephemeral cluster: inject faults, advance the clock, reset a namespace, take a
//! snapshot.
//!
//! [`Controls`] is the client for both the CLI and tests. The endpoints are authorized as non-resource URLs,
//! so only administrators can reach them. A persistent cluster must not serve them.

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
    /// Watches that are open end with 410.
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
    /// How many watches were ended.
    pub expired_watches: usize,
}

#[derive(Serialize, Deserialize)]
struct Time {
    now: Timestamp,
}

/// The path of a snapshot inside the cluster's directory; the API never writes elsewhere.
#[derive(Serialize, Deserialize)]
struct SnapshotLocation {
    path: PathBuf,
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
    pub async fn inject(&self, fault: Fault) -> Result<FaultOutcome> {
        self.call(Method::POST, FAULTS, json!(fault)).await
    }

    /// Lists the active faults.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn faults(&self) -> Result<ActiveFaults> {
        self.call(Method::GET, FAULTS, Value::Null).await
    }

    /// Ends all faults, and returns when the nodes that were down are Ready.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn clear_faults(&self) -> Result<()> {
        self.call::<Value>(Method::DELETE, FAULTS, Value::Null).await.map(drop)
    }

    /// The cluster's time.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn now(&self) -> Result<Timestamp> {
        Ok(self.call::<Time>(Method::GET, CLOCK, Value::Null).await?.now)
    }

    /// Advances the cluster's clock and returns the new time. Timers that are now due fire right afterwards.
    ///
    /// # Errors
    /// If the total offset would exceed five years.
    pub async fn advance_clock(&self, by: Duration) -> Result<Timestamp> {
        let body = json!({"advance": format!("{}ms", by.as_millis())});
        Ok(self.call::<Time>(Method::POST, CLOCK, body).await?.now)
    }

    /// Removes all objects of a namespace at once, whatever finalizers they have.
    ///
    /// # Errors
    /// If the namespace does not exist or is a system namespace.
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
            // A 404 for a missing object names it; without a name, the endpoint itself is missing.
            Err(kube::Error::Api(status))
                if status.code == 404 && status.details.as_ref().is_none_or(|it| it.name.is_empty()) =>
            {
                Err(anyhow!("only a cluster of `coracle up --ephemeral` can do this"))
            }
            Err(error) => Err(anyhow!(coracle_client::api_message(&error))),
        }
    }
}
