//! Settings and validation specific to custom resources.

use std::collections::BTreeSet;

use coracle_api::field::{FieldError, FieldErrors};
use coracle_api::{meta, names};
use serde_json::Value;

use crate::resources::SelectableFields;

/// The JSON paths of a custom resource's scale subresource, split into field names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ScalePaths {
    /// `specReplicasPath`.
    pub(crate) spec_replicas: Vec<String>,
    /// `statusReplicasPath`.
    pub(crate) status_replicas: Vec<String>,
    /// `labelSelectorPath`; empty if unset.
    pub(crate) label_selector: Vec<String>,
}

/// The CRD-specific settings of a served version.
#[derive(Debug, Clone, Default)]
pub(crate) struct CrdInfo {
    /// The CRD's name.
    pub(crate) definition: String,
    /// The paths of its scale subresource, if enabled.
    pub(crate) scale: Option<ScalePaths>,
    /// This version's selectable fields.
    pub(crate) fields: SelectableFields,
    /// Whether the CRD is being deleted, in which case creates are rejected.
    pub(crate) terminating: bool,
}

impl ScalePaths {
    /// Validates the fields exposed through the Scale, skipping unchanged ones.
    pub(crate) fn validate(&self, object: &Value, old: Option<&Value>) -> FieldErrors {
        let changed = |path: &[String]| {
            value_at(object, path)
                .filter(|value| old.and_then(|old| value_at(old, path)).is_none_or(|old| old != *value))
        };
        let mut errors = FieldErrors::new();
        for path in [&self.spec_replicas, &self.status_replicas] {
            let Some(value) = changed(path) else { continue };
            let detail = match value.as_i64() {
                None => type_mismatch(path, value, "int64"),
                Some(..0) => "should be a non-negative integer".to_owned(),
                Some(count) if count > i64::from(i32::MAX) => {
                    format!("should be less than or equal to {}", i32::MAX)
                }
                Some(_) => continue,
            };
            errors.push(FieldError::invalid(json_path(path), value.as_i64().unwrap_or_default(), detail));
        }
        if let Some(value) = changed(&self.label_selector).filter(|value| !value.is_string()) {
            let detail = type_mismatch(&self.label_selector, value, "string");
            errors.push(FieldError::invalid(json_path(&self.label_selector), "", detail));
        }
        errors
    }
}

/// The value at a path of field names; `None` for the empty path.
pub(crate) fn value_at<'a>(object: &'a Value, path: &[String]) -> Option<&'a Value> {
    if path.is_empty() {
        return None;
    }
    path.iter().try_fold(object, |at, step| at.get(step))
}

/// Formats a path as in a CRD, such as `.spec.replicas`.
pub(crate) fn json_path(path: &[String]) -> String {
    format!(".{}", path.join("."))
}

fn type_mismatch(path: &[String], value: &Value, requested: &str) -> String {
    let actual = coracle_api_semantics::go_type(value);
    format!("{} accessor error: {value} is of the type {actual}, expected {requested}", json_path(path))
}

/// Warns about new finalizers whose names are invalid or not domain-qualified.
pub(crate) fn finalizer_warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let stored: BTreeSet<&str> = old.map(meta::finalizers).unwrap_or_default().into_iter().collect();
    let requested: BTreeSet<&str> = meta::finalizers(new).into_iter().collect();
    let mut warnings = Vec::new();
    for &finalizer in requested.difference(&stored) {
        let mut problems = names::qualified_name(finalizer);
        if !finalizer.contains('/') && !matches!(finalizer, "foregroundDeletion" | "kubernetes" | "orphan") {
            let detail = "prefer a domain-qualified finalizer name including a path (/) to avoid accidental conflicts with \
                       other finalizer writers";
            problems.push(detail.to_owned());
        }
        warnings.extend(
            problems.into_iter().map(|detail| format!("metadata.finalizers: {finalizer:?}: {detail}")),
        );
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn warns_about_new_unqualified_finalizers() {
        let with = |finalizers: &[&str]| json!({"metadata": {"finalizers": finalizers}});
        let rows = [(&["foo"][..], 1), (&["orphan", "a.example/b"][..], 0), (&["a b"][..], 2)];
        for (finalizers, count) in rows {
            assert_eq!(finalizer_warnings(&with(finalizers), None).len(), count, "{finalizers:?}");
            assert!(finalizer_warnings(&with(finalizers), Some(&with(finalizers))).is_empty());
        }
    }

    #[test]
    fn validates_scale_replicas_and_selector() {
        let path = |text: &str| text.split('.').map(str::to_owned).collect();
        let paths = ScalePaths {
            spec_replicas: path("spec.n"),
            status_replicas: path("status.n"),
            label_selector: path("status.s"),
        };
        let rows = [
            (json!({"spec": {"n": 3}, "status": {"n": 0, "s": "a=b"}}), vec![]),
            (json!({}), vec![]),
            (json!({"spec": {"n": -1}}), vec![".spec.n"]),
            (
                json!({"spec": {"n": 3_000_000_000_i64}, "status": {"n": "a", "s": 5}}),
                vec![".spec.n", ".status.n", ".status.s"],
            ),
        ];
        for (object, want) in rows {
            let reported = paths.validate(&object, None);
            assert_eq!(
                reported.iter().map(|error| error.path.as_str()).collect::<Vec<_>>(),
                want,
                "{object}"
            );
            assert!(paths.validate(&object, Some(&object)).is_empty());
        }
    }
}
