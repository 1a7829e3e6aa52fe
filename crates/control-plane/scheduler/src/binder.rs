//! The binding cycle: writes scheduling decisions concurrently, one task per pod.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use coracle_client::{Api, Informer, Informers};
use coracle_json::ToJson as _;
use coracle_objects::storage::SELECTED_NODE;
use coracle_objects::storage::claim::{is_bound, selected_node};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Binding, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource as _;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::core::Request;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tracing::{debug, error, warn};

use crate::framework::Action;
use crate::metrics::Observer;
use crate::pod_info::PodInfo;
use crate::queue::Attempt;

/// Maximum bindings in flight. Scheduling pauses at this limit, since more would only queue in the API
/// server.
const BINDINGS_MAX: usize = 128;
/// Maximum pods waiting for their volumes, counted separately; further pods stay in the queue.
const WAITING_MAX: usize = 4096;
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for provisioning a pod's volumes, as in kube-scheduler.
const VOLUMES_TIMEOUT: Duration = Duration::from_secs(600);

/// The bindings in flight.
pub(crate) struct Binder {
    client: kube::Client,
    claims: Informer<PersistentVolumeClaim>,
    tasks: JoinSet<BindOutcome>,
    /// How many of the tasks are waiting for volumes.
    waiting: Arc<AtomicUsize>,
    observer: Observer,
}

/// The result of a binding.
pub(crate) struct BindOutcome {
    pub(crate) attempt: Attempt,
    pub(crate) node: Arc<str>,
    pub(crate) result: Result<(), BindError>,
}

/// A binding that failed, or whose result is unknown.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BindError {
    #[error("pod was deleted")]
    Gone,
    #[error("{0}")]
    Rejected(String),
    #[error("request timed out after {}s", WRITE_TIMEOUT.as_secs())]
    TimedOut,
    #[error("{0}")]
    Failed(#[source] Box<kube::Error>),
    #[error("binding volumes: {0}")]
    Volumes(String),
}

impl Binder {
    pub(crate) fn new(client: kube::Client, informers: &Informers, observer: Observer) -> Self {
        let claims = informers.get::<PersistentVolumeClaim>();
        Self { client, claims, tasks: JoinSet::new(), waiting: Arc::default(), observer }
    }

    /// Whether another binding may start.
    pub(crate) fn has_capacity(&self) -> bool {
        let waiting = self.waiting.load(Ordering::Relaxed);
        waiting < WAITING_MAX && self.tasks.len().saturating_sub(waiting) < BINDINGS_MAX
    }

    /// Spawns a task that executes a pod's binding actions.
    pub(crate) fn start(&mut self, attempt: Attempt, node: Arc<str>, actions: Vec<Action>) {
        let task = BindingTask {
            client: self.client.clone(),
            claims: self.claims.clone(),
            waiting: Arc::clone(&self.waiting),
            selected: Vec::new(),
            revision_min: 0,
        };
        let observer = self.observer.clone();
        self.tasks.spawn(async move {
            let result = task.run(actions, &observer).await;
            BindOutcome { attempt, node, result }
        });
    }

    /// Deletes the victims of a preemption, setting each one's `DisruptionTarget` condition first.
    pub(crate) fn preempt(&self, pod: &PodInfo, victims: Vec<Arc<PodInfo>>, now: Timestamp) {
        let scheduler = pod.spec().and_then(|spec| spec.scheduler_name.as_deref());
        let scheduler = scheduler.unwrap_or(crate::DEFAULT_NAME);
        let message = format!("{scheduler}: preempting to accommodate a higher priority pod");
        for victim in victims {
            let client = self.client.clone();
            let message = message.clone();
            tokio::spawn(async move {
                if let Err(error) = with_timeout(delete_victim(client, &victim, message, now)).await {
                    // The preemptor is retried and selects its victims again.
                    warn!(pod = victim.name(), %error, "failed to delete preemption victim");
                }
            });
        }
    }

