//! The runtime service: configuration, lifecycle and errors.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coracle_containers::backend::Backend;
use coracle_containers::host_container::HostCommandRunner;
use coracle_containers::streaming::StreamingServer;
use coracle_cri::databases::v1::databases_server::DatabasesServer;
use coracle_cri::runs::v1::runs_server::RunsServer;
use coracle_cri::{Channel, MESSAGE_BYTES_MAX, Services};
use coracle_engine::HostError;
use coracle_engine::code::Compilations;
use coracle_host_interfaces::keyvalue::cluster::Transport;
use coracle_images::Puller;
use coracle_metrics::{Component, Exposition, Registration, Registry, Source};
use coracle_pod_network::{Fabric, node_network_routes};
use coracle_wasi::account::AccountMetrics;
use coracle_wasi::account::Capacity;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::isolation::{ConfinementError, Isolation};
use crate::node::{NodeRuntime, NodeSettings};
use crate::record::{Records, StateError};
use crate::service::{Cri, DatabaseService, RunService};

/// How long to wait for guests to exit at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to wait for clients to disconnect at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Where a runtime serves and keeps its state.
#[derive(Debug, Clone)]
pub struct Config {
    /// The unix socket of CRI and NodeNetwork.
    pub socket: PathBuf,
    /// Directory for sandbox and container records; created if missing.
    pub state_dir: PathBuf,
    /// Where guests run.
    pub isolation: Isolation,
    /// Whether to accept privileged containers. Like others, they get their host mounts and nothing more.
    pub allow_privileged: bool,
    /// Reaches the cluster's key-value stores. Without it, guests can open only stores with another back end.
    pub cluster: Option<Arc<dyn Transport>>,
    /// Runs executables of this machine as containers, without a sandbox. Without it, such containers are rejected.
    pub host_commands: Option<Arc<dyn HostCommandRunner>>,
    /// Takes the spans and log records of containers.
    pub telemetry: coracle_telemetry::Telemetry,
    /// The node's registry, which gets the metrics of resource budgets and compilations.
    pub metrics: Registry,
}

/// A runtime, ready to serve.
pub struct Service {
    socket: PathBuf,
    cri: Arc<Cri>,
    /// The gRPC routes for CRI and the node network API.
    routes: Routes,
    /// Ends long-lived streams at shutdown.
    stop: CancellationToken,
    _metrics: Registration,
}

/// The runtime failed to start or to keep serving.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Guests cannot run here.
    #[error(transparent)]
    Host(#[from] HostError),
    /// Full confinement is required and not available.
    #[error(transparent)]
    Confinement(#[from] ConfinementError),
    /// The state directory cannot be used.
    #[error(transparent)]
    State(#[from] StateError),
    /// The socket cannot be bound.
    #[error(transparent)]
    Bind(#[from] coracle_cri::BindError),
}

impl Service {
    /// Creates a runtime and restores persisted state: sandboxes are reattached with their old addresses, and
    /// containers that were running are marked exited.
    ///
    /// `images` is a store (pulled with default registry settings) or a configured puller, and may be shared
    /// with other nodes in the process. `fabric` is this node's; the caller runs it.
    ///
    /// # Errors
    /// When guests cannot run here, or the state directory cannot be used.
    pub fn new(config: Config, images: impl Into<Puller>, fabric: Fabric) -> Result<Self, Error> {
        let confinement = config.isolation.condition()?;
        let backend = config.isolation.backend()?;
        let compilations = Compilations::shared()?;
        let source = HostMetrics { backend: Arc::clone(&backend), compilations: Arc::clone(&compilations) };
        let _metrics = config.metrics.register(Component::Kubelet, source);
        let records = Records::open(&config.state_dir)?;
        config.telemetry.resume_log_export(&config.state_dir.join("log-export"));
        let stop = CancellationToken::new();
        let cri = Arc::new(Cri {
            node: NodeRuntime::new(
                backend,
                compilations,
                images.into(),
                fabric.clone(),
                records,
                NodeSettings {
                    allows_privileged: config.allow_privileged,
                    cluster: config.cluster,
                    host_commands: config.host_commands,
                    telemetry: config.telemetry,
                },
            ),
            state_dir: config.state_dir,
            confinement,
            streaming: StreamingServer::new(stop.clone()),
            shutdown: stop.clone(),
        });
        let runs =
            RunsServer::new(RunService(Arc::clone(&cri.node))).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let routes = coracle_cri::add_routes(node_network_routes(fabric), cri.clone(), cri.clone())
            .add_service(DatabasesServer::new(DatabaseService::new(Arc::clone(&cri.node))))
            .add_service(runs);
        Ok(Self { socket: config.socket, cri, routes: routes.prepare(), stop, _metrics })
    }

    /// Returns the services for in-process clients. They are usable while the runtime runs.
    #[must_use]
    pub fn services(&self) -> Services {
        let runtime = Arc::clone(&self.cri);
        let images = Arc::clone(&self.cri);
        Services { runtime, images, network: Channel::Direct(self.routes.clone()) }
    }

    /// What the guests of all nodes in this process can use together.
    #[must_use]
    pub fn capacity(&self) -> Capacity {
        self.cri.node.backend.account().capacity
    }

    /// Serves until `shutdown`, then kills all guests.
    ///
    /// # Errors
    /// When the socket cannot be served.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(self.run_inner(shutdown))
    }

    async fn run_inner(self, shutdown: CancellationToken) -> Result<(), Error> {
        let stop = self.stop;
        // End all streams on any exit, or in-process clients would wait forever.
        let _stop_guard = stop.clone().drop_guard();
        let incoming = coracle_cri::bind(&self.socket).await?;
        let stop_streams = stop.clone();
        let stopping = async move {
            shutdown.cancelled().await;
            stop_streams.cancel();
        };
        let serving = incoming.serve(self.routes, stopping);
        // Do not wait indefinitely for clients to disconnect.
        let drain_deadline = async {
            stop.cancelled().await;
            tokio::time::sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            () = serving => {}
            () = drain_deadline => {}
        }
        self.cri.node.shut_down(SHUTDOWN_TIMEOUT).await;
        Ok(())
    }
}

struct HostMetrics {
    backend: Arc<dyn Backend>,
    compilations: Arc<Compilations>,
}

impl Source for HostMetrics {
    fn collect<'a>(&'a self, exposition: &'a mut Exposition) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let usage = self.backend.budget_usage().await;
            exposition.add(&self.compilations.metrics);
            exposition.add(&AccountMetrics::of(self.backend.account(), &usage));
        })
    }
}
