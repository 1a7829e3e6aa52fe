//! A kubelet from its start to its shutdown.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use coracle_client::Informers;
use coracle_objects::pod::health::PodHealth;
use futures::future::BoxFuture;
use kube::Client;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::config::Config;
use crate::disk_watch;
use crate::error::Error;
use crate::informers::NodeInformers;
use crate::kubelet::Kubelet;
use crate::server::Server;
use crate::shutdown;
use crate::sync_loop::LoadedPods;

/// A kubelet, ready to run.
pub struct Service {
    config: Config,
    client: Client,
    reported_ready: watch::Sender<bool>,
    loaded: Arc<LoadedPods>,
    /// `None` for a fake node.
    checks: Option<(mpsc::Sender<LivenessCheck>, mpsc::Receiver<LivenessCheck>)>,
}

/// A request to the kubelet's main task. The response is whether the container runtime responds.
pub(crate) type LivenessCheck = oneshot::Sender<bool>;

/// A handle to a running kubelet. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Handle {
    reported_ready: watch::Receiver<bool>,
    loaded: Arc<LoadedPods>,
    checks: Option<mpsc::Sender<LivenessCheck>>,
}

impl Handle {
    /// Returns whether the container runtime responds. Needs no API server. Does not return while the task of the sync
    /// loop is stuck, or once the kubelet has stopped.
    pub async fn check_liveness(self) -> bool {
        let Some(checks) = self.checks else { return true };
        let (request, response) = oneshot::channel();
        // If the kubelet has stopped, the response fails too.
        let _ = checks.send(request).await;
        match response.await {
            Ok(has_runtime) => has_runtime,
            Err(_) => std::future::pending().await,
        }
    }

    /// Lists the pods that should be running, with their health. Needs no API server. Returns
    /// `None` until the kubelet has loaded its pods.
    #[must_use]
    pub fn pods(&self) -> Option<Vec<PodHealth>> {
        let observed = self.loaded.get()?.upgrade()?.all().into_iter().map(|entry| entry.observed());
        // A pod that this kubelet has evicted or rejected should be running too.
        let wanted = observed.filter(|one| !one.is_ending || one.eviction_reason.is_some());
        let pods = wanted.map(|one| PodHealth {
            pod: Arc::clone(&one.pod),
            is_ready: one.is_ready && !one.is_ending,
            failure: one.failure.clone(),
        });
        Some(pods.collect())
    }

    /// Waits until this kubelet, not an earlier one, has reported its node as Ready. Never returns if the
    /// kubelet stops first.
    pub async fn ready(mut self) {
        if self.reported_ready.wait_for(|ready| *ready).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl Service {
    /// Validates the config and creates the directories. `client` acts as `system:node:<name>`.
    ///
    /// # Errors
    /// If the node has no name or a directory cannot be created.
    pub fn new(config: Config, client: Client) -> Result<Self, Error> {
        if config.node_name.is_empty() {
            return Err(Error::NoName);
        }
        match &config.memory_state_dir {
            Some(dir) => disk_watch::copy_state(&config, dir)
                .map_err(|source| Error::Directory { path: dir.clone(), source })?,
            None => make_private(&config.state_dir)?,
        }
        make_private(&config.log_dir)?;
        // The path is published through the API server, so it must be absolute.
        let state_dir = std::path::absolute(&config.state_dir);
        let state_dir = state_dir.map_err(|source| Error::Directory { path: config.state_dir, source })?;
        Ok(Self::without_files(Config { state_dir, ..config }, client))
    }

    /// Creates a kubelet whose directories exist or are not needed.
    pub(crate) fn without_files(config: Config, client: Client) -> Self {
        let checks = config.is_real_node().then(|| mpsc::channel(1));
        Self { config, client, reported_ready: watch::Sender::new(false), loaded: Arc::default(), checks }
    }

    /// A handle that stays valid while the kubelet runs.
    #[must_use]
    pub fn handle(&self) -> Handle {
        let checks = self.checks.as_ref().map(|(sender, _)| sender.clone());
        Handle { reported_ready: self.reported_ready.subscribe(), loaded: Arc::clone(&self.loaded), checks }
    }

    /// Runs until `shutdown`. Without a shutdown grace period, pods keep running for the next kubelet to
    /// find.
    ///
    /// # Errors
    /// If the node API cannot listen. Later failures show in the Node's and the pods' statuses and are
    /// retried.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        // Boxed because each wrapping future would store another copy of this large one, for every node.
        Box::pin(serve(Box::new(self), shutdown))
    }
}

/// Thousands of fake nodes each hold this future, so the parts that only real nodes need are boxed.
async fn serve(mut service: Box<Service>, shutdown: CancellationToken) -> Result<(), Error> {
    let server = if service.config.is_real_node() { Some(Server::bind(&service.config)?) } else { None };
    let port = server.as_ref().map_or(service.config.node_api_port.unwrap_or(0), Server::port);
    let address = SocketAddr::new(service.config.node_ip, port);

    // Components keep running while pods drain, but stop when this future is dropped.
    let stop = CancellationToken::new();
    let _stop = stop.clone().drop_guard();
    let loaded = Arc::clone(&service.loaded);
    let checks = service.checks.take();
    let new_informers = if service.config.uplink.is_some() { Informers::quiet } else { Informers::new };
    let informers = new_informers(service.client.clone(), stop.clone());
    let (kubelet, queue, node, pods) = {
        let Service { mut config, client, reported_ready, .. } = *service;
        let given = config.informers.take();
        let NodeInformers { node, pods, services } =
            given.unwrap_or_else(|| NodeInformers::node_scoped(&informers, &config.node_name));
        let (kubelet, queue) = Kubelet::new(config, client, &pods, services, reported_ready);
        (Box::new(kubelet), queue, node, pods)
    };

    // Use a separate task, so that workers can start while this task is busy.
    let _workers = AbortOnDropHandle::new(tokio::spawn(Arc::new(kubelet.pod_workers()).run(queue)));
    let end = async {
        shutdown.cancelled().await;
        Box::pin(shutdown::drain(&kubelet.config.settings, &kubelet.node, &kubelet.pods)).await;
        stop.cancel();
    };
    let machine = async {
        let Some((server, (_, checks))) = server.zip(checks) else { return };
        let _metrics = kubelet.register_metrics();
        let housekeeping = Box::pin(stop.run_until_cancelled(kubelet.run_housekeeping(&informers)));
        let liveness = Box::pin(stop.run_until_cancelled(kubelet.serve_liveness_checks(checks)));
        tokio::join!(Box::pin(server.run(kubelet.server_host(), stop.clone())), housekeeping, liveness);
    };
    tokio::join!(
        end,
        kubelet.node_reporter(address).run(node.clone(), stop.clone()),
        kubelet.sync_loop(&node).run(pods, &loaded, stop.clone()),
        kubelet.run_timers(&stop),
        machine,
    );
    Ok(())
}

fn make_private(path: &Path) -> Result<(), Error> {
    let failed = |source| Error::Directory { path: path.to_owned(), source };
    coracle_util::durable::create_dir_all(path).map_err(failed)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o700)).map_err(failed)
}
