//! The API servers that a worker knows: kept in its directory, and brought up to date by the cluster, which lists
//! its masters in the EndpointSlice of `default/kubernetes`.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_client::{ApiServers, Change, Informers, ObjectKey};
use coracle_plan::services::HOST_ADDRESS;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use tokio_util::sync::CancellationToken;

use crate::datadir::{create_private_dir, write_private};

/// URLs, one a line, the one that was used last first.
const FILE: &str = "servers";
/// What the slices of the API's own Service are found by.
const SELECTOR: &str = "kubernetes.io/service-name=kubernetes";

/// The API servers at `urls`, and those that were kept in `dir`.
///
/// # Errors
/// When one of `urls` is no URL of an API server. A file that cannot be read is not needed.
pub fn load<T: AsRef<str>>(dir: &Path, urls: &[T]) -> Result<ApiServers> {
    let servers = ApiServers::new(urls)?;
    let saved = std::fs::read_to_string(dir.join(FILE)).unwrap_or_default();
    servers.add_discovered(saved.lines().filter_map(|url| url.strip_prefix("https://")));
    Ok(servers)
}

/// Adds the masters that the cluster lists to `servers` and keeps them in `dir`, until `stop`.
///
/// # Errors
/// None: a worker whose disk is full still knows them until it ends.
pub async fn watch(
    servers: ApiServers,
    informers: Informers,
    dir: PathBuf,
    stop: CancellationToken,
) -> Result<()> {
    let mut changes = informers.get_filtered::<EndpointSlice>(Some(SELECTOR), None).subscribe();
    loop {
        let change = tokio::select! {
            () = stop.cancelled() => return Ok(()),
            change = changes.next() => change,
        };
        let Some(change) = change else {
            stop.cancelled().await;
            return Ok(());
        };
        let (Change::Added(slice) | Change::Updated { new: slice, .. }) = change else { continue };
        // Others may write slices with that label.
        if ObjectKey::of(&*slice) != ObjectKey::new("default", "kubernetes") {
            continue;
        }
        if servers.add_discovered(master_addresses(&slice).iter().map(String::as_str))
            && let Err(error) = save(&servers, &dir)
        {
            tracing::warn!(error = format!("{error:#}"), "the list of masters is not kept");
        }
    }
}

fn save(servers: &ApiServers, dir: &Path) -> Result<()> {
    create_private_dir(dir)?;
    let path = dir.join(FILE);
    write_private(&path, &(servers.urls().join("\n") + "\n")).with_context(|| path.display().to_string())
}

/// `HOST:PORT` of each master. Other Kubernetes API servers are on their hosts' own network and have no
/// annotation: their endpoints are their addresses.
fn master_addresses(slice: &EndpointSlice) -> Vec<String> {
    let annotations = slice.metadata.annotations.as_ref();
    if let Some(hosts) = annotations.and_then(|all| all.get(HOST_ADDRESS)) {
        return hosts.split(',').map(|host| host.trim().to_owned()).collect();
    }
    let port = slice.ports.iter().flatten().find_map(|port| port.port).unwrap_or(443);
    let is_ipv6 = slice.address_type == "IPv6";
    let addresses = slice.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses);
    addresses.map(|ip| if is_ipv6 { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn slice(annotations: serde_json::Value, address: &str) -> EndpointSlice {
        let family = if address.contains(':') { "IPv6" } else { "IPv4" };
        serde_json::from_value(json!({
            "metadata": { "annotations": annotations },
            "addressType": family,
            "endpoints": [{ "addresses": [address] }],
            "ports": [{ "name": "https", "port": 6443 }],
        }))
        .unwrap()
    }

    #[test]
    fn masters_are_where_their_hosts_are() {
        let ours = slice(json!({ HOST_ADDRESS: "192.0.2.1:6443,192.0.2.2:7443" }), "10.127.255.1");
        assert_eq!(master_addresses(&ours), ["192.0.2.1:6443", "192.0.2.2:7443"]);
        assert_eq!(master_addresses(&slice(json!(null), "192.0.2.7")), ["192.0.2.7:6443"]);
        assert_eq!(master_addresses(&slice(json!(null), "2001:db8::1")), ["[2001:db8::1]:6443"]);
    }

    #[test]
    fn those_of_an_earlier_run_are_found_again() {
        let dir = tempfile::tempdir().unwrap();
        let servers = load(dir.path(), &["https://a:1"]).unwrap();
        servers.add_discovered(["b:2"]);
        save(&servers, dir.path()).unwrap();
        assert_eq!(
            load(dir.path(), &["https://c:3"]).unwrap().urls(),
            ["https://c:3", "https://a:1", "https://b:2"]
        );
        assert!(load(dir.path(), &["c:3"]).is_err());
    }
}
