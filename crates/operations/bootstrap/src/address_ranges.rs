//! How a node learns the cluster's address ranges, and saves them for starts without a server.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use coracle_client::Api;
use coracle_hint::WithHint as _;
use coracle_objects::address_ranges::{AddressRanges, overlap};
use coracle_util::backoff::Backoff;
use coracle_util::datadir::create_private_dir;
use coracle_util::{corruption, durable, sealed};
use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Service;

use crate::credentials::NodeCredentials;

/// The endpoint that serves the ranges.
pub const PATH: &str = "/coracle/v1/address-ranges";
/// Two copies alongside the credentials, so that an offline node survives the corruption of one.
const FILES: [&str; 2] = ["address-ranges.json", "address-ranges.json.bak"];
/// How long a node without saved ranges waits for a server before it assumes the defaults.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Returns the ranges to start a node with: the saved ones, or else a server's, or else the defaults.
pub async fn load(credentials: &NodeCredentials) -> AddressRanges {
    let dir = credentials.dir();
    let mut known = FILES.iter().find_map(|file| read(&dir.join(file)));
    if known.is_none() || credentials.is_new {
        let request = Box::pin(async { fetch(&credentials.api_client(Some(&credentials.client))?).await });
        known = tokio::time::timeout(STARTUP_TIMEOUT, request).await.ok().and_then(Result::ok).or(known);
    }
    if let Some(ranges) = known {
        save(dir, ranges);
    } else {
        tracing::warn!("failed to fetch the cluster's address ranges; assuming {}", AddressRanges::default());
    }
    let ranges = known.unwrap_or_default();
    warn_about_overlaps(ranges);
    ranges
}

/// Saves the cluster's ranges in `dir` once a server responds. Completes only if they differ from those `in_use`.
pub async fn wait_for_mismatch(client: kube::Client, dir: PathBuf, in_use: AddressRanges) -> anyhow::Error {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let ranges = loop {
        match fetch(&client).await {
            Ok(ranges) => break ranges,
            Err(error) => tracing::debug!(error = format!("{error:#}"), "failed to fetch address ranges"),
        }
        backoff.sleep().await;
    };
    save(&dir, ranges);
    if ranges == in_use {
        return std::future::pending().await;
    }
    anyhow!("the node started with {in_use}, but the cluster has {ranges}")
        .hint("start the node again to use the cluster's address ranges")
}

/// Requests the ranges. With another distribution's API server, the `kubernetes` Service marks the Service range.
///
/// # Errors
/// If a request fails.
pub async fn fetch(client: &kube::Client) -> Result<AddressRanges> {
    match client.request::<AddressRanges>(http::Request::get(PATH).body(Vec::new())?).await {
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => {
            // A guess must never replace the ranges of a Coracle cluster.
            if client.apiserver_version().await?.git_version.ends_with("+coracle") {
                return Err(kube::Error::Api(status).into());
            }
        }
        response => return Ok(response?),
    }
    let service = Api::<Service>::namespaced(client.clone(), "default").get("kubernetes").await?;
    let address = service.spec.and_then(|spec| spec.cluster_ip?.parse::<Ipv4Addr>().ok());
    let address = address.context("the kubernetes Service has no IPv4 address")?;
    Ok(AddressRanges { services: Ipv4Net::new(address, 24)?.trunc(), ..AddressRanges::default() })
}

/// Logs the networks of this machine that `ranges` hide from pods. Only Linux is checked.
pub fn warn_about_overlaps(ranges: AddressRanges) {
    let table = route_table();
    for range in ranges.all() {
        let mut routes = table.lines().filter_map(parse_route);
        if let Some((interface, network)) = routes.find(|(_, network)| overlap(range, *network)) {
            tracing::warn!(
                "the cluster's range {range} overlaps the network {network} on {interface}, so pods cannot reach \
                 hosts in that range; choose --cluster-cidr and --service-cidr when you create a cluster"
            );
        }
    }
}

/// Whether a network to which this machine is directly attached contains both addresses. Only Linux is checked.
#[must_use]
pub fn share_local_network(addresses: [Ipv4Addr; 2]) -> bool {
    route_table().lines().any(|line| is_direct_route(line, addresses))
}

fn route_table() -> String {
    std::fs::read_to_string("/proc/net/route").unwrap_or_default()
}

fn is_direct_route(line: &str, addresses: [Ipv4Addr; 2]) -> bool {
    let has_gateway = line.split_whitespace().nth(2) != Some("00000000");
    !has_gateway
        && parse_route(line).is_some_and(|(_, network)| addresses.iter().all(|ip| network.contains(ip)))
}

/// Parses a line of `/proc/net/route`. Skips default routes, including the halves that VPN clients install.
fn parse_route(line: &str) -> Option<(&str, Ipv4Net)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let address =
        |index: usize| Some(Ipv4Addr::from(u32::from_str_radix(fields.get(index)?, 16).ok()?.to_ne_bytes()));
    let network = Ipv4Net::with_netmask(address(1)?, address(7)?).ok()?;
    (network.prefix_len() >= 8).then_some((*fields.first()?, network))
}

fn read(path: &Path) -> Option<AddressRanges> {
    let parse =
        || -> Result<AddressRanges> { Ok(serde_json::from_slice(sealed::verify(&std::fs::read(path)?)?)?) };
    if matches!(path.try_exists(), Ok(false)) {
        return None;
    }
    parse().inspect_err(|_| corruption::report(path, "restoring it from its copy or a server")).ok()
}

/// Failures are only logged, because a full disk must not keep a node from starting.
fn save(dir: &Path, ranges: AddressRanges) {
    for path in FILES.iter().map(|file| dir.join(file)).filter(|path| read(path) != Some(ranges)) {
        let write = || -> Result<()> {
            create_private_dir(dir)?;
            Ok(durable::write(&path, sealed::seal(&serde_json::to_vec(&ranges)?))?)
        };
        if let Err(error) = write() {
            tracing::warn!(path = %path.display(), %error, "failed to save address ranges");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_route_without_a_gateway_is_a_local_network() {
        let route = |gateway: &str| format!("eth0 0001300A {gateway} 0001 0 0 0 00FFFFFF 0 0 0");
        let addresses = |subnet| [Ipv4Addr::new(10, 48, 1, 7), Ipv4Addr::new(10, 48, subnet, 8)];
        assert!(is_direct_route(&route("00000000"), addresses(1)));
        assert!(!is_direct_route(&route("00000000"), addresses(2)));
        assert!(!is_direct_route(&route("0101300A"), addresses(1)));
    }

    #[test]
    fn parses_routes_other_than_the_default() {
        let lan = parse_route("eth0 0001300A 00000000 0001 0 0 0 00FFFFFF 0 0 0");
        assert_eq!(lan, Some(("eth0", "10.48.1.0/24".parse().unwrap())));
        assert_eq!(parse_route("eth0 00000000 0101300A 0003 0 0 0 00000000 0 0 0"), None);
        assert_eq!(parse_route("Iface Destination Gateway Flags RefCnt Use Metric Mask"), None);
    }
}
