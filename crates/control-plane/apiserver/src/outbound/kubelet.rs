//! The kubelet client, over mutual TLS.
//!
//! A kubelet's certificate is verified against its node name, not its address: addresses change, and a node
//! must not impersonate another. A node with an uplink is reached through it. Each request opens a new
//! connection, since log requests are rare and long-lived, and a pod network stream takes over its
//! connection. Holds no state.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use coracle_api::meta;
use coracle_api::status::Status;
use coracle_objects::device;
use coracle_objects::well_known::UPLINK;
use coracle_uplink::{Hub, Port};
use coracle_util::io::BoxIo;
use futures::future::BoxFuture;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Timeout for connecting and receiving the response headers. Reported as 500, like an unreachable kubelet.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for one with an uplink, which may be slow and lose packets.
const UPLINK_RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The size limit for a kubelet's error body.
const ERROR_BYTES_MAX: usize = 16 * 1024;

/// The protocol of a stream into the pods' network.
const STREAM: &str = "coracle-stream";

/// A failed kubelet request or stream.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("this API server is not configured to connect to kubelets")]
    NotConfigured,
    #[error("dial tcp {address}: {source}")]
    Dial { address: String, source: io::Error },
    #[error("node name {node:?} is not a valid TLS server name")]
    NodeName { node: String },
    #[error("tls: {0}")]
    Handshake(#[source] io::Error),
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("request timed out after {}s", .0.as_secs())]
    Timeout(Duration),
    #[error(transparent)]
    Uplink(#[from] coracle_uplink::Error),
    /// The node reports no address, or the kubelet rejected the stream.
    #[error(transparent)]
    Refused(#[from] Status),
}

/// A failure to read JSON from a kubelet.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Kubelet(#[from] Error),
    /// The kubelet is unreachable or fails TLS verification.
    #[error(transparent)]
    Get(#[from] Status),
    /// The response body was cut short or exceeds the size limit.
    #[error("{0}")]
    Body(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("kubelet responded with status {code}")]
    HttpStatus { code: StatusCode },
    #[error("response is not valid JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("request timed out")]
    Timeout,
}

/// The transport to kubelets.
#[derive(Debug, Clone)]
pub struct Kubelets {
    /// The client certificate and trusted CAs.
    pub tls: Arc<rustls::ClientConfig>,
    /// The uplinks that nodes open to this server, negotiated with [`coracle_uplink::ALPN`].
    pub hub: Hub,
}

impl Kubelets {
    /// Opens a verified TLS connection to the kubelet of a Node, without negotiating a protocol.
    ///
    /// # Errors
    /// If the Node reports no address, or its kubelet is unreachable or fails TLS verification.
    pub fn connect<'a>(&'a self, node: &'a Value) -> BoxFuture<'a, io::Result<BoxIo>> {
        Box::pin(async move {
            let endpoint = Endpoint::from_node(node).map_err(|status| io::Error::other(status.message))?;
            let timeout = endpoint.timeout();
            let opened = tokio::time::timeout(timeout, open(self, &endpoint)).await;
            opened.unwrap_or(Err(Error::Timeout(timeout))).map_err(io::Error::other)
        })
    }
}

/// Where a kubelet listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    node: String,
    address: IpAddr,
    /// 0 if the kubelet does not listen on a port.
    port: u16,
    has_uplink: bool,
}

impl Endpoint {
    /// Reads the endpoint from a Node's status. A device is reached only through its uplink, because it could make the
    /// server connect to any address.
    ///
    /// # Errors
    /// 500 if it reports none.
    pub(crate) fn from_node(node: &Value) -> Result<Self, Status> {
        if node["metadata"]["labels"][device::LABEL] == "true" {
            let address = Ipv4Addr::UNSPECIFIED.into();
            return Ok(Self { node: meta::name(node).to_owned(), address, port: 0, has_uplink: true });
        }
        let addresses = node.pointer("/status/addresses").and_then(Value::as_array);
        let address = addresses
            .into_iter()
            .flatten()
            .find(|a| meta::text(a, "type") == "InternalIP")
            .and_then(|a| meta::text(a, "address").parse().ok());
        let port = node
            .pointer("/status/daemonEndpoints/kubeletEndpoint/Port")
            .and_then(Value::as_u64)
            .and_then(|port| u16::try_from(port).ok())
            .unwrap_or(0);
        let has_uplink = node.pointer("/metadata/annotations").is_some_and(|all| all.get(UPLINK).is_some());
        match address {
            Some(address) if has_uplink || port != 0 => {
                Ok(Self { node: meta::name(node).to_owned(), address, port, has_uplink })
            }
            _ => Err(Status::internal(format_args!(
                "node {:?} does not report a kubelet address",
                meta::name(node)
            ))),
        }
    }

    fn timeout(&self) -> Duration {
        if self.has_uplink { UPLINK_RESPONSE_TIMEOUT } else { RESPONSE_TIMEOUT }
    }

    fn authority(&self) -> String {
        match self.port {
            0 => self.node.clone(),
            port => std::net::SocketAddr::new(self.address, port).to_string(),
        }
    }
}

/// Sends a GET and returns the response, whatever its status.
///
/// # Errors
/// 500 if the kubelet is unreachable or fails TLS verification.
pub(crate) async fn get(
    kubelets: &Kubelets,
    endpoint: &Endpoint,
    path: &str,
) -> Result<Response<Incoming>, Status> {
    let failed = |error: Error| {
        Status::internal(format_args!("Get \"https://{}{path}\": {error}", endpoint.authority()))
    };
    round_trip(kubelets, endpoint, Request::get(path)).await.map_err(failed)
}

