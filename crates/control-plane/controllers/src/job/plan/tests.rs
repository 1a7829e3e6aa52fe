//! Table tests of Job decisions.

use coracle_objects::action::Patch;
use k8s_openapi::api::batch::v1::{
    PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule,
};
use k8s_openapi::api::core::v1::{ContainerState, ContainerStateTerminated, ContainerStatus};

use super::*;
use crate::testing::{MakePod, at, meta, selector, template};

fn job(parallelism: i32, completions: Option<i32>) -> Job {
    Job {
        metadata: meta("job"),
        spec: Some(JobSpec {
            parallelism: Some(parallelism),
            completions,
            selector: Some(selector(&[("app", "web")])),
            template: template(&[("app", "web")], "v1"),
            ..JobSpec::default()
        }),
        status: None,
    }
}

fn change(mut job: Job, change: impl FnOnce(&mut JobSpec)) -> Job {
    change(job.spec.as_mut().unwrap());
    job
}

fn pod(of: &Job, name: &str, phase: &str) -> MakePod {
    MakePod::new(name)
        .owned_by(of)
        .phase(phase)
        .with(|pod| pod.metadata.finalizers = Some(vec![TRACKING_FINALIZER.into()]))
}

fn released(pod: MakePod) -> MakePod {
    pod.with(|pod| pod.metadata.finalizers = None)
}

fn exited(pod: MakePod, code: i32, finished: i64) -> MakePod {
    let terminated = ContainerStateTerminated {
        exit_code: code,
        finished_at: Some(Time(at(finished))),
        ..ContainerStateTerminated::default()
    };
    let state = ContainerState { terminated: Some(terminated), ..ContainerState::default() };
    let status = ContainerStatus { name: "c".into(), state: Some(state), ..Default::default() };
    pod.with(|pod| pod.status.get_or_insert_default().container_statuses = Some(vec![status]))
}

fn indexed(pod: MakePod, index: u32) -> MakePod {
    pod.annotation(COMPLETION_INDEX, &index.to_string())
}

/// Plans, and gives the Job the status that the plan wrote.
fn step(job: &mut Job, pods: Vec<MakePod>, now: i64) -> (Plan, Vec<String>) {
    step_with(&mut Backoff::default(), job, pods, now)
}

fn step_with(backoff: &mut Backoff, job: &mut Job, pods: Vec<MakePod>, now: i64) -> (Plan, Vec<String>) {
    let pods: Vec<Arc<Pod>> = pods.into_iter().map(MakePod::build).collect();
    backoff.record(job.spec.as_ref().unwrap(), &pods.iter().map(|pod| &**pod).collect::<Vec<_>>());
    let uncounted = pods.iter().filter(|pod| tracking_job_name(pod).is_some()).cloned().collect();
    let plan = plan(
        &Snapshot {
            job: Some(Arc::new(job.clone())),
            pods,
            uncounted,
            backoff: backoff.clone(),
            ..Snapshot::default()
        },
        at(now),
    );
    for write in plan.writes() {
        if let Write::Update { object, .. } = write {
            job.status = serde_json::from_value(object["status"].clone()).unwrap();
        }
    }
    let writes = plan.writes().map(|write| format!("{} {}", write.verb(), write.name())).collect();
    (plan, writes)
}

fn conditions(job: &Job) -> Vec<String> {
    let all = job.status.as_ref().and_then(|status| status.conditions.clone());
    let all = all.unwrap_or_default();
    all.iter().map(|one| format!("{} {}", one.type_, one.reason.clone().unwrap())).collect()
}

#[test]
fn creates_pods_up_to_parallelism_and_remaining_completions() {
    for (parallelism, completions, expected) in
        [(3, Some(5), 3), (3, Some(2), 2), (2, None, 2), (0, Some(1), 0)]
    {
        let (plan, writes) = step(&mut job(parallelism, completions), vec![], 10);
        let created = writes.iter().filter(|write| *write == "create job-").count();
        assert_eq!(created, expected);
        assert!(writes.contains(&"update-status job".to_owned()));
        for write in plan.writes() {
            if let Write::Create { object, .. } = write {
                assert_eq!(object["metadata"]["finalizers"][0], TRACKING_FINALIZER);
            }
        }
    }
}

