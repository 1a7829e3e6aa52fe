//! Validation of a job's status. External controllers write it too (`managedBy`), so it must be consistent in
//! itself and with the previous status. Most checks apply only to fields that the update changes.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, time};
use serde_json::Value;

use super::super::counts::{self, count, is_condition_false, is_condition_true};
use super::indexes;
use crate::view::{at, flag, has, int, list, text};

const CONDITIONS: &str = "status.conditions";

/// The new and old status of a job, and its spec.
struct StatusUpdate<'a> {
    new: &'a Value,
    old: &'a Value,
    spec: &'a Value,
}

/// Validates a status update.
pub(super) fn validate(new: &Value, old: &Value, errors: &mut FieldErrors) {
    let update = StatusUpdate { new: at(new, "status"), old: at(old, "status"), spec: at(new, "spec") };
    pod_counts(&update, errors);
    update.validate_completion(errors);
    update.validate_finished(errors);
    update.validate_indexes(errors);
    update.validate_pods(errors);
    update.validate_success_criteria(errors);
    update.validate_transition(errors);
}

fn pod_counts(update: &StatusUpdate<'_>, errors: &mut FieldErrors) {
    let path = FieldPath::new("status");
    counts::not_negative(
        update.new,
        &["active", "succeeded", "failed", "ready", "terminating"],
        &path,
        errors,
    );
    let at_pods = path.child("uncountedTerminatedPods");
    let mut seen: HashSet<&str> = HashSet::new();
    for kind in ["succeeded", "failed"] {
        let uids = list(at(update.new, "uncountedTerminatedPods"), kind);
        let at_field = at_pods.child(kind);
        for (i, uid) in uids.iter().enumerate() {
            let uid = uid.as_str().unwrap_or_default();
            if uid.is_empty() {
                errors.push(FieldError::invalid(at_field.index(i), uid, "must not be empty"));
            } else if !seen.insert(uid) {
                errors.push(FieldError::duplicate(at_field.index(i), uid));
            }
        }
    }
}

fn is_finished(status: &Value) -> bool {
    is_condition_true(status, "Complete") || is_condition_true(status, "Failed")
}

