//! Stages: the simulated behavior of containers on fake nodes. The kubelet is the real one, so a stage only
//! describes what a process would do; restarts, backoff, conditions and phases follow from that.
//!
//! The first stage that matches a run of a container decides. Without one a container starts at once and runs
//! until it is stopped; init containers and run-once containers exit with 0 at once.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use coracle_objects::object::selects;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use serde::{Deserialize, Deserializer};

use super::probe::ProbeKind;
use super::{ContainerKind, containers};

/// The annotation of a pod that holds a list of stages, which come before those of the cluster.
pub const STAGES: &str = "fake.coracle.dev/stages";
/// The maximum start duration: the kubelet's call times out after two minutes.
const START_MAX: Duration = Duration::from_secs(100);
/// The start duration of a Job's container under an image rule. Helm fails if a hook with
/// `ttlSecondsAfterFinished: 0` is deleted before Helm has begun to watch it.
const JOB_START: Duration = Duration::from_secs(2);

/// The simulated lifecycle of matching containers. Times are Go durations, such as `1m30s`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Stage {
    /// Matches pods with these labels.
    pub selector: Option<LabelSelector>,
    /// Matches pods of this namespace.
    pub namespace: Option<String>,
    /// Matches containers of this name. Init containers match by their name only.
    pub container: Option<String>,
    /// Matches only the first this many runs of a container.
    pub attempts: Option<u32>,
    /// Pulling the image fails with this message.
    pub pull_error: Option<String>,
    /// How long the start takes; at most 100 s.
    #[serde(deserialize_with = "duration")]
    pub start_after: Option<Duration>,
    /// Startup and readiness probes fail for this long after the start.
    #[serde(deserialize_with = "duration")]
    pub ready_after: Option<Duration>,
    /// All probes fail once the container has run this long.
    #[serde(deserialize_with = "duration")]
    pub unhealthy_after: Option<Duration>,
    /// The container exits after this long; immediately if only `exit_code` or `reason` is set.
    #[serde(deserialize_with = "duration")]
    pub exit_after: Option<Duration>,
    /// The exit code.
    pub exit_code: Option<i32>,
    /// The termination reason, such as `OOMKilled`.
    pub reason: Option<String>,
    /// How long it takes to stop. It is killed if its grace period is shorter.
    #[serde(deserialize_with = "duration")]
    pub stop_after: Option<Duration>,
    /// The maximum extra delay added to each configured time; it varies per run.
    #[serde(deserialize_with = "duration")]
    pub jitter: Option<Duration>,
}

/// The stage of one run of a container, with its defaults and its jitter applied.
#[must_use]
pub fn select<'a>(stages: impl IntoIterator<Item = &'a Stage>, pod: &Pod, name: &str, attempt: u32) -> Stage {
    let mut all = pod.spec.iter().flat_map(containers);
    let is_init = all.any(|(kind, container)| container.name == name && kind == ContainerKind::Init);
    let found = stages.into_iter().find(|stage| {
        stage.container.as_deref().map_or(!is_init, |desired| desired == name)
            && stage.attempts.is_none_or(|attempts| attempt < attempts)
            && (stage.namespace.is_none() || stage.namespace == pod.metadata.namespace)
            && stage.selector.as_ref().is_none_or(|desired| selects(desired, pod.metadata.labels.as_ref()))
    });
    let stage = found.cloned().unwrap_or_default();
    let mut hasher = DefaultHasher::new();
    (&pod.metadata.uid, name, attempt).hash(&mut hasher);
    let jitter = stage.jitter.unwrap_or_default() / 1000 * u32::try_from(hasher.finish() % 1000).unwrap_or(0);
    let vary = |time: Option<Duration>| time.map(|time| time.saturating_add(jitter));
    let exits = is_init || runs_once(pod, name) || stage.exit_code.is_some() || stage.reason.is_some();
    Stage {
        start_after: vary(stage.start_after),
        ready_after: vary(stage.ready_after),
        unhealthy_after: vary(stage.unhealthy_after),
        exit_after: vary(stage.exit_after).or(exits.then_some(Duration::ZERO)),
        stop_after: vary(stage.stop_after),
        ..stage
    }
}

/// Whether a regular container is expected to complete: its restart policy, or else its pod's, is not `Always`.
fn runs_once(pod: &Pod, name: &str) -> bool {
    let policy = pod.spec.as_ref().and_then(|spec| {
        let container = spec.containers.iter().find(|container| container.name == name)?;
        container.restart_policy.as_deref().or(spec.restart_policy.as_deref())
    });
    matches!(policy, Some("Never" | "OnFailure"))
}

/// A stage whose start could exceed the kubelet's timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the sum of startAfter and jitter must not exceed {}s", START_MAX.as_secs())]
pub struct StartTooSlow;

