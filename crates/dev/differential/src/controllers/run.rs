//! Runs one case: performs each step, and acts as the kubelet until the objects have settled.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use http::Method;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::Case;
use super::kubelet::{self, Transition};
use super::script::{Action, PodAction, SUBJECTS};
use super::summary::{self, Aliases};
use crate::cluster::{Cluster, JSON, MERGE_PATCH, Response};
use crate::scene::{Scene, condition, format_time, is_deleting, items, name_of, text};

/// How many quiet periods a controller gets for work that is evidently left.
const BUSY_PERIODS: u32 = 4;
/// The time after which a step is reported as not settling.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(40);
const JOB_TRACKING: &str = "batch.kubernetes.io/job-tracking";

struct Run<'a> {
    scene: Scene<'a>,
    aliases: Aliases,
    main: Value,
    quiet: Duration,
}

/// Returns the settled state after the creation and after each step.
pub async fn observe(cluster: &Cluster, case: &Case, quiet: Duration) -> Result<Value> {
    let subject = SUBJECTS.get(&case.subject).context("unknown subject")?;
    let mut objects = subject.objects(&case.options).context("unknown option")?;
    let main = objects.pop().context("the subject has no object")?;

    let mut scene = Scene::new(cluster, &[&subject.kinds[..], &["Event".to_owned()]].concat()).await?;
    for (name, additions) in &subject.nodes {
        scene.add_node(name, additions).await?;
    }
    let mut run = Run { scene, aliases: Aliases::default(), main, quiet };

    let mut states = Vec::new();
    if !objects.is_empty() {
        let creations: Vec<_> = objects.into_iter().map(|object| Action::Create { object }).collect();
        states.push(run.step(&creations).await?);
    }
    states.push(run.step(&[Action::Recreate]).await?);
    for name in &case.steps {
        let actions = subject.steps.get(name).or(subject.endings.get(name)).context("unknown step")?;
        states.push(run.step(actions).await?);
    }

    run.scene.clear(&subject.kinds).await?;
    Ok(json!({"steps": states}))
}

