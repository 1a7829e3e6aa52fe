//! Records events about the node and its pods, in the upstream kubelet's format.

use std::sync::Arc;

use coracle_client::events::{Recorder, Type};
use k8s_openapi::api::core::v1::ObjectReference;

use crate::identity::PodId;
use crate::node_state::NodeState;

/// Records events with this kubelet as their source. Cheap to clone.
#[derive(Clone)]
pub(crate) struct EventRecorder {
    recorder: Recorder,
    node_name: Arc<str>,
    node: Arc<NodeState>,
}

impl EventRecorder {
    pub(crate) fn new(recorder: Recorder, node_name: &str, node: Arc<NodeState>) -> Self {
        Self { recorder, node_name: node_name.into(), node }
    }

    /// Records an event about any object.
    pub(crate) fn event(&self, object: &ObjectReference, kind: Type, reason: &str, message: &str) {
        self.recorder.event(object, kind, reason, message);
    }

    /// Records an event about the node.
    pub(crate) fn node_event(&self, kind: Type, reason: &str, message: &str) {
        let reference = ObjectReference {
            kind: Some("Node".to_owned()),
            name: Some(self.node_name.to_string()),
            uid: Some(self.node.uid.borrow().clone()),
            ..ObjectReference::default()
        };
        self.recorder.event(&reference, kind, reason, message);
    }

    /// Records an event about a pod, or about a part of it.
    pub(crate) fn pod_event(
        &self,
        pod: &PodId,
        field_path: Option<String>,
        kind: Type,
        reason: &str,
        message: &str,
    ) {
        let reference = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            name: Some(pod.name.clone()),
            namespace: Some(pod.namespace.clone()),
            uid: Some(pod.uid.clone()),
            field_path,
            ..ObjectReference::default()
        };
        self.recorder.event(&reference, kind, reason, message);
    }
}
