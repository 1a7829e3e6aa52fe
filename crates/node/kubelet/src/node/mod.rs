//! The Node object: registered at once, Ready as soon as runtime and network are, and kept
//! alive by a Lease.
//!
//! Becoming Ready is event-driven: the Node's watch delivers the pod CIDR, the runtime is configured with it,
//! and its status decides. After that the runtime is polled every few seconds, and changes are written
//! immediately.

mod adopted;
mod capacity;
mod lease;
mod object;
mod taints;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use coracle_client::events::Type;
use coracle_client::{Api, Delta, Informer, api_message};
use coracle_objects::device::is_device;
use coracle_objects::object::has_labels;
use coracle_util::backoff::Backoff;
use k8s_openapi::api::core::v1::{Node, NodeStatus};
use kube::Client;
use kube::api::{Patch, PatchParams, PostParams};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::object::{Health, Images};
use crate::checkpoint;
use crate::config::Config;
use crate::cri::{CallError, Runtime};
use crate::disk_watch;
use crate::events::EventRecorder;
use crate::node_state::NodeState;
use crate::plan::eviction::Pressures;

/// The OS that every Node reports. Guests see the same system on any host, and manifests select on this
/// value.
const OS: &str = "linux";
/// Interval between runtime health checks.
const CHECK_PERIOD: Duration = Duration::from_secs(10);
/// Timeout of a health check, after which the runtime counts as hung.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the list of images is refreshed.
const IMAGES_PERIOD: Duration = Duration::from_secs(60);
/// How often the status is written although nothing changed. A node with an uplink never does: its link may be
/// metered, and every other node would get the write.
pub(crate) const REPORT_PERIOD: Duration = Duration::from_secs(300);
/// Initial and maximum back-off after a failed request.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(10));

/// Registers the Node and keeps its status up to date.
pub(crate) struct NodeReporter {
    config: Arc<Config>,
    client: Client,
    runtime: Runtime,
    events: EventRecorder,
    state: Arc<NodeState>,
    api_address: SocketAddr,
    capacity: capacity::Capacity,
}

impl NodeReporter {
    /// Measures the machine. `api_address` is where the node API listens.
    pub(crate) fn new(
        config: Arc<Config>,
        client: Client,
        runtime: Runtime,
        events: EventRecorder,
        state: Arc<NodeState>,
        api_address: SocketAddr,
    ) -> Self {
        let capacity = match &config.fake {
            Some(fake) => capacity::Capacity::from_group(&fake.group),
            None => capacity::Capacity::detect(&config.state_dir, config.pods_max),
        };
        state.update_facts(|facts| {
            let left = capacity.allocatable(&config.settings, config.pod_memory_bytes_max);
            facts.allocatable_cpu_milli = i128::from(left.cpu_milli);
            facts.allocatable_memory = i128::from(left.memory_bytes);
            facts.allocatable_ephemeral = i128::from(left.disk_bytes);
            if let Some(node) = config.adopted_node() {
                adopted::set_allocatable(facts, node);
            }
        });
        Self { config, client, runtime, events, state, api_address, capacity }
    }

    fn api(&self) -> Api<Node> {
        Api::all(self.client.clone())
    }