    /// Waits for the next binding to finish; pends forever if none is in flight. Cancel safe.
    pub(crate) async fn next(&mut self) -> BindOutcome {
        loop {
            match self.tasks.join_next().await {
                Some(Ok(outcome)) => return outcome,
                Some(Err(fault)) => error!(%fault, "binding task failed"),
                None => std::future::pending().await,
            }
        }
    }

    /// The next finished binding, without waiting.
    pub(crate) fn try_next(&mut self) -> Option<BindOutcome> {
        loop {
            match self.tasks.try_join_next()? {
                Ok(outcome) => return Some(outcome),
                Err(fault) => error!(%fault, "binding task failed"),
            }
        }
    }
}

/// One binding in flight.
struct BindingTask {
    client: kube::Client,
    claims: Informer<PersistentVolumeClaim>,
    waiting: Arc<AtomicUsize>,
    /// Claims that were annotated with the selected node.
    selected: Vec<String>,
    /// The highest resourceVersion of those writes; an older cache is ignored.
    revision_min: u64,
}

/// Counts a pod as waiting for volumes until dropped.
struct WaitingGuard(Arc<AtomicUsize>);

impl Drop for WaitingGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl BindingTask {
    /// Prepares the pod's volumes, and then binds it.
    async fn run(mut self, mut actions: Vec<Action>, observer: &Observer) -> Result<(), BindError> {
        let bind_at = actions.iter().position(|action| matches!(action, Action::Bind { .. }));
        let bind = actions.split_off(bind_at.unwrap_or(actions.len()));

        for (point, actions) in [("PreBind", actions), ("Bind", bind)] {
            if actions.is_empty() {
                continue;
            }
            let started = Instant::now();
            let result = self.execute(actions).await;
            observer.extension_point(point, if result.is_ok() { "Success" } else { "Error" }, started);
            result?;
        }
        Ok(())
    }

    async fn execute(&mut self, actions: Vec<Action>) -> Result<(), BindError> {
        for action in actions {
            match action {
                Action::Bind { namespace, name, uid, node } => {
                    let pods: Api<Pod> = Api::namespaced(self.client.clone(), &namespace);
                    let binding = binding(namespace, &name, uid, node);
                    let params = PostParams::default();
                    let written = pods.create_subresource("binding", &name, &params, &binding);
                    let _: Value = with_timeout(written).await?.map_err(classify)?;
                }
                Action::PreBindVolume { name, volume } => {
                    with_timeout(replace_volume(&self.client, &name, &volume))
                        .await?
                        .map_err(|e| volume_error(&e))?;
                }
                Action::SelectNode { namespace, claim, uid, node } => {
                    let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), &namespace);
                    let patch = json!({ "metadata": { "uid": uid, "annotations": { SELECTED_NODE: node } } });
                    let params = PatchParams::default();
                    let patch = Patch::Merge(patch);
                    let patched = with_timeout(claims.patch(&claim, &params, &patch))
                        .await?
                        .map_err(|e| volume_error(&e))?;

                    self.selected.push(claim);
                    let version = patched.metadata.resource_version;
                    let version = version.and_then(|version| version.parse().ok()).unwrap_or(0);
                    self.revision_min = self.revision_min.max(version);
                }
                Action::AwaitClaims { namespace, claims } => {
                    self.waiting.fetch_add(1, Ordering::Relaxed);
                    let _counted = WaitingGuard(Arc::clone(&self.waiting));
                    let done =
                        tokio::time::timeout(VOLUMES_TIMEOUT, self.wait_for_claims(&namespace, &claims))
                            .await;
                    let timed_out =
                        || format!("timed out after {}s waiting for volumes", VOLUMES_TIMEOUT.as_secs());
                    done.unwrap_or_else(|_| Err(BindError::Volumes(timed_out())))?;
                }
            }
        }
        Ok(())
    }

    /// Waits until all claims are bound. Fails if one is deleted or loses its selected node.
    async fn wait_for_claims(&self, namespace: &str, claims: &[String]) -> Result<(), BindError> {
        let mut revision = self.claims.revision();
        loop {
            // A cache that predates this task's writes lacks the selected node, which would look like a
            // provisioning failure.
            let observed = *revision.borrow_and_update();
            if observed >= self.revision_min && self.are_claims_bound(namespace, claims)? {
                return Ok(());
            }

            if revision.changed().await.is_err() {
                return Err(BindError::Volumes("scheduler is shutting down".to_owned()));
            }
        }
    }

    fn are_claims_bound(&self, namespace: &str, claims: &[String]) -> Result<bool, BindError> {
        let mut are_bound = true;
        for name in claims {
            let Some(claim) = self.claims.get(Some(namespace), name) else {
                return Err(BindError::Volumes(format!("persistentvolumeclaim \"{name}\" was deleted")));
            };
            if is_bound(&claim) {
                continue;
            }

            are_bound = false;
            if self.selected.contains(name) && selected_node(&claim).is_none() {
                return Err(BindError::Volumes(format!("provisioning failed for PVC \"{name}\"")));
            }
        }
        Ok(are_bound)
    }
}

