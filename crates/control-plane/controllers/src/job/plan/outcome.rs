//! Whether a Job has succeeded or failed, and why.

use coracle_objects::action::Plan;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{JobSpec, JobStatus, PodFailurePolicyRule};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};

use super::indexes;
use super::tally::Tally;

/// Kubernetes' default of `spec.backoffLimit`.
const BACKOFF_LIMIT_DEFAULT: i32 = 6;

/// The outcome of a Job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) success: bool,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl Verdict {
    fn new(success: bool, reason: &'static str, message: impl Into<String>) -> Option<Self> {
        Some(Verdict { success, reason, message: message.into() })
    }
}

/// The verdict, if there is one. A verdict once written in the status stands.
pub(super) fn decide(
    spec: &JobSpec,
    status: &JobStatus,
    pods: &[&Pod],
    tally: &Tally<'_>,
    now: Timestamp,
) -> Option<Verdict> {
    recorded_verdict(status)
        .or_else(|| failed_by_policy(spec, pods))
        .or_else(|| failed_by_limits(spec, status, tally, now))
        .or_else(|| succeeded(spec, tally))
}

pub(super) fn recorded_verdict(status: &JobStatus) -> Option<Verdict> {
    let condition = status.conditions.iter().flatten().find(|condition| {
        matches!(condition.type_.as_str(), "SuccessCriteriaMet" | "FailureTarget")
            && condition.status == "True"
    })?;
    let reason = match condition.reason.as_deref() {
        Some("CompletionsReached") => "CompletionsReached",
        Some("SuccessPolicy") => "SuccessPolicy",
        Some("PodFailurePolicy") => "PodFailurePolicy",
        Some("DeadlineExceeded") => "DeadlineExceeded",
        Some("MaxFailedIndexesExceeded") => "MaxFailedIndexesExceeded",
        Some("FailedIndexes") => "FailedIndexes",
        _ => "BackoffLimitExceeded",
    };
    let success = condition.type_ == "SuccessCriteriaMet";
    Verdict::new(success, reason, condition.message.clone().unwrap_or_default())
}

fn failed_by_limits(
    spec: &JobSpec,
    status: &JobStatus,
    tally: &Tally<'_>,
    now: Timestamp,
) -> Option<Verdict> {
    let limit = spec.backoff_limit.unwrap_or(BACKOFF_LIMIT_DEFAULT);
    if tally.failed > limit || restarted_too_often(spec, tally, limit) {
        let message = "Job has reached the specified backoff limit";
        return Verdict::new(false, "BackoffLimitExceeded", message);
    }
    if deadline(spec, status).is_some_and(|at| at <= now) {
        let message = "Job was active longer than specified deadline";
        return Verdict::new(false, "DeadlineExceeded", message);
    }
    let failed = tally.failed_indexes.len();
    let max = spec.max_failed_indexes.and_then(|max| usize::try_from(max).ok());
    if max.is_some_and(|max| failed > max) {
        let message = "Job has exceeded the specified maximal number of failed indexes";
        return Verdict::new(false, "MaxFailedIndexesExceeded", message);
    }
    let all = spec.completions.and_then(|all| usize::try_from(all).ok());
    if failed > 0 && all.is_some_and(|all| failed + tally.completed_indexes.len() >= all) {
        return Verdict::new(false, "FailedIndexes", "Job has failed indexes");
    }
    None
}

/// With restartPolicy `OnFailure`, restarts within pods count as failures.
fn restarted_too_often(spec: &JobSpec, tally: &Tally<'_>, limit: i32) -> bool {
    let template = spec.template.spec.as_ref();
    let policy = template.and_then(|template| template.restart_policy.as_deref());
    if policy != Some("OnFailure") {
        return false;
    }
    let restarts: i32 = tally
        .active
        .iter()
        .flat_map(|pod| container_statuses(pod))
        .map(|container| container.restart_count)
        .fold(0, i32::saturating_add);
    if limit == 0 { restarts > 0 } else { restarts >= limit }
}

fn deadline(spec: &JobSpec, status: &JobStatus) -> Option<Timestamp> {
    if spec.suspend == Some(true) {
        return None;
    }
    let seconds = spec.active_deadline_seconds?;
    Some(object::after(status.start_time.as_ref()?.0, seconds))
}

/// Requeues for the `activeDeadlineSeconds` deadline.
pub(super) fn requeue_at_deadline(spec: &JobSpec, status: &JobStatus, plan: &mut Plan) {
    if let Some(at) = deadline(spec, status) {
        plan.requeue(at);
    }
}

