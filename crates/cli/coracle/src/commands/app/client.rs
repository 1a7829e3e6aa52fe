//! The client of the applications API, for `coracle app` and `coracle deploy`.

use anyhow::{Context as _, Result};
use coracle_apps_api::{AppId, Application};
use coracle_dialer::http_client::{Body, Incoming, full, read_body};
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::commands::connection::{Connection, status_of};

/// Maximum size of a response that is held in memory. A larger one fails the command.
pub(super) const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// The largest page that the server returns.
const PAGE_ITEMS: usize = 500;

/// A list, or one page of it.
#[derive(Serialize, Deserialize)]
pub(super) struct List<T> {
    pub(super) items: Vec<T>,
    /// The token of the next page.
    #[serde(rename = "continue", skip_serializing)]
    pub(super) next: Option<String>,
}

/// Sends requests about one application. Each `suffix` follows its path, e.g. `/releases` or `?wait=true`.
pub(in crate::commands) struct AppClient {
    pub(in crate::commands) connection: Connection,
    pub(in crate::commands) id: AppId,
}

impl AppClient {
    /// Reads the application.
    pub(in crate::commands) async fn app(&self) -> Result<Application> {
        self.call(Method::GET, "").await
    }

    /// Reads the application; `None` if it does not exist.
    pub(in crate::commands) async fn find(&self) -> Result<Option<Application>> {
        match self.app().await {
            Ok(app) => Ok(Some(app)),
            Err(error) if status_of(&error).is_some_and(|status| status.code == 404) => Ok(None),
            Err(error) => Err(error.context(format!("failed to read application {}", self.id.name()))),
        }
    }

    /// Sends a request without a body, and decodes the JSON response.
    pub(super) async fn call<T: DeserializeOwned>(&self, method: Method, suffix: &str) -> Result<T> {
        decode(self.send(method, suffix, full("")).await?).await
    }

    /// Reads all pages of a list.
    pub(super) async fn list<T: DeserializeOwned>(&self, suffix: &str) -> Result<List<T>> {
        Ok(List {
            items: list_all(&self.connection, &format!("{}{suffix}", self.id.path())).await?,
            next: None,
        })
    }

    /// Sends JSON, and decodes the JSON response.
    pub(super) async fn call_with<T: DeserializeOwned>(
        &self,
        method: Method,
        suffix: &str,
        body: &Value,
    ) -> Result<T> {
        let request = self.request(method, suffix).header(CONTENT_TYPE, "application/json");
        decode(self.connection.send(request.body(full(body.to_string()))?).await?.into_body()).await
    }

    /// Sends a request. Both bodies can be streams.
    pub(in crate::commands) async fn send(
        &self,
        method: Method,
        suffix: &str,
        body: Body,
    ) -> Result<Incoming> {
        Ok(self.connection.send(self.request(method, suffix).body(body)?).await?.into_body())
    }

    /// Starts a request that needs headers.
    pub(in crate::commands) fn request(&self, method: Method, suffix: &str) -> http::request::Builder {
        Request::builder().method(method).uri(format!("{}{suffix}", self.id.path()))
    }

    /// Formats a `coracle app` command for this application, for hints.
    pub(in crate::commands) fn command(&self, subcommand: &str) -> String {
        format!("`coracle app {subcommand} -a {} -n {}`", self.id.name(), self.id.namespace())
    }
}

/// Reads all applications in a namespace.
pub(in crate::commands) async fn list_apps(
    connection: &Connection,
    namespace: &str,
) -> Result<Vec<Application>> {
    list_all(connection, &format!("/coracle/v1/namespaces/{}/apps", escape(namespace))).await
}

/// Reads all pages of the list at a path.
pub(in crate::commands) async fn list_all<T: DeserializeOwned>(
    connection: &Connection,
    path: &str,
) -> Result<Vec<T>> {
    let mut items = Vec::new();
    let mut token = String::new();
    loop {
        let request =
            Request::get(format!("{path}?limit={PAGE_ITEMS}&continue={}", escape(&token))).body(full(""))?;
        let page: List<T> = decode(connection.send(request).await?.into_body()).await?;
        items.extend(page.items);
        match page.next {
            Some(next) => token = next,
            None => return Ok(items),
        }
    }
}

/// Reads a JSON response.
pub(in crate::commands) async fn decode<T: DeserializeOwned>(body: Incoming) -> Result<T> {
    let bytes = read_body(body, RESPONSE_BYTES_MAX).await.context("failed to read the response")?;
    serde_json::from_slice(&bytes).context("invalid response from the applications API")
}

/// Percent-encodes a path segment or a query value.
pub(in crate::commands) fn escape(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    utf8_percent_encode(text, ESCAPED).to_string()
}
