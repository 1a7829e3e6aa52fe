//! Socket addresses in the memory of core modules.
//!
//! An address has 20 bytes: the family (`u16`: 4, 6, or 0 for none), the port (`u16`), and 16 bytes for the IP address
//! in network order. Without a family, it stands for all of the pod's addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use coracle_pod_network::PodNet;

use super::Result;
use super::abi::Errno;
use super::memory::Memory;

const ADDRESS_BYTES: u32 = 20;

/// An address that a guest has passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) ip: Option<IpAddr>,
    pub(super) port: u16,
}

impl Address {
    pub(super) fn read(memory: &Memory<'_>, ptr: u32) -> Result<Self> {
        let bytes = memory.get(ptr, ADDRESS_BYTES)?;
        let ip = match bytes[..2] {
            [0, 0] => None,
            [4, 0] => bytes[4..].first_chunk::<4>().map(|ip| IpAddr::from(*ip)),
            [6, 0] => bytes[4..].first_chunk::<16>().map(|ip| IpAddr::from(*ip).to_canonical()),
            _ => return Err(Errno::Inval.into()),
        };
        Ok(Self { ip, port: u16::from_le_bytes([bytes[2], bytes[3]]) })
    }

    pub(super) fn write(memory: &mut Memory<'_>, ptr: u32, address: Option<SocketAddr>) -> Result<()> {
        let bytes = memory.get_mut(ptr, ADDRESS_BYTES)?;
        bytes.fill(0);
        let Some(address) = address else { return Ok(()) };
        bytes[0] = if address.is_ipv4() { 4 } else { 6 };
        bytes[2..4].copy_from_slice(&address.port().to_le_bytes());
        match address.ip() {
            IpAddr::V4(ip) => bytes[4..8].copy_from_slice(&ip.octets()),
            IpAddr::V6(ip) => bytes[4..].copy_from_slice(&ip.octets()),
        }
        Ok(())
    }

    /// This address as a destination, which needs an IP address and a port.
    pub(super) fn peer(self) -> Result<SocketAddr> {
        let ip = self.ip.filter(|_| self.port > 0).ok_or(Errno::Inval)?;
        Ok(SocketAddr::new(ip, self.port))
    }

    /// The IP address to bind to. By default, that is the wildcard address of the family of `peer`, or of the pod.
    pub(super) fn local_ip(self, net: &PodNet, peer: Option<SocketAddr>) -> IpAddr {
        self.ip.unwrap_or_else(|| match peer.map_or(net.ip(), |peer| peer.ip()) {
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_round_trip() {
        let mut bytes = [0xff; 20];
        let mut memory = Memory(&mut bytes);
        assert!(Address::read(&memory, 0).is_err());
        for text in ["10.0.0.1:8080", "[fd00::1]:53"] {
            let address = text.parse().unwrap();
            Address::write(&mut memory, 0, Some(address)).unwrap();
            assert_eq!(Address::read(&memory, 0).unwrap().peer().unwrap(), address);
        }
        Address::write(&mut memory, 0, None).unwrap();
        assert_eq!(Address::read(&memory, 0).unwrap(), Address { ip: None, port: 0 });
    }
}
