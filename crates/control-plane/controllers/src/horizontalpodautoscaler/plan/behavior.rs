//! `spec.behavior`: stabilization windows and scaling rate limits.

use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerSpec};

use super::ScaleHistory;

/// The default scale-down stabilization window, in seconds.
const SCALE_DOWN_WINDOW_S: i32 = 300;
/// The longest window that rules can have, in seconds. Older history is dropped.
const HISTORY_TTL_S: i64 = 3_600;
/// Without `spec.behavior`, one step may always scale up to this many replicas.
const SCALE_UP_LIMIT_MIN: i32 = 4;

/// A replica count after stabilization and limits.
pub(super) struct NormalizedReplicas {
    pub(super) replicas: i32,
    /// Reason and message of the condition `AbleToScale`.
    pub(super) able_to_scale: (&'static str, &'static str),
    /// The condition `ScalingLimited`: whether it holds, reason and message.
    pub(super) scaling_limited: (bool, &'static str, &'static str),
}

/// Applies stabilization, rate limits and the replica bounds to `desired`.
pub(super) fn normalize(
    spec: &HorizontalPodAutoscalerSpec,
    history: &mut ScaleHistory,
    current: i32,
    desired: i32,
    now: Timestamp,
) -> NormalizedReplicas {
    let behavior = spec.behavior.as_ref();
    let up = behavior.and_then(|behavior| behavior.scale_up.as_ref());
    let down = behavior.and_then(|behavior| behavior.scale_down.as_ref());
    if history.recommended.is_empty() {
        // Earlier recommendations are unknown after a restart.
        history.recommended.push((now, current));
    }
    history.recommended.push((now, desired));
    let oldest = object::after(now, -HISTORY_TTL_S);
    history.recommended.retain(|(at, _)| *at > oldest);
    history.changes.retain(|(at, _)| *at > oldest);

    let within = |rules: Option<&HPAScalingRules>, default_s: i32| {
        let window_s = rules.and_then(|rules| rules.stabilization_window_seconds).unwrap_or(default_s);
        let since = object::after(now, -i64::from(window_s));
        history.recommended.iter().filter(move |(at, _)| *at > since).map(|(_, size)| *size)
    };
    let min = within(up, 0).min().map_or(desired, |size| size.min(desired));
    let max = within(down, SCALE_DOWN_WINDOW_S).max().map_or(desired, |size| size.max(desired));
    let stabilized = current.clamp(min, max);
    let able_to_scale = match stabilized {
        _ if stabilized == desired => ("ReadyForNewScale", "recommended size matches current size"),
        _ if desired >= current => (
            "ScaleUpStabilized",
            "recent recommendations were lower than current one, applying the lowest recent recommendation",
        ),
        _ => (
            "ScaleDownStabilized",
            "recent recommendations were higher than current one, applying the highest recent recommendation",
        ),
    };
    let (replicas, scaling_limited) = apply_limits(spec, history, current, stabilized, now);
    NormalizedReplicas { replicas, able_to_scale, scaling_limited }
}

fn apply_limits(
    spec: &HorizontalPodAutoscalerSpec,
    history: &ScaleHistory,
    current: i32,
    desired: i32,
    now: Timestamp,
) -> (i32, (bool, &'static str, &'static str)) {
    let min = spec.min_replicas.unwrap_or(1);
    let max = spec.max_replicas;
    if desired > current {
        let rate_limit = match &spec.behavior {
            None => current.saturating_mul(2).max(SCALE_UP_LIMIT_MIN),
            Some(behavior) => {
                policy_limit(behavior.scale_up.as_ref(), history, current, now, true).max(current)
            }
        };
        if desired > rate_limit && rate_limit < max {
            let message = "the desired replica count is increasing faster than the maximum scale rate";
            return (rate_limit, (true, "ScaleUpLimit", message));
        }
    }
    if desired < current {
        let rate_limit = match &spec.behavior {
            None => 0,
            Some(behavior) => {
                policy_limit(behavior.scale_down.as_ref(), history, current, now, false).min(current)
            }
        };
        if desired < rate_limit && rate_limit > min {
            let message = "the desired replica count is decreasing faster than the maximum scale rate";
            return (rate_limit, (true, "ScaleDownLimit", message));
        }
    }
    if desired > max {
        let message = "the desired replica count is more than the maximum replica count";
        return (max, (true, "TooManyReplicas", message));
    }
    if desired < min {
        let message = "the desired replica count is less than the minimum replica count";
        return (min, (true, "TooFewReplicas", message));
    }
    (desired, (false, "DesiredWithinRange", "the desired count is within the acceptable range"))
}

/// The replica count that the policies allow now, given the scale events within each period.
fn policy_limit(
    rules: Option<&HPAScalingRules>,
    history: &ScaleHistory,
    current: i32,
    now: Timestamp,
    is_scale_up: bool,
) -> i32 {
    let select = rules.and_then(|rules| rules.select_policy.as_deref()).unwrap_or("Max");
    if select == "Disabled" {
        return current;
    }
    let reach = |policy: &HPAScalingPolicy| {
        let since = object::after(now, -i64::from(policy.period_seconds));
        let changed: i32 = history
            .changes
            .iter()
            .filter(|(at, _)| *at > since)
            .map(|(_, by)| *by)
            .fold(0, i32::saturating_add);
        let at_period_start = current.saturating_sub(changed);
        let by = if is_scale_up { policy.value } else { -policy.value };
        if policy.type_ == "Pods" {
            return at_period_start.saturating_add(by);
        }
        let scaled = f64::from(at_period_start) * (1.0 + f64::from(by) / 100.0);
        if is_scale_up { scaled.ceil() as i32 } else { scaled as i32 }
    };
    let sizes = rules.and_then(|rules| rules.policies.as_deref()).unwrap_or_default().iter().map(reach);
    let chosen = if (select == "Max") == is_scale_up { sizes.max() } else { sizes.min() };
    chosen.unwrap_or(if is_scale_up { i32::MAX } else { 0 })
}
