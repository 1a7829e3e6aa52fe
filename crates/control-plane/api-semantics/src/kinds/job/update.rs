//! Validation of job updates.

use coracle_api::{FieldError, FieldErrors};
use serde_json::Value;

use super::super::check;
use super::super::counts::{count, is_condition_true};
use crate::view::{at, flag, has, int, list_mut, text};

/// Rejects changes to immutable fields.
pub(super) fn validate(new: &Value, old: &Value, errors: &mut FieldErrors) {
    completions(new, old, errors);
    check::immutable(new, old, "spec.selector", errors);
    if is_template_mutable(old) {
        let pod = at(new, "spec.template.spec");
        let before = at(old, "spec.template.spec");
        if pod != before && immutable_part(pod) != immutable_part(before) {
            errors.push(FieldError::invalid("spec.template.spec", pod.clone(), check::IMMUTABLE));
        }
    } else {
        check::immutable(new, old, "spec.template", errors);
    }
    for name in ["completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"] {
        check::immutable(new, old, &format!("spec.{name}"), errors);
    }
}

/// Whether the template's resources and scheduling directives may change: while the job is suspended and has
/// no active pods.
fn is_template_mutable(job: &Value) -> bool {
    let status = at(job, "status");
    flag(job, "spec.suspend")
        && (!has(status, "startTime") || is_condition_true(status, "Suspended"))
        && count(status, "active") == 0
}

/// Returns the pod spec without the fields that a suspended job may change.
fn immutable_part(pod: &Value) -> Value {
    let mut pod = pod.clone();
    for kind in ["containers", "initContainers"] {
        for container in list_mut(&mut pod, kind).iter_mut().filter_map(Value::as_object_mut) {
            container.remove("resources");
        }
    }
    let Some(spec) = pod.as_object_mut() else { return pod };
    for name in ["nodeSelector", "tolerations", "schedulingGates"] {
        spec.remove(name);
    }
    if let Some(affinity) = spec.get_mut("affinity").and_then(Value::as_object_mut) {
        affinity.remove("nodeAffinity");
        if affinity.is_empty() {
            spec.remove("affinity");
        }
    }
    pod
}

/// An indexed job's `completions` may change if it then equals `parallelism` (elastic indexed jobs).
fn completions(new: &Value, old: &Value, errors: &mut FieldErrors) {
    if text(new, "spec.completionMode") != "Indexed" {
        check::immutable(new, old, "spec.completions", errors);
        return;
    }
    let now = int(new, "spec.completions");
    let before = int(old, "spec.completions");
    let (Some(count), Some(before)) = (now, before) else { return };
    if count != before && now != int(new, "spec.parallelism") {
        let detail = "can only be modified in tandem with spec.parallelism";
        errors.push(FieldError::invalid("spec.completions", count, detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn job_without_pods_allows_template_updates() {
        let job = |suspend: bool, status: Value, pod: Value| {
            let mut spec = json!({"suspend": suspend, "template": {"spec": {"containers": [{"name": "c"}]}}});
            for (name, value) in pod.as_object().unwrap() {
                spec["template"]["spec"][name] = value.clone();
            }
            json!({"spec": spec, "status": status})
        };
        let paths = |suspend: bool, status: &Value, change: &Value| {
            let old = job(suspend, status.clone(), json!({}));
            let mut errors = FieldErrors::new();
            validate(&job(suspend, status.clone(), change.clone()), &old, &mut errors);
            errors.into_iter().map(|error| error.path).collect::<Vec<_>>()
        };
        let started = json!({"startTime": "2031-01-02T03:04:05Z"});
        let mut again = started.clone();
        again["conditions"] = json!([{"type": "Suspended", "status": "True"}]);
        let mut ending = again.clone();
        ending["active"] = json!(1);
        let at_field = json!({"nodeSelector": {"a": "b"}, "affinity": {"nodeAffinity": {}}});
        let resources = json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]});
        for change in [at_field, resources] {
            for (suspend, status, expected) in [
                (true, &json!({}), &[][..]),
                (true, &again, &[]),
                (true, &started, &["spec.template"]),
                (true, &ending, &["spec.template"]),
                (false, &json!({}), &["spec.template"]),
            ] {
                assert_eq!(paths(suspend, status, &change), expected, "{change} {status}");
            }
        }
        let image = json!({"containers": [{"name": "c", "image": "other"}]});
        assert_eq!(paths(true, &json!({}), &image), ["spec.template.spec"]);
    }
}
