//! Disruption: how many of a PodDisruptionBudget's pods may be evicted now.
//!
//! A pod is healthy if it is ready, not terminating and not just evicted (the API server records each
//! eviction in `status.disruptedPods` and decrements `disruptionsAllowed`). An integer `minAvailable` needs
//! only the pods. A percentage, and any `maxUnavailable`, is relative to the scale of the pods' controllers.
//! If that is unknown, no evictions are allowed and the condition explains why.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use coracle_objects::action::{Plan, Severity, Write};
use coracle_objects::object;
use coracle_objects::reason::Reason;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// Seconds until an eviction counts as failed if the pod is still not terminating (as in
/// kube-controller-manager).
const DELETION_TIMEOUT_S: i64 = 120;
/// The only condition of a budget.
const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";

/// What a budget's decision depends on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The budget.
    pub budget: Arc<PodDisruptionBudget>,
    /// Its namespace's pods; those that its selector does not match are ignored.
    pub pods: Vec<Arc<Pod>>,
    /// The scale of each pod controller, by the controller's uid.
    pub scales: HashMap<String, Scale>,
}

/// The size of a workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scale {
    /// The workload's uid. For a ReplicaSet this is its Deployment's, so that it counts once.
    pub uid: String,
    /// Its desired replica count.
    pub replicas: i32,
}

/// A budget's `expectedPods` and `desiredHealthy`.
struct DesiredPods {
    expected: i32,
    healthy: i32,
}

/// Plans the update of a budget's status.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let budget = &*snapshot.budget;
    let mut plan = Plan::default();
    let Some(spec) = budget.spec.as_ref().filter(|_| !object::is_deleting(&budget.metadata)) else {
        return plan;
    };
    let selects = |pod: &&Pod| {
        spec.selector.as_ref().is_some_and(|selector| object::selects(selector, pod.metadata.labels.as_ref()))
    };
    let pods: Vec<&Pod> = snapshot.pods.iter().map(|pod| &**pod).filter(selects).collect();
    let old = budget.status.clone().unwrap_or_default();
    let disrupted = still_disrupted(&old, &pods, now, &mut plan);
    let mut next = match desired_pods(spec, &pods, &snapshot.scales) {
        Ok(desired) => {
            let healthy = pods.iter().filter(|pod| is_healthy(pod, &disrupted)).count();
            let healthy = i32::try_from(healthy).unwrap_or(i32::MAX);
            let allowed =
                if desired.expected > 0 { healthy.saturating_sub(desired.healthy).max(0) } else { 0 };
            PodDisruptionBudgetStatus {
                current_healthy: Some(healthy),
                desired_healthy: Some(desired.healthy),
                expected_pods: Some(desired.expected),
                disruptions_allowed: Some(allowed),
                conditions: Some(conditions(&old, budget, verdict(allowed), now)),
                ..PodDisruptionBudgetStatus::default()
            }
        }
        Err(error) => {
            let reason = "CalculateExpectedPodCountFailed";
            let message = format!("Failed to calculate the number of expected pods: {error}");
            let is_reported = old.conditions.iter().flatten().any(|one| one.message == error);
            if !is_reported {
                plan.event(object::reference(budget), Severity::Warning, reason, message);
            }
            let failed = ("False", "SyncFailed", error);
            PodDisruptionBudgetStatus {
                disruptions_allowed: Some(0),
                conditions: Some(conditions(&old, budget, failed, now)),
                ..old.clone()
            }
        }
    };
    next.disrupted_pods = (!disrupted.is_empty()).then_some(disrupted);
    next.observed_generation = budget.metadata.generation;
    if next != old {
        report_selection(budget, spec, &pods, &mut plan);
        plan.add_reason(Reason::AllowsDisruptions(next.disruptions_allowed.unwrap_or(0)));
        let mut changed = PodDisruptionBudget::clone(budget);
        changed.status = Some(next);
        plan.write(Write::update_status(&changed));
    }
    plan
}

