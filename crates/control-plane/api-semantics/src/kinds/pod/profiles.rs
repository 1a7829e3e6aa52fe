//! AppArmor and seccomp profiles. The legacy annotations must agree with the fields that replaced them.

use std::cell::LazyCell;
use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, meta};
use serde_json::{Value, json};

use super::containers;
use crate::check;
use crate::view::{at, entries, has, list, list_mut, object_mut, text};

/// The prefix of per-container AppArmor annotations.
pub(super) const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
/// The prefix of per-container seccomp annotations.
const SECCOMP: &str = "container.seccomp.security.alpha.kubernetes.io/";
/// The annotation with the seccomp profile of a whole pod.
const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const NON_FUNCTIONAL: &str = "non-functional in v1.27+; use the \"seccompProfile\" field instead";

/// Whether a pod has any of these annotations, which is rare. Scans all annotations, so call it once per pod,
/// not per container.
pub(super) fn is_annotated(pod: &Value) -> bool {
    let is_ours = |key: &String| [APP_ARMOR, SECCOMP, SECCOMP_POD].iter().any(|ours| key.starts_with(*ours));
    meta::annotations(pod).is_some_and(|annotations| annotations.keys().any(is_ours))
}

/// Parses an annotation into the field's `type` (empty if invalid) and `localhostProfile`.
fn parse_annotation(annotation: &str) -> (&'static str, Option<&str>) {
    match annotation {
        "unconfined" => ("Unconfined", None),
        "runtime/default" | "docker/default" => ("RuntimeDefault", None),
        other => match other.strip_prefix("localhost/") {
            Some(file) => ("Localhost", Some(file)),
            None => ("", None),
        },
    }
}

/// Reports annotations with an invalid profile or an unknown container; `path` is that of the annotations.
pub(super) fn validate(metadata: &Value, spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for prefix in [SECCOMP_POD, SECCOMP] {
        for (key, value) in entries(metadata, "annotations").filter(|(key, _)| key.starts_with(prefix)) {
            let profile = value.as_str().unwrap_or_default();
            let at_field = path.child(key);
            match parse_annotation(profile) {
                ("", _) => {
                    errors.push(FieldError::invalid(at_field, profile, "must be a valid seccomp profile"));
                }
                (_, file) => check::descending_path(file.unwrap_or_default(), &at_field, errors),
            }
        }
    }
    let names = LazyCell::new(|| {
        let kinds = ["initContainers", "containers", "ephemeralContainers"];
        kinds.into_iter().flat_map(|kind| containers::names_of(spec, kind)).collect::<HashSet<_>>()
    });
    for (key, value) in entries(metadata, "annotations") {
        let Some(name) = key.strip_prefix(APP_ARMOR) else { continue };
        let profile = value.as_str().unwrap_or_default();
        let at_field = path.key(key);
        if !names.contains(name) {
            errors.push(FieldError::invalid(at_field, name, "container not found"));
        }
        if !profile.is_empty() && (parse_annotation(profile).0.is_empty() || profile == "docker/default") {
            let detail = format!("invalid AppArmor profile name: {profile:?}");
            errors.push(FieldError::invalid(at_field, profile, detail));
        }
    }
}

/// Reports profile fields that disagree with their annotations.
pub(super) fn validate_fields_match(pod: &Value, errors: &mut FieldErrors) {
    if !is_annotated(pod) {
        return;
    }
    let spec = at(pod, "spec");
    let path = FieldPath::new("spec");
    if let Some(annotation) = meta::annotation(pod, SECCOMP_POD) {
        let at_field = path.child("securityContext.seccompProfile");
        field_matches("seccomp", annotation, at(spec, "securityContext.seccompProfile"), &at_field, errors);
    }
    let is_windows = text(spec, "os.name") == "windows";
    for (noun, prefix, field) in [
        ("seccomp", SECCOMP, "securityContext.seccompProfile"),
        ("apparmor", APP_ARMOR, "securityContext.appArmorProfile"),
    ] {
        if noun == "apparmor" && is_windows {
            continue;
        }
        containers::for_each(spec, &path, &mut |container, path| {
            if let Some(annotation) = meta::annotation(pod, &format!("{prefix}{}", text(container, "name"))) {
                field_matches(noun, annotation, at(container, field), &path.child(field), errors);
            }
        });
    }
}

fn field_matches(
    noun: &str,
    annotation: &str,
    profile: &Value,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let (ty, file) = parse_annotation(annotation);
    let own = text(profile, "type");
    if !matches!(own, "Localhost" | "RuntimeDefault" | "Unconfined") {
        return;
    }
    if own != ty {
        let detail = format!("{noun} type in annotation and field must match");
        errors.push(FieldError::forbidden(path.child("type"), detail));
    } else if file.is_some_and(|file| file != text(profile, "localhostProfile")) {
        let detail = format!("{noun} profile in annotation and field must match");
        errors.push(FieldError::forbidden(path.child("localhostProfile"), detail));
    }
}

