//! Additional ports on 127.0.0.1, where `*.localhost` names resolve, for a gateway that listens on another address.
//!
//! They differ from the gateway's own ports, which another node on this machine may need on 127.0.0.1.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use coracle_objects::gateway::INGRESS_PORTS;

/// The first preferred port. It is above the ephemeral ports of Linux.
const FIRST_PORT: u16 = 61_000;
/// The number of pairs of preferred ports. Gateways that prefer the same pair get free ports instead.
const PAIRS: u32 = 1999;

/// The addresses to try, in order, for the port `number` of a gateway at `address`; `None` if it needs none.
///
/// The first depends only on the arguments, so that URLs survive a restart. It is the same on all machines for nodes
/// that are not on loopback, so that one URL works on each of them.
pub(super) fn candidates(address: IpAddr, number: u16) -> Option<[SocketAddr; 2]> {
    let index = INGRESS_PORTS.iter().position(|port| *port == number)?;
    let pair = match address {
        _ if address == Ipv4Addr::LOCALHOST || address.is_unspecified() => return None,
        IpAddr::V4(address) if address.is_loopback() => address.to_bits() % PAIRS,
        _ => 0,
    };
    Some([FIRST_PORT + 2 * pair as u16 + index as u16, 0].map(|port| (Ipv4Addr::LOCALHOST, port).into()))
}