/// Records an event if the budget selects no pods, or needs the scale of pods that have no controller.
fn report_selection(
    budget: &PodDisruptionBudget,
    spec: &PodDisruptionBudgetSpec,
    pods: &[&Pod],
    plan: &mut Plan,
) {
    let regarding = object::reference(budget);
    let needs_scale =
        spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)));
    if pods.is_empty() {
        plan.event(regarding, Severity::Normal, "NoPods", "No matching pods found");
    } else if needs_scale && pods.iter().any(|pod| object::controller_of(&pod.metadata).is_none()) {
        let message = "Pods selected by this PodDisruptionBudget were found to be unmanaged, so its status does not \
                       account for them. To include them, set \".spec.minAvailable\" to an integer.";
        plan.event(regarding, Severity::Warning, "UnmanagedPods", message);
    }
}

/// The evicted pods that are not terminating yet. Entries that timed out are dropped.
fn still_disrupted(
    old: &PodDisruptionBudgetStatus,
    pods: &[&Pod],
    now: Timestamp,
    plan: &mut Plan,
) -> BTreeMap<String, Time> {
    let mut disrupted = old.disrupted_pods.clone().unwrap_or_default();
    disrupted.retain(|name, evicted| {
        let until = object::after(evicted.0, DELETION_TIMEOUT_S);
        let mut alive = pods.iter().filter(|pod| !object::is_deleting(&pod.metadata));
        let waits = until > now && alive.any(|pod| object::name(&pod.metadata) == name);
        if waits {
            plan.requeue(until);
        }
        waits
    });
    disrupted
}

fn is_healthy(pod: &Pod, disrupted: &BTreeMap<String, Time>) -> bool {
    object::is_ready(pod)
        && !object::is_deleting(&pod.metadata)
        && !disrupted.contains_key(object::name(&pod.metadata))
}

fn desired_pods(
    spec: &PodDisruptionBudgetSpec,
    pods: &[&Pod],
    scales: &HashMap<String, Scale>,
) -> Result<DesiredPods, String> {
    if let Some(max_unavailable) = &spec.max_unavailable {
        let expected = expected_pods(pods, scales)?;
        let healthy =
            expected.saturating_sub(object::resolve_int_or_percent(max_unavailable, expected, true)).max(0);
        return Ok(DesiredPods { expected, healthy });
    }
    match &spec.min_available {
        None => Ok(DesiredPods { expected: 0, healthy: 0 }),
        Some(IntOrString::Int(min_available)) => {
            let expected = i32::try_from(pods.len()).unwrap_or(i32::MAX);
            Ok(DesiredPods { expected, healthy: *min_available })
        }
        Some(percent) => {
            let expected = expected_pods(pods, scales)?;
            Ok(DesiredPods { expected, healthy: object::resolve_int_or_percent(percent, expected, true) })
        }
    }
}

/// Sums the scales of the pods' controllers. Pods without a controller do not count.
fn expected_pods(pods: &[&Pod], scales: &HashMap<String, Scale>) -> Result<i32, String> {
    let mut sizes: BTreeMap<&str, i32> = BTreeMap::new();
    for pod in pods {
        let Some(owner) = object::controller_of(&pod.metadata) else { continue };
        let Some(scale) = scales.get(&owner.uid) else {
            let pod = object::name(&pod.metadata);
            return Err(format!("found no controllers for pod {pod:?}"));
        };
        sizes.insert(&scale.uid, scale.replicas);
    }
    Ok(sizes.values().fold(0, |sum, size| sum.saturating_add(*size)))
}

/// A condition's status, reason and message.
type Verdict = (&'static str, &'static str, String);

fn verdict(allowed: i32) -> Verdict {
    let (status, reason) =
        if allowed > 0 { ("True", "SufficientPods") } else { ("False", "InsufficientPods") };
    (status, reason, String::new())
}

fn conditions(
    old: &PodDisruptionBudgetStatus,
    budget: &PodDisruptionBudget,
    (status, reason, message): Verdict,
    now: Timestamp,
) -> Vec<Condition> {
    let mut conditions = old.conditions.clone().unwrap_or_default();
    let existing = conditions.iter().find(|existing| existing.type_ == DISRUPTION_ALLOWED);
    let since = existing
        .filter(|existing| existing.status == status)
        .map(|existing| existing.last_transition_time.clone());
    conditions.retain(|existing| existing.type_ != DISRUPTION_ALLOWED);
    conditions.push(Condition {
        type_: DISRUPTION_ALLOWED.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message,
        observed_generation: budget.metadata.generation,
        last_transition_time: since.unwrap_or(Time(now)),
    });
    conditions
}
