//! The cache of HTTP clients: one per server, each with a connection pool.

use std::collections::HashMap;
use std::time::Duration;

use axum::body::Body;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;

use super::connect::Connector;
use super::{ConnectError, Server, ServiceResolver};

/// How long an idle connection stays in the pool.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of cached clients. The cache is cleared when full.
const CLIENTS_MAX: usize = 256;

type HttpClient = Client<Connector, Body>;

/// Hides the deep types of [`Clients`], which the compiler would otherwise prove `Send` and `Sync` again for
/// every boxed future that can reach them.
pub(super) trait Transport: Send + Sync {
    /// Finds Services and kubelets.
    fn resolver(&self) -> &ServiceResolver;

    /// The client of a server, created on first use.
    fn client(&self, server: &Server) -> Result<HttpClient, ConnectError>;
}

pub(super) struct Clients {
    resolver: ServiceResolver,
    by_server: Mutex<HashMap<Server, HttpClient>>,
}

impl Clients {
    pub(super) fn new(resolver: ServiceResolver) -> Self {
        Self { resolver, by_server: Mutex::default() }
    }
}

impl Transport for Clients {
    fn resolver(&self) -> &ServiceResolver {
        &self.resolver
    }

    fn client(&self, server: &Server) -> Result<HttpClient, ConnectError> {
        let mut clients = self.by_server.lock();
        if let Some(client) = clients.get(server) {
            return Ok(client.clone());
        }
        if clients.len() >= CLIENTS_MAX {
            clients.clear();
        }
        let connector = Connector::new(self.resolver.clone(), server)?;
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
        let client = builder.build(connector);
        clients.insert(server.clone(), client.clone());
        Ok(client)
    }
}
