//! The CronJobs of an App, and the results of their Jobs.
//!
//! Each schedule of a service is a CronJob that sends a request to its Service. Each schedule of a job is a CronJob
//! that runs its pod. Runs on request are Jobs that the REST API creates, and that expire automatically.

use std::collections::BTreeMap;
use std::sync::Arc;

use coracle_apps_types::run::{self, RunKind};
use coracle_apps_types::{
    AppType, Phase, Release, RunResult, RunSummary, Schedule, ScheduleStatus, Strategy, names, pod, reason,
};
use coracle_images::{Digest, builtin};
use coracle_json::ToJson as _;
use coracle_objects::action::Write;
use coracle_objects::object;
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, Job, JobSpec, JobTemplateSpec};
use k8s_openapi::api::core::v1::{Container, PodSpec, PodTemplateSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::changes::{Changes, set_annotation};
use super::context::Context;
use super::progress;
use super::snapshot::Problem;

/// Annotation of a CronJob: the digest of the spec that the controller last wrote, before defaults were added.
const SPEC_DIGEST: &str = "apps.coracle.dev/spec-digest";
/// Label with the App's name on the pods of scheduled requests, which are not the application's own.
const SCHEDULE_OF: &str = "apps.coracle.dev/schedule-of";
/// A run that is this many seconds late is skipped. A scheduled request also fails after this long.
const DEADLINE_S: i64 = 900;

/// Brings the CronJobs up to date, and deletes the runs that are in the way.
pub(super) fn sync(context: &Context<'_>, changes: &mut Changes<'_>) {
    let desired = context.deployed.map(|release| cron_jobs(context, release)).unwrap_or_default();
    let existing = || context.snapshot.cron_jobs.iter().map(Arc::as_ref);
    for cron_job in existing().filter(|one| !desired.contains_key(object::name(&one.metadata))) {
        // Deleting it would kill its run.
        let uid = object::uid(&cron_job.metadata);
        let is_running =
            |job: &&Job| object::is_controlled_by(&job.metadata, uid) && !RunSummary::is_finished(job);
        if runs(context).iter().any(is_running) {
            let spec = CronJobSpec { suspend: Some(true), ..cron_job.spec.clone() };
            changes.ensure(Some(cron_job), |_| CronJob { spec, ..cron_job.clone() });
        } else {
            changes.remove(Some(cron_job));
        }
    }
    for (name, spec) in desired {
        let live = existing().find(|one| object::name(&one.metadata) == name && context.owns(*one));
        changes.ensure(live, |live| cron_job(context, name, spec, live));
    }

    for job in runs(context).into_iter().filter(|job| !RunSummary::is_finished(job)) {
        if is_abandoned(context, job) {
            changes.write(Write::delete(job));
        } else if blocks_release(context, job) {
            interrupt(context, job, changes);
        }
    }
}

/// Stops a run. If deleting its pod is enough for that, the Job remains to tell its client what has happened.
fn interrupt(context: &Context<'_>, job: &Job, changes: &mut Changes<'_>) {
    let has_retries = job.spec.as_ref().is_some_and(|spec| spec.backoff_limit != Some(0));
    match context.pods().find(|pod| object::is_controlled_by(&pod.metadata, object::uid(&job.metadata))) {
        Some(pod) if object::is_active(pod) && !has_retries => changes.write(Write::delete(pod)),
        Some(_) if !has_retries => {}
        _ => changes.write(Write::delete(job)),
    }
}

/// Whether a run cannot start, and belongs to an outdated release. It would block its schedule, and the release that fixes
/// it.
fn is_abandoned(context: &Context<'_>, job: &Job) -> bool {
    let current = match RunKind::of(&job.metadata) {
        Some(RunKind::ReleaseCommand) => context.pending,
        // Its client sees why it does not start.
        Some(RunKind::Command) => return false,
        Some(_) => context.pending.or(context.serving),
        None => context.snapshot.history.latest(),
    };
    let current = current.map(|release| release.spec.number);
    let is_outdated = names::release_of(&job.metadata).is_some_and(|number| Some(number) != current);
    is_outdated && (run(context, job).result == RunResult::Failed || obstacle(context, job).is_some())
}

/// Whether a release needs the volume that a command uses. Nothing else stops a command, which can run for hours.
fn blocks_release(context: &Context<'_>, job: &Job) -> bool {
    let is_recreating = context.pending.is_some_and(|release| {
        release.status.phase == Phase::Stopping && release.status.strategy == Strategy::Recreate
    });
    is_recreating && RunKind::of(&job.metadata) == Some(RunKind::Command)
}

/// Whether the application's pod is running as a job, or a schedule could start it.
pub(super) fn may_run(context: &Context<'_>) -> bool {
    let is_scheduled = context.snapshot.cron_jobs.iter().any(|cron_job| {
        let template = cron_job.spec.job_template.metadata.as_ref();
        template.and_then(names::release_of).is_some() && cron_job.spec.suspend != Some(true)
    });
    let is_running = |job: &&Job| names::release_of(&job.metadata).is_some() && !RunSummary::is_finished(job);
    is_scheduled || runs(context).iter().any(is_running)
}

/// The result of each schedule.
pub(super) fn schedule_statuses(context: &Context<'_>) -> Vec<ScheduleStatus> {
    let runs = runs(context);
    let status = |schedule: &Schedule| {
        let name = cron_job_name(context.name, &schedule.name());
        let is_own =
            |job: &&&Job| object::controller_of(&job.metadata).is_some_and(|owner| owner.name == name);
        ScheduleStatus {
            schedule: schedule.clone(),
            last_run: runs.iter().find(is_own).map(|job| run(context, job)),
        }
    };
    context.app.spec.schedules.iter().map(status).collect()
}

/// The most recent run of a job. Its result remains in the status after the run has expired.
pub(super) fn last_run(context: &Context<'_>) -> Option<RunSummary> {
    let reported = context.app.status.last_run.clone().filter(|run| run.result != RunResult::Running);
    let is_job = |job: &&Job| {
        names::release_of(&job.metadata).is_some()
            && RunKind::of(&job.metadata).is_none_or(|kind| kind == RunKind::Job)
    };
    let existing = runs(context).into_iter().find(is_job).map(|job| run(context, job));
    // Of two runs that started in the same second, the last one is selected.
    reported.into_iter().chain(existing).max_by_key(|run| run.started_at)
}

/// The Jobs of the App and of its CronJobs, newest first.
pub(super) fn runs<'a>(context: &Context<'a>) -> Vec<&'a Job> {
    let is_scheduled = |job: &Job| {
        let mut owners = context.snapshot.cron_jobs.iter().filter(|cron_job| context.owns(&***cron_job));
        owners.any(|cron_job| object::is_controlled_by(&job.metadata, object::uid(&cron_job.metadata)))
    };
    let all = context.snapshot.jobs.iter().map(Arc::as_ref).filter(|job| !object::is_deleting(&job.metadata));
    let mut runs: Vec<&Job> = all.filter(|job| context.owns(*job) || is_scheduled(job)).collect();
    runs.sort_by_key(|job| std::cmp::Reverse((&job.metadata.creation_timestamp, &job.metadata.name)));
    runs
}