#[test]
fn success_is_recorded_then_released_then_counted_then_complete() {
    let mut one = job(1, Some(1));
    let done = pod(&one, "p", "Succeeded");
    let (_, writes) = step(&mut one, vec![done.clone()], 10);
    assert_eq!(writes, ["update-status job", "patch p"]);
    assert_eq!(conditions(&one), ["SuccessCriteriaMet CompletionsReached"]);
    let status = one.status.clone().unwrap();
    assert_eq!(status.succeeded, None);
    assert_eq!(status.uncounted_terminated_pods.unwrap().succeeded.unwrap(), ["uid-p"]);

    let (_, writes) = step(&mut one, vec![released(done.clone())], 11);
    assert_eq!(writes, ["update-status job"]);
    let status = one.status.clone().unwrap();
    assert_eq!(status.succeeded, Some(1));
    assert!(status.completion_time.is_some());
    assert_eq!(conditions(&one), ["SuccessCriteriaMet CompletionsReached", "Complete CompletionsReached"]);
    let (_, writes) = step(&mut one, vec![released(done)], 12);
    assert!(writes.is_empty(), "{writes:?}");
}

#[test]
fn retries_failures_up_to_backoff_limit() {
    let mut one = change(job(1, Some(1)), |spec| spec.backoff_limit = Some(1));
    let first = exited(pod(&one, "a", "Failed"), 1, 100);
    let (plan, writes) = step(&mut one, vec![first.clone()], 101);
    assert_eq!(writes, ["update-status job", "patch a"]);
    assert_eq!(plan.requeue_at, Some(at(110)));
    let (_, writes) = step(&mut one, vec![released(first.clone())], 110);
    assert_eq!(writes, ["update-status job", "create job-"]);
    assert_eq!(one.status.as_ref().unwrap().failed, Some(1));

    let second = exited(pod(&one, "b", "Failed"), 1, 120);
    step(&mut one, vec![released(first.clone()), second.clone()], 121);
    assert_eq!(conditions(&one), ["FailureTarget BackoffLimitExceeded"]);
    step(&mut one, vec![released(first), released(second)], 122);
    assert_eq!(conditions(&one), ["FailureTarget BackoffLimitExceeded", "Failed BackoffLimitExceeded"]);
    assert_eq!(one.status.as_ref().unwrap().failed, Some(2));
}

#[test]
fn deleted_pods_cause_a_backoff_until_a_pod_succeeds() {
    let mut two = job(1, Some(2));
    let mut backoff = Backoff::default();
    let deleted = |pod: MakePod, when: i64| {
        pod.with(|pod| {
            pod.metadata.deletion_timestamp = Some(Time(at(when + 30)));
            pod.metadata.deletion_grace_period_seconds = Some(30);
        })
    };

    // The second plan sees the same pod again, and the third no pod.
    let first = deleted(pod(&two, "a", "Running"), 100);
    for pods in [vec![first.clone()], vec![first], vec![]] {
        assert_eq!(step_with(&mut backoff, &mut two, pods, 101).0.requeue_at, Some(at(110)));
    }
    let second = deleted(pod(&two, "b", "Running"), 200);
    assert_eq!(step_with(&mut backoff, &mut two, vec![second], 201).0.requeue_at, Some(at(220)));

    let succeeded = exited(pod(&two, "c", "Succeeded"), 0, 205);
    let (_, writes) = step_with(&mut backoff, &mut two, vec![succeeded], 206);
    assert!(writes.contains(&"create job-".to_owned()), "{writes:?}");
}

#[test]
fn deadline_terminates_active_pods_first() {
    let mut one = change(job(1, Some(1)), |spec| spec.active_deadline_seconds = Some(60));
    let running = pod(&one, "p", "Running");
    let (plan, _) = step(&mut one, vec![running.clone()], 10);
    assert_eq!(plan.requeue_at, Some(at(70)));
    let (_, writes) = step(&mut one, vec![running], 70);
    assert_eq!(writes, ["update-status job", "delete p"]);
    assert_eq!(conditions(&one), ["FailureTarget DeadlineExceeded"]);
}