    /// Runs until shutdown. `self` is boxed because an async function stores its arguments twice.
    pub(crate) async fn run(self: Box<Self>, nodes: Informer<Node>, shutdown: CancellationToken) {
        let work = async {
            let mut state = Box::<State>::default();
            Box::pin(self.register(&mut state)).await;
            if self.config.is_real_node() {
                self.events.node_event(Type::Normal, "Starting", "Starting kubelet.");
            }
            // Use a separate task, so that a heartbeat does not poll the rest of the kubelet.
            let lease =
                lease::renew_loop(self.client.clone(), Arc::clone(&self.config), self.state.uid.subscribe());
            let _lease = AbortOnDropHandle::new(tokio::spawn(lease));
            self.status_loop(nodes, state).await;
        };
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = work => {}
        }
    }

    /// Creates the Node, or updates an existing one's metadata, and publishes its UID.
    async fn register(&self, known: &mut State) {
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        let mut state = State::default();
        let mut logged = None;
        known.report = None;
        loop {
            match self.try_register(known).await {
                Ok(node) => {
                    self.state.uid.send_replace(node.metadata.uid.unwrap_or_default());
                    return;
                }
                Err(error) => {
                    // Log each message once: a device may be offline for weeks, and its log is on flash.
                    let message = api_message(&error);
                    if logged.replace(message.clone()).as_ref() != Some(&message) {
                        tracing::warn!(%message, "failed to register node; retrying");
                    }
                }
            }
            self.check_standalone(&mut state).await;
            backoff.sleep().await;
        }
    }

    /// Updates readiness without an API server: a node with a checkpointed pod CIDR can run pods.
    async fn check_standalone(&self, state: &mut State) {
        state.standalone = true;
        let ready = self.check_runtime(state).await.ready();
        self.state.ready.send_if_modified(|known| std::mem::replace(known, ready) != ready);
    }

    async fn try_register(&self, state: &mut State) -> Result<Node, kube::Error> {
        let config = &self.config;
        if let Some(declared) = config.adopted_node() {
            let patch = Patch::Merge(adopted::metadata_patch(&object::node(config), declared));
            return self.api().patch(&config.node_name, &PatchParams::default(), &patch).await;
        }
        // A fake node has its own pod CIDR, so it registers as Ready, saving a write and its events.
        let health = if config.is_real_node() { Health::starting() } else { self.check_runtime(state).await };
        let mut node = object::node(config);
        let conditions = (&health, Pressures::default());
        let status =
            object::status(config, self.api_address, self.capacity, conditions, None, &Images::default());
        let fingerprint = object::fingerprint(&status);
        node.status = Some(status);
        match self.api().create(&PostParams::default(), &node).await {
            Err(kube::Error::Api(status)) if status.is_already_exists() => {
                let stored = self.update_metadata(node).await?;
                taints::register(&self.api(), config, &stored).await?;
                Ok(stored)
            }
            Ok(created) if health.ready() => {
                state.report = Some(Report::new(fingerprint, created.clone()));
                state.reported_pressures = Some(Pressures::default());
                self.state.ready.send_replace(true);
                Ok(created)
            }
            other => other,
        }
    }

    /// Patches the existing Node. The labels of a device are not its own to choose, and must not keep it from starting.
    async fn update_metadata(&self, mut node: Node) -> Result<Node, kube::Error> {
        let name = &self.config.node_name;
        let requested = &self.config.settings.labels;
        if !requested.is_empty()
            && let Some(stored) = self.api().get_opt(name).await?
            && is_device(&stored)
        {
            if !has_labels(requested, stored.metadata.labels.as_ref()) {
                tracing::warn!("--node-label does not change a device; use `kubectl label node`");
            }
            node.metadata.labels.get_or_insert_default().retain(|key, _| !requested.contains_key(key));
        }
        let patch = Patch::Strategic(object::metadata_patch(&node));
        self.api().patch(name, &PatchParams::default(), &patch).await
    }

    /// Keeps the Node's status up to date for as long as the informer runs.
    async fn status_loop(&self, nodes: Informer<Node>, mut state: Box<State>) {
        let mut changes = nodes.subscribe();
        // A fake runtime never fails.
        let period = if self.config.is_real_node() { CHECK_PERIOD } else { REPORT_PERIOD };
        let mut offset = self.config.fake.as_ref().map_or(Duration::ZERO, |fake| fake.report_offset);
        let mut delay = Duration::ZERO;
        let mut polling = Backoff::new(BACKOFF.0, CHECK_PERIOD);
        let mut pressures = self.state.pressures.subscribe();
        let mut shutting_down = self.state.shutting_down.subscribe();
        let mut disk_fault = self.state.disk_fault.subscribe();
        let mut restore_hold = self.state.restore_hold.subscribe();
        loop {
            tokio::select! {
                change = changes.next() => match change {
                    Some(Delta::Deleted(_)) if self.config.adopted_node().is_some() => return,
                    // Someone else deleted the Node: register again.
                    Some(Delta::Deleted(_)) => {
                        Box::pin(self.register(&mut state)).await;
                        continue;
                    }
                    Some(change) => {
                        let node = Arc::clone(change.object());
                        let is_cordoned = is_unschedulable(Some(&node));
                        if is_cordoned != is_unschedulable(state.node.as_deref()) {
                            self.record_status_event(if is_cordoned { "NodeNotSchedulable" } else { "NodeSchedulable" });
                        }
                        self.state.update_facts(|facts| {
                            facts.object = Some(Arc::clone(&node));
                            if self.config.adopted_node().is_some() {
                                adopted::set_allocatable(facts, &node);
                            }
                        });
                        state.observe(node);
                    }
                    None => return,
                },
                // The senders live as long as `self`.
                _ = pressures.changed() => {}
                _ = shutting_down.changed() => {}
                _ = disk_fault.changed() => {}
                _ = restore_hold.changed() => {}
                () = tokio::time::sleep(delay) => {
                    if delay >= period {
                        offset = Duration::ZERO;
                    }
                }
            }
            while let Err(error) = Box::pin(self.check_and_report(&mut state)).await {
                if state.backoff.is_none() {
                    let message = api_message(&error);
                    tracing::warn!(%message, "failed to update node status; retrying");
                }
                tokio::time::sleep(state.back_off()).await;
            }
            // Poll frequently while the runtime is starting, rarely once it is healthy.
            let ready = *self.state.ready.borrow();
            delay = if ready {
                polling.saturate();
                period + offset
            } else {
                polling.next_delay()
            };
        }
    }

    /// Checks the runtime's health and patches the status if it changed or a report is due.
    async fn check_and_report(&self, state: &mut State) -> Result<(), kube::Error> {
        let shutting_down = *self.state.shutting_down.borrow();
        let health = if shutting_down { Health::shutting_down() } else { self.check_runtime(state).await };
        let pressures = *self.state.pressures.borrow();
        for reason in object::pressure_event_reasons(state.reported_pressures.replace(pressures), pressures) {
            self.record_status_event(reason);
        }
        if health.ready() != *self.state.ready.borrow() {
            self.record_status_event(if health.ready() { "NodeReady" } else { "NodeNotReady" });
        }
        self.state.ready.send_replace(health.ready());
        self.refresh_images(state, &health).await;
        let Some(node) = state.node.clone() else { return Ok(()) };
        let mut status = object::status(
            &self.config,
            self.api_address,
            self.capacity,
            (&health, pressures),
            state.report.as_ref().map_or(&node, |report| &report.stored).status.as_ref(),
            &state.images,
        );
        self.add_problems(&mut status, node.status.as_ref());
        object::add_extended_allocatable(&mut status, node.status.as_ref());
        let is_adopted = self.config.adopted_node().is_some();
        if is_adopted {
            adopted::keep_resources(&mut status, node.status.as_ref());
        }
        let fingerprint = object::fingerprint(&status);
        let due = state.report.as_ref().is_none_or(|report| {
            report.fingerprint != fingerprint
                || (self.config.uplink.is_none() && report.at.elapsed() >= REPORT_PERIOD)
        });
        // The node lifecycle controller overwrites the Ready condition after missed heartbeats.
        let overwritten = node.status.as_ref().map(object::readiness) != Some(object::readiness(&status));
        let annotations = object::confinement_patch(&health, &node);
        if !due && !overwritten && annotations.is_none() {
            self.state
                .reported_ready
                .send_if_modified(|known| std::mem::replace(known, health.ready()) != health.ready());
            return Ok(());
        }
        let mut patch =
            object::status_patch(&status, node.status.as_ref()).map_err(kube::Error::SerdeError)?;
        if is_adopted {
            // Resources copied from a stale Node must not overwrite newer ones.
            patch["metadata"] = serde_json::json!({ "resourceVersion": node.metadata.resource_version });
        }
        if let Some(annotations) = annotations {
            patch["metadata"]["annotations"] = annotations;
        }
        let patch = Patch::Strategic(patch);
        let params = PatchParams::default();
        let name = &self.config.node_name;
        match self.api().patch_status(name, &params, &patch).await {
            Ok(stored) => {
                state.report = Some(Report::new(fingerprint, stored));
                state.backoff = None;
                self.state.reported_ready.send_replace(health.ready());
                Ok(())
            }
            // The watch will deliver the deletion, which triggers re-registration.
            Err(kube::Error::Api(error)) if error.is_not_found() => Ok(()),
            // The watch will deliver the newer Node.
            Err(kube::Error::Api(error)) if is_adopted && error.code == 409 => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn add_problems(&self, status: &mut NodeStatus, previous: Option<&NodeStatus>) {
        let now = self.config.clock.now();
        let fault = *self.state.disk_fault.borrow();
        let problem = fault.map(|fault| (fault.reason(), disk_watch::describe(&self.config, fault)));
        object::add_problem(status, previous, object::DISK_UNWRITABLE, problem, now);

        let hold = self.state.restore_hold.borrow().clone();
        let problem = hold.map(|message| (crate::restore_hold::REASON, message));
        object::add_problem(status, previous, object::PODS_HELD, problem, now);
    }

    /// Configures the runtime with the pod CIDR if needed, and returns its health.
    async fn check_runtime(&self, state: &mut State) -> Health {
        let runtime = &self.runtime;
        if state.runtime_version.is_none() {
            match tokio::time::timeout(CHECK_TIMEOUT, runtime.version()).await {
                Ok(Ok(v)) => {
                    state.runtime_version = Some(format!("{}://{}", v.runtime_name, v.runtime_version));
                }
                Ok(Err(error)) => return Health::down(&error.to_string()),
                Err(_) => return Health::runtime_unresponsive(CHECK_TIMEOUT),
            }
        }
        if let Err(error) = self.sync_pod_cidr(state).await {
            return Health::down(&error.to_string());
        }
        match tokio::time::timeout(CHECK_TIMEOUT, runtime.status()).await {
            Ok(Ok(response)) => Health::from_status(&response, state.runtime_version.clone()),
            Ok(Err(error)) => {
                // The runtime may have restarted and must be configured again.
                state.cidr = None;
                state.runtime_version = None;
                Health::down(&error.to_string())
            }
            Err(_) => Health::runtime_unresponsive(CHECK_TIMEOUT),
        }
    }

    /// Passes the node's pod CIDR to the runtime and checkpoints it, if it changed.
    async fn sync_pod_cidr(&self, state: &mut State) -> Result<(), CallError> {
        let spec = state.node.as_ref().and_then(|node| node.spec.as_ref());
        let cidr = match &state.node {
            Some(_) => spec.and_then(|s| s.pod_cidr.clone()).filter(|c| !c.is_empty()),
            None if state.standalone => checkpoint::load_pod_cidr(&self.config),
            None => None,
        };
        if let Some(cidr) = cidr
            && state.cidr.as_ref() != Some(&cidr)
        {
            self.runtime.set_pod_cidr(cidr.clone()).await?;
            checkpoint::save_pod_cidr(&self.config, &cidr);
            state.cidr = Some(cidr);
        }
        Ok(())
    }

    async fn refresh_images(&self, state: &mut State, health: &Health) {
        let fresh = state.images_at.is_some_and(|at| at.elapsed() < IMAGES_PERIOD);
        if fresh || !health.ready() {
            return;
        }
        if let Ok(images) = self.runtime.list_images().await {
            state.images = Images::of(&images);
            state.images_at = Some(Instant::now());
        }
    }

    /// Records an event for a change of the node's status.
    fn record_status_event(&self, reason: &str) {
        let message = format!("Node {} status is now: {reason}", self.config.node_name);
        self.events.node_event(Type::Normal, reason, &message);
    }
}

fn is_unschedulable(node: Option<&Node>) -> bool {
    node.and_then(|node| node.spec.as_ref()?.unschedulable) == Some(true)
}

/// The reporter's state between two status updates.
#[derive(Default)]
struct State {
    node: Option<Arc<Node>>,
    /// No API server is reachable, so the checkpointed pod CIDR is used.
    standalone: bool,
    /// The pod CIDR that the runtime is configured with.
    cidr: Option<String>,
    runtime_version: Option<String>,
    images: Images,
    images_at: Option<Instant>,
    /// The pressures last reported in events.
    reported_pressures: Option<Pressures>,
    report: Option<Report>,
    /// Set from a failed status update until the next successful one.
    backoff: Option<Backoff>,
}

/// The last write of the status.
struct Report {
    at: Instant,
    /// Hash of the status that was sent.
    fingerprint: u64,
    /// The Node that the API server returned. Later replaced by the informer's copy, so that thousands of
    /// fake nodes hold only one each.
    stored: Arc<Node>,
}

impl Report {
    fn new(fingerprint: u64, stored: Node) -> Self {
        Self { at: Instant::now(), fingerprint, stored: Arc::new(stored) }
    }
}

impl State {
    fn observe(&mut self, node: Arc<Node>) {
        if let Some(report) = self.report.as_mut().filter(|report| report.stored.status == node.status) {
            report.stored = Arc::clone(&node);
        }
        self.node = Some(node);
    }

    fn back_off(&mut self) -> Duration {
        self.backoff.get_or_insert_with(|| Backoff::new(BACKOFF.0, BACKOFF.1)).next_delay()
    }
}