pub(super) fn run(context: &Context<'_>, job: &Job) -> RunSummary {
    let run = RunSummary::new(job, &context.pods().collect::<Vec<_>>());
    RunSummary { message: run.message.or_else(|| Some(obstacle(context, job)?.message)), ..run }
}

/// Why a run of a job or a schedule has no pod on a node.
pub(super) fn first_obstacle(context: &Context<'_>) -> Option<Problem> {
    let is_regular = |job: &&Job| RunKind::of(&job.metadata).is_none_or(|kind| kind == RunKind::Job);
    runs(context).into_iter().filter(is_regular).find_map(|job| obstacle(context, job))
}

pub(super) fn obstacle(context: &Context<'_>, job: &Job) -> Option<Problem> {
    if RunSummary::is_finished(job) {
        return None;
    }
    match context.pods().find(|pod| object::is_controlled_by(&pod.metadata, object::uid(&job.metadata))) {
        Some(pod) => {
            let cause = progress::unschedulable(pod)?;
            Some(Problem::new(reason::UNSCHEDULABLE, format!("waiting for a node: {cause}")))
        }
        None => context.pod_rejection(job).map(|cause| Problem::new(reason::REJECTED, cause)),
    }
}

/// The specs of the CronJobs, by name. Schedules belong to the App, so some may not suit the type of the release.
fn cron_jobs(context: &Context<'_>, release: &Release) -> BTreeMap<String, CronJobSpec> {
    let mut specs = BTreeMap::new();
    for schedule in &context.app.spec.schedules {
        let spec = match (&schedule.path, release.app_type()) {
            (None, AppType::Job) => {
                cron_spec(&schedule.cron, job(context, release), context.must_stop(release, "Job"))
            }
            (Some(path), AppType::Service) => {
                cron_spec(&schedule.cron, request(context, path), context.app.spec.suspend)
            }
            _ => continue,
        };
        specs.insert(cron_job_name(context.name, &schedule.name()), spec);
    }
    specs
}

