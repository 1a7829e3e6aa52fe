//! Which nodes run a gateway, and at which ports. Each gateway publishes this in an annotation on its Node,
//! and the statuses of Ingresses and Gateways are derived from these.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;

use crate::device::trusted_addresses;

/// On a Node that runs a gateway: its [`OpenPorts`], such as `80=8080,443=8443,9000=,localhost:80=61000`.
pub const PORTS: &str = "gateway.coracle.dev/ports";
const LOCALHOST_PREFIX: &str = "localhost:";

/// Maps each requested port to the host ports that serve it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OpenPorts {
    /// The port at the gateway's address; `None` if none could be opened.
    pub node: BTreeMap<u16, Option<u16>>,
    /// The additional port on 127.0.0.1, if the gateway listens on another address.
    pub localhost: BTreeMap<u16, u16>,
}

/// A Ready node that runs a gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayNode {
    /// Its external address, or else its internal one.
    pub address: IpAddr,
    /// Its gateway's open ports.
    pub ports: OpenPorts,
}

impl GatewayNode {
    /// `None` for a node that has no gateway or no [trusted address](trusted_addresses), or is not Ready.
    pub fn of(node: &Node) -> Option<Self> {
        let ports = OpenPorts::parse(node.metadata.annotations.as_ref()?.get(PORTS)?);
        let status = node.status.as_ref()?;
        status
            .conditions
            .iter()
            .flatten()
            .find(|condition| condition.type_ == "Ready" && condition.status == "True")?;
        let address = ["ExternalIP", "InternalIP"]
            .into_iter()
            .find_map(|address_type| trusted_addresses(node, address_type).first().copied())?;
        Some(Self { address, ports })
    }
}

impl OpenPorts {
    /// Parses the annotation, skipping invalid entries.
    pub fn parse(text: &str) -> Self {
        let entry = |entry: &str| {
            let (requested, open) = entry.split_once('=')?;
            Some((requested.parse().ok()?, open.parse().ok()))
        };
        let local = |text: &str| {
            let (requested, open) = text.strip_prefix(LOCALHOST_PREFIX)?.split_once('=')?;
            Some((requested.parse().ok()?, open.parse().ok()?))
        };
        Self {
            node: text.split(',').filter_map(entry).collect(),
            localhost: text.split(',').filter_map(local).collect(),
        }
    }
}

impl fmt::Display for OpenPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (requested, open)) in self.node.iter().enumerate() {
            write!(f, "{}{requested}=", if index == 0 { "" } else { "," })?;
            if let Some(open) = open {
                write!(f, "{open}")?;
            }
        }
        self.localhost
            .iter()
            .try_for_each(|(requested, open)| write!(f, ",{LOCALHOST_PREFIX}{requested}={open}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_round_trip() {
        for text in ["", "80=8080", "80=80,443=8443,9000=", "80=80,localhost:80=61000"] {
            assert_eq!(OpenPorts::parse(text).to_string(), text);
        }
        assert_eq!(OpenPorts::parse("x=1,80,70000=1,443=443").to_string(), "443=443");
    }
}
