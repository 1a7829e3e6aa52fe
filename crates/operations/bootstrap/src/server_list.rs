//! An agent's list of API servers, persisted in its directory and updated from the `default/kubernetes`
//! EndpointSlice. Users, who may not read that, get the servers from [`PATH`].

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_client::{ApiServers, Delta, Informers, ObjectKey};
use coracle_objects::well_known::HOST_ADDRESS;
use coracle_util::datadir::create_private_dir;
use coracle_util::{corruption, durable, sealed};
use futures::future::BoxFuture;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

/// The path at which any authenticated user can get the [`ServerDiscovery`].
pub const PATH: &str = "/coracle/v1/discovery";
/// Sealed text with one URL per line, most recently used first.
pub(crate) const FILE: &str = "servers";
/// Selects the EndpointSlices of the `kubernetes` Service.
const SELECTOR: &str = "kubernetes.io/service-name=kubernetes";

/// How clients can reach a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServerDiscovery {
    /// The API addresses of the live servers.
    pub servers: Vec<SocketAddr>,
    /// The public host of the API, if the cluster has a domain.
    pub api_host: Option<String>,
}

/// Returns the API servers at `urls` plus those saved in `dir`.
///
/// # Errors
/// If one of `urls` is not a valid API server URL. An unreadable file is ignored.
pub fn load<T: AsRef<str>>(dir: &Path, urls: &[T]) -> Result<ApiServers, coracle_client::connect::Error> {
    let servers = ApiServers::new(urls)?;
    let saved = sealed::read_text(&dir.join(FILE), corruption::NEEDS_SERVER).unwrap_or_default();
    servers.add_discovered(saved.lines().filter_map(|url| url.strip_prefix("https://")));
    Ok(servers)
}

/// Watches the cluster's servers until `stop`, adding them to `servers` and saving them in `dir`.
///
/// # Errors
/// Never fails: if the list cannot be saved, it is still kept in memory.
pub fn watch(
    servers: ApiServers,
    informers: Informers,
    dir: PathBuf,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<()>> {
    Box::pin(watch_inner(servers, informers, dir, stop))
}

async fn watch_inner(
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
        let (Delta::Added(slice) | Delta::Updated { new: slice, .. }) = change else { continue };
        // Others may write slices with that label.
        if ObjectKey::of(&*slice) != ObjectKey::new("default", "kubernetes") {
            continue;
        }
        if servers.add_discovered(server_addresses(&slice).iter().map(String::as_str))
            && let Err(error) = save(&servers, &dir)
        {
            tracing::warn!(error = format!("{error:#}"), "failed to save server list");
        }
    }
}

fn save(servers: &ApiServers, dir: &Path) -> Result<()> {
    create_private_dir(dir)?;
    let path = dir.join(FILE);
    durable::write(&path, sealed::seal_text(&(servers.urls().join("\n") + "\n")))
        .with_context(|| format!("failed to write to {}", path.display()))
}

/// Returns `HOST:PORT` for each server. Other Kubernetes distributions run API servers on the host network
/// and lack the annotation, so their endpoint addresses are used directly.
fn server_addresses(slice: &EndpointSlice) -> Vec<String> {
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
    use serde_json::json;

    use super::*;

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
    fn prefers_host_address_annotation() {
        let ours = slice(json!({ HOST_ADDRESS: "192.0.2.1:6443,192.0.2.2:7443" }), "10.127.255.1");
        assert_eq!(server_addresses(&ours), ["192.0.2.1:6443", "192.0.2.2:7443"]);
        assert_eq!(server_addresses(&slice(json!(null), "192.0.2.7")), ["192.0.2.7:6443"]);
        assert_eq!(server_addresses(&slice(json!(null), "2001:db8::1")), ["[2001:db8::1]:6443"]);
    }

    #[test]
    fn loads_saved_servers() {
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