fn succeeded(spec: &JobSpec, tally: &Tally<'_>) -> Option<Verdict> {
    let rules = spec.success_policy.iter().flat_map(|policy| &policy.rules);
    for (at, rule) in rules.enumerate() {
        let required =
            rule.succeeded_indexes.as_deref().map(|text| indexes::ranges(text).collect::<Vec<_>>());
        let met = match &required {
            Some(required) => {
                required.iter().map(|range| tally.completed_indexes.range(range.clone()).count()).sum()
            }
            None => tally.completed_indexes.len(),
        };
        let all = required.map_or(usize::MAX, |required| required.into_iter().map(Iterator::count).sum());
        let needed = rule.succeeded_count.and_then(|count| usize::try_from(count).ok());
        if met >= needed.unwrap_or(all) {
            return Verdict::new(true, "SuccessPolicy", format!("Matched rules at index {at}"));
        }
    }
    let enough = match spec.completions {
        Some(completions) => tally.succeeded >= completions,
        // Without `completions`, one success completes the Job once all pods have terminated.
        None => tally.succeeded > 0 && tally.active.is_empty(),
    };
    let message = "Reached expected number of succeeded pods";
    if enough { Verdict::new(true, "CompletionsReached", message) } else { None }
}

fn failed_by_policy(spec: &JobSpec, pods: &[&Pod]) -> Option<Verdict> {
    let failed = pods.iter().filter(|pod| object::phase(pod) == "Failed");
    for pod in failed {
        let Some((at, rule, cause)) = matching_rule(spec, pod) else { continue };
        if rule.action == "FailJob" {
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            let name = object::name(&pod.metadata);
            let cause = match cause {
                Cause::ExitCode { container, code } => {
                    format!("Container {container} for pod {namespace}/{name} failed with exit code {code}")
                }
                Cause::Condition(kind) => format!("Pod {namespace}/{name} has condition {kind}"),
            };
            let message = format!("{cause} matching FailJob rule at index {at}");
            return Verdict::new(false, "PodFailurePolicy", message);
        }
    }
    None
}

/// Whether the Job's failure policy ignores this pod's failure.
pub(super) fn is_failure_ignored(spec: &JobSpec, pod: &Pod) -> bool {
    object::phase(pod) == "Failed"
        && matching_rule(spec, pod).is_some_and(|(_, rule, _)| rule.action == "Ignore")
}

/// Whether the pod matches a `FailIndex` rule of the pod failure policy.
pub(super) fn fails_index(spec: &JobSpec, pod: &Pod) -> bool {
    matching_rule(spec, pod).is_some_and(|(_, rule, _)| rule.action == "FailIndex")
}

/// What makes a pod match a rule of the pod failure policy.
enum Cause<'a> {
    ExitCode { container: &'a str, code: i32 },
    Condition(&'a str),
}

/// The first rule that matches, with its index.
fn matching_rule<'a>(
    spec: &'a JobSpec,
    pod: &'a Pod,
) -> Option<(usize, &'a PodFailurePolicyRule, Cause<'a>)> {
    let policy = spec.pod_failure_policy.as_ref()?;
    policy.rules.iter().enumerate().find_map(|(at, rule)| Some((at, rule, match_rule(rule, pod)?)))
}

fn match_rule<'a>(rule: &'a PodFailurePolicyRule, pod: &'a Pod) -> Option<Cause<'a>> {
    if let Some(codes) = &rule.on_exit_codes {
        return container_statuses(pod).find_map(|container| {
            let code = container.state.as_ref()?.terminated.as_ref()?.exit_code;
            let is_named = codes.container_name.as_ref().is_none_or(|name| *name == container.name);
            let is_selected = codes.values.contains(&code) != (codes.operator == "NotIn");
            (code != 0 && is_named && is_selected)
                .then_some(Cause::ExitCode { container: &container.name, code })
        });
    }
    let matched = rule.on_pod_conditions.iter().flatten().find(|required| {
        let status = required.status.as_deref().unwrap_or("True");
        object::pod_condition(pod, &required.type_).is_some_and(|condition| condition.status == status)
    })?;
    Some(Cause::Condition(&matched.type_))
}

fn container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|status| {
        let init = status.init_container_statuses.iter().flatten();
        init.chain(status.container_statuses.iter().flatten())
    })
}
