//! Tests of the failure classifier.

use serde_json::{Value, json};

use super::FailureReason::*;
use super::*;

fn waiting(reason: &str, message: &str) -> Value {
    json!({"state": {"waiting": {"reason": reason, "message": message}}})
}

fn exited(code: i32, reason: &str) -> Value {
    json!({"state": {"terminated": {"exitCode": code, "reason": reason}}})
}

/// Adds a previous exit to a container.
fn after(code: i32, reason: &str, mut container: Value) -> Value {
    container["lastState"] = exited(code, reason)["state"].take();
    container
}

fn classify(status: &Value) -> Option<Failure> {
    failure(&serde_json::from_value(json!({"status": status})).unwrap())
}

fn reason_of(status: &Value) -> Option<FailureReason> {
    classify(status).map(|failure| failure.reason)
}

#[test]
fn classifies_container_states() {
    let back_off = || waiting("CrashLoopBackOff", "back-off");
    for (container, expected) in [
        (waiting("ContainerCreating", ""), None),
        (after(1, "Error", waiting("Compiling", "compiling a")), None),
        (after(1, "Error", json!({"state": {"running": {}}})), None),
        (waiting("InvalidImageName", ""), Some(InvalidImage)),
        (waiting("ErrImageNeverPull", ""), Some(InvalidImage)),
        (waiting("CreateContainerConfigError", "no key RegistryUnavailable"), Some(InvalidConfiguration)),
        (waiting("CreateContainerError", ""), Some(StartFailed)),
        (waiting("RunContainerError", ""), Some(StartFailed)),
        (exited(1, "Error"), Some(Crashed)),
        (exited(137, "OOMKilled"), Some(Crashed)),
        (exited(0, "Completed"), Some(Completed)),
        (exited(143, "Error"), None),
        (exited(137, "RestartingAllContainers"), None),
        (exited(255, "Unknown"), Some(Interrupted)),
        (exited(137, "ContainerStatusUnknown"), Some(Interrupted)),
        (back_off(), Some(Crashed)),
        (after(143, "Error", back_off()), Some(Crashed)),
        (after(0, "Completed", back_off()), Some(Completed)),
        (after(255, "Unknown", back_off()), Some(Interrupted)),
    ] {
        assert_eq!(reason_of(&json!({"containerStatuses": [container]})), expected, "{container}");
    }
}

#[test]
fn messages_describe_the_current_cause() {
    let trap = json!({"state": {"terminated": {"exitCode": 139, "message": "unreachable\nbacktrace"}}});
    for (container, expected) in [
        (waiting("CreateContainerError", "no"), "CreateContainerError: no"),
        (after(137, "Error", waiting("VolumeMissing", "restore it")), "VolumeMissing: restore it"),
        (trap, "the container exited with exit code 139 (unreachable)"),
        (
            after(1, "Error", waiting("CrashLoopBackOff", "back-off")),
            "CrashLoopBackOff: the container exited with exit code 1 (Error)",
        ),
    ] {
        assert_eq!(classify(&json!({"containerStatuses": [container]})).unwrap().message, expected);
    }
}

#[test]
fn pull_errors_are_classified_by_the_condition_and_not_the_message() {
    for code in ["ErrImagePull", "ImagePullBackOff"] {
        for (reported, message, expected) in [
            (Some("InvalidImage"), "RegistryUnavailable", InvalidImage),
            (Some("RegistryUnavailable"), "not found", RegistryUnavailable),
            (None, "not found", RegistryUnavailable),
        ] {
            let condition = reported
                .map(|reason| json!({"type": IMAGE_PULL_FAILING, "status": "True", "reason": reason}));
            let status =
                json!({"containerStatuses": [waiting(code, message)], "conditions": condition.as_slice()});
            assert_eq!(reason_of(&status), Some(expected), "{status}");
        }
    }
}

#[test]
fn registry_outage_does_not_hide_a_crash() {
    let containers = [waiting("ImagePullBackOff", "broken pipe"), waiting("CrashLoopBackOff", "back-off")];
    assert_eq!(reason_of(&json!({"containerStatuses": containers})), Some(Crashed));
}

#[test]
fn classifies_whole_pods() {
    let killed = [exited(137, "Error")];
    let completed = [exited(0, "Completed")];
    let disrupted = json!([{"type": "DisruptionTarget", "status": "True"}]);
    let triggers = |reason| json!([{"type": TRIGGERS_WORKING, "status": "False", "reason": reason}]);
    for (status, expected) in [
        (json!({"phase": "Pending"}), None),
        (json!({"initContainerStatuses": completed}), None),
        (json!({"initContainerStatuses": killed}), Some(Crashed)),
        (
            json!({"phase": "Succeeded", "initContainerStatuses": killed, "containerStatuses": completed}),
            Some(Completed),
        ),
        (json!({"phase": "Failed", "containerStatuses": [exited(143, "Error")]}), Some(Crashed)),
        (json!({"phase": "Failed", "reason": "Evicted", "containerStatuses": killed}), Some(Interrupted)),
        (json!({"phase": "Failed", "reason": "OutOfmemory"}), Some(Interrupted)),
        (json!({"phase": "Failed", "reason": "DeadlineExceeded"}), Some(Crashed)),
        (json!({"phase": "Failed", "reason": "UpdateFailed"}), Some(UpdateFailed)),
        (json!({"phase": "Failed", "conditions": disrupted, "containerStatuses": killed}), Some(Interrupted)),
        (json!({"phase": "Running", "conditions": disrupted}), None),
        (json!({"conditions": triggers("Untested")}), None),
        (json!({"conditions": triggers("Failing")}), Some(TriggersFailing)),
    ] {
        assert_eq!(reason_of(&status), expected, "{status}");
    }
}

#[test]
fn deleted_pod_has_failed_only_if_it_was_disrupted() {
    for (disrupted, expected) in [("False", None), ("True", Some(Interrupted))] {
        let conditions = json!([{"type": "DisruptionTarget", "status": disrupted}]);
        let status = json!({"conditions": conditions, "containerStatuses": [exited(137, "Error")]});
        let failure = status_failure(&serde_json::from_value(status).unwrap(), true);
        assert_eq!(failure.map(|failure| failure.reason), expected);
    }
}
