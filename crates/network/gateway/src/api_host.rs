//! The host of the cluster's API and console (decision 65). No route serves it, and no gateway has its key.
//!
//! The gateway in a server's process passes TLS connections for that host to the server, and redirects plain HTTP.
//! Other gateways only reject its requests.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use coracle_util::fair::{Origin, OriginGuard};
use http::header::{LOCATION, SERVER};
use http::{HeaderValue, Response, StatusCode, Uri};
use parking_lot::RwLock;
use tokio::net::TcpStream;

use crate::refusal::{self, Refusal};

/// An API server in this process.
#[derive(Debug, Clone)]
pub struct LocalApiServer {
    /// The API host, in lower case.
    pub host: String,
    /// An address at which the server listens.
    pub address: SocketAddr,
}

/// The API hosts that the IngressClasses name.
#[derive(Debug, Default)]
pub(crate) struct ApiHosts(RwLock<BTreeSet<String>>);

impl LocalApiServer {
    /// Connects to the server, which attributes the connection to `client` while the guard exists.
    pub(crate) async fn connect(&self, client: IpAddr) -> io::Result<(TcpStream, OriginGuard)> {
        let (socket, guard) = Origin { namespace: None, ip: client }.bind(self.address)?;
        socket.set_nodelay(true)?;
        Ok((socket.connect(self.address).await?, guard))
    }
}

impl ApiHosts {
    pub(crate) fn set(&self, hosts: BTreeSet<String>) {
        *self.0.write() = hosts;
    }

    pub(crate) fn contains(&self, host: &str) -> bool {
        self.0.read().contains(host)
    }
}

/// Responds to a request for an API host.
pub(crate) fn respond(host: &str, target: &Uri, has_tls: bool) -> Result<Response<Bytes>, Refusal> {
    // A browser reuses an application's connection if its certificate also covers the API host. After this status, it
    // opens a new one (RFC 9110, section 15.5.20).
    if has_tls {
        return Err(Refusal::new(
            StatusCode::MISDIRECTED_REQUEST,
            "only the cluster's servers serve this host",
        ));
    }

    let location = HeaderValue::try_from(format!("https://{host}{target}"));
    let location = location.map_err(|_| Refusal::bad_request("invalid path"))?;
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
    response.headers_mut().insert(LOCATION, location);
    response.headers_mut().insert(SERVER, HeaderValue::from_static(refusal::SERVER));
    Ok(response)
}
