//! Wires the components of one kubelet together.

use std::net::SocketAddr;
use std::sync::Arc;

use coracle_client::events::Recorder;
use coracle_client::{Informer, Informers};
use coracle_cri::Services;
use coracle_metrics::{Component, Registration};
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use kube::Client;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::cri::Runtime;
use crate::events::EventRecorder;
use crate::eviction::EvictionManager;
use crate::fake_runtime::FakeRuntime;
use crate::images::ImageGc;
use crate::logs::rotation;
use crate::node::NodeReporter;
use crate::node_state::NodeState;
use crate::objects::ObjectFetcher;
use crate::pleg::Pleg;
use crate::pod_certificates::PodCertificates;
use crate::pod_workers::PodWorkers;
use crate::pods::{PodEntry, PodManager};
use crate::probes::Prober;
use crate::restore_hold::RestoreHold;
use crate::service::LivenessCheck;
use crate::static_pods::MirrorPods;
use crate::stats::{StateSource, Stats};
use crate::sync_loop::SyncLoop;
use crate::{clock_skew, corrupt_files, disk_watch, runtime_metrics, server, static_pods, volumes};

/// State shared by a kubelet's components.
pub(crate) struct Kubelet {
    pub(crate) config: Arc<Config>,
    pub(crate) node: Arc<NodeState>,
    pub(crate) pods: Arc<PodManager>,
    client: Client,
    runtime: Runtime,
    events: EventRecorder,
    services: Informer<Service>,
    prober: Arc<Prober>,
    mirrors: Arc<MirrorPods>,
    stats: Arc<Stats>,
}

impl Kubelet {
    /// Builds the components and returns the queue of pods that need a worker.
    pub(crate) fn new(
        config: Config,
        client: Client,
        pods: &Informer<Pod>,
        services: Informer<Service>,
        reported_ready: watch::Sender<bool>,
    ) -> (Self, mpsc::UnboundedReceiver<Arc<PodEntry>>) {
        let config = Arc::new(config);
        let node = Arc::new(NodeState::new(&config, reported_ready));
        let socket = || Services::remote(coracle_cri::connect_lazy(&config.runtime_endpoint));
        let cri = config.runtime.clone().unwrap_or_else(socket);
        let runtime = Runtime::new(cri, config.is_real_node(), node.metrics.clone());
        let simulates = config.settings.image_rules.has_simulations();
        let runtime = runtime
            .with_simulator(simulates.then(|| FakeRuntime::without_sandboxes(pods.clone(), &config.clock)));
        let spool = config.outlives_servers.then(|| config.checkpoint_dir().join("events.jsonl"));
        let own = || {
            Recorder::with_spool(client.clone(), "kubelet", &config.node_name, spool)
                .with_clock(config.clock.clone())
        };
        let recorder = config.fake.as_ref().map_or_else(own, |fake| fake.recorder.clone());
        let events = EventRecorder::new(recorder, &config.node_name, Arc::clone(&node));
        let (pods, queue) = PodManager::new(Arc::clone(&config), events.clone(), Arc::clone(&node));
        let pods = Arc::new(pods);
        let mirrors =
            MirrorPods::new(Arc::clone(&config), client.clone(), Arc::clone(&node), Arc::clone(&pods));
        let kubelet = Self {
            prober: Arc::new(Prober::new(
                runtime.clone(),
                events.clone(),
                Arc::clone(&pods),
                config.clock.clone(),
            )),
            stats: Arc::new(Stats::new(Arc::clone(&config), runtime.clone(), Arc::clone(&pods))),
            mirrors: Arc::new(mirrors),
            config,
            node,
            pods,
            client,
            runtime,
            events,
            services,
        };
        (kubelet, queue)
    }

    pub(crate) fn pod_workers(&self) -> PodWorkers {
        PodWorkers {
            config: Arc::clone(&self.config),
            client: self.client.clone(),
            runtime: self.runtime.clone(),
            events: self.events.clone(),
            node: Arc::clone(&self.node),
            pods: Arc::clone(&self.pods),
            prober: Arc::clone(&self.prober),
            mirrors: Arc::clone(&self.mirrors),
            objects: ObjectFetcher::new(self.client.clone(), &self.pods),
            certificates: PodCertificates::new(self.client.clone()),
            services: self.services.clone(),
            shortages: Default::default(),
            status_writes: Default::default(),
            workers: Default::default(),
        }
    }

