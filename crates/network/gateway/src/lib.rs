//! The gateway: a node's HTTP and TLS proxy. It serves the routing table that `coracle_routing` builds from
//! Ingresses and Gateway API objects, and reaches endpoints through the node's network.
//!
//! State owned: the open ports, their connections, idle connections to endpoints, and cached responses. While the table is
//! empty it has no threads or ports. It does not interpret API objects itself, and writes only a Node
//! annotation, events, and the load of scale-to-zero Services.
//!
//! A module may depend only on the rows below it:
//!
//! | layer | modules |
//! |---|---|
//! | syncing API objects to listening ports | `sync` |
//! | ports, threads, connections | `server` |
//! | proxying one request | `proxy` |
//! | rule matching and filters | `routing` |
//! | rate limits and password checks | `access` |
//! | cached responses | `cache` |
//! | endpoints and connections to them | `upstream` |
//! | metrics, traffic history, access log, spans | `telemetry` |
//! | shared by all layers | `api_host`, `body`, `certificates`, `challenges`, `io`, `network`, `refusal`, `settings` |
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod access;
mod api_host;
mod body;
mod cache;
mod certificates;
mod challenges;
mod io;
mod network;
mod proxy;
mod refusal;
mod routing;
mod server;
mod settings;
mod sync;
mod telemetry;
mod upstream;

use std::path::PathBuf;
use std::sync::Arc;

use coracle_client::Informers;
use coracle_metrics::MetricSet as _;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

pub use crate::api_host::LocalApiServer;
pub use crate::network::Network;
pub use crate::refusal::SERVER;
pub use crate::server::FALLBACK_PORTS;
pub use crate::settings::{Config, Settings};
use crate::telemetry::Telemetry;

/// The metrics that this crate defines.
pub const METRICS: &[&[coracle_metrics::Definition]] = &[telemetry::GatewayMetrics::DEFINITIONS];

/// Why a gateway did not start, or ended before its shutdown.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The access log cannot be written.
    #[error("failed to open access log {}", path.display())]
    AccessLog {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The informers stopped, so changes would go unnoticed.
    #[error("informers stopped while the gateway was running")]
    InformersEnded,
}

/// The gateway's API clients.
#[derive(Clone)]
pub struct Clients {
    /// Authenticated as `system:kube-proxy`.
    pub client: kube::Client,
    /// Informers backed by that client, or shared with other components.
    pub informers: Informers,
    /// A client authorized to annotate the Node.
    pub node: kube::Client,
}

/// The gateway of one node.
pub struct Service {
    config: Config,
    clients: Clients,
    telemetry: Arc<Telemetry>,
}

impl Service {
    /// Creates a gateway without starting it.
    ///
    /// # Errors
    /// [`Error::AccessLog`].
    pub fn new(config: Config, clients: Clients) -> Result<Self, Error> {
        let path = config.settings.access_log.as_deref();
        let access_log = path.map(|path| {
            telemetry::AccessLog::open(path)
                .map_err(|source| Error::AccessLog { path: path.to_owned(), source })
        });
        let telemetry = Arc::new(Telemetry::new(&config, access_log.transpose()?));
        Ok(Self { config, clients, telemetry })
    }

    /// The last hour of requests, for the node API. `None` if the gateway is disabled.
    #[must_use]
    pub fn traffic(&self) -> Option<Arc<coracle_traffic::History>> {
        (!self.config.settings.is_disabled).then(|| Arc::clone(&self.telemetry.traffic.history))
    }

    /// Serves until `shutdown`, then drains in-flight requests for up to three seconds.
    ///
    /// # Errors
    /// [`Error::InformersEnded`].
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(self.run_inner(shutdown))
    }

    async fn run_inner(self, shutdown: CancellationToken) -> Result<(), Error> {
        sync::run(self.config, self.clients, self.telemetry, &shutdown).await;
        if shutdown.is_cancelled() { Ok(()) } else { Err(Error::InformersEnded) }
    }
}
