//! Horizontal pod autoscaling: computes a workload's replica count from metrics.
//!
//! Each metric proposes a replica count ([`metrics`]), and the largest wins. Recent recommendations stabilize
//! the result, and scaling policies limit its rate of change ([`behavior`]). Conditions, reasons and
//! constants are kube-controller-manager's (autoscaling/v2, KEP-853, KEP-4951).

mod behavior;
mod metrics;
mod samples;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use coracle_json::ToJson as _;
use coracle_objects::action::{Plan, ResourceType, Severity, TargetObject, Write, WrittenPart};
use coracle_objects::object;
use coracle_objects::reason::Reason;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v1::Scale;
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerSpec,
    HorizontalPodAutoscalerStatus, MetricStatus,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::Value;

use self::metrics::{MetricError, Proposal, ReplicaCalculator};

/// The sync period, in seconds.
const PERIOD_S: i64 = 15;

/// What an autoscaler's decision depends on.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The autoscaler.
    pub autoscaler: Arc<HorizontalPodAutoscaler>,
    /// The scale target, or the error from fetching it.
    pub workload: Result<Workload, String>,
    /// The pods that the workload has.
    pub pods: Vec<Arc<Pod>>,
    /// The metrics API's response or error for each of `spec.metrics`.
    pub responses: Vec<Result<Value, String>>,
    /// State from earlier reconciles.
    pub history: ScaleHistory,
}

/// A scale target.
#[derive(Clone, Debug)]
pub struct Workload {
    /// Its resource type.
    pub resource: ResourceType,
    /// Its `scale` subresource.
    pub scale: Scale,
}

/// What an autoscaler remembers from one decision to the next.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ScaleHistory {
    /// Recommended replica counts.
    recommended: Vec<(Timestamp, i32)>,
    /// Scale events, as replica deltas.
    changes: Vec<(Timestamp, i32)>,
    /// The number of writes before the scale update in the last plan.
    scale_write_index: Option<usize>,
    /// The error of the last scale update, if it failed.
    scale_error: Option<String>,
}

impl ScaleHistory {
    /// Records a plan's outcome: the number of successful writes and the error that ended it.
    pub fn record_outcome(&mut self, written: usize, failure: Option<String>) {
        let was_changed = self.scale_write_index.take().is_none_or(|before| written > before);
        if let Some(cause) = failure.filter(|_| !was_changed) {
            self.changes.pop();
            self.scale_error = Some(cause);
        }
    }
}

/// A plan and the updated history.
#[derive(Clone, Debug)]
pub struct AutoscalerPlan {
    /// What to do.
    pub plan: Plan,
    /// For the next [`Snapshot`].
    pub history: ScaleHistory,
}

/// Plans one reconcile of an autoscaler.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> AutoscalerPlan {
    let autoscaler = &*snapshot.autoscaler;
    let mut decision = AutoscalerPlan { plan: Plan::default(), history: snapshot.history.clone() };
    if object::is_deleting(&autoscaler.metadata) {
        return decision;
    }
    decision.plan.requeue(object::after(now, PERIOD_S));
    let old = autoscaler.status.clone().unwrap_or_default();
    let mut run = Reconcile {
        snapshot,
        spec: &autoscaler.spec,
        now,
        status: HorizontalPodAutoscalerStatus {
            observed_generation: autoscaler.metadata.generation,
            ..old.clone()
        },
        plan: &mut decision.plan,
        history: &mut decision.history,
    };
    let change = run.decide();
    let mut status = run.status;
    status.conditions = status.conditions.filter(|all| !all.is_empty());
    let write = (status != old).then(|| {
        let mut changed = HorizontalPodAutoscaler::clone(autoscaler);
        changed.status = Some(status);
        Write::update_status(&changed)
    });
    let AutoscalerPlan { plan, history } = &mut decision;
    let Some(Rescale { write: scale, message: event_message }) = change else {
        write.into_iter().for_each(|write| plan.write(write));
        return decision;
    };
    // Report a failed rescale before retrying it: a plan ends at its first failure.
    let (first, last) = if history.scale_error.take().is_some() { (write, None) } else { (None, write) };
    history.scale_write_index = Some(usize::from(first.is_some()));
    first.into_iter().for_each(|write| plan.write(write));
    plan.write(scale);
    plan.event(object::reference(autoscaler), Severity::Normal, "SuccessfulRescale", event_message);
    last.into_iter().for_each(|write| plan.write(write));
    decision
}

/// A scale update and its event message.
struct Rescale {
    write: Write,
    message: String,
}

struct Reconcile<'a> {
    snapshot: &'a Snapshot,
    spec: &'a HorizontalPodAutoscalerSpec,
    now: Timestamp,
    status: HorizontalPodAutoscalerStatus,
    plan: &'a mut Plan,
    history: &'a mut ScaleHistory,
}