/// The AppArmor profile from a container's annotation, unless the container sets the field or the pod has the
/// same profile.
fn annotated_app_armor(pod: &Value, container: &Value) -> Option<Value> {
    if has(container, "securityContext.appArmorProfile") || text(pod, "spec.os.name") == "windows" {
        return None;
    }
    let annotation = meta::annotation(pod, &format!("{APP_ARMOR}{}", text(container, "name")))?;
    let profile = match parse_annotation(annotation) {
        ("", _) => return None,
        (_, Some(file)) if file.is_empty() || file.trim() != file => return None,
        (ty, Some(file)) => json!({"type": ty, "localhostProfile": file}),
        (ty, None) => json!({ "type": ty }),
    };
    (at(pod, "spec.securityContext.appArmorProfile") != &profile).then_some(profile)
}

/// Copies a new pod's AppArmor annotations into the fields.
pub(super) fn copy_annotations_to_fields(pod: &mut Value) {
    if !is_annotated(pod) {
        return;
    }
    for kind in ["spec.initContainers", "spec.containers"] {
        let found: Vec<Option<Value>> =
            list(pod, kind).iter().map(|container| annotated_app_armor(pod, container)).collect();
        for (container, profile) in list_mut(pod, kind).iter_mut().zip(found) {
            if let Some(profile) = profile
                && let Some(context) = object_mut(container, "securityContext")
            {
                context.insert("appArmorProfile".to_owned(), profile);
            }
        }
    }
}

/// Warns about the pod-level seccomp annotation; `path` is that of the annotations.
pub(super) fn pod_warnings(pod: &Value, path: &FieldPath<'_>, out: &mut Vec<String>) {
    if meta::annotation(pod, SECCOMP_POD).is_some() && !has(pod, "spec.securityContext.seccompProfile") {
        out.push(format!("{}: {NON_FUNCTIONAL}", path.key(SECCOMP_POD)));
    }
}

/// Warns of the annotations of one container.
pub(super) fn container_warnings(
    pod: &Value,
    container: &Value,
    path: &FieldPath<'_>,
    out: &mut Vec<String>,
) {
    let name = text(container, "name");
    let seccomp = format!("{SECCOMP}{name}");
    let app_armor = format!("{APP_ARMOR}{name}");
    if meta::annotation(pod, &seccomp).is_some() && !has(container, "securityContext.seccompProfile") {
        out.push(format!("{}: {NON_FUNCTIONAL}", path.key(&seccomp)));
    }
    if annotated_app_armor(pod, container).is_some() {
        let detail = "deprecated since v1.30; use the \"appArmorProfile\" field instead";
        out.push(format!("{}: {detail}", path.key(&app_armor)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(annotations: Value, context: Value) -> Value {
        let prefixed = annotations.as_object().unwrap().iter();
        let annotations: serde_json::Map<String, Value> =
            prefixed.map(|(key, value)| (key.replace('~', APP_ARMOR), value.clone())).collect();
        json!({"metadata": {"annotations": annotations},
            "spec": {"containers": [{"name": "c", "securityContext": context}]}})
    }

    #[test]
    fn annotations_become_fields() {
        let rows = [
            (json!({"~c": "runtime/default"}), json!({}), json!({"type": "RuntimeDefault"})),
            (json!({"~c": "localhost/x"}), json!({}), json!({"type": "Localhost", "localhostProfile": "x"})),
            (json!({"~d": "unconfined"}), json!({}), Value::Null),
            (
                json!({"~c": "unconfined"}),
                json!({"appArmorProfile": {"type": "Unconfined"}}),
                json!({"type": "Unconfined"}),
            ),
        ];
        for (annotations, context, expected) in rows {
            let mut pod = pod(annotations, context);
            copy_annotations_to_fields(&mut pod);
            assert_eq!(at(&pod["spec"]["containers"][0], "securityContext.appArmorProfile"), &expected);
        }
    }

    #[test]
    fn validates_profile_annotations_against_fields() {
        let reported = |annotations: Value, context: Value| {
            let pod = pod(annotations, context);
            let mut errors = FieldErrors::new();
            validate(&pod["metadata"], &pod["spec"], &FieldPath::new("annotations"), &mut errors);
            validate_fields_match(&pod, &mut errors);
            errors.into_iter().map(|error| error.path).collect::<Vec<_>>()
        };
        let key = format!("annotations[{APP_ARMOR}d]");
        assert_eq!(reported(json!({"~d": "x"}), json!({})), [key.as_str(), key.as_str()]);
        assert_eq!(
            reported(json!({"seccomp.security.alpha.kubernetes.io/pod": "x"}), json!({})),
            [format!("annotations.{SECCOMP_POD}")]
        );
        let at_field = "spec.containers[0].securityContext.appArmorProfile.type";
        let context = json!({"appArmorProfile": {"type": "RuntimeDefault"}});
        assert_eq!(reported(json!({"~c": "unconfined"}), context.clone()), [at_field]);
        assert!(reported(json!({"~c": "runtime/default"}), context).is_empty());
    }
}
