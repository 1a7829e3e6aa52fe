//! One side of a comparison, and the requests that suites send to it.

use std::cell::Cell;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use coracle_bench::{Components, ControlPlane};
use futures::stream::LocalBoxStream;
use http::Method;
use serde_json::{Value, json};

use crate::normalize::normalize;

pub const JSON: &str = "application/json";
pub const APPLY: &str = "application/apply-patch+yaml";
pub const JSON_PATCH: &str = "application/json-patch+json";
pub const MERGE_PATCH: &str = "application/merge-patch+json";
pub const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";

/// A running Kubernetes or Coracle.
pub struct Cluster {
    control_plane: ControlPlane,
    /// The Kubernetes version that it runs or emulates, such as `1.34`.
    pub version: String,
    names: Cell<u32>,
}

/// A response with any status code.
pub struct Response {
    pub code: u16,
    /// A body that is not JSON is a string.
    pub body: Value,
    pub warnings: Vec<String>,
}

impl Cluster {
    /// Starts the components of Kubernetes that are on PATH.
    pub async fn kubernetes(components: Components) -> Result<Self> {
        let mut cluster = Self::new(ControlPlane::kubernetes(components).await?, String::new());
        let version = cluster.get("/version").await?;
        let minor = version["minor"].as_str().context("failed to read the version of Kubernetes")?;
        cluster.version = format!("1.{minor}");
        Ok(cluster)
    }

    pub async fn coracle(binary: &Path, components: Components, version: &str) -> Result<Self> {
        Ok(Self::new(ControlPlane::coracle(binary, components, version).await?, version.to_owned()))
    }

    fn new(control_plane: ControlPlane, version: String) -> Self {
        Self { control_plane, version, names: Cell::new(0) }
    }

    /// Returns a name that no other case has. All such names are equal after [`normalize`].
    pub fn unique_name(&self) -> String {
        format!("case{:07}", self.names.replace(self.names.get() + 1))
    }

    /// Sends a request as an administrator. `null` stands for no body.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: &Value,
    ) -> Result<Response> {
        let body = if body.is_null() { Vec::new() } else { serde_json::to_vec(body)? };
        let (head, body) = self.control_plane.request(method, path, content_type, body).await?.into_parts();

        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let warnings = head.headers.get_all(http::header::WARNING).iter();
        Ok(Response {
            code: head.status.as_u16(),
            body: serde_json::from_slice(&body).unwrap_or_else(|_| text(&body).into()),
            warnings: warnings.map(|warning| text(warning.as_bytes())).collect(),
        })
    }

    pub async fn get(&self, path: &str) -> Result<Value> {
        let response = self.send(Method::GET, path, JSON, &Value::Null).await?;
        response.success().with_context(|| format!("failed to get {path}"))
    }

    /// Creates an object in the collection at `path`.
    pub async fn create(&self, path: &str, object: &Value) -> Result<Value> {
        let response = self.send(Method::POST, path, JSON, object).await?;
        response.success().with_context(|| format!("failed to create an object in {path}"))
    }

    /// Deletes an object or a collection, if it exists.
    pub async fn delete(&self, path: &str) -> Result<()> {
        let response = self.send(Method::DELETE, path, JSON, &Value::Null).await?;
        if response.code != 404 {
            response.success().with_context(|| format!("failed to delete {path}"))?;
        }
        Ok(())
    }

    /// Creates a namespace with the ServiceAccount that pods need.
    pub async fn create_namespace(&self, name: &str) -> Result<()> {
        self.create("/api/v1/namespaces", &json!({"metadata": {"name": name}})).await?;

        let path = format!("/api/v1/namespaces/{name}/serviceaccounts");
        let response =
            self.send(Method::POST, &path, JSON, &json!({"metadata": {"name": "default"}})).await?;
        // A controller can be faster.
        if response.code != 409 {
            response.success().context("failed to create a ServiceAccount")?;
        }
        Ok(())
    }

    /// Returns the events of the collections at `paths`, each of which has a query.
    pub async fn watch(&self, paths: &[String]) -> Result<LocalBoxStream<'static, Result<Value>>> {
        self.control_plane.watch(paths).await
    }

    /// Retries `attempt` until it succeeds, a component exits, or two minutes pass.
    pub async fn wait_for(&self, what: &str, attempt: impl AsyncFn() -> Result<()>) -> Result<()> {
        self.control_plane.wait_for(what, attempt).await
    }
}

impl Response {
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.code)
    }

    /// Returns the body, unless the request failed.
    pub fn success(self) -> Result<Value> {
        ensure!(self.is_success(), "status {}: {}", self.code, self.body["message"]);
        Ok(self.body)
    }

    /// Returns the parts that are compared: `code`, either `object` or `message`, and any `warnings`.
    pub fn outcome(&self) -> Value {
        let mut outcome = json!({"code": self.code});
        if self.is_success() {
            outcome["object"] = self.body.clone();
        } else {
            outcome["message"] = self.body.get("message").unwrap_or(&self.body).clone();
        }
        if !self.warnings.is_empty() {
            let mut warnings = self.warnings.clone();
            warnings.sort();
            outcome["warnings"] = warnings.into();
        }
        normalize(outcome)
    }
}
