//! What has to wait until no earlier server is left. Such a server drops the settings that it lacks when it changes the App, which would make a
//! protected application public, or lift the limits of a sandbox.

use serde_json::Value;

/// Returns the name of a setting that format 2 lacks, if the App uses one.
pub(crate) fn new_field(app: &Value) -> Option<&'static str> {
    let spec = &app["spec"];
    let items = |field: &str| spec[field].as_array().map(Vec::as_slice).unwrap_or_default();
    let uses = [
        ("a password", !spec["passwordSecret"].is_null()),
        ("an address allowlist", !items("allowedAddresses").is_empty()),
        ("a public schedule", items("schedules").iter().any(|schedule| schedule["public"] == true)),
        ("the sandbox setting", spec["sandbox"] == true),
        ("a network restriction", spec["noNetwork"] == true || !items("allowedHosts").is_empty()),
        ("a time limit", !spec["timeLimit"].is_null()),
    ];
    uses.into_iter().find_map(|(name, is_used)| is_used.then_some(name))
}

/// Describes a new Run that an earlier server could execute again as a Job, because it does not see Runs.
pub(crate) fn repeatable_run(run: &Value) -> Option<&'static str> {
    let spec = &run["spec"];
    if spec["task"].is_null() {
        return None;
    }
    if spec["kind"] == "ReleaseCommand" {
        return Some("a release command");
    }
    spec["requestDigest"].is_string().then_some("a run with an idempotency key")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_runs_that_an_earlier_server_could_repeat() {
        for (spec, expected) in [
            (json!({"task": {}, "kind": "Job"}), false),
            (json!({"task": {}, "kind": "ReleaseCommand"}), true),
            (json!({"task": {}, "requestDigest": "a"}), true),
            (json!({"kind": "ReleaseCommand", "requestDigest": "a"}), false),
        ] {
            assert_eq!(repeatable_run(&json!({"spec": spec})).is_some(), expected, "{spec}");
        }
    }

    #[test]
    fn finds_settings_that_an_earlier_server_drops() {
        for (spec, expected) in [
            (json!({"allowedAddresses": [], "schedules": [{"public": false}], "hosts": ["a.test"]}), None),
            (json!({"passwordSecret": "web.password"}), Some("a password")),
            (json!({"allowedAddresses": ["192.0.2.0/24"]}), Some("an address allowlist")),
            (json!({"schedules": [{}, {"public": true}]}), Some("a public schedule")),
            (json!({"sandbox": true}), Some("the sandbox setting")),
            (json!({"noNetwork": true}), Some("a network restriction")),
            (json!({"allowedHosts": ["a.test"]}), Some("a network restriction")),
            (json!({"timeLimit": "20s"}), Some("a time limit")),
        ] {
            assert_eq!(new_field(&json!({"spec": spec})), expected);
        }
    }
}
