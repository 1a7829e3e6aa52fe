//! Builds the temporary pod of `coracle app exec`. This module does no I/O.

use coracle_apps_types::{App, names};
use coracle_objects::object;
use coracle_objects::well_known::REPORT_TRIGGERS;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};

/// When the pod is stopped, in case its client was killed before it could delete the pod.
const DEADLINE_S: i64 = 6 * 3600;

/// A pod like the application's, which receives no requests or events. `command` replaces that of its container.
pub(super) fn build(app: &App, template: PodTemplateSpec, command: Option<&[String]>) -> Pod {
    let template_metadata = template.metadata.unwrap_or_default();
    let mut labels = template_metadata.labels.unwrap_or_default();
    // The Service and the workload select pods by this label.
    labels.remove(names::REPLICA_LABEL);
    let mut annotations = template_metadata.annotations.unwrap_or_default();
    annotations.remove(REPORT_TRIGGERS);
    annotations.insert(names::TRIGGERS.to_owned(), "disabled".to_owned());

    let mut metadata = names::owned_metadata(app, String::new());
    metadata.name = None;
    metadata.generate_name = Some(format!("{}-exec-", object::name(&app.metadata)));
    metadata.labels = Some(labels);
    metadata.annotations = Some(annotations);

    let mut spec = template.spec.unwrap_or_default();
    spec.restart_policy = Some("Never".to_owned());
    spec.active_deadline_seconds = Some(DEADLINE_S);
    for container in &mut spec.containers {
        container.startup_probe = None;
        container.readiness_probe = None;
        container.liveness_probe = None;
        if let Some(command) = command {
            // The kubelet would expand `$(NAME)` and `$$`.
            container.command = Some(command.iter().map(|word| word.replace('$', "$$")).collect());
            container.args = None;
        }
    }
    Pod { metadata, spec: Some(spec), status: None }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn is_not_a_replica_and_runs_only_the_command() {
        let template = json!({
            "metadata": {"labels": {names::REPLICA_LABEL: "a", names::NAME_LABEL: "a"}},
            "spec": {"containers": [{"name": "a", "args": ["work"], "livenessProbe": {}}]},
        });
        let command = ["a".to_owned(), "$(B)".to_owned()];
        let pod = json!(build(&App::default(), serde_json::from_value(template).unwrap(), Some(&command)));
        assert_eq!(pod["metadata"]["labels"], json!({names::NAME_LABEL: "a"}));
        assert_eq!(pod["spec"]["containers"], json!([{"name": "a", "command": ["a", "$$(B)"]}]));
    }
}
