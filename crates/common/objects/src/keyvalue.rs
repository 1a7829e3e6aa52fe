//! Determines which key-value stores a pod uses. Pods of one application share their stores.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::object::controller_of;

/// Pod annotation: where stores without a configured back end are, either `cluster` or `node`.
pub const STORE: &str = "keyvalue.coracle.dev/store";
/// Pod annotation that admission sets. It separates a namespace's stores from those of a deleted one with the same name.
/// If the application has a [generation](crate::data_generation), a dot and its number follow the UID.
pub const NAMESPACE_UID: &str = "keyvalue.coracle.dev/namespace-uid";
/// The labels that name an application, in order of precedence.
const NAME_LABELS: [&str; 4] = [OVERRIDE, "core.spinkube.dev/app-name", "app.kubernetes.io/name", "app"];
const OVERRIDE: &str = "keyvalue.coracle.dev/application";
/// Distinguishes installations of one application, such as Helm releases.
const INSTANCE: &str = "app.kubernetes.io/instance";
/// How far the creation of a CronJob's pod can be from its scheduled time, in minutes. A Job with a number beyond that
/// in its name, such as a date, is its own application.
const SCHEDULE_DISTANCE_MINUTES_MAX: u64 = 31 * 24 * 60;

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
    let owner = controller_of(pod).filter(|owner| owner.name.len() <= 253 && !owner.name.contains('/'));
    let Some(owner) = owner else { return pod.name.clone().unwrap_or_default() };
    let controller = owner.name.as_str();
    if owner.kind == "Job" {
        return cron_job_name(controller, pod).unwrap_or(controller).to_owned();
    }
    // A Deployment names its ReplicaSets after itself and the hash.
    let deployment =
        label("pod-template-hash").and_then(|hash| controller.strip_suffix(hash)?.strip_suffix('-'));
    deployment.unwrap_or(controller).to_owned()
}

/// A CronJob names its Jobs after itself and their scheduled time, in minutes since the Unix epoch. Only the name can
/// tell, because a node cannot read Jobs, and a pod can outlive its Job.
fn cron_job_name<'a>(job: &'a str, pod: &ObjectMeta) -> Option<&'a str> {
    let (name, suffix) = job.rsplit_once('-')?;
    let scheduled: i64 = suffix.parse().ok()?;
    let created = pod.creation_timestamp.as_ref()?.0.as_second() / 60;
    (created.abs_diff(scheduled) <= SCHEDULE_DISTANCE_MINUTES_MAX).then_some(name)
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

    #[test]
    fn runs_of_a_cron_job_share_their_stores() {
        // The pod is created in minute 31,557,600.
        for (kind, controller, expected) in [
            ("Job", "daily-report-31557600", "daily-report"),
            ("Job", "daily-report-31556160", "daily-report"),
            ("Job", "import-20300101", "import-20300101"),
            ("Job", "import-2", "import-2"),
            ("Job", "import", "import"),
            ("StatefulSet", "db-31557600", "db-31557600"),
        ] {
            let owner =
                json!({"apiVersion": "v1", "kind": kind, "uid": "u", "name": controller, "controller": true});
            let pod = json!({"creationTimestamp": "2030-01-01T00:00:05Z", "ownerReferences": [owner]});
            assert_eq!(application_name(&serde_json::from_value(pod).unwrap()), expected);
        }
    }
}
