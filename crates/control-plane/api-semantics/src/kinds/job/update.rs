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
    template(new, old, errors);
    for name in ["completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"] {
        check::immutable(new, old, &format!("spec.{name}"), errors);
    }
}

/// Kubernetes 1.36 allowed changes to the resources (KEP-5440), and changes after a job has run.
fn template(new: &Value, old: &Value, errors: &mut FieldErrors) {
    let template = at(new, "spec.template");
    if template == at(old, "spec.template") {
        return;
    }
    let error = FieldError::invalid("spec.template", template.clone(), check::IMMUTABLE);
    if !is_template_mutable(old) {
        errors.push(error);
        return;
    }

    let pod = without_scheduling(at(template, "spec"));
    let before = without_scheduling(at(old, "spec.template.spec"));
    if pod != before || has(old, "status.startTime") {
        errors.push(error.before(36));
    }
    if without_resources(pod) != without_resources(before) {
        let pod = at(template, "spec").clone();
        errors.push(FieldError::invalid("spec.template.spec", pod, check::IMMUTABLE).since(36));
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

fn without_resources(mut pod: Value) -> Value {
    for kind in ["containers", "initContainers"] {
        for container in list_mut(&mut pod, kind).iter_mut().filter_map(Value::as_object_mut) {
            container.remove("resources");
        }
    }
    pod
}

fn without_scheduling(pod: &Value) -> Value {
    let mut pod = pod.clone();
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
            errors.retain(|error| error.releases.contains(&coracle_api::Version::CURRENT));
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
