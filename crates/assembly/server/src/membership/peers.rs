//! A server's peer listener and mutual TLS between servers.
//!
//! Servers use a separate peer CA, so certificates of users, nodes and components are rejected here.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use coracle_bootstrap::renewal::CertRenewer;
use coracle_hint::WithHint as _;
use coracle_pki::{CertRequest, Pki, Usage, tls};
use coracle_store::{PeerConfig, TlsPeerNet};

/// The range for automatically chosen peer ports, which persist across restarts. It lies below node ports
/// (from 30000) and the OS's ephemeral ports (from 32768).
const STABLE_PORTS: Range<u16> = 20_000..30_000;
/// Number of ports to try before letting the OS choose.
const PORT_TRIES: usize = 100;

/// A bound peer port.
#[derive(Debug)]
pub(crate) struct PeerListener {
    listener: TcpListener,
    advertise: IpAddr,
}

impl PeerListener {
    /// Binds `listen`; port 0 picks one from `STABLE_PORTS`. Peers connect to `advertise`.
    ///
    /// # Errors
    /// When the port is taken.
    pub(crate) fn bind(listen: SocketAddr, advertise: IpAddr) -> Result<Self> {
        let chosen = if listen.port() == 0 { bind_stable_port(listen.ip()) } else { None };
        let listener = chosen
            .map_or_else(|| TcpListener::bind(listen), Ok)
            .with_context(|| format!("failed to listen for peers on {listen}"))
            .hint("choose another port with --peer-port")?;
        listener.set_nonblocking(true).context("failed to listen for peers")?;
        Ok(Self { listener, advertise })
    }

    /// `host:port` where other servers dial this one.
    ///
    /// # Errors
    /// If the local address cannot be read.
    pub(crate) fn address(&self) -> Result<String> {
        let port = self.listener.local_addr().context("failed to get the peer listener address")?.port();
        Ok(SocketAddr::new(self.advertise, port).to_string())
    }

    /// Builds the store's peer transport.
    ///
    /// # Errors
    /// If the peer certificate cannot be issued.
    pub(crate) fn into_config(
        self,
        pki: &Arc<Pki>,
        member_id: u64,
        renewals: &mut CertRenewer,
    ) -> Result<PeerConfig> {
        let address = self.address()?;
        let request = CertRequest {
            cn: format!("system:coracle:server:{member_id:x}"),
            org: None,
            sans: vec![self.advertise.to_string()],
            usage: Usage::Both,
        };
        let identity = renewals.issue_with("peer", pki, move |pki| Ok(pki.issue_peer(&request)?))?;
        let server = Arc::new(tls::rotating_mutual_server(&identity, pki.peer_ca_pem())?);
        let client = Arc::new(tls::rotating_client(Some(&identity), pki.peer_ca_pem())?);
        let listener =
            tokio::net::TcpListener::from_std(self.listener).context("failed to listen for peers")?;
        Ok(PeerConfig::new(address, Arc::new(TlsPeerNet::new(listener, server, client))))
    }
}

/// Binds a random port from `STABLE_PORTS`, which is likely to be free again after a restart.
fn bind_stable_port(address: IpAddr) -> Option<TcpListener> {
    let mut ports = std::iter::repeat_with(|| rand::random_range(STABLE_PORTS)).take(PORT_TRIES);
    ports.find_map(|port| TcpListener::bind((address, port)).ok())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn chooses_port_from_stable_range() {
        let here = IpAddr::from(Ipv4Addr::LOCALHOST);
        let peers = PeerListener::bind((here, 0).into(), here).unwrap();
        let address: SocketAddr = peers.address().unwrap().parse().unwrap();
        assert!(STABLE_PORTS.contains(&address.port()), "{address}");
        // It is free again as soon as the server has stopped.
        drop(peers);
        PeerListener::bind(address, here).unwrap();
    }
}
