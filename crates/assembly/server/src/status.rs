//! The status of servers: version, certificates, backups and connected agents.
//!
//! `GET /coracle/v1/server` describes this server. `GET /coracle/v1/servers` also queries the others, for the
//! console's health page. Nothing is read from the store, so both work without a quorum.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apiserver::Extension;
use coracle_backup_service::BackupLog;
use coracle_bootstrap::expiry::{Certificate, CertificatesInUse};
use coracle_metrics::{Component, Exposition, MetricSet as _, Registration, Source, metrics};
use coracle_store::{KeyRange, RangeRequest};
use coracle_uplink::Hub;
use futures::future::{BoxFuture, join_all};
use http::{Method, Request, StatusCode};
use serde_json::{Map, Value, json};

use crate::config::ServerConfig;
use crate::membership::MemberIdentity;
use crate::node_leases::HEARTBEAT_TIMEOUT;
use crate::store::Store;

const OWN_PATH: &str = "/coracle/v1/server";
const ALL_PATH: &str = "/coracle/v1/servers";

/// The datastore counts as unavailable if a consistent read takes longer, as in `/readyz`.
const DATASTORE_TIMEOUT: Duration = Duration::from_secs(2);
/// Another server is reported with an error if its response takes longer.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of another server's status, which mostly consists of node names. A larger one is reported as an
/// error.
const PEER_STATUS_BYTES_MAX: usize = 8 << 20;

metrics! {
    /// Metrics of the agents that are connected to a server.
    pub(crate) struct UplinkMetrics {
        /// 1 for each agent that sends heartbeats over an uplink to this server. Other nodes have no series.
        connected: Gauge("coracle_node_connected", ["node"]),
    }
}

/// The sources of this server's status.
pub(crate) struct ServerStatus {
    name: String,
    store: Store,
    hub: Hub,
    certificates: CertificatesInUse,
    /// `None` without scheduled backups.
    pub(crate) backups: Option<BackupLog>,
    /// Authenticates as a server.
    peer_client: coracle_dialer::http_client::Client,
}

impl ServerStatus {
    /// Adds the status endpoints to an API server's configuration.
    pub(crate) fn install(
        config: &ServerConfig,
        store: &Store,
        membership: &MemberIdentity,
        api: &mut coracle_apiserver::Config,
    ) -> Arc<Self> {
        let pki = &membership.pki;
        let certificates = membership.renewals.certificates().clone();
        for (name, pem) in [
            ("ca", pki.ca_pem()),
            ("peer-ca", pki.peer_ca_pem()),
            ("front-proxy-ca", pki.front_proxy_ca_pem()),
        ] {
            certificates.insert(name, Certificate::Cas(pem.to_owned()));
        }
        let status = Arc::new(Self {
            name: config.name.clone(),
            store: store.clone(),
            hub: api.kubelets.hub.clone(),
            certificates,
            backups: config.backup_schedule().map(BackupLog::new),
            peer_client: coracle_dialer::http_client::Client::direct((*api.kubelets.tls).clone()),
        });
        for path in [OWN_PATH, ALL_PATH] {
            api.extensions.push(Arc::new(StatusApi { path, status: status.clone() }));
        }
        status
    }

    /// Exposes the status as metrics until the registrations are dropped.
    pub(crate) fn register_metrics(&self, registry: &coracle_metrics::Registry) -> Vec<Registration> {
        let mut registrations = vec![
            registry.register(Component::ApiServer, self.certificates.clone()),
            registry.register(Component::ApiServer, ConnectedNodes(self.hub.clone())),
        ];
        registrations.extend(self.backups.clone().map(|log| registry.register(Component::ApiServer, log)));
        registrations
    }

    /// This server, followed by the others that were running when it last had a quorum.
    async fn all(&self) -> Value {
        let mut addresses = self.hub.peer_addresses();
        addresses.sort_unstable();
        let others = join_all(addresses.into_iter().map(|address| self.other(address)));
        let (own, mut servers) = tokio::join!(self.own(), others);
        servers.insert(0, own);
        json!({ "servers": servers })
    }

    async fn own(&self) -> Value {
        let kv = self.store.kv();
        let read = kv.range(RangeRequest::new(KeyRange::Key("/".into())));
        let is_available = matches!(tokio::time::timeout(DATASTORE_TIMEOUT, read).await, Ok(Ok(_)));
        let mut nodes = self.hub.connected_kubelets(HEARTBEAT_TIMEOUT);
        nodes.sort_unstable();
        json!({
            "name": self.name,
            "memberId": self.store.embedded().map(|store| format!("{:x}", store.member_id())),
            "version": env!("CARGO_PKG_VERSION"),
            "datastoreAvailable": is_available,
            "certificates": self.certificates.expiry_times(),
            "backups": self.backups.as_ref().map(BackupLog::status),
            "connectedNodes": nodes,
        })
    }

    async fn other(&self, address: SocketAddr) -> Value {
        let mut status = self
            .query(address)
            .await
            .unwrap_or_else(|error| Map::from_iter([("error".to_owned(), format!("{error:#}").into())]));
        status.insert("address".to_owned(), address.to_string().into());
        status.into()
    }

    /// The fields are passed on unparsed, because the other server may run another version.
    async fn query(&self, address: SocketAddr) -> Result<Map<String, Value>> {
        let request = Request::get(format!("https://{address}{OWN_PATH}"))
            .body(coracle_dialer::http_client::full(""))?;
        let fetching = self.peer_client.fetch(request, PEER_STATUS_BYTES_MAX);
        let response = coracle_dialer::http_client::timeout(PEER_TIMEOUT, fetching).await?;
        ensure!(response.status().is_success(), "the server responded with {}", response.status());
        Ok(serde_json::from_slice(response.body())?)
    }
}

struct StatusApi {
    path: &'static str,
    status: Arc<ServerStatus>,
}

impl Extension for StatusApi {
    fn path(&self) -> &str {
        self.path
    }

    fn handle(
        &self,
        method: Method,
        _: UserInfo,
        _: Value,
    ) -> BoxFuture<'_, Result<(StatusCode, Value), Status>> {
        Box::pin(async move {
            match method {
                Method::GET if self.path == ALL_PATH => Ok((StatusCode::OK, self.status.all().await)),
                Method::GET => Ok((StatusCode::OK, self.status.own().await)),
                _ => Err(Status::method_unknown()),
            }
        })
    }
}

struct ConnectedNodes(Hub);

impl Source for ConnectedNodes {
    fn collect<'a>(&'a self, exposition: &'a mut Exposition) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let metrics = UplinkMetrics::for_scrape();
            for node in self.0.connected_kubelets(HEARTBEAT_TIMEOUT) {
                metrics.connected.with([&node]).set(1);
            }
            exposition.add(&metrics);
        })
    }
}
