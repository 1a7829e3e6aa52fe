//! The container event stream (CRI `GetContainerEvents`), which tells kubelets about changes without
//! relisting.

use std::sync::Arc;

use coracle_cri::runtime::v1::{ContainerEventResponse, ContainerEventType};
use tokio::sync::broadcast;

use super::{Container, NodeRuntime, Sandbox, now_ns};

/// Maximum events that a subscriber may lag. Beyond that its stream fails and it must relist.
const BACKLOG_MAX: usize = 4096;

#[derive(Debug)]
pub(crate) struct Events {
    sender: broadcast::Sender<Arc<ContainerEventResponse>>,
    /// Held by each subscriber that needs more than stop and delete events.
    all_events: Arc<()>,
}

impl Events {
    pub(super) fn new() -> Self {
        Self { sender: broadcast::Sender::new(BACKLOG_MAX), all_events: Arc::default() }
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Arc<ContainerEventResponse>> {
        self.sender.subscribe()
    }

    /// Returns a guard; while it is held, create and start events are sent too.
    pub(crate) fn enable_start_events(&self) -> Arc<()> {
        Arc::clone(&self.all_events)
    }

    fn has_subscriber(&self, event: ContainerEventType) -> bool {
        let is_end = matches!(
            event,
            ContainerEventType::ContainerStoppedEvent | ContainerEventType::ContainerDeletedEvent
        );
        self.sender.receiver_count() > 0 && (is_end || Arc::strong_count(&self.all_events) > 1)
    }
}

impl NodeRuntime {
    pub(super) fn emit_container_event(&self, container: &Container, event: ContainerEventType) {
        let sandbox = self.sandbox(&container.sandbox_id).ok();
        self.emit_event(&container.id, event, sandbox.as_deref());
    }

    /// Publishes an event. Sandboxes have events too, under their own ids.
    pub(super) fn emit_event(&self, id: &str, event: ContainerEventType, sandbox: Option<&Sandbox>) {
        if !self.events.has_subscriber(event) {
            return;
        }
        let statuses = sandbox.map(Sandbox::containers);
        let _ = self.events.sender.send(Arc::new(ContainerEventResponse {
            container_id: id.to_owned(),
            container_event_type: event.into(),
            created_at: now_ns(),
            pod_sandbox_status: sandbox.map(Sandbox::status),
            containers_statuses: statuses.iter().flatten().map(|c| c.status()).collect(),
        }));
    }
}
