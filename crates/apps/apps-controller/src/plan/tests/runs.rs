//! Tests of release commands, schedules and other runs. The tests act as the Run controller and the CronJob controller.

use coracle_apps_types::{Phase, RunResult};
use coracle_objects::object;
use coracle_objects::well_known::ACTIVATION;
use serde_json::{Value, json};

use super::{TRIAL_2, UID, World, merge, running};

const API_VERSION: &str = "apps.coracle.dev/v1alpha1";
const COMMAND: &str = "Run/web-release-2-11111111";
const JOB: &str = "Job/run";
const RUN: &str = "Run/run";

fn succeeded() -> Value {
    json!({"status": {"state": "Succeeded", "reason": "Exited", "exitCode": 0}})
}

/// It has printed `no such table`.
fn failed() -> Value {
    let output = json!({"stdout": {"size": 14, "content": "bm8gc3VjaCB0YWJsZQo="}});
    json!({"status": {"state": "Failed", "reason": "Exited", "exitCode": 4, "output": output}})
}

fn rejected() -> Value {
    json!({"status": {"obstacle": "Rejected", "message": "denied"}})
}

/// Adds a Job to the App's only CronJob, which is returned.
fn start_schedule(world: &mut World, patch: Value) -> String {
    let cron_job = world.objects.iter().find(|object| object["kind"] == "CronJob").unwrap();
    let name = cron_job["metadata"]["name"].as_str().unwrap();
    let id = format!("CronJob/{name}");

    let mut job = cron_job["spec"]["jobTemplate"].clone();
    job["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "batch/v1", "kind": "CronJob", "name": name, "uid": id, "controller": true}]);
    job["spec"]["template"]["metadata"]["labels"]["job-name"] = "run".into();
    merge(&mut job, patch);
    world.add("batch/v1", JOB, job);
    id
}

/// A job with one schedule, and without a run.
fn scheduled_job() -> World {
    let mut world = World::new("type=job&schedule=@daily");
    world.settle();
    world
}

fn job_conditions(world: &World) -> Vec<&str> {
    let conditions = world.get(JOB)["status"]["conditions"].as_array().into_iter().flatten();
    conditions.map(|condition| condition["type"].as_str().unwrap()).collect()
}

#[test]
fn release_command_runs_once_after_the_old_pod_has_left_the_volume() {
    let failure = "the release command failed: exit code 4: no such table";
    for (outcome, phase, message) in
        [(succeeded(), Phase::Trial, None), (failed(), Phase::Failed, Some(failure))]
    {
        let mut world = World::serving("volume=1Gi");
        world.patch("Pod/web-1", running(false));
        world.change("releaseCommand=migrate");
        world.patch("Service/web", json!({"metadata": {"annotations": {ACTIVATION: "{}"}}}));
        assert_eq!(world.release(2).status.phase, Phase::Stopping);
        assert_eq!(world.position(COMMAND), None);

        let create = format!("create {COMMAND}");
        assert_eq!(world.remove("Pod/web-1"), [create.as_str(), "update Release/web-2"]);
        let task = &world.get(COMMAND)["spec"]["task"];
        assert_eq!(task["pod"]["spec"]["containers"][0]["command"], json!(["migrate"]));
        world.wait(3600);
        assert_eq!(world.position(TRIAL_2), None);

        assert!(!world.patch(COMMAND, outcome).contains(&create));
        let status = world.release(2).status;
        assert_eq!((status.phase, status.message.as_deref()), (phase, message));
    }
}

#[test]
fn deleted_release_command_is_not_repeated() {
    let mut world = World::serving("");
    world.change("releaseCommand=migrate");
    assert!(world.remove(COMMAND).is_empty());
    assert_eq!(world.release(2).status.phase, Phase::Failed);
}

#[test]
fn release_command_that_is_a_job_gets_no_run() {
    let job = COMMAND.replace("Run/", "Job/");
    let mut world = World::serving("");
    let owner = object::controller_reference(&world.app());
    world.add("batch/v1", &job, json!({"metadata": {"ownerReferences": [owner]}}));

    world.change("releaseCommand=migrate");
    world.wait(3600);
    assert_eq!(world.release(2).status.phase, Phase::ReleaseCommand);
    world.remove(&job);
    assert_eq!(world.release(2).status.phase, Phase::Failed);
    assert_eq!(world.position(COMMAND), None);
}

#[test]
fn release_command_without_a_pod_fails_its_release_and_is_stopped() {
    let mut world = World::serving("");
    world.change("releaseCommand=migrate");
    world.patch(COMMAND, rejected());
    world.wait(10);
    assert_eq!(world.release(2).status.reason.as_deref(), Some("Rejected"));
    assert_eq!(world.get(COMMAND)["spec"]["stop"]["reason"], "StartFailed");
}

#[test]
fn release_interrupts_a_command_but_waits_for_a_job() {
    for (kind, stop) in [("Command", json!("Interrupted")), ("Job", Value::Null)] {
        let mut world = World::new("type=job&volume=1Gi");
        world.settle();
        let spec = json!({"kind": kind, "app": "web", "appUid": UID, "release": 1});
        assert!(
            world.add(API_VERSION, RUN, json!({"spec": spec, "status": {"state": "Running"}})).is_empty()
        );

        world.change("env=A=1");
        assert_eq!(world.get(RUN)["spec"]["stop"]["reason"], stop, "{kind}");
        assert_eq!(world.release(2).status.phase, Phase::Stopping, "{kind}");
        world.patch(RUN, failed());
        assert_eq!(world.release(2).status.phase, Phase::Serving, "{kind}");
    }
}

#[test]
fn scheduled_job_gets_one_run_and_its_result() {
    let interrupted = json!({"status": {"state": "Failed", "reason": "Interrupted"}});
    for (outcome, conditions, result) in [
        (Some(succeeded()), ["SuccessCriteriaMet", "Complete"], RunResult::Succeeded),
        (Some(interrupted), ["FailureTarget", "Failed"], RunResult::Failed),
        (None, ["FailureTarget", "Failed"], RunResult::Failed),
    ] {
        let mut world = scheduled_job();
        start_schedule(&mut world, json!({}));
        let pod = &world.get(RUN)["spec"]["task"]["pod"]["metadata"];
        assert_eq!(pod["ownerReferences"][0]["uid"], UID);
        assert!(pod["labels"]["job-name"].is_null());
        assert_eq!(world.get(JOB)["status"]["active"], 1);

        let writes = match outcome {
            Some(outcome) => world.patch(RUN, outcome),
            None => world.remove(RUN),
        };
        assert!(writes.is_empty(), "{writes:?}");
        assert_eq!(job_conditions(&world), conditions);
        assert_eq!(world.app().status.schedules[0].last_run.as_ref().unwrap().result, result);
    }
}

#[test]
fn job_of_the_job_controller_gets_no_run() {
    let mut world = scheduled_job();
    start_schedule(&mut world, json!({"spec": {"managedBy": null}}));
    assert_eq!(world.position(RUN), None);
    assert!(world.get(JOB)["status"].is_null());
}

// Threat model: Runs
#[test]
fn scheduled_run_of_a_sandbox_is_private_and_limited() {
    let mut world = World::new("type=job&schedule=@daily&sandbox=true&timeLimit=20s");
    world.settle();
    start_schedule(&mut world, json!({}));
    assert_eq!(world.get(RUN)["spec"]["private"], true);
    assert_eq!(world.get(RUN)["spec"]["task"]["timeLimitSeconds"], 20);
}

#[test]
fn scheduled_request_that_cannot_start_fails() {
    let mut world = World::serving("schedule=@daily /cleanup");
    start_schedule(&mut world, json!({}));
    assert_eq!(world.get(RUN)["spec"]["task"]["timeLimitSeconds"], 900);
    world.wait(899);
    assert!(world.get(RUN)["spec"]["stop"].is_null());
    world.wait(1);
    assert_eq!(world.get(RUN)["spec"]["stop"]["reason"], "StartFailed");
}

#[test]
fn job_whose_run_is_rejected_fails() {
    let mut world = scheduled_job();
    world.rejected = "Run";
    start_schedule(&mut world, json!({"metadata": {"creationTimestamp": "1970-01-01T00:00:00Z"}}));
    assert_eq!(world.ready_reason(), "Rejected");
    world.wait(900);
    assert_eq!(job_conditions(&world), ["FailureTarget", "Failed"]);
}

#[test]
fn removed_schedule_finishes_its_run() {
    let mut world = scheduled_job();
    let cron_job = start_schedule(&mut world, json!({}));
    world.patch("App/web", json!({"spec": {"schedules": []}}));
    assert_eq!(world.get(&cron_job)["spec"]["suspend"], true);
    assert_eq!(world.patch(RUN, succeeded()), [format!("delete {cron_job}")]);
}

#[test]
fn run_without_a_pod_is_reported_and_yields_to_the_next_release() {
    let mut world = scheduled_job();
    start_schedule(&mut world, json!({}));
    world.patch(RUN, rejected());
    assert_eq!(world.ready_reason(), "Rejected");
    world.change("env=A=1");
    assert_eq!(world.get(RUN)["spec"]["stop"]["reason"], "StartFailed");
}

#[test]
fn queued_run_outlasts_a_release_that_does_not_wait_for_it() {
    for (settings, stop) in [("type=job", Value::Null), ("type=job&volume=1Gi", json!("StartFailed"))] {
        let mut world = World::new(settings);
        world.settle();
        let spec = json!({"app": "web", "appUid": UID, "release": 1, "task": {"pod": {}}});
        world.add(API_VERSION, RUN, json!({"spec": spec, "status": rejected()["status"]}));
        world.change("env=A=1");
        assert_eq!(world.get(RUN)["spec"]["stop"]["reason"], stop, "{settings}");
    }
}
