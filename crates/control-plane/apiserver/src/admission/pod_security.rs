//! PodSecurity: namespace labels select the Pod Security Standards to enforce, audit and warn about
//! (KEP-2579).

use std::collections::BTreeMap;

use coracle_api::field::FieldErrors;
use coracle_api::meta;
use coracle_api::status::Status;
use futures::future::BoxFuture;
use serde_json::Value;

use crate::admission::plan::pod_security::{Level, LevelVersion, from_namespace_labels, violations};
use crate::admission::{Attributes, Handles, Operation, Plugin, items};
use crate::audit;

/// Resources with a pod template: group, plural, and the template's JSON pointer.
const WORKLOADS: [(&str, &str, &str); 8] = [
    ("", "podtemplates", "/template"),
    ("", "replicationcontrollers", "/spec/template"),
    ("apps", "daemonsets", "/spec/template"),
    ("apps", "deployments", "/spec/template"),
    ("apps", "replicasets", "/spec/template"),
    ("apps", "statefulsets", "/spec/template"),
    ("batch", "cronjobs", "/spec/jobTemplate/spec/template"),
    ("batch", "jobs", "/spec/template"),
];
/// The namespace labels of the non-enforcing modes.
const AUDIT_AND_WARN_LABELS: [&str; 2] =
    ["pod-security.kubernetes.io/audit", "pod-security.kubernetes.io/warn"];
/// Maximum number of pods checked when a namespace becomes stricter, as in kube-apiserver.
const PODS_MAX: usize = 3000;

/// The plugin.
pub(super) struct PodSecurity;

impl Plugin for PodSecurity {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        let row = attributes.row;
        match (attributes.operation, attributes.subresource) {
            (Operation::Delete, _) => false,
            (_, "") => {
                row.is("", "pods") || row.is("", "namespaces") || template_pointer(attributes).is_some()
            }
            (_, subresource) => subresource == "ephemeralcontainers" && row.is("", "pods"),
        }
    }

    fn validate<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            if attributes.row.is("", "namespaces") {
                // Boxed to keep the future small for pods, which are far more common.
                return Box::pin(validate_namespace(attributes, object, handles)).await;
            }
            let Some(namespace) =
                handles.lister.get_cached_or_latest("", "namespaces", "", attributes.namespace).await?
            else {
                return Ok(());
            };
            let label = |name: &str| namespace.attributes.label(name);
            let standard =
                |mode: &str| from_namespace_labels(label, mode).unwrap_or_else(|(standard, _)| standard);
            let template = template_pointer(attributes);
            let Some(pod) = object.pointer(template.unwrap_or_default()) else { return Ok(()) };
            if attributes.old.is_some_and(|old| template.is_none() && has_same_containers(old, object)) {
                return Ok(());
            }
            let enforced = standard("enforce");
            let failures = if template.is_none() { violations(enforced, pod) } else { Vec::new() };
            if !failures.is_empty() {
                let message =
                    format!("violates PodSecurity {:?}: {}", enforced.to_string(), failures.join(", "));
                return Err(attributes.forbidden(message));
            }
            if template.is_none() {
                audit::annotate("pod-security.kubernetes.io/enforce-policy", || enforced.to_string());
            }
            // Fast path: most namespaces set no restrictions.
            if enforced.level == Level::Privileged
                && AUDIT_AND_WARN_LABELS.into_iter().all(|name| label(name).is_none())
            {
                return Ok(());
            }
            let audited = standard("audit");
            let failures = violations(audited, pod);
            if !failures.is_empty() {
                let annotation = || {
                    format!("would violate PodSecurity {:?}: {}", audited.to_string(), failures.join(", "))
                };
                audit::annotate("pod-security.kubernetes.io/audit-violations", annotation);
            }
            let warned = standard("warn");
            let failures = violations(warned, pod);
            if !failures.is_empty() {
                let warning =
                    format!("would violate PodSecurity {:?}: {}", warned.to_string(), failures.join(", "));
                attributes.output.warn(warning);
            }
            Ok(())
        })
    }
}

/// The JSON pointer to a workload's pod template; `None` for other kinds.
fn template_pointer(attributes: &Attributes<'_>) -> Option<&'static str> {
    let mut workloads = WORKLOADS.iter();
    workloads.find(|(group, plural, _)| attributes.row.is(group, plural)).map(|(.., pointer)| *pointer)
}

/// Whether a pod update leaves all containers unchanged. Of what the standards check, an update can only
/// change images and add ephemeral containers.
fn has_same_containers(old: &Value, new: &Value) -> bool {
    ["containers", "initContainers", "ephemeralContainers"].iter().all(|key| {
        let of = |pod: &Value| pod.get("spec").map(|spec| items(spec, key).to_vec()).unwrap_or_default();
        of(old) == of(new)
    })
}

/// Validates a namespace's labels, and warns about existing pods that violate a new enforce level.
async fn validate_namespace(
    attributes: &Attributes<'_>,
    new: &Value,
    handles: &Handles,
) -> Result<(), Status> {
    let of = |object: Option<&Value>, mode: &str| {
        let labels = object.and_then(meta::labels);
        from_namespace_labels(|name: &str| labels?.get(name)?.as_str(), mode)
    };
    let errors = |object: &Value| -> FieldErrors {
        let modes = ["enforce", "audit", "warn"].into_iter();
        modes.filter_map(|mode| of(Some(object), mode).err()).flat_map(|(_, errors)| errors).collect()
    };
    let failures = errors(new);
    // Tolerate errors that the old object already had.
    if !failures.is_empty() && attributes.old.is_none_or(|old| errors(old) != failures) {
        return Err(Status::invalid("", "Namespace", attributes.name, failures));
    }
    let Some(old) = attributes.old else { return Ok(()) };
    let standard = |object: &Value| of(Some(object), "enforce").unwrap_or_else(|(standard, _)| standard);
    let before = standard(old);
    let now = standard(new);
    if now == before
        || now.level == Level::Privileged
        || (now.minor == before.minor && now.level < before.level)
    {
        return Ok(());
    }
    for warning in existing_pod_warnings(attributes.name, now, handles).await? {
        attributes.output.warn(warning);
    }
    Ok(())
}

/// Returns warnings about existing pods that violate `standard`.
async fn existing_pod_warnings(
    namespace: &str,
    standard: LevelVersion,
    handles: &Handles,
) -> Result<Vec<String>, Status> {
    let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for pod in handles.lister.list_latest_in("", "pods", namespace).await?.iter().take(PODS_MAX) {
        let failures = pod.value().map(|pod| violations(standard, &pod));
        // Keep the reason and drop the per-container detail.
        let failures = failures.unwrap_or_default();
        let failures: Vec<&str> = failures.iter().filter_map(|one| one.split(" (").next()).collect();
        if !failures.is_empty() {
            found.entry(failures.join(", ")).or_default().push(pod.name().to_owned());
        }
    }
    if found.is_empty() {
        return Ok(Vec::new());
    }
    let first = format!(
        "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level {:?}",
        standard.to_string()
    );
    let each = found.into_iter().map(|(failures, pods)| match pods.len() {
        1 => format!("{}: {failures}", pods[0]),
        2 => format!("{} (and 1 other pod): {failures}", pods[0]),
        n => format!("{} (and {} other pods): {failures}", pods[0], n - 1),
    });
    Ok(std::iter::once(first).chain(each).collect())
}