impl Stage {
    /// The default stage of Jobs that an image rule simulates.
    pub(crate) fn for_simulated_jobs() -> Self {
        let is_job = LabelSelectorRequirement {
            key: "batch.kubernetes.io/job-name".to_owned(),
            operator: "Exists".to_owned(),
            values: None,
        };
        let selector = LabelSelector { match_expressions: Some(vec![is_job]), match_labels: None };
        Self { selector: Some(selector), start_after: Some(JOB_START), ..Self::default() }
    }

    /// Validates the start duration.
    ///
    /// # Errors
    /// See [`StartTooSlow`].
    pub fn validate(&self) -> Result<(), StartTooSlow> {
        let longest = self.start_after.map(|time| time.saturating_add(self.jitter.unwrap_or_default()));
        if longest > Some(START_MAX) { Err(StartTooSlow) } else { Ok(()) }
    }

    /// Whether a probe succeeds `age` after the container's start.
    #[must_use]
    pub fn probe_succeeds(&self, probe: ProbeKind, age: Duration) -> bool {
        self.unhealthy_after.is_none_or(|after| age < after)
            && (probe == ProbeKind::Liveness || self.ready_after.is_none_or(|after| age >= after))
    }
}

fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    coracle_api::time::parse_duration(&String::deserialize(from)?).map(Some).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn exit_s(stages: &Value, policy: &str, name: &str, attempt: u32) -> Option<u64> {
        let stages: Vec<Stage> = serde_json::from_value(stages.clone()).unwrap();
        let pod = json!({
            "metadata": {"namespace": "team", "labels": {"app": "a"}},
            "spec": {
                "restartPolicy": policy,
                "initContainers": [{"name": "init"}, {"name": "sidecar", "restartPolicy": "Always"}],
                "containers": [{"name": "main"}, {"name": "daemon", "restartPolicy": "Always"}],
            },
        });
        select(&stages, &serde_json::from_value(pod).unwrap(), name, attempt)
            .exit_after
            .map(|delay| delay.as_secs())
    }

    #[test]
    fn first_matching_stage_wins() {
        let none = json!([]);
        let all = json!([{"exitAfter": "1m"}]);
        let first = json!([{"attempts": 2, "exitCode": 1}, {"container": "init", "exitAfter": "3s"}]);
        let others = json!([
            {"namespace": "other", "exitCode": 1},
            {"selector": {"matchLabels": {"app": "b"}}, "exitCode": 1},
            {"namespace": "team", "selector": {"matchLabels": {"app": "a"}}, "exitAfter": "7s"},
        ]);
        for (stages, policy, name, attempt, expected) in [
            (&none, "Always", "main", 0, None),
            (&none, "Always", "init", 0, Some(0)),
            (&none, "Never", "main", 0, Some(0)),
            (&none, "OnFailure", "main", 0, Some(0)),
            (&none, "Never", "daemon", 0, None),
            (&none, "Never", "sidecar", 0, None),
            (&all, "Never", "main", 0, Some(60)),
            (&all, "Never", "init", 0, Some(0)),
            (&first, "Always", "main", 1, Some(0)),
            (&first, "Always", "main", 2, None),
            (&first, "Always", "init", 0, Some(3)),
            (&others, "Always", "main", 0, Some(7)),
        ] {
            assert_eq!(exit_s(stages, policy, name, attempt), expected, "{stages} {policy} {name} {attempt}");
        }
    }

    #[test]
    fn delays_only_simulated_jobs() {
        for (label, expected) in [("batch.kubernetes.io/job-name", Some(JOB_START)), ("app", None)] {
            let pod: Pod = serde_json::from_value(json!({"metadata": {"labels": {label: "a"}}})).unwrap();
            assert_eq!(select([&Stage::for_simulated_jobs()], &pod, "main", 0).start_after, expected);
        }
    }

    #[test]
    fn jitter_varies_within_its_bound() {
        let stages = json!([{"exitAfter": "10s", "jitter": "100s"}]);
        let times: Vec<u64> =
            (0..20).filter_map(|attempt| exit_s(&stages, "Never", "main", attempt)).collect();
        assert!(
            times.iter().all(|time| (10..110).contains(time)) && times.iter().any(|time| *time != times[0])
        );
    }

    #[test]
    fn rejects_invalid_stages() {
        for wrong in [json!({"exitAftr": "1s"}), json!({"exitAfter": "soon"})] {
            assert!(serde_json::from_value::<Stage>(wrong).is_err());
        }
        let slow: Stage = serde_json::from_value(json!({"startAfter": "90s", "jitter": "20s"})).unwrap();
        assert_eq!(slow.validate(), Err(StartTooSlow));
    }
}
