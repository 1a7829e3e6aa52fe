//! Makes a node independent of its machine's host name, address and clock.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_bootstrap::address_ranges::share_local_network;
use coracle_bootstrap::credentials::NodeCredentials;
use coracle_bootstrap::live_credentials::NodeIdentity;
use coracle_hint::WithHint as _;
use coracle_uplink::Uplink;
use coracle_util::host::host_name;
use coracle_util::listen;
use tokio_util::sync::CancellationToken;

/// Interval between checks of an address, which cause no traffic.
const ADDRESS_CHECK_PERIOD: Duration = Duration::from_secs(10);

/// Returns the `requested` name, or else the name of the node that has run in `data_dir`, or else the host name.
///
/// # Errors
/// If the directory cannot be read, or holds several nodes and none has the host's name.
pub fn node_name(data_dir: &Path, requested: Option<String>) -> Result<String> {
    if let Some(name) = requested {
        return Ok(name);
    }
    let failed = || format!("failed to read {}", data_dir.display());
    let mut saved = Vec::new();
    for entry in std::fs::read_dir(data_dir).with_context(failed)? {
        let entry = entry.with_context(failed)?;
        // Skips directories such as `lost+found`, which only root can read.
        let name = entry.file_name().to_string_lossy().into_owned();
        if coracle_objects::node_registration::is_node_name(&name)
            && NodeCredentials::exist_in(&entry.path().join("pki")).with_context(failed)?
        {
            saved.push(name);
        }
    }
    choose_name(saved, host_name())
}

fn choose_name(mut saved: Vec<String>, host: String) -> Result<String> {
    if saved.contains(&host) {
        return Ok(host);
    }
    if saved.len() > 1 {
        saved.sort();
        bail!(
            anyhow!("the data directory contains several nodes: {}", saved.join(", "))
                .hint("select one with --node-name")
        );
    }
    Ok(saved.pop().unwrap_or(host))
}

/// A node IP that follows the machine to another address in the same network, as after a new DHCP lease.
#[derive(Debug, Clone, Copy)]
pub struct LanAddress {
    configured: IpAddr,
    /// The address to start the node with.
    pub in_use: IpAddr,
}

impl LanAddress {
    /// Selects `configured`, unless the machine has another address in that network instead.
    #[must_use]
    pub fn select(configured: IpAddr) -> Self {
        let in_use = assigned_address(configured).unwrap_or(configured);
        if in_use != configured {
            tracing::warn!(
                "no network interface has --node-ip {configured}; using {in_use} in the same network"
            );
        }
        Self { configured, in_use }
    }

    /// Waits until the node should move to another address, and returns it. Never completes immediately.
    pub async fn changed(self) -> IpAddr {
        loop {
            tokio::time::sleep(ADDRESS_CHECK_PERIOD).await;
            if let Some(address) = assigned_address(self.configured).filter(|address| *address != self.in_use)
            {
                return address;
            }
        }
    }
}

/// `configured` if this machine has it, or else the machine's address in the same IPv4 network.
fn assigned_address(configured: IpAddr) -> Option<IpAddr> {
    if UdpSocket::bind((configured, 0)).is_ok() {
        return Some(configured);
    }
    // Connecting a UDP socket selects a source address without sending anything.
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect((configured, 9)).ok()?;
    let (IpAddr::V4(old), IpAddr::V4(new)) = (configured, socket.local_addr().ok()?.ip()) else {
        return None;
    };
    share_local_network([old, new]).then_some(new.into())
}

/// Lets the node listen on `address` whether or not the machine has it, and logs when it is missing, until `stop`.
pub(super) fn tolerate_missing_address(address: IpAddr, stop: &CancellationToken) {
    if address.is_loopback() || address.is_unspecified() {
        return;
    }
    listen::allow_unassigned(address);
    tokio::spawn(stop.clone().run_until_cancelled_owned(log_address_changes(address)));
}

async fn log_address_changes(address: IpAddr) {
    let mut was_missing = false;
    loop {
        let is_missing = listen::is_unassigned(address);
        match (was_missing, is_missing) {
            (false, true) => {
                tracing::warn!(%address, "no network interface has the node's address; its ports are unreachable");
            }
            (true, false) => tracing::warn!(%address, "the node's address is available again"),
            _ => {}
        }
        was_missing = is_missing;
        tokio::time::sleep(ADDRESS_CHECK_PERIOD).await;
    }
}

/// Checks and renews certificates by the server's clock while `uplink` is connected.
pub(super) fn follow_server_clock(identity: &NodeIdentity, uplink: Uplink) {
    identity.trust.clock().follow(Box::new(move || Some((uplink.server_time()?, uplink.server().is_some()))));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_node_name_takes_precedence_over_host_name() {
        for (saved, expected) in
            [("", Some("host")), ("a", Some("a")), ("a host", Some("host")), ("a b", None)]
        {
            let names = saved.split_whitespace().map(str::to_owned).collect();
            assert_eq!(choose_name(names, "host".to_owned()).ok().as_deref(), expected, "{saved}");
        }
    }
}
