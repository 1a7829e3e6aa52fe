//! Egress policy: which addresses outside the cluster a guest may reach over the host network. The host's
//! loopback and link-local addresses are always denied, because services there trust local clients. Ports
//! that the administrator exposes are reachable at [`HOST_ADDRESS`], and [kubelets](coracle_dialer::LocalKubelet) at
//! their own addresses.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use coracle_dialer::forbidden_reason;
use ipnet::IpNet;

use crate::error::Error;

/// The name by which pods reach ports of their host's loopback.
pub(crate) const HOST_NAME: &str = "host.coracle.internal";
/// The address of that name. It is link-local, so it means each node's own host and never leaves the node.
pub(crate) const HOST_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 1, 2));

/// The policy for addresses in no cluster range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Egress {
    /// Guests stay within the cluster.
    #[default]
    Deny,
    /// Guests may open TCP connections to other hosts.
    Allow,
}

impl Egress {
    /// Checks that a guest may connect to `to`, for which the fabric has no route.
    pub(crate) fn check(self, to: SocketAddr, cluster: &[IpNet]) -> Result<(), Error> {
        let denied = |reason: &'static str| Err(Error::AccessDenied { to, reason: reason.into() });
        if let Some(reason) = forbidden_reason(to.ip()) {
            return denied(reason);
        }
        if cluster.iter().any(|range| range.contains(&to.ip())) {
            return Err(Error::Unreachable { to, reason: "no such address in the cluster".to_owned() });
        }
        match self {
            Self::Allow => Ok(()),
            Self::Deny => denied("cluster egress is disabled"),
        }
    }

    /// Whether names outside of the cluster are looked up.
    pub(crate) fn resolves_names(self) -> bool {
        self == Self::Allow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Host loopback
    #[test]
    fn always_denies_egress_to_the_host() {
        let addresses = [
            "127.0.0.1",
            "127.8.9.1",
            "0.0.0.0",
            "0.1.2.3",
            "169.254.169.254",
            "255.255.255.255",
            "224.0.0.1",
            "::1",
            "::",
            "::ffff:127.0.0.1",
            "::ffff:169.254.1.1",
            "::127.0.0.1",
            "fe80::1",
            "ff02::1",
        ];
        for address in addresses {
            let to = SocketAddr::new(address.parse().unwrap(), 80);
            assert!(matches!(Egress::Allow.check(to, &[]), Err(Error::AccessDenied { .. })), "{address}");
        }
    }

    // Threat model: Host loopback
    #[tokio::test]
    async fn only_pods_reach_kubelets_on_loopback() {
        let (fabric, pod) = crate::fixtures::node_and_pod();
        fabric.sync(&coracle_cri::network::v1::SyncRequest { generation: 1, ..Default::default() }).unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap();
        let kubelet = coracle_dialer::LocalKubelet::register(to);
        pod.connect(to).await.unwrap();
        assert!(fabric.dial_for_client(to.ip(), "127.0.0.1", to.port()).await.is_err());
        drop(kubelet);
        assert!(pod.connect(to).await.is_err());
    }

    #[test]
    fn applies_egress_policy_and_never_forwards_cluster_ranges() {
        let cluster = ["10.0.0.0/16".parse().unwrap()];
        let outside = "93.184.216.34:443".parse().unwrap();
        let inside = "10.0.9.9:443".parse().unwrap();
        assert!(Egress::Allow.check(outside, &cluster).is_ok());
        assert!(matches!(Egress::Deny.check(outside, &cluster), Err(Error::AccessDenied { .. })));
        assert!(matches!(Egress::Allow.check(inside, &cluster), Err(Error::Unreachable { .. })));
    }
}
