//! Table tests of which Jobs a CronJob starts, skips, replaces and prunes.

use coracle_objects::action::Action;
use k8s_openapi::api::batch::v1::{JobCondition, JobSpec, JobStatus, JobTemplateSpec};

use super::*;
use crate::testing::{meta, template};

fn time(text: &str) -> Timestamp {
    text.parse().unwrap()
}

/// An hourly CronJob created at noon.
fn cron_job(change: impl FnOnce(&mut CronJobSpec)) -> CronJob {
    let job = JobSpec { template: template(&[], "v1"), ..JobSpec::default() };
    let mut spec = CronJobSpec {
        schedule: "0 * * * *".into(),
        job_template: JobTemplateSpec { metadata: None, spec: Some(job) },
        ..CronJobSpec::default()
    };
    change(&mut spec);
    let mut metadata = meta("report");
    metadata.creation_timestamp = Some(Time(time("2026-03-01T12:00:00Z")));
    CronJob { metadata, spec, status: None }
}

/// A Job of the CronJob; if finished, then `minute` minutes after noon.
fn job(of: &CronJob, name: &str, outcome: Option<&str>, minute: i64) -> Job {
    let mut metadata = meta(name);
    metadata.owner_references = Some(vec![object::controller_reference(of)]);
    let at = Time(object::after(time("2026-03-01T12:00:00Z"), minute * 60));
    let condition =
        |kind: &str| JobCondition { type_: kind.into(), status: "True".into(), ..JobCondition::default() };
    let status = JobStatus {
        start_time: Some(at.clone()),
        completion_time: outcome.filter(|kind| *kind == "Complete").map(|_| at),
        conditions: outcome.map(|kind| vec![condition(kind)]),
        ..JobStatus::default()
    };
    Job { metadata, spec: None, status: Some(status) }
}

/// Plans once and stores the new status. Returns the plan and a summary of its writes and events.
fn step(cron_job: &mut CronJob, jobs: &[Job], now: &str) -> (Plan, Vec<String>) {
    let jobs = jobs.iter().cloned().map(Arc::new).collect();
    let plan = plan(&Snapshot { cron_job: Arc::new(cron_job.clone()), jobs }, time(now));
    let mut summary = Vec::new();
    for action in &plan.actions {
        match action {
            Action::Write(Write::Update { object, .. }) => {
                cron_job.status = serde_json::from_value(object["status"].clone()).unwrap();
            }
            Action::Write(write) => summary.push(format!("{} {}", write.verb(), write.name())),
            Action::Event { reason, .. } => summary.push((*reason).to_owned()),
            Action::Batch(_) => panic!("expected sequential writes"),
        }
    }
    (plan, summary)
}

/// The name of the Job that is due at this time.
fn job_name(at: &str) -> String {
    format!("report-{}", time(at).as_second() / 60)
}

#[test]
fn creates_job_only_when_due() {
    let mut hourly = cron_job(|_| {});
    let (plan, summary) = step(&mut hourly, &[], "2026-03-01T12:30:00Z");
    assert!(summary.is_empty());
    assert_eq!(plan.requeue_at, Some(time("2026-03-01T13:00:00Z")));
    let (plan, summary) = step(&mut hourly, &[], "2026-03-01T13:00:00.1Z");
    let name = job_name("2026-03-01T13:00:00Z");
    assert_eq!(summary, [format!("create {name}")]);
    assert_eq!(plan.requeue_at, Some(time("2026-03-01T14:00:00Z")));
    let Some(Write::Create { object, .. }) = plan.writes().next() else { panic!() };
    assert_eq!(object["metadata"]["annotations"][SCHEDULED_AT], "2026-03-01T13:00:00Z");
    assert_eq!(object["metadata"]["ownerReferences"][0]["name"], "report");
    let created = job(&hourly, &name, None, 60);
    assert!(step(&mut hourly, &[created], "2026-03-01T13:10:00Z").1.is_empty());
    assert_eq!(hourly.status.as_ref().unwrap().active.as_ref().unwrap().len(), 1);
}

#[test]
fn reports_schedule_that_never_fires() {
    let mut never = cron_job(|spec| spec.schedule = "0 0 30 2 *".into());
    let (plan, summary) = step(&mut never, &[], "2026-03-01T12:30:00Z");
    assert_eq!((summary, plan.requeue_at), (vec!["InvalidSchedule".to_owned()], None));
}

#[test]
fn does_not_recreate_unrecorded_job() {
    let mut hourly = cron_job(|_| {});
    let created = job(&hourly, &job_name("2026-03-01T13:00:00Z"), None, 60);
    assert!(step(&mut hourly, &[created], "2026-03-01T13:00:01Z").1.is_empty());
    let noted = hourly.status.unwrap().last_schedule_time.unwrap();
    assert_eq!(noted.0, time("2026-03-01T13:00:00Z"));
}

