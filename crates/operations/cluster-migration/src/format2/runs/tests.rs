//! Converts Jobs as version 0.1 wrote them.

use coracle_api_semantics::patch::merge;
use coracle_apps_types::RunReason::{Canceled, Exited, Interrupted, OutOfMemory, StartFailed, Timeout, Trap};
use coracle_apps_types::{RunKind, RunState, RunStop};
use coracle_json::FromJson as _;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use super::output::Streams;
use super::plan::{self, OldRun, OutputSource};

const CREATED: &str = "2026-01-01T00:00:00Z";
const FINISHED: &str = "2026-01-01T00:01:00Z";

fn owner(api_version: &str, kind: &str, uid: &str) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "name": "report", "uid": uid, "controller": true})
}

fn app() -> Value {
    owner("apps.coracle.dev/v1alpha1", "App", "app-uid")
}

/// A requested run of the job `report`, after a merge patch.
fn job(patch: &Value) -> Job {
    let labels = json!({
        "app.kubernetes.io/managed-by": "coracle",
        "app.kubernetes.io/name": "report",
        "apps.coracle.dev/app": "report",
        "apps.coracle.dev/release": "3",
        "apps.coracle.dev/run": "job",
    });
    let annotations = json!({
        "apps.coracle.dev/author": "ann",
        "apps.coracle.dev/input-bytes": "5",
        "apps.coracle.dev/request-digest": "abc",
    });
    let pod =
        json!({"containers": [{"name": "report", "image": "coracle.local/a"}], "restartPolicy": "Never"});
    let job = json!({
        "metadata": {
            "name": "report-run-1",
            "namespace": "team",
            "uid": "job-uid",
            "creationTimestamp": CREATED,
            "labels": labels,
            "annotations": annotations,
            "ownerReferences": [app()],
        },
        "spec": {
            "backoffLimit": 0,
            "activeDeadlineSeconds": 88_200,
            "ttlSecondsAfterFinished": 3600,
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    });
    Job::from_value(&merge(&job, patch).unwrap()).unwrap()
}

fn old_run(patch: &Value) -> OldRun {
    OldRun::new(job(patch), &[]).unwrap()
}

fn pod(phase: &str, state: &Value) -> Vec<Pod> {
    let container = json!({"name": "report", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
    let pod = json!({
        "metadata": {"name": "report-run-1-x", "ownerReferences": [owner("batch/v1", "Job", "job-uid")]},
        "spec": {"nodeName": "edge", "containers": []},
        "status": {"phase": phase, "containerStatuses": [container]},
    });
    vec![Pod::from_value(&pod).unwrap()]
}

fn running() -> Vec<Pod> {
    pod("Running", &json!({"running": {}}))
}

fn exited(code: i32, reason: &str, message: &str) -> Vec<Pod> {
    let exit = json!({"exitCode": code, "reason": reason, "message": message, "finishedAt": FINISHED});
    pod(if code == 0 { "Succeeded" } else { "Failed" }, &json!({"terminated": exit}))
}

#[test]
fn finished_job_becomes_a_run_with_its_request_and_result() {
    let old = old_run(&json!({}));
    let pods = exited(3, "Error", "");
    let result = old.result(&pods, Timestamp::UNIX_EPOCH).unwrap();
    let path = "/api/v1/nodes/edge/proxy/containerLogs/team/report-run-1-x/report".to_owned();
    assert_eq!(old.output_source(&pods, &result), OutputSource::Log { node: "edge".to_owned(), path });

    let run = json!(plan::finished(old.placeholder(), result));
    let labels = json!({"apps.coracle.dev/app": "report"});
    assert_eq!(
        run["metadata"],
        json!({"name": "report-run-1", "namespace": "team", "labels": labels, "ownerReferences": [app()]})
    );
    let spec = json!({
        "kind": "Job", "app": "report", "appUid": "app-uid", "release": 3, "requestedAt": CREATED,
        "user": "ann", "requestDigest": "abc", "retentionSeconds": 3600,
    });
    assert_eq!(run["spec"], spec);
    let status = json!({
        "state": "Failed", "reason": "Exited", "exitCode": 3, "attempts": 1, "pod": "report-run-1-x",
        "finishedAt": FINISHED,
    });
    assert_eq!(run["status"], status);
}

#[test]
fn results_are_those_of_format_2() {
    let plain = json!({});
    let retried = json!({"spec": {"backoffLimit": 1}});
    let canceled = json!({"metadata": {"annotations": {"apps.coracle.dev/stop-reason": "Canceled"}}});
    let ended = |type_: &str| json!({"status": {"conditions": [{"type": type_, "status": "True"}]}});
    for (patch, pods, expected) in [
        (&plain, Vec::new(), None),
        (&plain, running(), None),
        (&plain, exited(0, "Completed", ""), Some((Exited, Some(0)))),
        (&plain, exited(139, "Error", ""), Some((Exited, Some(139)))),
        (&plain, exited(139, "Error", "wasm trap"), Some((Trap, Some(139)))),
        (&plain, exited(137, "OOMKilled", ""), Some((OutOfMemory, Some(137)))),
        (&plain, exited(137, "DeadlineExceeded", ""), Some((Timeout, Some(137)))),
        (&plain, exited(128, "StartError", ""), Some((StartFailed, None))),
        (&retried, exited(1, "Error", ""), None),
        (&canceled, running(), None),
        (&canceled, exited(143, "Error", ""), Some((Canceled, Some(143)))),
        (&ended("Complete"), Vec::new(), Some((Exited, Some(0)))),
        (&ended("FailureTarget"), running(), Some((Interrupted, None))),
    ] {
        let result = old_run(patch).result(&pods, Timestamp::UNIX_EPOCH);
        let outcome = result.map(|result| (result.reason.unwrap(), result.exit_code));
        assert_eq!(outcome, expected, "{patch} {pods:?}");
    }
}

#[test]
fn unfinished_job_is_stopped_only_on_request_or_if_it_cannot_start() {
    let old = old_run(&json!({}));
    assert!(old.placeholder().spec.task.is_none());
    assert_eq!(old.progress(&running()).state, RunState::Running);
    assert_eq!(old.stop_patch(None, &running()), None);

    let stop = RunStop { reason: Canceled, message: "canceled by ann".to_owned() };
    let invalid = pod("Pending", &json!({"waiting": {"reason": "InvalidImageName"}}));
    for (requested, pods, reason) in [(Some(&stop), running(), Canceled), (None, invalid, StartFailed)] {
        let mut patch = old.stop_patch(requested, &pods).unwrap();
        assert_eq!(patch["spec"]["activeDeadlineSeconds"], 0);

        patch["status"] = json!({"conditions": [{"type": "Failed", "status": "True"}]});
        let stopped = old_run(&patch);
        assert_eq!(stopped.stop_patch(requested, &pods), None);
        assert_eq!(stopped.result(&[], Timestamp::UNIX_EPOCH).unwrap().reason, Some(reason));
    }
}

#[test]
fn each_kind_gets_its_owner() {
    let cron_job = json!({
        "metadata": {"uid": "cron-uid", "ownerReferences": [app()]},
        "spec": {"schedule": "@daily", "jobTemplate": {"spec": {"template": {}}}},
    });
    let cron_jobs = [CronJob::from_value(&cron_job).unwrap()];
    assert!(plan::starts_old_jobs(&cron_jobs[0]));

    let schedule = json!([owner("batch/v1", "CronJob", "cron-uid")]);
    let owned = json!([app()]);
    for (label, owners, manager, expected) in [
        (Some("command"), &owned, None, Some((RunKind::Command, Some("app-uid")))),
        (Some("release-command"), &owned, None, Some((RunKind::ReleaseCommand, Some("app-uid")))),
        (Some("module"), &Value::Null, None, Some((RunKind::Module, None))),
        (None, &schedule, None, Some((RunKind::Job, Some("job-uid")))),
        (Some("job"), &schedule, Some("apps.coracle.dev/runs"), None),
        (None, &Value::Null, None, None),
    ] {
        let metadata = json!({"labels": {"apps.coracle.dev/run": label}, "ownerReferences": owners});
        let patch = json!({"metadata": metadata, "spec": {"managedBy": manager}});
        let run = OldRun::new(job(&patch), &cron_jobs).map(|old| old.placeholder());
        let found = run.as_ref().map(|run| {
            let owner = run.metadata.owner_references.iter().flatten().next();
            (run.spec.kind, owner.map(|owner| owner.uid.as_str()))
        });
        assert_eq!(found, expected, "{patch}");
    }
}

#[test]
fn missing_output_is_reported() {
    let conditions = json!([{"type": "Complete", "status": "True"}]);
    let old = old_run(&json!({"status": {"succeeded": 1, "conditions": conditions}}));
    let result = old.result(&[], Timestamp::UNIX_EPOCH).unwrap();
    assert_eq!(old.output_source(&[], &result), OutputSource::DeletedPod);

    let output = Streams { stdout: vec![0; 1 << 20], stderr: b"\xff".to_vec() }.inline();
    assert_eq!((output.stdout.size, output.stdout.truncated), (512 << 10, true));
    assert_eq!((output.stderr.content.0, output.stderr.truncated), (vec![0xff], false));
}
