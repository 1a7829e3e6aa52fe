//! Dials connections: directly to a host, or through a kubelet into the pod network.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use coracle_dialer::Dialed;
use coracle_pki::Credential;
use coracle_pki::tls::{self, Identity};
use coracle_util::io::Io;
use futures::future::BoxFuture;
use http::Uri;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tower::Service;

use super::{ConnectError, Server, ServerAuth, ServerLocation, ServiceResolver, Verification, kubelet};

/// Who chose the destination of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ChosenBy {
    /// A cluster administrator, as for webhooks and APIServices. Any address is allowed.
    Administrator,
    /// A tenant, who must not reach the server's loopback or link-local addresses.
    Tenant,
}

/// Opens a connection to a host or Service.
///
/// # Errors
/// The dial error, worded as in Go.
pub(super) async fn open(
    resolver: &ServiceResolver,
    location: &ServerLocation,
    chosen_by: ChosenBy,
) -> Result<Box<dyn Io>, ConnectError> {
    match location {
        ServerLocation::Host(host, port) => {
            let host = host.trim_start_matches('[').trim_end_matches(']');
            Ok(Box::new(dial(host, *port, chosen_by).await?))
        }
        ServerLocation::Service(namespace, name, port) => {
            if let Some(host) = resolver.external_name(namespace, name).await? {
                let number = port.parse().map_err(|_| ConnectError::Port { port: port.clone() })?;
                return Ok(Box::new(dial(&host, number, chosen_by).await?));
            }
            let endpoint = resolver.endpoint(namespace, name, port).await?;
            match endpoint.node {
                Some(node) => pod_connection(resolver, &node, endpoint.address, endpoint.port).await,
                None => Ok(Box::new(dial(&endpoint.address.to_string(), endpoint.port, chosen_by).await?)),
            }
        }
    }
}

/// Opens a TCP connection over the host network.
async fn dial(host: &str, port: u16, chosen_by: ChosenBy) -> Result<TcpStream, ConnectError> {
    let stream = match chosen_by {
        ChosenBy::Administrator => TcpStream::connect((host, port)).await,
        ChosenBy::Tenant => coracle_dialer::connect_untrusted(host, port).await,
    };
    let stream = stream.map_err(|source| {
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        ConnectError::Dial { address, source }
    })?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Opens a connection to an address of the pods' network through the kubelet of a node.
///
/// # Errors
/// If the kubelet is unreachable or rejects the stream.
pub(super) async fn pod_connection(
    resolver: &ServiceResolver,
    node: &serde_json::Value,
    address: IpAddr,
    port: u16,
) -> Result<Box<dyn Io>, ConnectError> {
    let (kubelets, kubelet) = resolver.kubelet(node)?;
    let stream = kubelet::connect(kubelets, &kubelet, &format!("/connect/{address}/{port}")).await?;
    Ok(Box::new(stream))
}

/// Speaks HTTP/1.1 on a dedicated connection, until the response body ends or is dropped.
///
/// # Errors
/// If the handshake fails.
pub(crate) async fn http1_client(stream: Box<dyn Io>) -> hyper::Result<http1::SendRequest<Body>> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "outbound connection closed");
        }
    });
    Ok(sender)
}

/// Opens TLS connections for one server's HTTP client.
#[derive(Clone)]
pub(super) struct Connector {
    resolver: ServiceResolver,
    location: ServerLocation,
    name: ServerName<'static>,
    tls: Arc<rustls::ClientConfig>,
}

impl Connector {
    pub(super) fn new(resolver: ServiceResolver, server: &Server) -> Result<Self, ConnectError> {
        let pem = String::from_utf8_lossy(&server.ca_pem);
        let identity = match server.auth.clone() {
            ServerAuth::None | ServerAuth::Token(_) | ServerAuth::TokenFile(_) => None,
            ServerAuth::Certificate(cert_pem, key_pem) => {
                Some(Identity::new(&Credential { cert_pem, key_pem })?)
            }
            ServerAuth::FrontProxy => resolver.front_proxy.clone(),
        };
        let tls = match server.verification {
            Verification::Skip => tls::insecure_client(identity.as_ref()),
            _ if pem.is_empty() => tls::public_client(identity.as_ref()),
            Verification::Standard => tls::third_party_client(identity.as_ref(), &pem),
            Verification::LikeGo => tls::webhook_client(identity.as_ref(), &pem),
        };
        let tls = Arc::new(tls?);
        let name = server.location.name();
        let name = ServerName::try_from(name.clone()).map_err(|_| ConnectError::ServerName { name })?;
        Ok(Self { resolver, location: server.location.clone(), name, tls })
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Dialed>;
    type Error = io::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let stream = open(&this.resolver, &this.location, ChosenBy::Administrator).await;
            // Flatten to a string: only the innermost cause is reported, and this error is more informative
            // than its source.
            let stream = stream.map_err(|error| io::Error::other(error.to_string()))?;
            let stream = TlsConnector::from(this.tls).connect(this.name, stream).await;
            let stream =
                stream.map_err(|error| tls::describe_rejection(&error).map_or(error, io::Error::other))?;
            Ok(TokioIo::new(Dialed(Box::new(stream))))
        })
    }
}
