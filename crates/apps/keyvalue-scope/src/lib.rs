//! Determines which key-value stores a pod uses. Pods of one application share their stores.

#![cfg_attr(test, allow(clippy::unwrap_used))]

use coracle_objects::object::controller_of;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// Pod annotation: where stores without a configured back end are, either `cluster` or `node`.
pub const STORE: &str = "keyvalue.coracle.dev/store";
/// Pod annotation that admission sets. It separates a namespace's stores from those of a deleted one with the same name.
pub const NAMESPACE_UID: &str = "keyvalue.coracle.dev/namespace-uid";
/// The labels that name an application, in order of precedence.
const NAME_LABELS: [&str; 4] = [OVERRIDE, "core.spinkube.dev/app-name", "app.kubernetes.io/name", "app"];
const OVERRIDE: &str = "keyvalue.coracle.dev/application";
/// Distinguishes installations of one application, such as Helm releases.
const INSTANCE: &str = "app.kubernetes.io/instance";

/// Whether a pod selects the node-local stores.
///
/// # Errors
/// A message, if [`STORE`] has an unknown value.
pub fn is_node_local(pod: &ObjectMeta) -> Result<bool, String> {
    match pod.annotations.as_ref().and_then(|all| all.get(STORE)).map(String::as_str) {
        None | Some("cluster" | "none") => Ok(false),
        Some("node") => Ok(true),
        Some(other) => Err(format!("invalid annotation {STORE}={other:.64}: expected cluster, node or none")),
    }
}

/// Returns the name of a pod's application, which has no slashes.
#[must_use]
pub fn application_name(pod: &ObjectMeta) -> String {
    let label =
        |key: &str| pod.labels.as_ref()?.get(key).map(String::as_str).filter(|value| !value.is_empty());
    if let Some(name) = NAME_LABELS.into_iter().find_map(label) {
        return match label(INSTANCE).filter(|instance| *instance != name && label(OVERRIDE).is_none()) {
            Some(instance) => format!("{name}:{instance}"),
            None => name.to_owned(),
        };
    }
    // Unlike labels and object names, the names in owner references are not validated.
    let controller = controller_of(pod)
        .map(|owner| owner.name.as_str())
        .filter(|name| name.len() <= 253 && !name.contains('/'));
    let Some(controller) = controller else { return pod.name.clone().unwrap_or_default() };
    // A Deployment names its ReplicaSets after itself and the hash.
    let deployment =
        label("pod-template-hash").and_then(|hash| controller.strip_suffix(hash)?.strip_suffix('-'));
    deployment.unwrap_or(controller).to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn prefers_labels_then_the_controller_then_the_pod() {
        for (labels, controller, expected) in [
            (json!({OVERRIDE: "shared", "app": "web", INSTANCE: "blue"}), Some("rs"), "shared"),
            (json!({"app.kubernetes.io/name": "shop", "app": "web"}), None, "shop"),
            (json!({"app.kubernetes.io/name": "shop", INSTANCE: "blue"}), None, "shop:blue"),
            (json!({"app.kubernetes.io/name": "shop", INSTANCE: "shop"}), None, "shop"),
            (json!({"app": "web"}), Some("rs"), "web"),
            (json!({"pod-template-hash": "5d4"}), Some("web-5d4"), "web"),
            (json!({"app": ""}), Some("db"), "db"),
            (json!({}), Some("other/default"), "pod"),
            (json!({}), None, "pod"),
        ] {
            let owner = |name| json!([{"apiVersion": "v1", "kind": "K", "uid": "u", "name": name, "controller": true}]);
            let pod = json!({"name": "pod", "labels": labels, "ownerReferences": controller.map(owner)});
            assert_eq!(application_name(&serde_json::from_value(pod).unwrap()), expected);
        }
    }
}
