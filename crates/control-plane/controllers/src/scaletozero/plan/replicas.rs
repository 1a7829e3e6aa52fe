//! A workload's replica count. It scales up immediately, down to the peak demand within the stabilization
//! window, and to zero after the idle time. With a HorizontalPodAutoscaler, this only scales to zero and back
//! to `minReplicas`. A workload on autonomous nodes never scales to zero, and a paused one is never scaled.

use std::time::Duration;

use coracle_objects::action::{Patch, Plan, Severity, Write, WrittenPart};
use coracle_objects::reason::Reason;
use jiff::Timestamp;
use serde_json::json;

use super::workload::Workload;

/// How long demand must stay low before scaling down, unless the idle time is shorter.
const STABILIZATION_WINDOW: Duration = Duration::from_secs(60);

/// What a workload's size depends on.
#[derive(Debug, Clone)]
pub struct WorkloadSnapshot {
    /// The workload.
    pub workload: Workload,
    /// Requests and connections at its Services, on all nodes. `None` where no Service can wake it.
    pub concurrency: Option<u64>,
    /// `minReplicas` of the HorizontalPodAutoscaler that scales it, if one does.
    pub autoscaler_min: Option<i32>,
    /// Whether it has a pod on an autonomous node, or can run only on such nodes.
    pub is_on_autonomous_node: bool,
    /// State from the previous reconcile.
    pub history: Option<History>,
}

/// State kept between reconciles. Nothing is sampled: the last observation is valid until now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    replicas: i32,
    /// Pods that the load needed.
    needed: i32,
    /// Whether it had load, was being rolled out, was paused, or was on an autonomous node.
    is_active: bool,
    active_at: Timestamp,
    /// When all of its pods were last needed, or their number changed.
    saturated_at: Timestamp,
    /// The most pods that were needed since then.
    needed_max: i32,
    /// The last warning, which is not repeated.
    warning: Option<String>,
}

/// A plan and the updated history.
#[derive(Debug)]
pub struct WorkloadPlan {
    /// What to do.
    pub plan: Plan,
    /// `None` for a workload idle at zero, which then costs no memory.
    pub history: Option<History>,
}

/// Scales a workload by its load.
#[must_use]
pub fn plan_workload(snapshot: &WorkloadSnapshot, now: Timestamp) -> WorkloadPlan {
    let workload = &snapshot.workload;
    let mut plan = Plan::default();
    let mut history = History::observe(snapshot, now);
    let mut problems = workload.settings.problems.clone();
    let desired = desired_replicas(snapshot, &history, now, &mut plan);
    if desired != workload.replicas {
        match snapshot.concurrency {
            Some(concurrency) => rescale(&mut plan, workload, desired, concurrency),
            None => problems.push(
                "cannot scale: no Service with a cluster IP and a TCP port selects the workload's pods"
                    .into(),
            ),
        }
    }
    let warning = (!problems.is_empty()).then(|| problems.join("; "));
    if let Some(message) = warning.as_ref().filter(|_| warning != history.warning) {
        plan.event(workload.reference(), Severity::Warning, "InvalidScaleToZero", message);
    }
    history.warning = warning;
    let is_at_rest = workload.replicas == 0 && desired == 0 && history.warning.is_none();
    WorkloadPlan { plan, history: (!is_at_rest).then_some(history) }
}

impl History {
    fn observe(snapshot: &WorkloadSnapshot, now: Timestamp) -> Self {
        let Workload { replicas, ref settings, is_rolling_out, .. } = snapshot.workload;
        let needed =
            snapshot.concurrency.unwrap_or(0).div_ceil(settings.target_concurrency.unsigned_abs().into());
        let needed = i32::try_from(needed).unwrap_or(i32::MAX).min(settings.max_replicas);
        // The idle time starts when it leaves autonomous nodes, so that replacing a pod does not scale it to zero.
        let is_active =
            needed > 0 || is_rolling_out || settings.activation.is_paused || snapshot.is_on_autonomous_node;
        let mut next = Self {
            replicas,
            needed,
            is_active,
            active_at: now,
            saturated_at: now,
            needed_max: needed,
            warning: None,
        };
        let Some(last) = &snapshot.history else { return next };
        // A manual scale-up restarts the idle time.
        if !is_active && !last.is_active && replicas <= last.replicas {
            next.active_at = last.active_at;
        }
        if replicas == last.replicas && needed.max(last.needed) < replicas {
            next.saturated_at = last.saturated_at;
            next.needed_max = last.needed_max.max(needed);
        }
        next.warning.clone_from(&last.warning);
        next
    }
}

/// The desired replica count. Requeues for when the idle time or stabilization window expires.
fn desired_replicas(snapshot: &WorkloadSnapshot, history: &History, now: Timestamp, plan: &mut Plan) -> i32 {
    let Workload { replicas, ref settings, is_rolling_out, .. } = snapshot.workload;
    if settings.activation.is_paused {
        return replicas;
    }

    let mut has_passed = |since: Timestamp, time: Duration| {
        let end = after(since, time);
        if now < end {
            plan.requeue(end);
        }
        now >= end
    };
    if replicas == 0 {
        let needed = history.needed.max(i32::from(snapshot.is_on_autonomous_node));
        return snapshot.autoscaler_min.filter(|_| needed > 0).map_or(needed, |min| min.max(1));
    }
    if !history.is_active && settings.idle_time.is_some_and(|time| has_passed(history.active_at, time)) {
        return 0;
    }
    if snapshot.autoscaler_min.is_some() {
        return replicas;
    }
    if history.needed >= replicas {
        return history.needed;
    }
    let window = settings.idle_time.map_or(STABILIZATION_WINDOW, |time| time.min(STABILIZATION_WINDOW));
    let enough = history.needed_max.max(1);
    if enough < replicas && !is_rolling_out && has_passed(history.saturated_at, window) {
        enough
    } else {
        replicas
    }
}

fn rescale(plan: &mut Plan, workload: &Workload, replicas: i32, concurrency: u64) {
    // The workload may have been paused meanwhile. After a conflict, the change that caused it triggers a new plan.
    let patch =
        json!({"metadata": {"resourceVersion": workload.resource_version}, "spec": {"replicas": replicas}});
    plan.write(Write::Patch {
        target: workload.target.clone(),
        part: WrittenPart::Scale,
        patch: Patch::Merge(patch),
    });
    let (reason, cause) = match (workload.replicas, replicas) {
        (_, 0) => ("ScaledToZero", "idle timeout elapsed".to_owned()),
        (0, _) if concurrency == 0 => ("Activated", "autonomous nodes cannot activate it offline".to_owned()),
        (0, _) => ("Activated", format!("concurrency is {concurrency}")),
        _ => ("SuccessfulRescale", format!("concurrency is {concurrency}")),
    };
    plan.event(
        workload.reference(),
        Severity::Normal,
        reason,
        format!("New size: {replicas}; reason: {cause}"),
    );
    plan.add_reason(Reason::Rescales { from: workload.replicas, to: replicas, cause });
}

pub(super) fn after(since: Timestamp, time: Duration) -> Timestamp {
    since.checked_add(time).unwrap_or(Timestamp::MAX)
}
