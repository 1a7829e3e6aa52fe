//! Chooses a server that is ready, if the one in the kubeconfig is not.
//!
//! Each command saves the cluster's list of servers in the user's cache directory. The list only suggests addresses:
//! every server must pass the kubeconfig's certificate check before it gets credentials.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_bootstrap::server_list::{self, ServerDiscovery};
use coracle_client::{connect, user_agent};
use coracle_images::Digest;
use coracle_util::durable;
use futures::FutureExt as _;
use futures::future::select_ok;
use tokio::time::timeout;

/// How long the kubeconfig's server has to respond before the others are tried as well.
const HEAD_START: Duration = Duration::from_millis(500);
/// If no server is ready by then, the command uses the kubeconfig's.
const SELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a command waits for the list of servers. The saved one remains after that.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of other servers to try; further ones are ignored.
const SERVERS_MAX: usize = 16;

/// The saved servers of one cluster.
pub(super) struct KnownServers {
    path: PathBuf,
    saved: ServerDiscovery,
}

impl KnownServers {
    /// Loads the list for the cluster in `config`. `None` for a server on loopback or without a cache directory, and
    /// if certificates are not verified: another machine may have a saved address by now.
    pub(super) fn load(config: &kube::Config) -> Option<Self> {
        if coracle_util::host::is_loopback(bare_host(config)) || config.accept_invalid_certs {
            return None;
        }
        let configured =
            std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let cache = configured.or_else(|| Some(std::env::home_dir()?.join(".cache")))?;

        // Clusters in different networks can have the same URL.
        let mut identity = config.cluster_url.to_string().into_bytes();
        identity.extend(config.root_cert.iter().flatten().flatten());
        let path = cache.join("coracle/servers").join(Digest::of(&identity).to_hex());

        // The next response replaces a missing or corrupt file.
        let text = std::fs::read(&path).unwrap_or_default();
        Some(Self { path, saved: serde_json::from_slice(&text).unwrap_or_default() })
    }

    /// Returns the settings for the first server that is ready, or else `config`.
    pub(super) async fn select(&self, config: kube::Config) -> kube::Config {
        if self.saved.servers.len() < 2 {
            return config;
        }
        let others = async {
            tokio::time::sleep(HEAD_START).await;
            let probes: Vec<_> =
                self.alternatives(&config).into_iter().map(|other| probe(other).boxed()).collect();
            ensure!(!probes.is_empty(), "no other server is known");
            Ok(select_ok(probes).await?.0)
        };
        let first_ready = select_ok([probe(config.clone()).boxed(), others.boxed()]);
        let selected =
            timeout(SELECTION_TIMEOUT, first_ready.map(|result| result.map(|(ready, _)| ready))).await;
        match selected {
            Ok(Ok(ready)) => ready,
            Ok(Err(_)) | Err(_) => config,
        }
    }

    /// Saves the servers that `client` reports. A failure affects only later failovers, so it is merely logged.
    pub(super) async fn refresh(&self, client: &kube::Client) {
        let refresh = async {
            let request = http::Request::get(server_list::PATH).body(Vec::new())?;
            let text = timeout(REFRESH_TIMEOUT, client.request_text(request)).await??;
            let current: ServerDiscovery = serde_json::from_str(&text)?;
            // A server that is down is not listed, but may be the next one that works.
            let mut servers = current.servers.clone();
            servers.extend(self.saved.servers.iter().filter(|server| !current.servers.contains(server)));
            servers.truncate(SERVERS_MAX);

            let merged = ServerDiscovery { servers, ..current };
            if merged != self.saved {
                durable::create_dir_all(durable::parent(&self.path))?;
                durable::write(&self.path, serde_json::to_vec(&merged)?)?;
            }
            anyhow::Ok(())
        };
        if let Err(error) = refresh.await {
            tracing::debug!("failed to save the list of servers: {error:#}");
        }
    }

    /// The settings for each saved server. At the API host, every server has the same port and certificate.
    fn alternatives(&self, config: &kube::Config) -> Vec<kube::Config> {
        let host = bare_host(config);
        let is_api_host = self.saved.api_host.as_deref() == Some(host);
        let port = config.cluster_url.port_u16().unwrap_or(443);
        let address =
            |server: &SocketAddr| if is_api_host { SocketAddr::new(server.ip(), port) } else { *server };
        let addresses: BTreeSet<_> = self.saved.servers.iter().take(SERVERS_MAX).map(address).collect();

        let mut all = Vec::new();
        for address in addresses {
            let Ok(url) = format!("https://{address}").parse() else { continue };
            let mut other = config.clone();
            other.cluster_url = url;
            // Public CAs also issue certificates for addresses, to any machine that has one.
            if is_api_host || config.root_cert.is_none() {
                other.tls_server_name.get_or_insert_with(|| host.to_owned());
            }
            all.push(other);
        }
        all
    }
}

/// Succeeds if the server is running and can reach a quorum.
async fn probe(config: kube::Config) -> Result<kube::Config> {
    let client = connect::remote_with_config(config.clone(), (&user_agent("failover")).into())?;
    let request = http::Request::get("/readyz").body(Vec::new())?;
    match client.request_text(request).await {
        // Other servers would reject the credentials too.
        Err(kube::Error::Api(status)) if status.code == 401 => Ok(config),
        result => result.map(|_| config).context("the server is not ready"),
    }
}

fn bare_host(config: &kube::Config) -> &str {
    config.cluster_url.host().unwrap_or_default().trim_matches(['[', ']'])
}
