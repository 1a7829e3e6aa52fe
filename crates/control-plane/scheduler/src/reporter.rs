//! Reports scheduling results as events and the `PodScheduled` condition, without blocking the scheduler.

use coracle_client::events::{Recorder, Type};
use coracle_client::{Api, error_chain};
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tracing::debug;

use crate::condition::{
    GATED_MESSAGE, SCHEDULER_ERROR, SCHEDULING_GATED, UNSCHEDULABLE, not_scheduled_patch,
};
use crate::pod_info::PodInfo;

/// Maximum queued condition updates. Further ones are dropped: a pod that stays pending is reported again
/// after its next attempt.
const WAITING_MAX: usize = 4096;
/// Maximum concurrent condition writes.
const WRITERS_MAX: usize = 16;

/// Reports for one scheduler.
pub(crate) struct Reporter {
    recorder: Recorder,
    conditions: mpsc::Sender<Update>,
}

struct Update {
    namespace: String,
    name: String,
    patch: Value,
}

impl Reporter {
    /// Its task exits when the reporter is dropped.
    pub(crate) fn new(client: kube::Client, recorder: Recorder) -> Self {
        let (conditions, waiting) = mpsc::channel(WAITING_MAX);
        tokio::spawn(write(client, waiting));
        Self { recorder, conditions }
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.recorder.clock().now()
    }

    pub(crate) fn scheduled(&self, pod: &PodInfo, node: &str) {
        let message = format!("Successfully assigned {}/{} to {node}", pod.namespace(), pod.name());
        self.recorder.event(&reference(&pod.pod), Type::Normal, "Scheduled", &message);
    }

    /// Reports an unschedulable pod. `nominated` is the node on which it has preempted others.
    pub(crate) fn unschedulable(&self, pod: &PodInfo, message: &str, nominated: Option<&str>) {
        self.recorder.event(&reference(&pod.pod), Type::Warning, "FailedScheduling", message);
        self.condition(pod, UNSCHEDULABLE, message, nominated);
    }

    pub(crate) fn preempted(&self, victim: &PodInfo, by: &PodInfo, node: &str) {
        let message = format!("Preempted by pod {} on node {node}", by.uid);
        self.recorder.event(&reference(&victim.pod), Type::Normal, "Preempted", &message);
    }

    pub(crate) fn failed(&self, pod: &PodInfo, message: &str) {
        self.recorder.event(&reference(&pod.pod), Type::Warning, "FailedScheduling", message);
        self.condition(pod, SCHEDULER_ERROR, message, None);
    }

    pub(crate) fn gated(&self, pod: &PodInfo) {
        self.condition(pod, SCHEDULING_GATED, GATED_MESSAGE, None);
    }

    fn condition(&self, pod: &PodInfo, reason: &str, message: &str, nominated: Option<&str>) {
        let patch = not_scheduled_patch(&pod.pod, reason, message, self.now());
        let current = pod.pod.status.as_ref().and_then(|status| status.nominated_node_name.as_deref());
        let Some(mut patch) =
            patch.or_else(|| (nominated.is_some() && nominated != current).then(|| json!({})))
        else {
            return;
        };
        if let Some(node) = nominated {
            patch["status"]["nominatedNodeName"] = json!(node);
        }
        if let Some(uid) = &pod.pod.metadata.uid {
            // The UID keeps the patch from applying to a recreated pod of the same name.
            patch["metadata"] = json!({ "uid": uid });
        }
        let update = Update { namespace: pod.namespace().to_owned(), name: pod.name().to_owned(), patch };
        if self.conditions.try_send(update).is_err() {
            debug!(pod = pod.name(), "too many pending pod condition updates");
        }
    }
}

async fn write(client: kube::Client, waiting: mpsc::Receiver<Update>) {
    let updates = futures::stream::unfold(waiting, |mut waiting| async move {
        let update = waiting.recv().await?;
        Some((update, waiting))
    });
    updates
        .for_each_concurrent(WRITERS_MAX, |update| {
            let pods: Api<Pod> = Api::namespaced(client.clone(), &update.namespace);
            async move {
                let patch = Patch::Strategic(&update.patch);
                if let Err(error) = pods.patch_status(&update.name, &PatchParams::default(), &patch).await {
                    debug!(pod = update.name, error = error_chain(&error), "failed to update pod condition");
                }
            }
        })
        .await;
}

fn reference(pod: &Pod) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        resource_version: pod.metadata.resource_version.clone(),
        ..ObjectReference::default()
    }
}