/// Marks a victim as `DisruptionTarget` and deletes it with its own grace period.
async fn delete_victim(client: kube::Client, pod: &PodInfo, message: String, now: Timestamp) {
    let pods: Api<Pod> = Api::namespaced(client, pod.namespace());
    let uid = &pod.pod.metadata.uid;
    let condition = json!({
        "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler", "message": message,
        "lastTransitionTime": coracle_api::time::format_seconds(now),
    });
    let patch = json!({ "metadata": { "uid": uid }, "status": { "conditions": [condition] } });
    let patched = pods.patch_status(pod.name(), &PatchParams::default(), &Patch::Strategic(patch)).await;

    let preconditions = Some(Preconditions { uid: uid.clone(), resource_version: None });
    let params = DeleteParams { preconditions, ..DeleteParams::default() };
    let deleted = pods.delete(pod.name(), &params).await;
    for error in [patched.err(), deleted.err()].into_iter().flatten() {
        debug!(pod = pod.name(), %error, "failed to preempt pod");
    }
}

/// Applies the write timeout to a request.
async fn with_timeout<T>(response: impl Future<Output = T>) -> Result<T, BindError> {
    tokio::time::timeout(WRITE_TIMEOUT, response).await.map_err(|_| BindError::TimedOut)
}

async fn replace_volume(
    client: &kube::Client,
    name: &str,
    volume: &PersistentVolume,
) -> Result<(), kube::Error> {
    let volumes = Request::new(PersistentVolume::url_path(&(), None));
    let body = volume.to_json().map_err(kube::Error::SerdeError)?;
    let request = volumes.replace(name, &PostParams::default(), body.into_bytes());
    coracle_client::send(client, request.map_err(kube::Error::BuildRequest)?).await
}

fn volume_error(error: &kube::Error) -> BindError {
    match error {
        kube::Error::Api(status) => BindError::Volumes(status.message.clone()),
        other => BindError::Volumes(other.to_string()),
    }
}

fn binding(namespace: String, name: &str, uid: Option<String>, node: String) -> Binding {
    Binding {
        metadata: ObjectMeta {
            namespace: Some(namespace),
            name: Some(name.to_owned()),
            uid,
            ..ObjectMeta::default()
        },
        target: ObjectReference {
            kind: Some("Node".to_owned()),
            name: Some(node),
            ..ObjectReference::default()
        },
    }
}

fn classify(error: kube::Error) -> BindError {
    match error {
        kube::Error::Api(status) if status.code == 404 => BindError::Gone,
        kube::Error::Api(status) => BindError::Rejected(status.message),
        other => BindError::Failed(Box::new(other)),
    }
}
