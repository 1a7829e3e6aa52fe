//! The cache of HTTP clients: one per server, each with a connection pool.

use std::time::Duration;

use coracle_dialer::http_client::Client as HttpClient;
use coracle_util::lru::{self, LruCache};
use hyper_util::client::legacy::Builder;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;

use super::connect::Connector;
use super::{ConnectError, Server, ServiceResolver};

/// How long an idle connection stays in the pool.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of cached clients. The least recently used is evicted.
const CLIENTS_MAX: usize = 256;

pub(super) struct Clients {
    resolver: ServiceResolver,
    by_server: Mutex<LruCache<Server, HttpClient>>,
}

impl Clients {
    pub(super) fn new(resolver: ServiceResolver) -> Self {
        Self { resolver, by_server: Mutex::new(lru::new(CLIENTS_MAX)) }
    }

    /// Finds Services and kubelets.
    pub(super) fn resolver(&self) -> &ServiceResolver {
        &self.resolver
    }

    /// The client of a server, created on first use.
    pub(super) fn client(&self, server: &Server) -> Result<HttpClient, ConnectError> {
        let mut clients = self.by_server.lock();
        if let Some(client) = clients.get(server) {
            return Ok(client.clone());
        }
        let connector = Connector::new(self.resolver.clone(), server)?;
        let mut builder = Builder::new(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
        let client = HttpClient::from_builder(&builder, connector);
        clients.insert(server.clone(), client.clone());
        Ok(client)
    }
}
