//! The stopping rule: which differences fail a run. This module does no I/O.
//!
//! With the recorded seed, every difference fails. With any other seed, a difference fails only if Coracle accepts or
//! stores what Kubernetes rejects, or if controllers settle differently.

use serde_json::Value;

use crate::difference::{Difference, Subject};
use crate::suite::Suite;

/// The seed that is known to find no difference, and that CI runs.
const RECORDED_SEED: u64 = 1;

/// How much a difference matters, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Wording,
    Minor,
    /// Blocks a release, whichever seed found it.
    Blocking,
}

impl Severity {
    /// Classifies a difference from `kubernetes`, which is the whole observation.
    pub fn of<S: Suite>(difference: &Difference, kubernetes: &Value) -> Self {
        if difference.is_wording() {
            Self::Wording
        } else if is_lenient(difference) || S::blocks_release(difference, kubernetes) {
            Self::Blocking
        } else {
            Self::Minor
        }
    }

    /// Whether a difference that `seed` has found fails the run.
    pub fn fails(self, seed: u64) -> bool {
        self == Self::Blocking || seed == RECORDED_SEED
    }
}

/// Whether the `code` of an outcome reports success.
pub fn is_success(code: &Value) -> bool {
    code.as_u64().is_some_and(|code| (200..300).contains(&code))
}

/// Whether Coracle accepts a request that Kubernetes rejects, or stores a value that Kubernetes drops.
fn is_lenient(difference: &Difference) -> bool {
    let Difference { expected, actual, subject, .. } = difference;
    match (subject, expected, actual) {
        (Subject::Code, _, _) => is_success(actual) && !is_success(expected),
        (Subject::Object, Value::Null, _) => !is_empty(actual),
        (Subject::Object, Value::Array(expected), Value::Array(actual)) => actual.len() > expected.len(),
        _ => false,
    }
}

/// Whether a value has only zero values, which Go omits from most fields.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Severity::{Blocking, Minor, Wording};
    use super::*;
    use crate::controllers::Controllers;
    use crate::difference::{Rejections, compare};
    use crate::extensions::{Admission, Certificates, OpenApi, Resources};
    use crate::objects::Objects;
    use crate::patches::Patches;
    use crate::scheduler::Scheduler;

    /// Checks the highest severity for each row's observations of Kubernetes and Coracle.
    fn check<S: Suite>(rows: &[(Value, Value, Severity)]) {
        for (kubernetes, coracle, expected) in rows {
            let differences = compare(kubernetes, coracle, &mut Rejections::default());
            let severities = differences.iter().map(|difference| Severity::of::<S>(difference, kubernetes));
            assert_eq!(severities.max(), Some(*expected), "{kubernetes} {coracle}");
        }
    }

    fn stored(object: Value) -> Value {
        json!({"code": 200, "object": object})
    }

    fn rejected(code: u16) -> Value {
        json!({"code": code, "message": "no"})
    }

    #[test]
    fn new_seeds_fail_only_on_blocking_differences() {
        for (severity, seed, fails) in [
            (Blocking, RECORDED_SEED, true),
            (Minor, RECORDED_SEED, true),
            (Wording, RECORDED_SEED, true),
            (Blocking, 7, true),
            (Minor, 7, false),
            (Wording, 7, false),
        ] {
            assert_eq!(severity.fails(seed), fails, "{severity:?} with seed {seed}");
        }
    }

    #[test]
    fn accepting_a_rejected_request_blocks() {
        check::<Objects>(&[
            (rejected(422), stored(json!({})), Blocking),
            (rejected(500), stored(json!({})), Blocking),
            (stored(json!({})), rejected(422), Minor),
            (rejected(500), rejected(400), Minor),
            (json!({"code": 201}), json!({"code": 200}), Minor),
            (rejected(422), json!({"code": 422, "message": "201 accepted"}), Wording),
            (json!({"code": 200, "warnings": ["a"]}), json!({"code": 200}), Wording),
        ]);
    }

    #[test]
    fn storing_a_dropped_value_blocks() {
        let rows = [
            (json!({"spec": {}}), json!({"spec": {"a": 1}}), Blocking),
            (json!({}), json!({"status": {"phase": "Bound"}}), Blocking),
            (json!({"a": [1]}), json!({"a": [1, 2]}), Blocking),
            (json!({"a": 1}), json!({"a": 2, "b": true}), Blocking),
            (json!({"a": 1}), json!({}), Minor),
            (json!({"a": 1}), json!({"a": 2}), Minor),
            (json!({"a": [1, 2]}), json!({"a": [1]}), Minor),
            (json!({}), json!({"a": {"b": false, "c": "", "d": 0, "e": []}}), Minor),
            (json!({"managedFields": [{}]}), json!({"managedFields": [{"f:a": 1}]}), Minor),
        ];
        check::<Objects>(
            &rows.map(|(kubernetes, coracle, severity)| (stored(kubernetes), stored(coracle), severity)),
        );
        check::<OpenApi>(&[(json!({"object": {}}), json!({"object": {"a": 1}}), Minor)]);
    }

    #[test]
    fn consequences_of_a_minor_difference_do_not_block() {
        let steps = |first: Value, second: Value| json!({"steps": [first, second]});
        let accepted = || stored(json!({}));
        check::<Patches>(&[
            (steps(accepted(), rejected(409)), steps(accepted(), accepted()), Blocking),
            (steps(accepted(), rejected(409)), steps(rejected(422), accepted()), Minor),
        ]);
    }

    #[test]
    fn any_effect_of_a_request_that_a_webhook_denied_blocks() {
        let observed = |outcome: Value, review: Value, after: Value| json!({"steps": [{"outcome": outcome}, {"steps": [review]}, after]});
        let replicas = |count: u32| stored(json!({"replicas": count}));
        let denied = |after: Value| observed(rejected(400), json!({}), after);
        let allowed = |after: Value| observed(replicas(1), json!({}), after);
        check::<Admission>(&[
            (denied(rejected(404)), denied(replicas(1)), Blocking),
            (denied(replicas(1)), denied(replicas(2)), Blocking),
            (denied(replicas(1)), denied(rejected(404)), Blocking),
            (allowed(replicas(1)), allowed(replicas(2)), Minor),
            (denied(replicas(1)), observed(rejected(400), json!({"object": {"a": 1}}), replicas(1)), Minor),
        ]);
    }

    #[test]
    fn trusting_a_rejected_certificate_blocks() {
        check::<Certificates>(&[
            (rejected(500), rejected(400), Blocking),
            (rejected(400), rejected(500), Minor),
        ]);
    }

    #[test]
    fn accepting_a_rejected_schema_blocks() {
        let invalid = json!({"prepared": 0, "steps": ["invalid schema"]});
        let valid = json!({"prepared": 2, "steps": [rejected(422), rejected(422)]});
        check::<Resources>(&[(invalid.clone(), valid.clone(), Blocking), (valid, invalid, Minor)]);
    }

    #[test]
    fn settling_differently_blocks() {
        let settled = |names: &[&str]| json!({"steps": [{"names": names}]});
        check::<Controllers>(&[(settled(&["Pod a", "Pod b"]), settled(&["Pod a"]), Blocking)]);
        check::<Scheduler>(&[(json!({"chosen": ["0"]}), json!({"chosen": ["1"]}), Blocking)]);
    }
}