#[test]
fn indexed_jobs_fill_their_gaps() {
    let spec = |spec: &mut JobSpec| spec.completion_mode = Some("Indexed".into());
    let mut three = change(job(2, Some(3)), spec);
    let pods = vec![indexed(pod(&three, "a", "Succeeded"), 0), indexed(pod(&three, "b", "Running"), 2)];
    let (plan, writes) = step(&mut three, pods, 10);
    assert_eq!(writes, ["update-status job", "patch a", "create job-1-"]);
    assert_eq!(three.status.as_ref().unwrap().completed_indexes.as_deref(), Some("0"));
    let Some(Write::Create { object, .. }) = plan.writes().last() else { panic!() };
    assert_eq!(object["spec"]["hostname"], "job-1");
    assert_eq!(object["metadata"]["annotations"][COMPLETION_INDEX], "1");
    let doubled = vec![indexed(pod(&three, "c", "Running"), 1), indexed(pod(&three, "d", "Running"), 1)];
    let (_, writes) = step(&mut three, doubled, 11);
    assert!(writes.contains(&"delete d".to_owned()), "{writes:?}");
}

#[test]
fn scaling_down_forgets_the_removed_indexes() {
    let mut three = change(job(3, Some(3)), |spec| spec.completion_mode = Some("Indexed".into()));
    let pods = vec![indexed(pod(&three, "b", "Succeeded"), 1), indexed(pod(&three, "c", "Succeeded"), 2)];
    step(&mut three, pods, 10);

    let mut two = change(three, |spec| spec.completions = Some(2));
    let (_, writes) = step(&mut two, Vec::new(), 11);
    assert_eq!(writes, ["update-status job", "create job-0-"]);
    assert_eq!(two.status.unwrap().completed_indexes.as_deref(), Some("1"));
}

#[test]
fn a_removed_index_causes_no_backoff() {
    let mut two = change(job(2, Some(2)), |spec| spec.completion_mode = Some("Indexed".into()));
    let removed = indexed(exited(pod(&two, "c", "Failed"), 1, 10), 2);
    let (_, writes) = step(&mut two, vec![removed], 11);
    assert!(writes.contains(&"create job-0-".to_owned()), "{writes:?}");
}

#[test]
fn failure_policy_ignores_or_fails_immediately() {
    let rule = |action: &str, code: i32| PodFailurePolicyRule {
        action: action.into(),
        on_exit_codes: Some(PodFailurePolicyOnExitCodesRequirement {
            container_name: None,
            operator: "In".into(),
            values: vec![code],
        }),
        on_pod_conditions: None,
    };
    let policy = PodFailurePolicy { rules: vec![rule("FailJob", 42), rule("Ignore", 7)] };
    let mut one = change(job(1, Some(1)), |spec| {
        spec.backoff_limit = Some(0);
        spec.pod_failure_policy = Some(policy);
    });
    let ignored = exited(pod(&one, "a", "Failed"), 7, 100);
    step(&mut one, vec![ignored], 200);
    assert!(conditions(&one).is_empty());
    let fatal = exited(pod(&one, "b", "Failed"), 42, 200);
    step(&mut one, vec![fatal], 201);
    assert_eq!(conditions(&one), ["FailureTarget PodFailurePolicy"]);
}

#[test]
fn suspend_terminates_pods_and_resume_recreates_them() {
    let mut one = change(job(1, Some(1)), |spec| spec.suspend = Some(true));
    let running = pod(&one, "p", "Running");
    let (_, writes) = step(&mut one, vec![running], 10);
    assert_eq!(writes, ["update-status job", "patch p", "delete p"]);
    assert_eq!(conditions(&one), ["Suspended JobSuspended"]);
    one = change(one, |spec| spec.suspend = Some(false));
    let (_, writes) = step(&mut one, vec![], 20);
    assert_eq!(writes, ["update-status job", "create job-"]);
    assert_eq!(one.status.as_ref().unwrap().start_time, Some(Time(at(20))));
}

#[test]
fn reducing_parallelism_releases_pods_before_deleting_them() {
    let mut reduced = job(0, Some(2));
    let pods = vec![pod(&reduced, "p", "Running"), pod(&reduced, "q", "Running")];
    let (_, writes) = step(&mut reduced, pods, 10);
    assert_eq!(writes, ["update-status job", "patch p", "delete p", "patch q", "delete q"]);
}

