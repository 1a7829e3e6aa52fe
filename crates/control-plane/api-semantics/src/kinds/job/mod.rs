//! `batch/v1 Job`. Its selector and pod labels are generated from its UID, unless `manualSelector` is set.

use coracle_api::selector::LabelSelector;
use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::{Map, Value};

use super::{Kind, ValidationStep, selector, template};
use crate::view::{at, flag, has, int, map, object_mut, set_default, text};

mod failure_policy;
mod indexes;
mod spec;
mod status;
mod success_policy;
mod update;

pub(super) use spec::validate as validate_spec;
use spec::{COMPLETIONS_SOFT_MAX, LARGE_JOB_MAX};

const UID_LABELS: [&str; 2] = ["batch.kubernetes.io/controller-uid", "controller-uid"];
const NAME_LABELS: [&str; 2] = ["batch.kubernetes.io/job-name", "job-name"];

/// `batch/v1 Job`.
pub(super) struct Job;

impl Kind for Job {
    fn default(&self, object: &mut Value) {
        inherit_template_labels(object);
        let Some(spec) = object.get_mut("spec") else { return };
        if let Some(template) = spec.get_mut("template") {
            template::set_defaults(template);
        }
        let failure_policy = has(spec, "podFailurePolicy");
        let Some(spec) = spec.as_object_mut() else { return };
        let absent = |spec: &Map<String, Value>, name: &str| spec.get(name).is_none_or(Value::is_null);
        if absent(spec, "completions") && absent(spec, "parallelism") {
            spec.insert("completions".to_owned(), 1.into());
        }
        set_default(spec, "parallelism", || 1.into());
        let per_index = !absent(spec, "backoffLimitPerIndex");
        set_default(spec, "backoffLimit", || if per_index { i64::from(i32::MAX).into() } else { 6.into() });
        set_default(spec, "completionMode", || "NonIndexed".into());
        set_default(spec, "suspend", || false.into());
        set_default(spec, "manualSelector", || false.into());
        let replacement = if failure_policy { "Failed" } else { "TerminatingOrFailed" };
        set_default(spec, "podReplacementPolicy", || replacement.into());
    }

    fn derive_from_identity(&self, object: &mut Value) {
        if flag(object, "spec.manualSelector") {
            return;
        }
        let name = meta::name(object).to_owned();
        let uid = meta::uid(object).to_owned();
        let given = map(object, "spec.template.metadata.labels").cloned().unwrap_or_default();
        if let Some(labels) = object_mut(object, "spec.template.metadata.labels") {
            // Labels that are there already are checked, not changed.
            for label in NAME_LABELS {
                set_default(labels, label, || name.as_str().into());
            }
            for label in UID_LABELS {
                set_default(labels, label, || uid.as_str().into());
            }
        }
        // A job that took its labels from its template takes these too.
        let whole = map(object, "spec.template.metadata.labels").cloned().unwrap_or_default();
        if !given.is_empty()
            && let Some(own) = object_mut(object, "metadata.labels").filter(|own| **own == given)
        {
            own.extend(whole);
        }
        if let Some(labels) = object_mut(object, "spec.selector.matchLabels") {
            set_default(labels, UID_LABELS[0], || uid.as_str().into());
        }
    }