#[test]
fn runs_latest_missed_schedule_within_deadline() {
    let mut late = cron_job(|_| {});
    let (_, summary) = step(&mut late, &[], "2026-03-01T17:30:00Z");
    assert_eq!(summary, [format!("create {}", job_name("2026-03-01T17:00:00Z"))]);
    let mut strict = cron_job(|spec| spec.starting_deadline_seconds = Some(600));
    assert!(step(&mut strict, &[], "2026-03-01T17:30:00Z").1.is_empty());
    assert_eq!(step(&mut strict, &[], "2026-03-01T18:05:00Z").1.len(), 1);
    let mut forgotten = cron_job(|_| {});
    let (_, summary) = step(&mut forgotten, &[], "2026-04-01T00:30:00Z");
    assert_eq!(
        summary,
        ["TooManyMissedTimes".to_owned(), format!("create {}", job_name("2026-04-01T00:00:00Z"))]
    );
}

#[test]
fn honors_concurrency_policy() {
    let due = format!("create {}", job_name("2026-03-01T14:00:00Z"));
    let table: [(&str, &[&str]); 3] =
        [("Allow", &[&due]), ("Forbid", &["JobAlreadyActive"]), ("Replace", &["delete running", &due])];
    for (policy, expected) in table {
        let mut one = cron_job(|spec| spec.concurrency_policy = Some(policy.into()));
        one.status = Some(CronJobStatus {
            last_schedule_time: Some(Time(time("2026-03-01T13:00:00Z"))),
            ..CronJobStatus::default()
        });
        let running = job(&one, "running", None, 60);
        assert_eq!(step(&mut one, &[running], "2026-03-01T14:00:01Z").1, expected, "{policy}");
        if policy == "Replace" {
            let summary = step(&mut one, &[], "2026-03-01T14:00:02Z").1;
            assert_eq!(summary, Vec::<String>::new(), "a replaced Job is not reported missing");
        }
        // The skipped run starts once the active Job has finished.
        if policy == "Forbid" {
            let ended = job(&one, "running", Some("Complete"), 125);
            let summary = step(&mut one, &[ended], "2026-03-01T14:05:00Z").1;
            assert_eq!(summary, ["SawCompletedJob".to_owned(), due.clone()]);
        }
    }
}

#[test]
fn enforces_history_limits() {
    let mut one = cron_job(|spec| {
        spec.suspend = Some(true);
        spec.successful_jobs_history_limit = Some(2);
    });
    let ended = |name: &str, outcome: &str, minute| job(&one, name, Some(outcome), minute);
    let jobs = [
        ended("good-3", "Complete", 3),
        ended("good-1", "Complete", 1),
        ended("good-2", "Complete", 2),
        ended("bad-1", "Failed", 1),
        ended("bad-2", "Failed", 2),
    ];
    let (plan, summary) = step(&mut one, &jobs, "2026-03-01T20:00:00Z");
    assert_eq!(summary, ["delete good-1", "delete bad-1"]);
    assert_eq!(plan.requeue_at, None, "suspended");
    assert_eq!(one.status.unwrap().last_successful_time.unwrap().0, time("2026-03-01T12:03:00Z"));
}

#[test]
fn honors_time_zone() {
    let mut berlin = cron_job(|spec| {
        spec.schedule = "30 15 * * *".into();
        spec.time_zone = Some("Europe/Berlin".into());
    });
    assert!(step(&mut berlin, &[], "2026-03-01T14:29:59Z").1.is_empty());
    let (plan, summary) = step(&mut berlin, &[], "2026-03-01T14:30:00Z");
    assert_eq!(summary.len(), 1);
    let Some(Write::Create { object, .. }) = plan.writes().next() else { panic!() };
    assert_eq!(object["metadata"]["annotations"][SCHEDULED_AT], "2026-03-01T15:30:00+01:00");
    let mut nowhere = cron_job(|spec| spec.time_zone = Some("Moon/Base".into()));
    assert_eq!(step(&mut nowhere, &[], "2026-03-01T14:30:00Z").1, ["UnknownTimeZone"]);
    let mut broken = cron_job(|spec| spec.schedule = "whenever".into());
    assert_eq!(step(&mut broken, &[], "2026-03-01T14:30:00Z").1, ["UnparseableSchedule"]);
}

#[test]
fn resumes_after_the_clock_was_set_back() {
    let mut hourly = cron_job(|_| {});
    step(&mut hourly, &[], "2026-03-01T13:00:00Z");
    assert_eq!(step(&mut hourly, &[], "2026-01-01T08:30:00Z").1, ["ClockSkew"]);
    let due = "2026-01-01T09:00:00Z";
    assert_eq!(step(&mut hourly, &[], due).1, [format!("create {}", job_name(due))]);
}