impl Reconcile<'_> {
    fn decide(&mut self) -> Option<Rescale> {
        let Workload { resource, scale } = match &self.snapshot.workload {
            Ok(workload) => workload,
            Err(cause) => {
                let message =
                    format!("the HPA controller was unable to get the target's current scale: {cause}");
                self.warn("AbleToScale", "FailedGetScale", message, cause);
                return None;
            }
        };
        let message = "the HPA controller was able to get the target's current scale";
        self.set_condition("AbleToScale", true, "SucceededGetScale", message);
        let current = scale.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(0);
        let observed = scale.status.as_ref().map_or(current, |status| status.replicas);
        self.status.current_replicas = Some(observed);
        let Some((desired, cause)) = self.desired(scale, current, observed) else {
            self.status.desired_replicas = current;
            return None;
        };
        self.status.desired_replicas = desired;
        if desired == current {
            return None;
        }
        self.plan.add_reason(Reason::Rescales { from: current, to: desired, cause: cause.to_string() });
        match self.history.scale_error.clone() {
            Some(error) => {
                let message = format!("the HPA controller was unable to update the target scale: {error}");
                let event_message = format!("New size: {desired}; reason: {cause}; error: {error}");
                self.warn("AbleToScale", "FailedUpdateScale", message, &event_message);
            }
            None => {
                let message = format!("the HPA controller was able to update the target scale to {desired}");
                self.set_condition("AbleToScale", true, "SucceededRescale", message);
                self.status.last_scale_time = Some(Time(self.now));
            }
        }
        self.history.changes.push((self.now, desired - current));
        let mut scale = scale.clone();
        scale.spec.get_or_insert_default().replicas = Some(desired);
        let target = TargetObject {
            resource: resource.clone(),
            namespace: scale.metadata.namespace.clone(),
            name: object::name(&scale.metadata).to_owned(),
        };
        let write = match scale.to_value() {
            Ok(object) => Write::Update { target, part: WrittenPart::Scale, object },
            Err(error) => Write::unencodable(&scale, &error),
        };
        Some(Rescale { write, message: format!("New size: {desired}; reason: {cause}") })
    }

    /// The desired replica count and the reason; `None` leaves the workload unchanged.
    fn desired(&mut self, scale: &Scale, current: i32, observed: i32) -> Option<(i32, String)> {
        let min = self.spec.min_replicas.unwrap_or(1);
        let max = self.spec.max_replicas;
        if current == 0 && min != 0 {
            let message = "scaling is disabled since the replica count of the target is zero";
            self.set_condition("ScalingActive", false, "ScalingDisabled", message);
            return None;
        }
        if current > max {
            return Some((max, "Current number of replicas above Spec.MaxReplicas".to_owned()));
        }
        if current < min {
            return Some((min, "Current number of replicas below Spec.MinReplicas".to_owned()));
        }
        if scale.status.as_ref().and_then(|status| status.selector.as_deref()).is_none_or(str::is_empty) {
            let message = "the HPA target's scale is missing a selector";
            self.warn("ScalingActive", "InvalidSelector", message.to_owned(), "selector is required");
            return None;
        }
        let best = self.largest_proposal(current, observed)?;
        let limited = behavior::normalize(self.spec, self.history, current, best.replicas, self.now);
        self.set_condition("AbleToScale", true, limited.able_to_scale.0, limited.able_to_scale.1);
        let (is_limited, reason, message) = limited.scaling_limited;
        self.set_condition("ScalingLimited", is_limited, reason, message);
        let cause = if limited.replicas > current {
            format!("{} above target", best.name)
        } else {
            "All metrics below target".to_owned()
        };
        Some((limited.replicas, cause))
    }

    /// The largest proposal. A failed metric prevents scaling down, but not scaling up.
    fn largest_proposal(&mut self, current: i32, observed: i32) -> Option<Proposal> {
        let scope = ReplicaCalculator::new(self.spec, &self.snapshot.pods, current, observed, self.now);
        let mut best: Option<Proposal> = None;
        let mut first: Option<MetricError> = None;
        let mut unknown: usize = 0;
        let mut seen: Vec<MetricStatus> = Vec::new();
        let metrics = self.spec.metrics.as_deref().unwrap_or_default();
        for (metric, response) in metrics.iter().zip(&self.snapshot.responses) {
            match metrics::propose_replicas(metric, response, &scope) {
                Ok(proposal) => {
                    seen.push(proposal.status.clone());
                    if best.as_ref().is_none_or(|best| proposal.replicas > best.replicas) {
                        best = Some(proposal);
                    }
                }
                Err(cause) => {
                    unknown += 1;
                    first.get_or_insert(cause);
                }
            }
        }
        self.status.current_metrics = (!seen.is_empty()).then_some(seen);
        if let Some(MetricError { reason, message: cause }) = first
            && best.as_ref().is_none_or(|best| best.replicas < current)
        {
            let message = format!("the HPA was unable to compute the replica count: {cause}");
            let event_message = format!(
                "invalid metrics ({unknown} invalid out of {}), first error is: {cause}",
                metrics.len()
            );
            self.warn("ScalingActive", reason, message, &event_message);
            return None;
        }
        let best = best?;
        let message =
            format!("the HPA was able to successfully calculate a replica count from {}", best.name);
        self.set_condition("ScalingActive", true, "ValidMetricFound", message);
        Some(best)
    }

    fn set_condition(&mut self, kind: &str, is_true: bool, reason: &str, message: impl Into<String>) {
        let status = if is_true { "True" } else { "False" };
        let conditions = self.status.conditions.get_or_insert_default();
        let existing = conditions.iter_mut().find(|existing| existing.type_ == kind);
        let since = existing.as_ref().filter(|existing| existing.status == status);
        let since =
            since.and_then(|existing| existing.last_transition_time.clone()).unwrap_or(Time(self.now));
        let condition = HorizontalPodAutoscalerCondition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.into()),
            last_transition_time: Some(since),
            observed_generation: None,
        };
        match existing {
            Some(existing) => *existing = condition,
            None => conditions.push(condition),
        }
    }

    /// Sets a condition to `False`, and records a warning event if its message is new.
    fn warn(&mut self, kind: &str, reason: &'static str, message: String, event_message: &str) {
        let mut existing = self.status.conditions.iter().flatten();
        if !existing.any(|existing| existing.type_ == kind && existing.message.as_ref() == Some(&message)) {
            let autoscaler = object::reference(&*self.snapshot.autoscaler);
            self.plan.event(autoscaler, Severity::Warning, reason, event_message);
        }
        self.set_condition(kind, false, reason, message);
    }
}