/// Sends a GET and parses the JSON response.
///
/// # Errors
/// If the request fails, or the body is not JSON or exceeds `bytes_max`.
pub(super) async fn get_json(
    kubelets: &Kubelets,
    endpoint: &Endpoint,
    path: &str,
    bytes_max: usize,
) -> Result<Value, ReadError> {
    let response = get(kubelets, endpoint, path).await?;
    let code = response.status();
    let body = Limited::new(response.into_body(), bytes_max).collect().await.map_err(ReadError::Body)?;
    if !code.is_success() {
        return Err(ReadError::HttpStatus { code });
    }
    Ok(serde_json::from_slice(&body.to_bytes())?)
}

/// Sends a request that may upgrade the connection, and returns the response, whatever its status.
///
/// # Errors
/// 500 if the kubelet is unreachable or fails TLS verification.
pub(crate) async fn send(
    kubelets: &Kubelets,
    endpoint: &Endpoint,
    request: http::request::Builder,
) -> Result<Response<Incoming>, Status> {
    let failed = |error: Error| Status::internal(format_args!("error dialing backend: {error}"));
    round_trip(kubelets, endpoint, request).await.map_err(failed)
}

/// Opens a stream through the kubelet to the pod network address in `path`.
///
/// # Errors
/// If the request fails or the kubelet rejects the upgrade.
pub(crate) async fn connect(
    kubelets: &Kubelets,
    endpoint: &Endpoint,
    path: &str,
) -> Result<TokioIo<Upgraded>, Error> {
    let request = Request::get(path).header(CONNECTION, "Upgrade").header(UPGRADE, STREAM);
    let response = round_trip(kubelets, endpoint, request).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(TokioIo::new(hyper::upgrade::on(response).await?));
    }
    Err(error_status(response, "nodes", &endpoint.node).await.into())
}

/// Opens a verified TLS connection to a kubelet.
///
/// # Errors
/// If dialing or the handshake fails.
pub(super) async fn open(kubelets: &Kubelets, endpoint: &Endpoint) -> Result<BoxIo, Error> {
    let stream = dial(&kubelets.hub, endpoint).await?;
    let name = ServerName::try_from(coracle_pki::nodes::serving_name(&endpoint.node))
        .map_err(|_| Error::NodeName { node: endpoint.node.clone() })?;
    let stream = TlsConnector::from(kubelets.tls.clone()).connect(name, stream).await;
    Ok(Box::new(stream.map_err(Error::Handshake)?))
}

/// Prefers the node's uplink, since its address may be unreachable from the servers.
async fn dial(hub: &Hub, endpoint: &Endpoint) -> Result<BoxIo, Error> {
    if endpoint.has_uplink {
        match hub.open(&endpoint.node, Port::Kubelet).await {
            Err(coracle_uplink::Error::NotConnected { .. }) if endpoint.port != 0 => {}
            opened => return Ok(opened?),
        }
    }
    let failed = |source| Error::Dial { address: endpoint.authority(), source };
    let stream = TcpStream::connect((endpoint.address, endpoint.port)).await.map_err(failed)?;
    stream.set_nodelay(true).map_err(failed)?;
    Ok(Box::new(stream))
}

/// Sends one request on a new connection, within [`RESPONSE_TIMEOUT`] or its uplink equivalent.
async fn round_trip(
    kubelets: &Kubelets,
    endpoint: &Endpoint,
    request: http::request::Builder,
) -> Result<Response<Incoming>, Error> {
    let exchange = async {
        let mut sender = super::http1_client(open(kubelets, endpoint).await?).await?;
        let request = request.header(HOST, endpoint.authority()).body(Body::empty())?;
        Ok::<_, Error>(sender.send_request(request).await?)
    };
    let timeout = endpoint.timeout();
    tokio::time::timeout(timeout, exchange).await.unwrap_or(Err(Error::Timeout(timeout)))
}

/// Converts an error response to a `Status`.
pub(crate) async fn error_status(response: Response<Incoming>, plural: &str, name: &str) -> Status {
    let code = response.status();
    let text = match Limited::new(response.into_body(), ERROR_BYTES_MAX).collect().await {
        Ok(body) => String::from_utf8_lossy(&body.to_bytes()).trim_end().to_owned(),
        Err(error) => error.to_string(),
    };
    match code {
        StatusCode::BAD_REQUEST => Status::bad_request(text),
        StatusCode::NOT_FOUND => {
            let message =
                format!("the server could not find the requested resource ( {plural} {name}): {text}");
            Status::failure(404, "NotFound", message)
        }
        StatusCode::INTERNAL_SERVER_ERROR => Status::internal(text),
        other => Status::internal(format_args!("kubelet responded with status {other}: {text}")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    // Threat model: Device addresses
    #[test]
    fn a_device_is_never_dialed_at_its_reported_address() {
        let node = json!({"metadata": {"name": "n", "labels": {device::LABEL: "true"}}, "status": {
            "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": 22}}}});
        let endpoint = Endpoint::from_node(&node).unwrap();
        assert!(endpoint.has_uplink && endpoint.port == 0, "{endpoint:?}");
    }

    #[test]
    fn reads_kubelet_address_from_node() {
        let node = json!({"metadata": {"name": "n"}, "status": {
            "addresses": [{"type": "Hostname", "address": "n"}, {"type": "InternalIP", "address": "127.0.0.2"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}}}});
        assert_eq!(Endpoint::from_node(&node).unwrap().authority(), "127.0.0.2:10250");
        assert_eq!(Endpoint::from_node(&json!({"metadata": {"name": "n"}})).unwrap_err().code, 500);
    }
}