impl Run<'_> {
    async fn step(&mut self, actions: &[Action]) -> Result<Value> {
        let mut responses = Vec::new();
        for action in actions {
            let response = self.perform(action).await?;
            responses.push(response.map(|response| response.code));
        }
        let has_settled = self.settle().await?;

        let mut state = summary::of_all(self.scene.objects(), &self.aliases);
        state["responses"] = json!(responses);
        state["settled"] = has_settled.into();
        Ok(state)
    }

    async fn perform(&mut self, action: &Action) -> Result<Option<Response>> {
        let scene = &self.scene;
        let response = match action {
            Action::Create { object } => scene.create(&self.resolve(object).await?).await?,
            Action::Settle => return self.settle().await.map(|_| None),
            Action::Recreate => scene.create(&self.resolve(&self.main).await?).await?,
            Action::Patch { target, with } => {
                let (kind, name) = self.target(target.as_deref());
                scene.send(Method::PATCH, kind, name, MERGE_PATCH, &self.resolve(with).await?).await?
            }
            Action::PatchStatus { with } => {
                let (kind, name) = self.target(None);
                let patch =
                    json!({"status": with}).to_string().replace("NOW", &format_time(Timestamp::now()));
                let path = format!("{name}/status");
                scene.send(Method::PATCH, kind, &path, MERGE_PATCH, &serde_json::from_str(&patch)?).await?
            }
            Action::Delete { target, policy } => {
                let (kind, name) = self.target(target.as_deref());
                scene.send(Method::DELETE, kind, name, JSON, &json!({"propagationPolicy": policy})).await?
            }
            Action::Pod { index, action } => return self.perform_on_pod(*index, action).await,
            Action::StopPods { code } => {
                for pod in scene.list("Pod").filter(|pod| is_deleting(pod) && !kubelet::is_finished(pod)) {
                    kubelet::report(scene, pod, Transition::Exit(*code)).await?;
                }
                return Ok(None);
            }
        };
        Ok(Some(response))
    }

    async fn perform_on_pod(&self, index: usize, action: &PodAction) -> Result<Option<Response>> {
        let scene = &self.scene;
        let is_active = |pod: &&Value| !is_deleting(pod) && !kubelet::is_finished(pod);
        let mut pods: Vec<_> = scene.list("Pod").filter(is_active).collect();
        pods.sort_by_cached_key(|pod| self.identity(pod));
        let Some(pod) = index.checked_rem(pods.len()).map(|index| pods[index]) else {
            return Ok(None);
        };

        // Otherwise, the backoff of a Job would depend on whether its controller sees the deletion before the exit.
        let stops_at_once = matches!(action, PodAction::Delete | PodAction::Evict)
            && pod["metadata"]["annotations"]["kubelet"] != "slow";
        if stops_at_once && items(&pod["metadata"]["finalizers"]).contains(&JOB_TRACKING.into()) {
            kubelet::report(scene, pod, Transition::Unready).await?;
        }

        let name = name_of(pod);
        let response = match action {
            PodAction::Delete => scene.send(Method::DELETE, "Pod", name, JSON, &Value::Null).await?,
            PodAction::Evict => {
                let eviction =
                    json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
                scene.send(Method::POST, "Pod", &format!("{name}/eviction"), JSON, &eviction).await?
            }
            PodAction::Patch(patch) => scene.send(Method::PATCH, "Pod", name, MERGE_PATCH, patch).await?,
            PodAction::Report(transition) => {
                // The containers of a pod that has not started cannot change.
                if pod["status"]["phase"] == "Running" {
                    kubelet::report(scene, pod, *transition).await?;
                }
                return Ok(None);
            }
        };
        Ok(Some(response))
    }

    /// A key that orders the pods alike in both clusters. Pods with equal keys are interchangeable.
    fn identity(&self, pod: &Value) -> String {
        let summary = summary::of(pod, &self.aliases);
        let restarts = &pod["status"]["containerStatuses"][0]["restartCount"];
        let metadata = &summary["metadata"];
        json!([
            metadata["name"],
            summary["spec"]["nodeName"],
            metadata["labels"],
            summary["status"],
            restarts
        ])
        .to_string()
    }

    fn target<'t>(&'t self, target: Option<&'t str>) -> (&'t str, &'t str) {
        let main = (text(&self.main["kind"]), name_of(&self.main));
        target.and_then(|target| target.split_once('/')).unwrap_or(main)
    }

    /// Completes the owner references of an object, which name ConfigMaps.
    async fn resolve(&self, object: &Value) -> Result<Value> {
        let mut object = object.clone();
        let owners = object.pointer_mut("/metadata/ownerReferences").and_then(Value::as_array_mut);
        for owner in owners.into_iter().flatten() {
            let found =
                self.scene.send(Method::GET, "ConfigMap", text(&owner["name"]), JSON, &Value::Null).await?;
            owner["uid"] = found.body["metadata"]["uid"].as_str().unwrap_or("missing").into();
            owner["apiVersion"] = "v1".into();
            owner["kind"] = "ConfigMap".into();
        }
        Ok(object)
    }

    /// Returns whether the objects stopped changing in time.
    async fn settle(&mut self) -> Result<bool> {
        let started_at = Instant::now();
        let mut changed_at = started_at;
        while started_at.elapsed() < SETTLE_TIMEOUT {
            let periods =
                if self.scene.objects().any(|object| self.has_work(object)) { BUSY_PERIODS } else { 1 };
            let timeout = (periods * self.quiet).saturating_sub(changed_at.elapsed());
            let Some(object) = self.scene.next_change_unless_settled(timeout).await? else {
                return Ok(true);
            };
            // A controller that retries repeats its warning forever.
            if object["kind"] == "Event" {
                continue;
            }

            self.aliases.learn(&object);
            if object["kind"] == "Pod"
                && let Some(pod) = self.scene.get("Pod", name_of(&object))
            {
                kubelet::sync(&self.scene, pod).await?;
            }
            changed_at = Instant::now();
        }
        Ok(false)
    }

    /// Whether a controller has yet to act on an object.
    fn has_work(&self, object: &Value) -> bool {
        let metadata = &object["metadata"];
        let status = &object["status"];
        let is_unobserved = status["observedGeneration"] != metadata["generation"];
        match text(&object["kind"]) {
            _ if is_deleting(object) => items(&metadata["finalizers"]).contains(&"orphan".into()),
            "Pod" if kubelet::is_finished(object) => {
                items(&metadata["finalizers"]).contains(&JOB_TRACKING.into())
            }
            "Pod" => object["spec"]["nodeName"].is_null() && condition(object, "PodScheduled").is_none(),
            "Job" => status["ready"] != self.count_ready_pods(object),
            "ReplicaSet" | "ReplicationController" | "StatefulSet" => {
                let ready = status["readyReplicas"].as_u64().unwrap_or(0);
                is_unobserved || json!(ready) != self.count_ready_pods(object)
            }
            "DaemonSet" | "Deployment" | "PodDisruptionBudget" => is_unobserved,
            "ResourceQuota" => status["hard"] != object["spec"]["hard"],
            _ => false,
        }
    }

    /// Counts the ready pods of an owner. Only a StatefulSet includes those that are terminating.
    fn count_ready_pods(&self, owner: &Value) -> usize {
        let is_owned =
            |pod: &&Value| pod["metadata"]["ownerReferences"][0]["uid"] == owner["metadata"]["uid"];
        let counts =
            |pod: &&Value| kubelet::is_ready(pod) && (owner["kind"] == "StatefulSet" || !is_deleting(pod));
        self.scene.list("Pod").filter(is_owned).filter(counts).count()
    }
}
