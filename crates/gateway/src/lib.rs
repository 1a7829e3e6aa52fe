//! The gateway: a node's proxy for HTTP and TLS. It serves the table that `plan::gateway` makes of Ingresses and the
//! Gateway API, and reaches endpoints through the node's network.
//!
//! State owned: the open ports, their connections, and idle connections to endpoints. While the table is empty it has
//! no thread and no port. It never decides what an object means, and writes nothing to the API but an annotation of its
//! Node, events, and the load of Services that scale to zero.
//!
//! Modules use those of the rows below, never the other way round:
//!
//! | layer | modules |
//! |---|---|
//! | from the API to open ports | `sync` |
//! | ports, threads, connections | `server` |
//! | one request and its answer | `proxy` |
//! | which rule a request has, and its filters | `routing` |
//! | endpoints and connections to them | `upstream` |
//! | metrics, access log, spans | `telemetry` |
//! | what all need | `body`, `certificates`, `challenges`, `io`, `network`, `refusal`, `settings` |
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod body;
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
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

pub use crate::network::Network;
pub use crate::refusal::SERVER;
pub use crate::settings::{Config, Settings};
use crate::telemetry::Telemetry;

/// Why a gateway did not start, or ended before its shutdown.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The access log cannot be written.
    #[error("cannot open the access log {}", path.display())]
    AccessLog {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// Without informers nothing would be noticed any more.
    #[error("the informers ended before the gateway; they must live at least as long")]
    InformersEnded,
}

/// What a gateway acts through.
#[derive(Clone)]
pub struct Clients {
    /// As `system:kube-proxy`.
    pub client: kube::Client,
    /// Of that client, or shared with other components.
    pub informers: Informers,
    /// May annotate the Node.
    pub node: kube::Client,
}

/// The gateway of one node.
pub struct Service {
    config: Config,
    clients: Clients,
    telemetry: Arc<Telemetry>,
}

/// A view of a running gateway. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    telemetry: Arc<Telemetry>,
}

impl Service {
    /// A gateway that has not started.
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

    /// A view of it.
    pub fn handle(&self) -> Handle {
        Handle { telemetry: Arc::clone(&self.telemetry) }
    }

    /// Serves until `shutdown`, then lets requests under way end, for three seconds at most.
    ///
    /// # Errors
    /// [`Error::InformersEnded`].
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        // Compiled here, not in each crate that awaits it.
        Box::pin(async move {
            sync::run(self.config, self.clients, self.telemetry, &shutdown).await;
            if shutdown.is_cancelled() { Ok(()) } else { Err(Error::InformersEnded) }
        })
    }
}

impl Handle {
    /// Appends the metrics of routes in the text format of Prometheus; nothing before the first request.
    pub fn render_metrics(&self, into: &mut String) {
        self.telemetry.metrics.render(into);
    }
}
