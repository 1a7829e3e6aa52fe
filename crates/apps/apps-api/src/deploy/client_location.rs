//! Decides whether a client can reach a gateway at `localhost`, which determines an application's default host.

use std::net::{IpAddr, UdpSocket};

use coracle_api::status::Status;
use coracle_objects::gateway::nodes::GatewayNode;
use k8s_openapi::api::core::v1::Node;

use crate::caller::Caller;

/// Whether the request came from a machine without a gateway.
pub(super) async fn is_remote(caller: &Caller<'_>) -> Result<bool, Status> {
    let Some(client) = caller.server.client_address() else { return Ok(false) };
    let gateways = caller.privileged().find(|node: &Node| Some(GatewayNode::of(node)?.address)).await?;
    Ok(!gateways.is_empty() && !gateways.iter().any(|gateway| is_same_machine(*gateway, client)))
}

/// A gateway on loopback counts as local for every client, as in a container with published ports.
fn is_same_machine(gateway: IpAddr, client: IpAddr) -> bool {
    let is_own = |address: IpAddr| UdpSocket::bind((address, 0)).is_ok();
    gateway.is_loopback() || gateway == client || (is_own(client) && is_own(gateway))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_clients_on_the_gateways_machine() {
        for (gateway, client, expected) in [
            ("127.1.2.1", "203.0.113.9", true),
            ("203.0.113.1", "203.0.113.1", true),
            ("203.0.113.1", "203.0.113.9", false),
            ("203.0.113.1", "127.0.0.1", false),
        ] {
            let actual = is_same_machine(gateway.parse().unwrap(), client.parse().unwrap());
            assert_eq!(actual, expected, "{gateway} {client}");
        }
    }
}
