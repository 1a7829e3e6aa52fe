//! Chooses an application's default host, and derives the URLs at which clients reach its hosts.
//!
//! `*.localhost` needs no DNS, but works only on a gateway's machine. Other clients get a name under the
//! administrator's domain, or else one that contains a gateway's address.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::OnceLock;

use coracle_api::status::Status;
use coracle_objects::gateway::CLASS;
use coracle_objects::gateway::nodes::GatewayNode;
use coracle_objects::object;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

use crate::caller::Client;
use crate::hosts;
use crate::id::AppId;
use crate::options::{Issuer, Options};
use crate::reason::HOST_CONFLICT;

/// On the IngressClass: the domain of default hosts.
const DOMAIN: &str = "apps.coracle.dev/domain";
const LOCALHOST: &str = "localhost";
/// A public DNS service that resolves `NAME.192-0-2-1.sslip.io` to 192.0.2.1.
const ADDRESS_DOMAIN: &str = "sslip.io";

/// Chooses the hosts of an application that specifies none. The first is for `client`, the address that the request
/// came from. One of them is always under `localhost`.
///
/// The result depends on the client, so later releases should retain it.
pub(crate) async fn default_hosts(
    caller: &Client,
    id: &AppId,
    options: &Options,
    client: Option<IpAddr>,
) -> Result<Vec<String>, Status> {
    let reader = caller.privileged();
    let classes = reader.list::<IngressClass>(None, "").await?;
    let class = classes.iter().find(|class| object::name(&class.metadata) == CLASS);
    let domain = match (class.and_then(|class| object::annotation(&class.metadata, DOMAIN)), client) {
        (Some(domain), _) => domain.to_owned(),
        // The cluster's CA does not sign public names.
        (None, Some(client)) if options.issuer != Some(Issuer::Cluster) => {
            domain_for(&reader, client).await?
        }
        (None, _) => LOCALHOST.to_owned(),
    };
    let mut hosts = vec![available_host(caller, id, &domain).await?];
    if domain != LOCALHOST {
        hosts.push(available_host(caller, id, LOCALHOST).await?);
    }
    Ok(hosts)
}

/// Returns `NAME.DOMAIN`, or `NAME.NAMESPACE.DOMAIN` if that is taken.
async fn available_host(caller: &Client, id: &AppId, domain: &str) -> Result<String, Status> {
    let host = format!("{}.{domain}", id.name);
    match hosts::check_available(caller, id, std::slice::from_ref(&host)).await {
        Err(status) if status.reason == HOST_CONFLICT => Ok(format!("{}.{}.{domain}", id.name, id.namespace)),
        result => result.map(|()| host),
    }
}

/// Returns the HTTP address and the HTTPS port of the first gateway that has opened both ports.
pub(crate) fn gateway(ingress: &Ingress) -> Option<(SocketAddr, u16)> {
    first_gateway(ingress)
        .map(|Gateway { address, ports: [http, https], .. }| ((address, http).into(), https))
}

/// Returns the HTTPS and the HTTP URL of each host, once there is a [`gateway`]. A wildcard becomes `www`.
pub(crate) fn urls(hosts: &[String], ingress: &Ingress) -> Vec<String> {
    let Some(gateway) = first_gateway(ingress) else { return Vec::new() };
    let of_host = |host: &String| {
        let is_local = host.rsplit('.').next() == Some(LOCALHOST);
        let [http, https] = if is_local { gateway.localhost_ports } else { gateway.ports };
        let host = host.replace('*', "www");
        [("https", https, 443), ("http", http, 80)].map(|(scheme, port, default)| match port == default {
            true => format!("{scheme}://{host}/"),
            false => format!("{scheme}://{host}:{port}/"),
        })
    };
    hosts.iter().flat_map(of_host).collect()
}

/// An entry of an Ingress's status. Each pair of ports is for HTTP and HTTPS.
struct Gateway {
    address: IpAddr,
    ports: [u16; 2],
    localhost_ports: [u16; 2],
}

fn first_gateway(ingress: &Ingress) -> Option<Gateway> {
    ingress.status.as_ref()?.load_balancer.as_ref()?.ingress.as_ref()?.iter().find_map(|node| {
        let port = |index: usize| {
            let open = node.ports.as_ref()?.get(index).filter(|port| port.error.is_none())?;
            u16::try_from(open.port).ok()
        };
        let pair = |first: usize| Some([port(first)?, port(first + 1)?]);
        let ports = pair(0)?;
        Some(Gateway {
            address: node.ip.as_ref()?.parse().ok()?,
            ports,
            localhost_ports: pair(2).unwrap_or(ports),
        })
    })
}

/// Returns a domain whose names lead `client` to a gateway.
async fn domain_for(reader: &Client, client: IpAddr) -> Result<String, Status> {
    // Only the nodes on the client's machine are retained, since a cluster may have thousands of others.
    let first = OnceLock::new();
    let is_local = |node: &Node| {
        GatewayNode::of(node).is_some_and(|node| {
            first.get_or_init(|| node.address);
            is_same_machine(node.address, client)
        })
    };
    let local = reader.find(is_local).await?;
    Ok(match first.get().filter(|_| local.is_empty()) {
        Some(address) => format!("{}.{ADDRESS_DOMAIN}", address.to_string().replace(['.', ':'], "-")),
        None => LOCALHOST.to_owned(),
    })
}

/// A gateway on loopback counts as local for every client, as in a container with published ports.
fn is_same_machine(gateway: IpAddr, client: IpAddr) -> bool {
    let is_own = |address: IpAddr| UdpSocket::bind((address, 0)).is_ok();
    gateway.is_loopback() || gateway == client || (is_own(client) && is_own(gateway))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn urls_use_the_ports_at_the_address_that_the_host_resolves_to() {
        for (host, ports, expected) in [
            ("a.localhost", &[80, 8443][..], "https://a.localhost:8443/ http://a.localhost/"),
            ("a.localhost", &[80, 443, 1, 2], "https://a.localhost:2/ http://a.localhost:1/"),
            ("*.a.test", &[80, 443, 1, 2], "https://www.a.test/ http://www.a.test/"),
            ("a.test", &[80], ""),
        ] {
            let ports: Vec<_> = ports.iter().map(|port| json!({"port": port, "protocol": "TCP"})).collect();
            let status = json!({"loadBalancer": {"ingress": [{"ip": "127.1.2.1", "ports": ports}]}});
            let ingress = Ingress { status: serde_json::from_value(status).unwrap(), ..Ingress::default() };
            assert_eq!(urls(&[host.to_owned()], &ingress).join(" "), expected);
        }
    }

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
