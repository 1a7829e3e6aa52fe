//! The addresses at which other machines reach a server, and how it peers with other servers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::{Message, WithHint as _};
use coracle_server::membership::{JoinTarget, PeerAddress, Peering, Recovery};
use coracle_util::host::host_name;

use super::token_kind::TokenKind;
use crate::cli::MembershipArgs;
use crate::terminal;

const PEER_PORT: u16 = 2380;
/// Documentation addresses (RFC 5737 and RFC 3849), which only the default route leads to.
const OUTSIDE_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1));
const OUTSIDE_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));

impl MembershipArgs {
    /// The server's name.
    pub(super) fn name(&self) -> String {
        self.name.clone().unwrap_or_else(host_name)
    }

    pub(super) fn recovery(&self) -> Recovery {
        if self.cluster_reset { Recovery::ClusterReset } else { Recovery::Rejoin }
    }

    /// The address that a server listening on `bind` advertises.
    pub(super) fn advertise(&self, bind: IpAddr) -> Result<IpAddr> {
        let hint = "set --advertise-address to a reachable IP address of this machine";
        if let Some(address) = self.advertise_address {
            ensure!(
                !address.is_unspecified(),
                anyhow!("cannot advertise {address} to other servers").hint(hint)
            );
            return Ok(address);
        }
        if !bind.is_unspecified() {
            return Ok(bind);
        }

        let detected = match source_address(OUTSIDE_V4) {
            None if bind.is_ipv6() => source_address(OUTSIDE_V6),
            detected => detected,
        };
        Ok(detected.unwrap_or_else(|| {
            let text = "advertising a loopback address, because this machine has no default route";
            terminal::warning(Message::new(text).hint(hint));
            Ipv4Addr::LOCALHOST.into()
        }))
    }

    /// The peering of a server that listens for peers.
    pub(super) fn peering(&self, bind: IpAddr, advertise: IpAddr) -> Result<Peering> {
        let listen = SocketAddr::new(bind, self.peer_port.unwrap_or(PEER_PORT));
        let peers = PeerAddress { listen, advertise };
        let Some(url) = &self.join else { return Ok(Peering::Peers(peers)) };
        let token = self.token.as_deref().context("--join requires --token")?;
        let token = TokenKind::Server.parse(token)?;
        Ok(Peering::Join(peers, JoinTarget::Remote { url: url.clone(), token, has_node: false }))
    }
}

/// The address of a node in the process of a server with these addresses. Behind NAT, the node cannot listen on the
/// advertised one.
pub(super) fn node_ip(bind: IpAddr, advertise: IpAddr) -> Ipv4Addr {
    if advertise.is_loopback() {
        return Ipv4Addr::LOCALHOST;
    }
    let candidates = [advertise, bind].into_iter().chain(source_address(OUTSIDE_V4));
    for candidate in candidates.filter(|address| !address.is_unspecified() && is_local(*address)) {
        if let IpAddr::V4(address) = candidate {
            return address;
        }
    }
    Ipv4Addr::LOCALHOST
}

/// Whether an interface of this machine has the address.
pub(super) fn is_local(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

/// The address from which this machine would reach `destination`. No packet is sent.
fn source_address(destination: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if destination.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((destination, PEER_PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