#[test]
fn pod_that_the_controller_stopped_causes_no_failure_or_backoff() {
    let fail_on_signal = serde_json::json!({"rules": [{"action": "FailJob", "onExitCodes": {"operator": "In", "values": [137]}}]});
    for mut resumed in [
        change(job(1, Some(1)), |spec| spec.backoff_limit = Some(0)),
        change(job(1, Some(1)), |spec| {
            spec.pod_failure_policy = serde_json::from_value(fail_on_signal).unwrap()
        }),
        change(job(1, Some(1)), |spec| {
            spec.completion_mode = Some("Indexed".into());
            spec.backoff_limit_per_index = Some(0);
        }),
    ] {
        let stopped = released(exited(indexed(pod(&resumed, "p", "Failed"), 0), 137, 10));
        let stopped = stopped.with(|pod| pod.metadata.deletion_timestamp = Some(Time(at(10))));
        let (_, writes) = step(&mut resumed, vec![stopped], 10);
        assert!(writes.iter().any(|write| write.starts_with("create")), "{writes:?}");
        assert!(conditions(&resumed).is_empty());
    }
}

#[test]
fn retains_finished_job_until_ttl() {
    let mut one = change(job(1, Some(1)), |spec| spec.ttl_seconds_after_finished = Some(30));
    let mut status = JobStatus::default();
    set_condition(&mut status, "Complete", "True", "CompletionsReached", "", at(100));
    one.status = Some(status);
    let (plan, writes) = step(&mut one, vec![], 110);
    assert!(writes.is_empty());
    assert_eq!(plan.requeue_at, Some(at(130)));
    assert_eq!(step(&mut one, vec![], 130).1, ["delete job"]);
}

#[test]
fn removes_pod_finalizers_after_job_deletion() {
    let one = job(1, Some(1));
    let named = |pod: MakePod| pod.label("batch.kubernetes.io/job-name", "job");
    let running = pod(&one, "running", "Running").build();
    let orphan =
        named(pod(&one, "orphan", "Running").with(|pod| pod.metadata.owner_references = None)).build();
    assert_eq!([tracking_job_name(&running), tracking_job_name(&orphan)], [Some("job"); 2]);
    let counted = released(pod(&one, "counted", "Succeeded")).build();
    assert_eq!(tracking_job_name(&counted), None);

    let uncounted = vec![running, orphan];
    let writes = |job: Option<Job>| {
        let job = job.map(Arc::new);
        let plan = plan(&Snapshot { job, uncounted: uncounted.clone(), ..Snapshot::default() }, at(10));
        plan.writes().map(|write| format!("{} {}", write.verb(), write.name())).collect::<Vec<_>>()
    };
    assert_eq!(writes(None), ["patch running", "patch orphan"]);
    // The Job that they belong to counts them itself (and adopts the orphan).
    assert!(!writes(Some(one.clone())).iter().any(|write| write.starts_with("patch")));
    let mut namesake = one;
    namesake.metadata.uid = Some("another".into());
    assert_eq!(writes(Some(namesake))[0], "patch running");
}

#[test]
fn releases_unmatched_pod_and_removes_finalizer() {
    let mut one = job(1, Some(1));
    let stranger = pod(&one, "stranger", "Running").with(|pod| pod.metadata.labels = None);
    let (plan, _) = step(&mut one, vec![stranger], 10);
    let patches = plan.writes().filter_map(|write| match write {
        Write::Patch { patch: Patch::Strategic(patch), .. } => Some(&patch["metadata"]),
        _ => None,
    });
    let gone: Vec<_> = patches.map(|changes| &changes["$deleteFromPrimitiveList/finalizers"][0]).collect();
    assert_eq!(gone, [TRACKING_FINALIZER]);
}

fn serial_job_with_limit_per_index() -> Job {
    change(job(1, Some(2)), |spec| {
        spec.completion_mode = Some("Indexed".into());
        spec.backoff_limit = Some(i32::MAX);
        spec.backoff_limit_per_index = Some(5);
    })
}