impl StatusUpdate<'_> {
    fn condition_changed(&self, condition: &str) -> bool {
        is_condition_true(self.new, condition) != is_condition_true(self.old, condition)
    }

    fn field_changed(&self, field: &str) -> bool {
        self.new.get(field) != self.old.get(field)
    }

    fn finished_changed(&self) -> bool {
        is_finished(self.new) != is_finished(self.old)
    }

    /// Checks `completionTime` and the terminal conditions against each other.
    fn validate_completion(&self, errors: &mut FieldErrors) {
        let complete = is_condition_true(self.new, "Complete");
        let failed = is_condition_true(self.new, "Failed");
        let completed = at(self.new, "completionTime");
        if (self.condition_changed("Complete") || self.condition_changed("Failed")) && complete && failed {
            let detail = "cannot set Complete=True and Failed=true conditions";
            errors.push(FieldError::invalid_without_value(CONDITIONS, detail));
        }
        let to_fail = is_condition_true(self.new, "FailureTarget");
        if (self.condition_changed("Complete") || self.condition_changed("FailureTarget"))
            && complete
            && to_fail
        {
            let detail = "cannot set Complete=True and FailureTarget=true conditions";
            errors.push(FieldError::invalid_without_value(CONDITIONS, detail));
        }
        if self.condition_changed("Complete") || self.field_changed("completionTime") {
            // The zero time is `null`, but counts as set.
            let is_set = self.new.get("completionTime").is_some();
            if is_set && !complete {
                let detail = "cannot set completionTime when there is no Complete=True condition";
                errors.push(FieldError::invalid("status.completionTime", completed.clone(), detail));
            }
            if !is_set && complete {
                let detail = "completionTime is required for Complete jobs";
                errors.push(FieldError::required("status.completionTime", detail));
            }
        }
        let time_of = |name: &str| time::parse(text(self.new, name));
        if (self.field_changed("startTime") || self.field_changed("completionTime"))
            && let (Some(start), Some(end)) = (time_of("startTime"), time_of("completionTime"))
            && end < start
        {
            let detail = "must be equal to or after `startTime`";
            errors.push(FieldError::invalid("status.completionTime", completed.clone(), detail));
        }
        if (self.condition_changed("Failed") || self.field_changed("failedIndexes")) && failed && !to_fail {
            let detail = "cannot set Failed=True condition without the FailureTarget=true condition";
            errors.push(FieldError::invalid_without_value(CONDITIONS, detail));
        }
        let met = is_condition_true(self.new, "SuccessCriteriaMet");
        if (self.condition_changed("Complete") || self.condition_changed("SuccessCriteriaMet"))
            && complete
            && !met
        {
            let detail = "cannot set Complete=True condition without the SuccessCriteriaMet=true condition";
            errors.push(FieldError::invalid_without_value(CONDITIONS, detail));
        }
    }

    /// A finished job must have a start time, and no active or uncounted pods.
    fn validate_finished(&self, errors: &mut FieldErrors) {
        let finished = is_finished(self.new);
        if !finished {
            return;
        }
        let active = count(self.new, "active");
        if (self.finished_changed() || active != count(self.old, "active")) && active > 0 {
            errors.push(FieldError::invalid("status.active", active, "active>0 is invalid for finished job"));
        }
        let never_starts = flag(self.spec, "suspend") && int(self.spec, "completions") == Some(0);
        if (self.finished_changed() || self.field_changed("startTime"))
            && !has(self.new, "startTime")
            && !never_starts
        {
            errors.push(FieldError::required("status.startTime", "startTime is required for finished job"));
        }
        let uncounted = at(self.new, "uncountedTerminatedPods");
        let has_uncounted = ["succeeded", "failed"].iter().any(|kind| !list(uncounted, kind).is_empty());
        if (self.finished_changed() || self.field_changed("uncountedTerminatedPods")) && has_uncounted {
            let detail = "must be empty for finished job";
            errors.push(FieldError::invalid("status.uncountedTerminatedPods", uncounted.clone(), detail));
        }
    }

    fn validate_indexes(&self, errors: &mut FieldErrors) {
        let done = text(self.new, "completedIndexes");
        let failed = text(self.new, "failedIndexes");
        let touches_done = self.field_changed("completedIndexes");
        let touches_failed = self.field_changed("failedIndexes");
        let completions = int(self.spec, "completions");
        let per_index = has(self.spec, "backoffLimitPerIndex");
        let parse = |text: &str| completions.map(|count| indexes::parse(text, count));
        if let (true, Some(Err(detail))) = (touches_done, parse(done)) {
            let detail = format!("error parsing completedIndexes: {detail}");
            errors.push(FieldError::invalid("status.completedIndexes", done, detail));
        }
        let has_failed = has(self.new, "failedIndexes");
        if let (true, Some(Err(detail))) = (touches_failed && per_index && has_failed, parse(failed)) {
            let detail = format!("error parsing failedIndexes: {detail}");
            errors.push(FieldError::invalid("status.failedIndexes", failed, detail));
        }
        if touches_done && !done.is_empty() && text(self.spec, "completionMode") != "Indexed" {
            let detail = "cannot set non-empty completedIndexes when non-indexed completion mode";
            errors.push(FieldError::invalid("status.completedIndexes", done, detail));
        }
        if touches_failed && has_failed && !per_index {
            let detail = "cannot set non-null failedIndexes when backoffLimitPerIndex is null";
            errors.push(FieldError::invalid("status.failedIndexes", failed, detail));
        }
        if (touches_done || touches_failed)
            && has_failed
            && let (Some(Ok(a)), Some(Ok(b))) = (parse(done), parse(failed))
            && let Some(index) = indexes::overlap(&a, &b)
        {
            let detail = format!("failedIndexes and completedIndexes overlap at index: {index}");
            errors.push(FieldError::invalid("status.failedIndexes", failed, detail));
        }
    }

    fn validate_pods(&self, errors: &mut FieldErrors) {
        let terminating = count(self.new, "terminating");
        if (self.finished_changed() || self.field_changed("terminating"))
            && terminating > 0
            && is_finished(self.new)
        {
            let detail = "terminating>0 is invalid for finished job";
            errors.push(FieldError::invalid("status.terminating", terminating, detail));
        }
        let ready = count(self.new, "ready");
        if (self.field_changed("ready") || self.field_changed("active")) && ready > count(self.new, "active")
        {
            let detail = "cannot set more ready pods than active";
            errors.push(FieldError::invalid("status.ready", ready, detail));
        }
    }

    fn validate_success_criteria(&self, errors: &mut FieldErrors) {
        if !is_condition_true(self.new, "SuccessCriteriaMet") {
            if has(self.spec, "successPolicy") && is_condition_true(self.new, "Complete") {
                let detail =
                    "cannot set Complete=True for Job with SuccessPolicy unless SuccessCriteriaMet=True";
                errors.push(FieldError::invalid_without_value(CONDITIONS, detail));
            }
            return;
        }
        for other in ["Failed", "FailureTarget"] {
            if is_condition_true(self.new, other) {
                let detail = format!("cannot set SuccessCriteriaMet=True and {other}=true conditions");
                errors.push(FieldError::invalid_without_value(CONDITIONS, detail));
            }
        }
    }

    /// Terminal conditions, counters and timestamps must not be reverted.
    fn validate_transition(&self, errors: &mut FieldErrors) {
        for condition in ["Failed", "Complete", "FailureTarget"] {
            if is_condition_true(self.old, condition) && !is_condition_true(self.new, condition) {
                let detail = format!("cannot disable the terminal {condition}=True condition");
                errors.push(FieldError::invalid_without_value(CONDITIONS, detail));
            }
        }
        let failed = count(self.new, "failed");
        if failed < count(self.old, "failed") {
            let detail = "cannot decrease the failed counter";
            errors.push(FieldError::invalid("status.failed", failed, detail));
        }
        let succeeded = count(self.new, "succeeded");
        let elastic = text(self.spec, "completionMode") == "Indexed"
            && int(self.spec, "completions") == int(self.spec, "parallelism");
        if !elastic && succeeded < count(self.old, "succeeded") {
            let detail = "cannot decrease the succeeded counter";
            errors.push(FieldError::invalid("status.succeeded", succeeded, detail));
        }
        let end = at(self.new, "completionTime");
        let start = at(self.new, "startTime");
        if !end.is_null() && has(self.old, "completionTime") && self.field_changed("completionTime") {
            let detail = "completionTime cannot be mutated";
            errors.push(FieldError::invalid("status.completionTime", end.clone(), detail));
        }
        let resumes = is_condition_true(self.old, "Suspended") && is_condition_false(self.new, "Suspended");
        let is_running = !flag(self.spec, "suspend") && !resumes;
        if has(self.old, "startTime") && self.field_changed("startTime") && is_running {
            let detail = "field is immutable for unsuspended job once set";
            errors.push(FieldError::invalid("status.startTime", start.clone(), detail));
        }
        let met = is_condition_true(self.new, "SuccessCriteriaMet");
        let was_met = is_condition_true(self.old, "SuccessCriteriaMet");
        if was_met && !met {
            let detail = "cannot disable the SuccessCriteriaMet=True condition";
            errors.push(FieldError::invalid_without_value(CONDITIONS, detail));
        }
        if met && !was_met && is_condition_true(self.old, "Complete") {
            let detail = "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions";
            errors.push(FieldError::invalid_without_value(CONDITIONS, detail));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn paths(new: Value, old: Value) -> Vec<String> {
        let job = |status: Value| json!({"spec": {"completions": 2, "parallelism": 2}, "status": status});
        let mut errors = FieldErrors::new();
        validate(&job(new), &job(old), &mut errors);
        errors.into_iter().map(|error| error.path).collect()
    }

    #[test]
    fn validates_status_and_transitions() {
        let running = json!({"startTime": "2031-01-02T03:04:05Z", "active": 1, "ready": 1});
        let condition = |kind: &str| json!({"type": kind, "status": "True"});
        let start = json!("2031-01-02T03:04:05Z");
        let end = json!("2031-01-02T03:05:05Z");
        let conditions = json!([condition("SuccessCriteriaMet"), condition("Complete")]);
        let done =
            json!({"startTime": start, "completionTime": end, "succeeded": 2, "conditions": conditions});
        let with = |status: &Value, name: &str, value: Value| {
            let mut status = status.clone();
            status[name] = value;
            status
        };
        let failed =
            json!({"startTime": start, "conditions": [condition("FailureTarget"), condition("Failed")]});
        let paused = with(&running, "conditions", json!([condition("Suspended")]));
        let resumed = json!({"startTime": "2032-01-02T03:04:05Z", "active": 1,
            "conditions": [{"type": "Suspended", "status": "False"}]});
        let uids = json!({"succeeded": ["a"], "failed": ["b", "a"]});
        let rows: [(Value, Value, &[&str]); 15] = [
            (running.clone(), json!({}), &[]),
            (done.clone(), running.clone(), &[]),
            (with(&running, "active", json!(-1)), running.clone(), &["status.active", "status.ready"]),
            (with(&running, "ready", json!(5)), running.clone(), &["status.ready"]),
            (with(&running, "completionTime", end), running.clone(), &["status.completionTime"]),
            (with(&running, "startTime", json!(null)), running.clone(), &["status.startTime"]),
            (
                with(&running, "conditions", json!([condition("Complete")])),
                running.clone(),
                &["status.completionTime", CONDITIONS, "status.active"],
            ),
            (
                with(&done, "conditions", json!([])),
                done.clone(),
                &["status.completionTime", CONDITIONS, CONDITIONS],
            ),
            (with(&done, "succeeded", json!(1)), done.clone(), &["status.succeeded"]),
            (with(&running, "completedIndexes", json!("0")), running.clone(), &["status.completedIndexes"]),
            (with(&done, "active", json!(1)), done.clone(), &["status.active"]),
            (with(&done, "startTime", json!(null)), done, &["status.startTime", "status.startTime"]),
            (
                with(
                    &failed,
                    "conditions",
                    json!([condition("FailureTarget"), condition("Failed"), condition("SuccessCriteriaMet")]),
                ),
                failed,
                &[CONDITIONS, CONDITIONS],
            ),
            (
                with(&running, "uncountedTerminatedPods", uids),
                running,
                &["status.uncountedTerminatedPods.failed[1]"],
            ),
            (resumed, paused, &[]),
        ];
        for (new, old, expected) in rows {
            assert_eq!(paths(new.clone(), old), expected, "{new}");
        }
    }
}