    fn finish_create(&self, object: &mut Value) {
        inherit_template_labels(object);
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        generated_selector(object, errors);
        spec_with_selector(at(object, "spec"), errors);
        let completions = int(object, "spec.completions").filter(|count| *count > 0);
        if let ("Indexed", Some(count)) = (text(object, "spec.completionMode"), completions) {
            let name = meta::name(object);
            let last = format!("{}-{}", meta::name(object), count - 1);
            if !names::dns1123_label(&last).is_empty() {
                let detail = format!("will not able to create pod with invalid DNS label: {last}");
                errors.push(FieldError::invalid("metadata.name", name, detail));
            }
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        // Validated a second time, as in kube-apiserver.
        spec_with_selector(at(new, "spec"), errors);
        update::validate(new, old, errors);
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        status::validate(new, old, errors);
    }

    fn has_status(&self) -> bool {
        true
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn field_names(&self) -> &'static [&'static str] {
        &["status.successful"]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(&'static str, String)> {
        vec![("status.successful", int(object, "status.succeeded").unwrap_or_default().to_string())]
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut out = template::warnings(object, "spec.template");
        out.extend(size_warning(at(object, "spec"), "spec"));
        out
    }

    fn warnings_on_update(&self, new: &Value, old: &Value) -> Vec<String> {
        let mut out = template::warnings_on_update(new, old, "spec.template");
        if meta::generation(new) != meta::generation(old) {
            out.extend(size_warning(at(new, "spec"), "spec"));
        }
        out
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_THEN_CHANGES
    }
}

/// Validates a job's spec, including its selector.
fn spec_with_selector(spec: &Value, errors: &mut FieldErrors) {
    let path = FieldPath::new("spec");
    spec::validate(spec, &path, errors);
    let at_selector = path.child("selector");
    if has(spec, "selector") {
        selector::validate(at(spec, "selector"), &at_selector, errors);
    } else {
        errors.push(FieldError::required(at_selector, ""));
    }
    selector::validate_matches_template(spec, &path, errors);
}

/// Returns a warning for a very large indexed job whose spec is at `path`.
pub(super) fn size_warning(spec: &Value, path: &str) -> Option<String> {
    let above = |name: &str, limit: i64| int(spec, name).is_some_and(|count| count > limit);
    let is_huge = text(spec, "completionMode") == "Indexed"
        && above("completions", COMPLETIONS_SOFT_MAX)
        && above("parallelism", LARGE_JOB_MAX);
    is_huge.then(|| {
        format!(
            "{path}: In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, Kubernetes might not be able to track completedIndexes when a big number of indexes fail"
        )
    })
}

/// A job without labels has those of its template.
fn inherit_template_labels(object: &mut Value) {
    if map(object, "metadata.labels").is_some_and(|own| !own.is_empty()) {
        return;
    }
    let labels = map(object, "spec.template.metadata.labels").cloned().unwrap_or_default();
    if !labels.is_empty()
        && let Some(own) = object_mut(object, "metadata.labels")
    {
        own.extend(labels);
    }
}

/// Without `manualSelector`, the selector and the template's labels must match the generated ones.
fn generated_selector(object: &Value, errors: &mut FieldErrors) {
    let selector = at(object, "spec.selector");
    if flag(object, "spec.manualSelector") || selector.is_null() {
        return;
    }
    let uid = meta::uid(object);
    if uid.is_empty() {
        errors.push(FieldError::required("metadata.uid", ""));
    }
    let name = meta::name(object);
    let [(uid_label, old_uid_label), (name_label, old_name_label)] =
        [UID_LABELS, NAME_LABELS].map(|[new, old]| (new, old));
    let expected = [(old_uid_label, uid), (old_name_label, name), (uid_label, uid), (name_label, name)];
    let labels = at(object, "spec.template.metadata.labels");
    for (label, value) in expected {
        let path = format!("spec.template.metadata.labels[{label}]");
        let detail = format!("must be '{value}'");
        match labels.get(label).and_then(Value::as_str) {
            Some(found) if found == value => {}
            None => errors.push(FieldError::required(path, detail)),
            Some(_) => errors.push(FieldError::invalid(path, labels.clone(), detail)),
        }
    }
    let parsed = LabelSelector::from_json(selector);
    let found = |key: &str| expected.iter().find(|(label, _)| *label == key).map(|(_, value)| *value);
    if parsed.is_ok_and(|parsed| !parsed.matches_with(found)) {
        let detail = "`selector` not auto-generated";
        errors.push(FieldError::invalid("spec.selector", selector.clone(), detail));
    }
}
