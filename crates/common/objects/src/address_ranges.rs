//! A cluster's pod and Service ranges, which are fixed when it is created.

use std::fmt;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::cluster_defaults::{CLUSTER_CIDR, SERVER_CIDR, SERVICE_CIDR};

/// The servers' range, and the addresses for "this network", loopback, link-local use, and multicast and above.
const RESERVED: [Ipv4Net; 5] = [
    SERVER_CIDR,
    Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 8),
    Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8),
    Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(224, 0, 0, 0), 3),
];

/// The values of `--cluster-cidr` and `--service-cidr`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressRanges {
    /// The range for pod IPs.
    #[serde(with = "cidr")]
    pub pods: Ipv4Net,
    /// The range for cluster IPs.
    #[serde(with = "cidr")]
    pub services: Ipv4Net,
}

/// A cluster cannot use a range.
#[derive(Debug, thiserror::Error)]
#[error("invalid {name} CIDR {range}: {problem}")]
pub struct InvalidRange {
    name: &'static str,
    range: Ipv4Net,
    problem: String,
}

impl AddressRanges {
    /// Replaces the ranges that are given, and validates the result.
    ///
    /// # Errors
    /// If a range is too small or too large, or overlaps the other or a reserved one.
    pub fn with(self, pods: Option<Ipv4Net>, services: Option<Ipv4Net>) -> Result<Self, InvalidRange> {
        let pods = pods.unwrap_or(self.pods).trunc();
        let services = services.unwrap_or(self.services).trunc();
        for (name, range, longest) in [("cluster", pods, 24), ("Service", services, 28)] {
            let problem = if !(8..=longest).contains(&range.prefix_len()) {
                format!("expected a prefix length from 8 to {longest}")
            } else if let Some(reserved) = RESERVED.into_iter().find(|other| overlap(range, *other)) {
                format!("overlaps the reserved range {reserved}")
            } else if overlap(pods, services) {
                format!("overlaps the Service CIDR {services}")
            } else {
                continue;
            };
            return Err(InvalidRange { name, range, problem });
        }
        Ok(Self { pods, services })
    }

    /// All ranges of the cluster network. Pods cannot reach hosts at these addresses.
    #[must_use]
    pub fn all(self) -> [Ipv4Net; 3] {
        [self.pods, self.services, SERVER_CIDR]
    }

    /// The prefix length of a large node's pod CIDR: a 128th of the range, but at least a /24, and at most the /19
    /// that 5,000 pods need.
    #[must_use]
    pub fn node_mask(self) -> u8 {
        (self.pods.prefix_len() + 7).clamp(19, 24)
    }

    /// The pod addresses of a large node: all but the network, broadcast and node addresses.
    #[must_use]
    pub fn pods_per_node(self) -> u32 {
        (1 << (32 - self.node_mask())) - 3
    }
}

impl Default for AddressRanges {
    fn default() -> Self {
        Self { pods: CLUSTER_CIDR, services: SERVICE_CIDR }
    }
}

impl fmt::Display for AddressRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--cluster-cidr {} --service-cidr {}", self.pods, self.services)
    }
}

/// Whether two ranges share an address.
#[must_use]
pub fn overlap(one: Ipv4Net, other: Ipv4Net) -> bool {
    one.contains(&other) || other.contains(&one)
}

mod cidr {
    use ipnet::Ipv4Net;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(range: &Ipv4Net, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(range)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Ipv4Net, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_range_fits_a_large_fleet() {
        assert!(AddressRanges::default().pods.subnets(24).unwrap().count() > 5_000);
    }

    #[test]
    fn validates_ranges_and_sizes_nodes() {
        for (pods, services, pods_per_node) in [
            ("", "", Some(8189)),
            ("10.128.0.0/9", "10.96.0.0/12", Some(8189)),
            ("10.244.0.0/16", "", Some(509)),
            ("172.20.0.0/24", "172.20.1.0/28", Some(253)),
            ("172.20.0.0/25", "", None),
            ("", "172.20.0.0/29", None),
            ("", "10.200.0.0/16", None),
            ("10.112.0.0/12", "", None),
            ("", "127.1.0.0/16", None),
        ] {
            let ranges = AddressRanges::default().with(pods.parse().ok(), services.parse().ok());
            assert_eq!(ranges.ok().map(AddressRanges::pods_per_node), pods_per_node, "{pods} {services}");
        }
    }
}
