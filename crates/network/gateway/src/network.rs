//! Connects to endpoints through the node's network, in-process or over the runtime's socket.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use coracle_cri::Channel;
use coracle_cri::network::v1::DialOpen;
use coracle_cri::network::v1::node_network_client::NodeNetworkClient;
use coracle_pod_network::{DENIED_BY_POLICY, Error, Fabric, IngressVerdict, Peer};

use crate::io::BoxIo;

/// How a gateway reaches endpoints.
#[derive(Debug, Clone)]
pub struct Network(Transport);

/// Why a connection to an endpoint was not opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("a NetworkPolicy denies the client")]
    DeniedByPolicy,
    #[error(transparent)]
    Failed(#[from] io::Error),
}

#[derive(Debug, Clone)]
enum Transport {
    InProcess(Fabric),
    Socket(Channel),
}

impl Network {
    /// Calls a fabric in this process directly.
    pub fn in_process(fabric: Fabric) -> Self {
        Self(Transport::InProcess(fabric))
    }

    /// Uses the node network API at a unix socket. Must be called inside a tokio runtime.
    pub fn at_socket(socket: &Path) -> Self {
        Self(Transport::Socket(Channel::Socket(coracle_cri::connect_lazy(socket))))
    }

    /// Returns a dialer through which the node at `node_ip` reaches a collector in the cluster.
    pub fn telemetry_dialer(&self, node_ip: IpAddr) -> coracle_telemetry::Dialer {
        let network = self.clone();
        Arc::new(move |host, port| {
            let network = network.clone();
            Box::pin(
                async move { network.connect(&host, port, node_ip, false).await.map_err(io::Error::other) },
            )
        })
    }

    /// See [`Fabric::check_gateway_port`]. A network in another process holds no ports.
    pub(crate) fn check_port(&self, address: SocketAddr) -> io::Result<()> {
        match &self.0 {
            Transport::InProcess(fabric) => fabric.check_gateway_port(address),
            Transport::Socket(_) => Ok(()),
        }
    }

    /// See [`Fabric::use_service`]. With a network in another process, the node has all endpoints.
    pub(crate) async fn use_service(&self, namespace: &str, name: &str, has_endpoints: impl Fn() -> bool) {
        if let Transport::InProcess(fabric) = &self.0 {
            fabric.use_service(namespace, name, has_endpoints).await;
        }
    }

    /// See [`Fabric::set_gateway_ports`].
    pub(crate) fn set_ports(&self, addresses: &[SocketAddr]) {
        if let Transport::InProcess(fabric) = &self.0 {
            fabric.set_gateway_ports(addresses);
        }
    }

    /// See [`Fabric::ingress_verdict`]. A network in another process gives its verdict only for a connection.
    pub(crate) fn ingress_verdict(&self, client: IpAddr, host: &str, port: u16) -> IngressVerdict {
        match (&self.0, host.parse()) {
            (Transport::InProcess(fabric), Ok(address)) => {
                fabric.ingress_verdict(client, SocketAddr::new(address, port))
            }
            _ => IngressVerdict::Unknown,
        }
    }

    /// Connects to an address or name on behalf of `client`, whose address NetworkPolicies see.
    /// `is_http` is false if the client's bytes are passed through.
    pub(crate) async fn connect(
        &self,
        host: &str,
        port: u16,
        client: IpAddr,
        is_http: bool,
    ) -> Result<BoxIo, ConnectError> {
        match &self.0 {
            Transport::InProcess(fabric) => {
                let peer = if is_http { Peer::Gateway } else { Peer::Other };
                match fabric.dial_as(peer, client, host, port).await {
                    Ok(stream) => Ok(Box::new(stream)),
                    Err(Error::DeniedByPolicy(_)) => Err(ConnectError::DeniedByPolicy),
                    Err(error) => Err(io::Error::other(error).into()),
                }
            }
            Transport::Socket(channel) => {
                let address = host.to_owned();
                let client = client.to_string();
                let open = DialOpen {
                    address,
                    port: port.into(),
                    client,
                    is_http_proxy: is_http,
                    ..DialOpen::default()
                };
                match coracle_cri::dial(NodeNetworkClient::new(channel.clone()), open).await {
                    Ok(Some(stream)) => Ok(Box::new(stream)),
                    // Other runtimes' pod addresses are routable from the host.
                    Ok(None) => Ok(Box::new(coracle_pod_network::connect_untrusted(host, port).await?)),
                    Err(status) if status.code() == DENIED_BY_POLICY => Err(ConnectError::DeniedByPolicy),
                    Err(status) => Err(io::Error::other(status.message().to_owned()).into()),
                }
            }
        }
    }
}