#[test]
fn an_index_keeps_its_turn_during_its_backoff() {
    let mut serial = serial_job_with_limit_per_index();
    let failed = indexed(exited(pod(&serial, "a", "Failed"), 1, 100), 0);
    let (plan, writes) = step(&mut serial, vec![failed.clone()], 101);
    assert_eq!(writes, ["update-status job"]);
    assert_eq!(plan.requeue_at, Some(at(110)));

    let (_, writes) = step(&mut serial, vec![failed], 110);
    assert_eq!(writes, ["create job-0-"]);
}

#[test]
fn ignored_failures_lengthen_the_backoff_of_an_index() {
    let mut serial = serial_job_with_limit_per_index();
    let failed = indexed(exited(pod(&serial, "a", "Failed"), 1, 100), 0)
        .annotation(per_index::FAILURES, "1")
        .annotation(per_index::IGNORED_FAILURES, "2");
    let (plan, _) = step(&mut serial, vec![failed], 101);
    assert_eq!(plan.requeue_at, Some(at(180)));
}

#[test]
fn tracks_failures_per_index() {
    let mut two = change(job(2, Some(2)), |spec| {
        spec.completion_mode = Some("Indexed".into());
        spec.backoff_limit = Some(i32::MAX);
        spec.backoff_limit_per_index = Some(1);
    });
    let first = indexed(exited(pod(&two, "a", "Failed"), 1, 100), 0);
    let other = indexed(pod(&two, "b", "Running"), 1);
    // The failed pod stays until its replacement, created after the backoff, inherits the count.
    let (plan, writes) = step(&mut two, vec![first.clone(), other.clone()], 101);
    assert_eq!(writes, ["update-status job"]);
    assert_eq!(plan.requeue_at, Some(at(110)));
    let (plan, writes) = step(&mut two, vec![first.clone(), other.clone()], 110);
    assert_eq!(writes, ["create job-0-"]);
    let Some(Write::Create { object, .. }) = plan.writes().last() else { panic!() };
    assert_eq!(object["metadata"]["annotations"][per_index::FAILURES], "1");

    let second = indexed(pod(&two, "c", "Running"), 0).annotation(per_index::FAILURES, "1");
    let (_, writes) = step(&mut two, vec![first.clone(), second.clone(), other.clone()], 111);
    assert_eq!(writes, ["update-status job", "patch a"]);
    let second = exited(second.phase("Failed"), 1, 120);
    let (_, writes) = step(&mut two, vec![released(first), second.clone(), other.clone()], 121);
    assert_eq!(writes, ["update-status job", "patch c"]);
    assert_eq!(two.status.as_ref().unwrap().failed_indexes.as_deref(), Some("0"));
    assert!(conditions(&two).is_empty(), "the other index continues");

    let done = other.phase("Succeeded");
    step(&mut two, vec![released(second.clone()), done.clone()], 130);
    step(&mut two, vec![released(second), released(done)], 131);
    assert_eq!(conditions(&two), ["FailureTarget FailedIndexes", "Failed FailedIndexes"]);
    assert_eq!(two.status.unwrap().completed_indexes.as_deref(), Some("1"));
}

#[test]
fn max_failed_indexes_fails_job() {
    let mut many = change(job(3, Some(9)), |spec| {
        spec.completion_mode = Some("Indexed".into());
        spec.backoff_limit = Some(i32::MAX);
        spec.backoff_limit_per_index = Some(0);
        spec.max_failed_indexes = Some(1);
    });
    let lost = |at: u32| indexed(exited(pod(&many, &format!("p{at}"), "Failed"), 1, 100), at);
    let one = lost(0);
    let two = lost(4);
    step(&mut many, vec![one.clone()], 101);
    assert!(conditions(&many).is_empty());
    step(&mut many, vec![released(one), two], 102);
    assert_eq!(conditions(&many), ["FailureTarget MaxFailedIndexesExceeded"]);
    assert_eq!(many.status.unwrap().failed_indexes.as_deref(), Some("0,4"));
}

#[test]
fn a_terminating_pod_holds_its_index_under_the_failed_policy() {
    let mut three = change(job(2, Some(3)), |spec| {
        spec.completion_mode = Some("Indexed".into());
        spec.pod_replacement_policy = Some("Failed".into());
    });
    let terminating = indexed(pod(&three, "a", "Running"), 0).deleting();
    let (_, writes) = step(&mut three, vec![terminating], 10);
    assert_eq!(writes, ["update-status job", "create job-1-"]);
}
