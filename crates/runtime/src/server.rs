//! The component: its configuration, its life, its errors.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coracle_cri::runtime::v1::image_service_server::ImageServiceServer;
use coracle_cri::runtime::v1::runtime_service_server::RuntimeServiceServer;
use coracle_cri::{Channel, MESSAGE_BYTES_MAX, Services};
use coracle_images::Puller;
use coracle_network::{Fabric, node_network_server};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::host::{Host, HostError};
use crate::node::Node;
use crate::record::{Records, StateError};
use crate::service::Cri;
use crate::streaming::StreamingServer;

/// How long guests may take to be gone when the runtime stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// How long clients may take to close their connections then.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Where a runtime serves and keeps its state.
#[derive(Debug, Clone)]
pub struct Config {
    /// The unix socket of CRI and NodeNetwork.
    pub socket: PathBuf,
    /// Directory of sandboxes' and containers' records; made when absent.
    pub state_dir: PathBuf,
    /// Accept containers in privileged mode. They get what they mount of the host, as others do, and nothing more.
    pub allow_privileged: bool,
}

/// A runtime, ready to serve.
pub struct Service {
    socket: PathBuf,
    cri: Arc<Cri>,
    /// The same, and the node network API, for who speaks gRPC.
    routes: Routes,
    /// Ends streams that have no end of their own.
    stop: CancellationToken,
}

/// A runtime could not start or go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Guests cannot run here.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The state directory cannot be used.
    #[error(transparent)]
    State(#[from] StateError),
    /// The socket cannot be served.
    #[error(transparent)]
    Bind(#[from] coracle_cri::BindError),
    /// The server ended by itself.
    #[error("the runtime's server failed")]
    Serve(#[from] tonic::transport::Error),
}

impl Service {
    /// Takes up the state that an earlier process left: sandboxes return to the network
    /// under their addresses, containers that ran are exited.
    ///
    /// The images may be shared with other nodes of the process, as a store (which asks registries as
    /// they are by default) or with settings of their own; the fabric is this node's, and is run by
    /// whoever made it.
    ///
    /// # Errors
    /// When guests cannot run here, or the state directory cannot be used.
    pub fn new(config: Config, images: impl Into<Puller>, fabric: Fabric) -> Result<Self, Error> {
        let host = Host::shared()?;
        let records = Records::open(&config.state_dir)?;
        let stop = CancellationToken::new();
        let cri = Arc::new(Cri {
            node: Node::new(host, images.into(), fabric.clone(), records, config.allow_privileged),
            state_dir: config.state_dir,
            streaming: StreamingServer::new(stop.clone()),
            shutdown: stop.clone(),
        });
        let runtime = RuntimeServiceServer::from_arc(Arc::clone(&cri))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let images = ImageServiceServer::from_arc(Arc::clone(&cri))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let routes = Routes::new(runtime).add_service(images).add_service(node_network_server(fabric));
        Ok(Self { socket: config.socket, cri, routes: routes.prepare(), stop })
    }

    /// The same services for clients in this process. They are of use while the runtime runs.
    #[must_use]
    pub fn services(&self) -> Services {
        let (runtime, images) = (Arc::clone(&self.cri), Arc::clone(&self.cri));
        Services { runtime, images, network: Channel::Direct(self.routes.clone()) }
    }

    /// Serves until `shutdown`; then ends every guest.
    ///
    /// # Errors
    /// When the socket cannot be served.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        // Compiled here, not in each crate that awaits it.
        Box::pin(self.serve(shutdown))
    }

    async fn serve(self, shutdown: CancellationToken) -> Result<(), Error> {
        let stop = self.stop;
        // However this ends, streams do too: clients in this process would follow theirs for ever.
        let _stop_guard = stop.clone().drop_guard();
        let incoming = coracle_cri::bind(&self.socket).await?;
        let stop_streams = stop.clone();
        let serving =
            Server::builder().add_routes(self.routes).serve_with_incoming_shutdown(incoming, async move {
                shutdown.cancelled().await;
                stop_streams.cancel();
            });
        // Clients that do not hang up when told are not waited for.
        let drain_deadline = async {
            stop.cancelled().await;
            tokio::time::sleep(DRAIN_TIMEOUT).await;
        };
        let served = tokio::select! {
            served = serving => served.map_err(Error::from),
            () = drain_deadline => Ok(()),
        };
        self.cri.node.shut_down(SHUTDOWN_TIMEOUT).await;
        served
    }
}
