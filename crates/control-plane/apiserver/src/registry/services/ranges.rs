//! The ranges from which Services get their cluster IPs (kube-apiserver's `--service-cluster-ip-range`).

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net};

/// One range, or one of each IP family. Services get the first range's family by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServiceRanges {
    primary: IpNet,
    secondary: Option<IpNet>,
}

/// The text is not a valid value of `--service-cluster-ip-range`.
#[derive(Debug, thiserror::Error)]
#[error("expected a CIDR, or an IPv4 and an IPv6 CIDR separated by a comma")]
pub struct InvalidServiceRanges;

impl ServiceRanges {
    /// The range of the default family.
    #[must_use]
    pub fn primary(self) -> IpNet {
        self.primary
    }

    /// All ranges, the primary one first.
    pub(crate) fn iter(self) -> impl Iterator<Item = IpNet> {
        std::iter::once(self.primary).chain(self.secondary)
    }

    /// The address of `default/kubernetes`.
    #[must_use]
    pub fn first_address(self) -> IpAddr {
        address_at(self.primary, 1)
    }

    /// Whether a Service can have this address.
    pub(super) fn is_allocatable(self, address: IpAddr) -> bool {
        let mut containing = self.iter().filter(|range| range.contains(&address));
        containing.any(|range| allocatable_offsets(range).contains(&(bits(address) - bits(range.network()))))
    }
}

impl From<Ipv4Net> for ServiceRanges {
    fn from(range: Ipv4Net) -> Self {
        Self { primary: range.trunc().into(), secondary: None }
    }
}

impl FromStr for ServiceRanges {
    type Err = InvalidServiceRanges;

    fn from_str(text: &str) -> Result<Self, InvalidServiceRanges> {
        let ranges = text.split(',').map(|range| range.trim().parse::<IpNet>().map(|range| range.trunc()));
        match ranges.collect::<Result<Vec<_>, _>>().as_deref() {
            Ok(&[primary]) => Ok(Self { primary, secondary: None }),
            Ok(&[primary, secondary]) if ip_family(primary.addr()) != ip_family(secondary.addr()) => {
                Ok(Self { primary, secondary: Some(secondary) })
            }
            _ => Err(InvalidServiceRanges),
        }
    }
}

impl fmt::Display for ServiceRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.primary)?;
        self.secondary.map_or(Ok(()), |secondary| write!(f, ",{secondary}"))
    }
}

/// The family of an address, as written in `spec.ipFamilies`.
pub(crate) fn ip_family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

/// The offsets that Services can get: all but the network address and, in IPv4, the broadcast address.
pub(super) fn allocatable_offsets(range: IpNet) -> RangeInclusive<u128> {
    let last = bits(range.hostmask());
    1..=last.saturating_sub(range.addr().is_ipv4().into())
}

/// The address `offset` places after the start of a range.
pub(super) fn address_at(range: IpNet, offset: u128) -> IpAddr {
    let address = bits(range.network()).saturating_add(offset);
    match range {
        IpNet::V4(_) => Ipv4Addr::from(u32::try_from(address).unwrap_or(u32::MAX)).into(),
        IpNet::V6(_) => Ipv6Addr::from(address).into(),
    }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_one_range_per_family() {
        let ranges: ServiceRanges = "fd00::9/64,10.96.0.1/12".parse().unwrap();
        assert_eq!(ranges.to_string(), "fd00::/64,10.96.0.0/12");
        for text in ["", "10.0.0.0", "10.0.0.0/24,10.1.0.0/24", "10.0.0.0/24,fd00::/112,fd01::/112"] {
            assert!(text.parse::<ServiceRanges>().is_err(), "{text}");
        }
    }

    #[test]
    fn only_ipv4_reserves_its_last_address() {
        let ranges: ServiceRanges = "10.0.0.0/24,fd00::/64".parse().unwrap();
        let is_allocatable = |address: &str| ranges.is_allocatable(address.parse().unwrap());
        assert!(
            ["10.0.0.1", "10.0.0.254", "fd00::1", "fd00::ffff:ffff:ffff:ffff"]
                .into_iter()
                .all(is_allocatable)
        );
        assert!(!["10.0.0.0", "10.0.0.255", "10.0.1.1", "fd00::", "fd01::1"].into_iter().any(is_allocatable));
    }
}
