//! Who may write Runs, and what is stored of them.

use super::*;
use crate::admission::RUN_CONTROLLER;

const RUNS: &str = "/apis/apps.coracle.dev/v1alpha1/namespaces/ns/runs";
const RUN: &str = "/apis/apps.coracle.dev/v1alpha1/namespaces/ns/runs/r";

async fn registry_with_apps() -> (Registry, CancellationToken) {
    let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let registry = Registry::new(kv, Config { has_apps: true, ..Config::default() });
    let shutdown = CancellationToken::new();
    registry.start(shutdown.clone()).await.unwrap();
    send(&registry, Method::POST, "/api/v1/namespaces", json!({"metadata": {"name": "ns"}})).await.unwrap();
    (registry, shutdown)
}

/// Sends a request as a member of `system:masters`, and returns its error.
async fn denial(registry: &Registry, user: &str, method: Method, uri: &str, body: &Value) -> Option<Status> {
    let request = Call { user: UserInfo::new(user, [UserInfo::MASTERS]), ..call(method, uri, body) };
    registry.handle(&request).await.err()
}

// Threat model: Runs
#[tokio::test]
async fn only_controllers_write_runs_and_a_result_never_changes() {
    let (registry, _shutdown) = registry_with_apps().await;
    let run = json!({"apiVersion": "apps.coracle.dev/v1alpha1", "kind": "Run", "metadata": {"name": "r"},
        "spec": {"kind": "Job"}});
    let state = |state: &str| json!({"status": {"state": state}});
    let retention = json!({"spec": {"retentionSeconds": 1}});
    for (user, method, uri, body, expected) in [
        ("admin", Method::POST, RUNS, run.clone(), Some(403)),
        ("system:kube-controller-manager", Method::POST, RUNS, run, None),
        ("admin", Method::PATCH, RUN, retention.clone(), Some(403)),
        (RUN_CONTROLLER, Method::PATCH, RUN, state("Running"), None),
        (RUN_CONTROLLER, Method::PATCH, RUN, state("Failed"), None),
        (RUN_CONTROLLER, Method::PATCH, RUN, state("Succeeded"), Some(422)),
        (RUN_CONTROLLER, Method::PATCH, RUN, json!({"status": null}), Some(422)),
        (RUN_CONTROLLER, Method::PATCH, RUN, retention, None),
        ("admin", Method::DELETE, RUN, Value::Null, None),
    ] {
        let denial = denial(&registry, user, method, uri, &body).await;
        assert_eq!(denial.as_ref().map(Status::http_code), expected, "{user} {body}: {denial:?}");
    }
}

#[tokio::test]
async fn run_is_stored_with_its_pod_and_status_but_without_managed_fields() {
    let (registry, _shutdown) = registry_with_apps().await;
    let pod = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c"}]}});
    let run = json!({"apiVersion": "apps.coracle.dev/v1alpha1", "kind": "Run", "metadata": {"name": "r"},
        "spec": {"kind": "Job", "requestedAt": "2026-01-01T00:00:00.123456789Z", "task": {"pod": pod, "stdin": "YQ=="}},
        "status": {"state": "Running", "attempts": 1}});
    assert_eq!(denial(&registry, RUN_CONTROLLER, Method::POST, RUNS, &run).await, None);
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(denial(&registry, RUN_CONTROLLER, Method::PATCH, RUN, &label).await, None);

    let stored = get(&registry, RUN).await.unwrap();
    assert_eq!((&stored["spec"], &stored["status"]), (&run["spec"], &run["status"]));
    assert!(stored["metadata"].get("managedFields").is_none(), "{stored}");
}

// Threat model: Runs
#[tokio::test]
async fn data_of_runs_cannot_be_the_image_of_an_app() {
    let (registry, _shutdown) = registry_with_apps().await;
    let app = json!({"apiVersion": "apps.coracle.dev/v1alpha1", "kind": "App", "metadata": {"name": "web"},
        "spec": {"image": "coracle.local/ns/run.data:a"}});
    let uri = "/apis/apps.coracle.dev/v1alpha1/namespaces/ns/apps";
    let denial = send(&registry, Method::POST, uri, app).await.unwrap_err();
    assert!(denial.message.contains("the data of runs"), "{denial:?}");
}
