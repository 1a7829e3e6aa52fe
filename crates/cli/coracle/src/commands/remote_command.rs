//! Opens exec sessions, which use Kubernetes' remote command protocol: each message starts with its channel.

use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use coracle_client::api_message;
use http::header::USER_AGENT;
use k8s_openapi::api::core::v1::Pod;
use kube::Resource as _;
use kube::api::AttachParams;
use kube::client::Connection;

pub(super) const STDIN: u8 = 0;
pub(super) const STDOUT: u8 = 1;
pub(super) const STDERR: u8 = 2;
pub(super) const STATUS: u8 = 3;
/// Closes the channel that the message names.
pub(super) const CLOSE: u8 = 255;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(120);

/// The API server's error response to an exec request.
#[derive(Debug)]
pub(super) struct Rejection {
    /// The HTTP status code.
    pub(super) code: u16,
    pub(super) message: String,
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Rejection {}

/// Unlike Coracle's client, this one uses HTTP/1.1, whose connections can be upgraded.
pub(super) fn client(mut config: kube::Config, component: &str) -> Result<kube::Client> {
    config.headers.push((USER_AGENT, coracle_client::user_agent(component).parse()?));
    // A command can be silent, or ignore its input, for any time.
    config.read_timeout = None;
    config.write_timeout = None;
    Ok(kube::Client::try_from(config)?)
}

/// Starts a command in a pod.
pub(super) async fn connect(
    client: &kube::Client,
    namespace: &str,
    pod: &str,
    command: &[String],
    streams: &AttachParams,
) -> Result<Connection> {
    let pods = kube::core::Request::new(Pod::url_path(&(), Some(namespace)));
    let mut request = pods.exec(pod, command, streams)?;
    // A GET would also require the `get` permission, which kubectl does not.
    *request.method_mut() = http::Method::POST;
    open(client, request).await
}

/// Upgrades a request to a session.
pub(super) async fn open(client: &kube::Client, request: http::Request<Vec<u8>>) -> Result<Connection> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, client.connect(request)).await;
    match connected.context("timed out waiting for the API server")? {
        Ok(connection) => Ok(connection),
        Err(kube::Error::Api(status)) => Err(Rejection { code: status.code, message: status.message }.into()),
        Err(error) => Err(anyhow!(api_message(&error))),
    }
}