    pub(crate) fn node_reporter(&self, api_address: SocketAddr) -> Box<NodeReporter> {
        let config = Arc::clone(&self.config);
        let node = Arc::clone(&self.node);
        let client = self.client.clone();
        let runtime = self.runtime.clone();
        let events = self.events.clone();
        Box::new(NodeReporter::new(config, client, runtime, events, node, api_address))
    }

    pub(crate) fn sync_loop(&self, nodes: &Informer<Node>) -> SyncLoop {
        let node = Arc::clone(&self.node);
        let pods = Arc::clone(&self.pods);
        let hold = self.config.settings.autonomous.then(|| {
            Box::new(RestoreHold {
                client: self.client.clone(),
                events: self.events.clone(),
                state: Arc::clone(&node),
                nodes: nodes.clone(),
                node_name: self.config.node_name.clone(),
            })
        });
        SyncLoop {
            hold,
            config: Arc::clone(&self.config),
            mirrors: Arc::clone(&self.mirrors),
            pleg: Pleg::new(
                self.runtime.clone(),
                Arc::clone(&node),
                Arc::clone(&pods),
                self.config.is_real_node(),
            ),
            node,
            pods,
        }
    }

    /// The state that the node API's handlers use.
    pub(crate) fn server_host(&self) -> Arc<server::Host> {
        Arc::new(server::Host {
            events: self.events.clone(),
            client: self.client.clone(),
            config: Arc::clone(&self.config),
            runtime: self.runtime.clone(),
            pods: Arc::clone(&self.pods),
            mirrors: Arc::clone(&self.mirrors),
            prober: Arc::clone(&self.prober),
            stats: Arc::clone(&self.stats),
        })
    }

    /// Adds the kubelet's metrics to the node's registry until the result is dropped.
    pub(crate) fn register_metrics(&self) -> Option<[Registration; 2]> {
        let registry = &self.config.metrics;
        let recorded = self.node.metrics.as_deref()?;
        let state = StateSource::new(Arc::clone(&self.config), Arc::clone(&self.pods));
        Some([
            registry.register(Component::Kubelet, recorded.clone()),
            registry.register(Component::Kubelet, state),
        ])
    }

    /// Wakes pods and runs probes when they are due, until `stop`.
    pub(crate) async fn run_timers(&self, stop: &CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            _ = async { tokio::join!(self.pods.run_timers(), Arc::clone(&self.prober).run()) } => {}
        }
    }

    /// Runs the periodic housekeeping tasks; never returns.
    pub(crate) async fn run_housekeeping(&self, informers: &Informers) {
        let Self { config, client, runtime, events, pods, .. } = self;
        let images = ImageGc::new(Arc::clone(config), runtime.clone(), events.clone(), Arc::clone(pods));
        let images = Arc::new(images);
        let eviction = EvictionManager {
            config: Arc::clone(config),
            runtime: runtime.clone(),
            events: events.clone(),
            node: Arc::clone(&self.node),
            pods: Arc::clone(pods),
            stats: Arc::clone(&self.stats),
            images: Arc::clone(&images),
        };
        tokio::select! {
            () = images.run() => {}
            () = rotation::run(config, runtime, pods) => {}
            () = runtime_metrics::poll(runtime, events, pods) => {}
            () = eviction.run() => {}
            () = clock_skew::report(config, events, &self.node) => {}
            () = corrupt_files::report(events, &self.node) => {}
            () = disk_watch::run(config, &self.node, events) => {}
            () = static_pods::watch(config, pods, &self.mirrors) => {}
            () = volumes::reclaim(config, client, informers) => {}
        }
    }

    /// Responds to liveness checks. It shares its task with the sync loop, and takes the locks that the loop needs.
    pub(crate) async fn serve_liveness_checks(&self, mut checks: mpsc::Receiver<LivenessCheck>) {
        while let Some(check) = checks.recv().await {
            for entry in self.pods.all() {
                drop(entry.observed());
            }
            // The caller may have given up.
            let _ = check.send(self.runtime.sandboxes(None).await.is_ok());
        }
    }
}
