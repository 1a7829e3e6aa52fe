//! The pod lifecycle event generator: follows the runtime's events, and lists everything
//! once after each (re)connection and, on a real node, every minute, in case an event went missing.
//!
//! It also removes orphaned sandboxes, left by pods that were deleted while no kubelet ran.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_cri::runtime::v1 as cri;
use coracle_util::backoff::Backoff;
use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::convert::uid_of;
use crate::cri::{CallError, Runtime};
use crate::node_state::NodeState;
use crate::pods::{PodManager, RuntimePod};

/// Relist interval while the event stream works.
const RELIST_PERIOD: Duration = Duration::from_secs(60);
/// Relist interval for runtimes without events, such as containerd 1.6 (upstream's
/// `genericPlegRelistPeriod`).
const POLL_PERIOD: Duration = Duration::from_secs(1);
/// Initial and maximum back-off after a failed call.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(1));

/// Notifies pod workers of container state changes.
pub(crate) struct Pleg {
    runtime: Runtime,
    node: Arc<NodeState>,
    pods: Arc<PodManager>,
    /// False for a fake runtime, which reports every exit.
    may_miss_events: bool,
    last_relist: Mutex<Option<Instant>>,
    /// Fires once all pods of the node are known.
    sources_ready: CancellationToken,
}

impl Pleg {
    pub(crate) fn new(
        runtime: Runtime,
        node: Arc<NodeState>,
        pods: Arc<PodManager>,
        may_miss_events: bool,
    ) -> Self {
        Self {
            runtime,
            node,
            pods,
            may_miss_events,
            last_relist: Mutex::default(),
            sources_ready: CancellationToken::new(),
        }
    }

    /// Starts removing the sandboxes of unknown pods.
    pub(crate) fn enable_orphan_removal(&self) {
        self.sources_ready.cancel();
    }

    /// Lists all sandboxes and containers by pod UID, retrying until the runtime responds.
    pub(crate) async fn first_list(&self) -> HashMap<String, RuntimePod> {
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        loop {
            match self.try_first_list().await {
                Ok(found) => return found,
                Err(error) => tracing::debug!(%error, "waiting for the container runtime"),
            }
            backoff.sleep().await;
        }
    }

    async fn try_first_list(&self) -> Result<HashMap<String, RuntimePod>, CallError> {
        let version = self.runtime.version().await?;
        self.node.update_facts(|facts| facts.runtime_name = version.runtime_name);
        self.list().await
    }

    /// Watches events and relists periodically; never returns.
    pub(crate) async fn run(&self) {
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        loop {
            match self.watch_events().await {
                Ok(()) => backoff.reset(),
                Err(error) => {
                    tracing::warn!(%error, "container runtime event stream failed");
                    backoff.sleep().await;
                }
            }
        }
    }

    /// Consumes one event stream until it ends.
    async fn watch_events(&self) -> Result<(), CallError> {
        let mut events = match Box::pin(self.runtime.events()).await {
            Err(error) if error.is_unimplemented() => return Box::pin(self.poll()).await,
            events => events?,
        };
        let mut removes_orphans = self.sources_ready.is_cancelled();
        // List after opening the stream, so that no change is missed.
        Box::pin(self.relist()).await?;
        let mut timer = tokio::time::interval(RELIST_PERIOD);
        timer.reset();
        loop {
            tokio::select! {
                event = events.next() => match event {
                    Some(event) => self.handle(&event?),
                    None => return Err(Status::unavailable("container runtime event stream closed").into()),
                },
                () = self.sources_ready.cancelled(), if !removes_orphans => {
                    removes_orphans = true;
                    Box::pin(self.relist()).await?;
                }
                _ = timer.tick(), if self.may_miss_events => Box::pin(self.relist()).await?,
            }
        }
    }

    /// Relists in a loop until a call fails.
    async fn poll(&self) -> Result<(), CallError> {
        tracing::info!("container runtime does not support events; polling instead");
        loop {
            self.relist().await?;
            tokio::time::sleep(POLL_PERIOD).await;
        }
    }

    fn handle(&self, event: &cri::ContainerEventResponse) {
        let ended = matches!(
            event.container_event_type(),
            cri::ContainerEventType::ContainerStoppedEvent | cri::ContainerEventType::ContainerDeletedEvent
        );
        // The kubelet creates and starts containers itself, so it already knows those outcomes.
        if !ended {
            return;
        }
        let sandbox = event.pod_sandbox_status.as_ref();
        let uid = sandbox.and_then(|s| s.metadata.as_ref()).map(|m| m.uid.clone());
        let uid = uid.filter(|uid| !uid.is_empty()).or_else(|| self.owner(&event.container_id));
        if let Some(uid) = uid {
            self.pods.handle_container_event(&uid, &event.container_id);
        }
    }

    /// The UID of the pod that has this container.
    fn owner(&self, container_id: &str) -> Option<String> {
        let entries = self.pods.all();
        let has = |c: &crate::plan::ContainerRecord| c.id == container_id;
        let found = entries.iter().find(|e| e.observed().containers.iter().any(has));
        found.map(|e| e.id.uid.clone())
    }

    /// Relists and records the duration, even of a failure: a hung runtime shows as a slow relist.
    async fn relist(&self) -> Result<(), CallError> {
        let started_at = Instant::now();
        let previous = self.last_relist.lock().replace(started_at);
        let result = self.reconcile().await;
        if let Some(metrics) = &self.node.metrics {
            metrics.relist.with([]).observe(started_at.elapsed());
            if let Some(previous) = previous {
                metrics.relist_interval.with([]).observe(started_at - previous);
            }
        }
        result
    }

    /// Notifies pods whose state differs from the runtime's, and removes orphaned sandboxes.
    async fn reconcile(&self) -> Result<(), CallError> {
        let found = self.list().await?;
        let sandboxes: HashMap<String, Vec<(String, bool)>> =
            found.iter().map(|(uid, found)| (uid.clone(), found.sandboxes.clone())).collect();
        let orphans = self.pods.handle_relist(found);
        if !self.sources_ready.is_cancelled() {
            // A pod without a checkpoint may still exist. Only the API server can confirm its deletion.
            return Ok(());
        }
        for uid in orphans {
            for (id, _) in sandboxes.get(&uid).into_iter().flatten() {
                tracing::info!(%uid, sandbox = %id, "removing orphaned pod sandbox");
                self.runtime.stop_sandbox(id).await?;
                self.runtime.remove_sandbox(id).await?;
            }
        }
        Ok(())
    }

    async fn list(&self) -> Result<HashMap<String, RuntimePod>, CallError> {
        let sandboxes = self.runtime.sandboxes(None).await?;
        let containers = self.runtime.containers(None).await?;
        let mut found: HashMap<String, RuntimePod> = HashMap::new();
        for sandbox in &sandboxes {
            let uid = sandbox.metadata.as_ref().map(|m| m.uid.as_str()).filter(|u| !u.is_empty());
            if let Some(uid) = uid.or_else(|| uid_of(&sandbox.labels)) {
                found.entry(uid.to_owned()).or_default().add_sandbox(sandbox);
            }
        }
        for container in &containers {
            if let Some(uid) = uid_of(&container.labels) {
                found.entry(uid.to_owned()).or_default().add_container(container);
            }
        }
        Ok(found)
    }
}