/// The name of a CronJob has up to 52 characters.
fn cron_job_name(app: &str, schedule: &str) -> String {
    let hash = Digest::of(format!("{app} {schedule}").as_bytes()).to_hex();
    format!("{app:.41}-{hash:.10}")
}

fn cron_job(context: &Context<'_>, name: String, spec: CronJobSpec, live: Option<&CronJob>) -> CronJob {
    let mut desired = CronJob { metadata: names::owned_metadata(context.app, name), spec, status: None };
    let digest = Digest::of(desired.to_json().unwrap_or_default().as_bytes()).to_hex();
    if let Some(live) = live {
        let is_current = object::annotation(&live.metadata, SPEC_DIGEST) == Some(&digest);
        if is_current && live.spec.suspend == desired.spec.suspend {
            return live.clone();
        }
        desired.metadata = live.metadata.clone();
    }
    set_annotation(&mut desired, SPEC_DIGEST, Some(digest));
    desired
}

fn cron_spec(cron: &str, job_template: JobTemplateSpec, is_suspended: bool) -> CronJobSpec {
    CronJobSpec {
        schedule: cron.to_owned(),
        time_zone: Some("Etc/UTC".to_owned()),
        suspend: Some(is_suspended),
        concurrency_policy: Some("Forbid".to_owned()),
        starting_deadline_seconds: Some(DEADLINE_S),
        successful_jobs_history_limit: Some(1),
        failed_jobs_history_limit: Some(1),
        job_template,
    }
}

/// A run is not retried, because it may not be safe to repeat.
fn job(context: &Context<'_>, release: &Release) -> JobTemplateSpec {
    let template = run::release_pod(context.app, release, &[]);
    let labels = template.metadata.as_ref().and_then(|metadata| metadata.labels.clone());
    JobTemplateSpec {
        metadata: Some(ObjectMeta { labels, ..ObjectMeta::default() }),
        spec: Some(JobSpec { backoff_limit: Some(0), template, ..JobSpec::default() }),
    }
}

/// A Job that sends `GET path` to the App's Service. It meets the `restricted` Pod Security Standard.
fn request(context: &Context<'_>, path: &str) -> JobTemplateSpec {
    let url = format!("http://{}{}", context.name, pod::escape(path));
    let header = format!("Host: {}", context.hosts.main().unwrap_or_else(|| context.name.to_owned()));
    let timeout = DEADLINE_S.to_string();
    let command = [
        "wget",
        "-q",
        "-O",
        "/dev/null",
        "-T",
        &timeout,
        "-U",
        "coracle-schedule",
        "--header",
        &header,
        &url,
    ];
    let amounts = |cpu: &str, memory: &str| {
        let amounts = [("cpu", cpu), ("memory", memory)];
        Some(amounts.map(|(name, amount)| (name.to_owned(), Quantity(amount.to_owned()))).into())
    };
    let container = Container {
        name: "request".to_owned(),
        image: Some(format!("{}/toolbox:latest", builtin::REPOSITORY)),
        image_pull_policy: Some("IfNotPresent".to_owned()),
        command: Some(command.map(str::to_owned).into()),
        resources: Some(ResourceRequirements {
            requests: amounts("10m", "16Mi"),
            limits: amounts("100m", "32Mi"),
            claims: None,
        }),
        termination_message_policy: Some("FallbackToLogsOnError".to_owned()),
        ..Container::default()
    };
    let mut pod = PodSpec {
        containers: vec![container],
        restart_policy: Some("Never".to_owned()),
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        ..PodSpec::default()
    };
    run::restrict(&mut pod);

    let labeled = |key: &str| {
        let labels = BTreeMap::from([(key.to_owned(), context.name.to_owned())]);
        Some(ObjectMeta { labels: Some(labels), ..ObjectMeta::default() })
    };
    let job = JobSpec {
        backoff_limit: Some(0),
        active_deadline_seconds: Some(DEADLINE_S),
        template: PodTemplateSpec { metadata: labeled(SCHEDULE_OF), spec: Some(pod) },
        ..JobSpec::default()
    };
    JobTemplateSpec { metadata: labeled(names::APP_LABEL), spec: Some(job) }
}
