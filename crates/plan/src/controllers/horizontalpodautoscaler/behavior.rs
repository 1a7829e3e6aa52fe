//! How fast a workload may grow and shrink.

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerSpec};

use super::ScaleHistory;
use crate::object;

/// How long a workload keeps the largest size that was recommended, in seconds, unless told otherwise.
const SHRINK_AFTER_S: i32 = 300;
/// The longest time that rules can look back, in seconds: what is older is forgotten.
const REMEMBERED_S: i64 = 3_600;
/// What an autoscaler without rules may grow to in any case.
const GROWS_TO_MIN: i32 = 4;

/// A size within the rules.
pub(super) struct NormalizedReplicas {
    pub(super) replicas: i32,
    /// Reason and message of the condition `AbleToScale`.
    pub(super) able: (&'static str, &'static str),
    /// The condition `ScalingLimited`: whether it holds, reason and message.
    pub(super) bound: (bool, &'static str, &'static str),
}

/// What becomes of a wish for `desired` pods.
pub(super) fn limit(
    spec: &HorizontalPodAutoscalerSpec,
    past: &mut ScaleHistory,
    current: i32,
    desired: i32,
    now: Timestamp,
) -> NormalizedReplicas {
    let behavior = spec.behavior.as_ref();
    let (up, down) = (
        behavior.and_then(|behavior| behavior.scale_up.as_ref()),
        behavior.and_then(|behavior| behavior.scale_down.as_ref()),
    );
    if past.recommended.is_empty() {
        // After a start nobody knows what was asked for before.
        past.recommended.push((now, current));
    }
    past.recommended.push((now, desired));
    let oldest = object::after(now, -REMEMBERED_S);
    past.recommended.retain(|(at, _)| *at > oldest);
    past.changes.retain(|(at, _)| *at > oldest);

    let within = |rules: Option<&HPAScalingRules>, default_s: i32| {
        let window_s = rules.and_then(|rules| rules.stabilization_window_seconds).unwrap_or(default_s);
        let since = object::after(now, -i64::from(window_s));
        past.recommended.iter().filter(move |(at, _)| *at > since).map(|(_, size)| *size)
    };
    let least = within(up, 0).min().map_or(desired, |size| size.min(desired));
    let most = within(down, SHRINK_AFTER_S).max().map_or(desired, |size| size.max(desired));
    let steady = current.clamp(least, most);
    let able = match steady {
        _ if steady == desired => ("ReadyForNewScale", "recommended size matches current size"),
        _ if desired >= current => (
            "ScaleUpStabilized",
            "recent recommendations were lower than current one, applying the lowest recent recommendation",
        ),
        _ => (
            "ScaleDownStabilized",
            "recent recommendations were higher than current one, applying the highest recent recommendation",
        ),
    };
    let (replicas, bound) = bounded(spec, past, current, steady, now);
    NormalizedReplicas { replicas, able, bound }
}

fn bounded(
    spec: &HorizontalPodAutoscalerSpec,
    past: &ScaleHistory,
    current: i32,
    wanted: i32,
    now: Timestamp,
) -> (i32, (bool, &'static str, &'static str)) {
    let (least, most) = (spec.min_replicas.unwrap_or(1), spec.max_replicas);
    if wanted > current {
        let fastest = match &spec.behavior {
            None => current.saturating_mul(2).max(GROWS_TO_MIN),
            Some(behavior) => fastest(behavior.scale_up.as_ref(), past, current, now, true).max(current),
        };
        if wanted > fastest && fastest < most {
            let message = "the desired replica count is increasing faster than the maximum scale rate";
            return (fastest, (true, "ScaleUpLimit", message));
        }
    }
    if wanted < current {
        let fastest = match &spec.behavior {
            None => 0,
            Some(behavior) => fastest(behavior.scale_down.as_ref(), past, current, now, false).min(current),
        };
        if wanted < fastest && fastest > least {
            let message = "the desired replica count is decreasing faster than the maximum scale rate";
            return (fastest, (true, "ScaleDownLimit", message));
        }
    }
    if wanted > most {
        let message = "the desired replica count is more than the maximum replica count";
        return (most, (true, "TooManyReplicas", message));
    }
    if wanted < least {
        let message = "the desired replica count is less than the minimum replica count";
        return (least, (true, "TooFewReplicas", message));
    }
    (wanted, (false, "DesiredWithinRange", "the desired count is within the acceptable range"))
}

/// The size that the policies let a workload reach now: what was changed within a policy's period counts.
fn fastest(
    rules: Option<&HPAScalingRules>,
    past: &ScaleHistory,
    current: i32,
    now: Timestamp,
    grows: bool,
) -> i32 {
    let select = rules.and_then(|rules| rules.select_policy.as_deref()).unwrap_or("Max");
    if select == "Disabled" {
        return current;
    }
    let reach = |policy: &HPAScalingPolicy| {
        let since = object::after(now, -i64::from(policy.period_seconds));
        let changed: i32 = past.changes.iter().filter(|(at, _)| *at > since).map(|(_, by)| *by).sum();
        let began = current - changed;
        let by = if grows { policy.value } else { -policy.value };
        if policy.type_ == "Pods" {
            return began.saturating_add(by);
        }
        let share = f64::from(began) * (1.0 + f64::from(by) / 100.0);
        if grows { share.ceil() as i32 } else { share as i32 }
    };
    let sizes = rules.and_then(|rules| rules.policies.as_deref()).unwrap_or_default().iter().map(reach);
    let chosen = if (select == "Max") == grows { sizes.max() } else { sizes.min() };
    chosen.unwrap_or(if grows { i32::MAX } else { 0 })
}
