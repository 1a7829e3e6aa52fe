//! The etcd v3 API of the embedded store: where it listens, and who may use it.
//!
//! Access to this API exposes every Secret. Plaintext is allowed only on loopback, where the user running
//! Coracle is trusted. Elsewhere it requires a client certificate from the servers' peer CA, which no user,
//! node or component holds. `coracle admin store credential` issues one.

use std::net::SocketAddr;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use coracle_bootstrap::renewal::CertRenewer;
use coracle_metrics::{Registration, Registry};
use coracle_pki::{CertRequest, Credential, Pki, Usage, tls};
use coracle_store::{Embedded, EmbeddedConfig, etcd};
use coracle_util::host::host_name;
use coracle_util::supervised::Supervised;
use coracle_util::tasks::{Tasks, stop_deadline};
use futures::future::{BoxFuture, LocalBoxFuture};
use tokio_util::sync::CancellationToken;

use crate::membership::MemberRecord;

/// Where the API is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EtcdListen {
    /// The address; port 0 chooses one.
    pub address: SocketAddr,
    /// Whether to require mutual TLS.
    pub tls: bool,
}

/// Why a listen address for the etcd API is invalid.
#[derive(Debug, thiserror::Error)]
pub enum InvalidEtcdListen {
    /// The value is not an IP address with a port.
    #[error("invalid address {0:?}: expected IP:PORT, such as 127.0.0.1:2379")]
    Address(String),
    /// Plain HTTP was requested on an address other than loopback.
    #[error("{0} is not a loopback address, so the etcd API requires https")]
    Plaintext(SocketAddr),
    /// The URL scheme is unsupported.
    #[error("invalid scheme {0:?}: expected http or https")]
    Scheme(String),
}

impl FromStr for EtcdListen {
    type Err = InvalidEtcdListen;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (scheme, address) = text.split_once("://").map_or((None, text), |(s, rest)| (Some(s), rest));
        let address: SocketAddr =
            address.trim_end_matches('/').parse().map_err(|_| InvalidEtcdListen::Address(text.to_owned()))?;
        let tls = match scheme {
            None => !address.ip().is_loopback(),
            Some("https") => true,
            Some("http") if address.ip().is_loopback() => false,
            Some("http") => return Err(InvalidEtcdListen::Plaintext(address)),
            Some(other) => return Err(InvalidEtcdListen::Scheme(other.to_owned())),
        };
        Ok(Self { address, tls })
    }
}

impl EtcdListen {
    /// The URL for clients; `None` while the port is not chosen.
    #[must_use]
    pub fn url(&self) -> Option<String> {
        let scheme = if self.tls { "https" } else { "http" };
        (self.address.port() != 0).then(|| format!("{scheme}://{}", self.address))
    }
}

/// An embedded store and its etcd API, running without an API server.
pub struct StandaloneStore {
    store: Arc<Embedded>,
    address: SocketAddr,
    tasks: Tasks,
    stop: CancellationToken,
    _metrics: Registration,
}

impl StandaloneStore {
    /// Opens the store and starts serving. `renewals` renews the certificate in `api`, if there is one. The store
    /// adds its metrics to `metrics`.
    ///
    /// # Errors
    /// If the store cannot be opened or the address is in use.
    pub fn start(
        store: EmbeddedConfig,
        api: etcd::Config,
        renewals: CertRenewer,
        metrics: &Registry,
    ) -> BoxFuture<'_, Result<Self>> {
        Box::pin(Self::start_inner(store, api, renewals, metrics))
    }

    async fn start_inner(
        store: EmbeddedConfig,
        api: etcd::Config,
        renewals: CertRenewer,
        metrics: &Registry,
    ) -> Result<Self> {
        let store = Embedded::open(store).await.context("failed to open the store")?;
        let server = match etcd::Server::new(store.clone(), api).await {
            Ok(server) => server,
            Err(error) => {
                store.shutdown().await;
                return Err(error.into());
            }
        };
        let address = server.local_addr();
        let mut tasks = Tasks::default();
        let stop = CancellationToken::new();
        tasks.spawn("etcd API", server.run(stop.clone()));
        tasks.spawn("certificate renewal", renewals.run(stop.clone()));
        Ok(Self { _metrics: store.register_metrics(metrics), store, address, tasks, stop })
    }

    /// The address of the etcd API.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Waits until a component exits unexpectedly.
    async fn wait_for_failure(&mut self) -> anyhow::Error {
        self.tasks.first_exit().await.into()
    }

    /// Stops serving and flushes the store.
    pub async fn stop(self) {
        self.stop.cancel();
        self.tasks.join_or_abort(stop_deadline()).await;
        self.store.shutdown().await;
    }
}

impl Supervised for StandaloneStore {
    type Error = anyhow::Error;

    fn failure(&mut self) -> LocalBoxFuture<'_, anyhow::Error> {
        Box::pin(self.wait_for_failure())
    }

    fn shut_down(self) -> LocalBoxFuture<'static, ()> {
        Box::pin(self.stop())
    }
}

/// Returns the store configuration for a data directory, with its recorded member ID.
///
/// # Errors
/// If the member record cannot be read.
pub fn member_config(dir: &Path) -> Result<EmbeddedConfig> {
    let mut config = EmbeddedConfig::new(dir.join("store"));
    if let Some(record) = MemberRecord::load(dir)? {
        config.node_id = record.member_id;
    }
    Ok(config)
}

/// Binds the listener; nothing is served until the server runs.
pub(crate) async fn bind_server(
    store: &Arc<Embedded>,
    pki: &Arc<Pki>,
    listen: EtcdListen,
    renewals: &mut CertRenewer,
) -> Result<etcd::Server> {
    Ok(etcd::Server::new(store.clone(), api_config(pki, listen, renewals)?).await?)
}

/// Configures the API, issuing a serving certificate if `listen` requires TLS.
///
/// # Errors
/// If the certificate cannot be issued.
pub fn api_config(pki: &Arc<Pki>, listen: EtcdListen, renewals: &mut CertRenewer) -> Result<etcd::Config> {
    let tls = if listen.tls {
        let ip = listen.address.ip();
        let mut sans = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), host_name()];
        if !ip.is_unspecified() {
            sans.push(ip.to_string());
        }
        let request = CertRequest { cn: "etcd".into(), org: None, sans, usage: Usage::Server };
        let identity = renewals.issue_with("etcd-server", pki, move |pki| Ok(pki.issue_peer(&request)?))?;
        Some(Arc::new(tls::rotating_mutual_server(&identity, pki.peer_ca_pem())?))
    } else {
        None
    };
    Ok(etcd::Config { listen: listen.address, tls, client_urls: Vec::new() })
}

/// Issues a client certificate for the API.
///
/// # Errors
/// If the certificate cannot be issued.
pub fn issue_client_credential(pki: &Pki) -> Result<Credential> {
    Ok(pki.issue_peer(&CertRequest::client("system:coracle:etcd-client", None))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_plaintext_only_on_loopback() {
        let parse = |text: &str| text.parse::<EtcdListen>();
        assert!(!parse("127.0.0.1:2379").unwrap().tls);
        assert!(parse("https://127.0.0.1:2379").unwrap().tls);
        assert!(parse("192.0.2.1:2379").unwrap().tls);
        assert_eq!(parse("http://127.0.0.1:2379").unwrap().url().unwrap(), "http://127.0.0.1:2379");
        assert_eq!(parse("127.0.0.1:0").unwrap().url(), None);
        for wrong in ["http://192.0.2.1:2379", "ftp://127.0.0.1:2379", "2379", "localhost:2379"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
