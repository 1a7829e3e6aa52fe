//! The CronJobs of an App.
//!
//! Each schedule of a service is a CronJob that sends a request to its Service. Each schedule of a job is a CronJob
//! that runs its pod. They provide the timer, prevent overlaps and limit the history. `jobs` executes their Jobs.

use std::collections::BTreeMap;
use std::sync::Arc;

use coracle_apps_types::{AppType, Release, RunKind, Schedule, ScheduleStatus, names, pod, runner};
use coracle_images::{Digest, builtin};
use coracle_json::ToJson as _;
use coracle_objects::object::{self, Labels};
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, Job, JobSpec, JobTemplateSpec};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, PodTemplateSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::changes::{Changes, set_annotation};
use super::context::Context;
use super::{jobs, runs};

/// Annotation of a CronJob: the digest of the spec that the controller last wrote, before defaults were added.
const SPEC_DIGEST: &str = "apps.coracle.dev/spec-digest";
/// Label with the App's name on the pods of scheduled requests, which are not the application's own.
const SCHEDULE_OF: &str = "apps.coracle.dev/schedule-of";
/// A run that is this many seconds late is skipped. A scheduled request may take as long to start, and to run.
pub(super) const DEADLINE_S: i64 = 900;

/// Brings the CronJobs up to date.
pub(super) fn sync(context: &Context<'_>, changes: &mut Changes<'_>) {
    let desired = context.deployed.map(|release| cron_jobs(context, release)).unwrap_or_default();
    let existing = || context.snapshot.cron_jobs.iter().map(Arc::as_ref);
    for cron_job in existing().filter(|one| !desired.contains_key(object::name(&one.metadata))) {
        // Deleting it would kill its run.
        let uid = object::uid(&cron_job.metadata);
        let is_running = |job: &Job| object::is_controlled_by(&job.metadata, uid) && !jobs::is_finished(job);
        if jobs::all(context).into_iter().any(is_running) {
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
}

/// Whether a schedule can start the application's pod.
pub(super) fn may_start(context: &Context<'_>) -> bool {
    context.snapshot.cron_jobs.iter().any(|cron_job| {
        let template = cron_job.spec.job_template.metadata.as_ref();
        template.and_then(names::release_of).is_some() && cron_job.spec.suspend != Some(true)
    })
}

/// The result of each schedule.
pub(super) fn statuses(context: &Context<'_>) -> Vec<ScheduleStatus> {
    let all = jobs::all(context);
    let status = |schedule: &Schedule| {
        let name = cron_job_name(context.name, &schedule.name());
        let is_own =
            |job: &&Job| object::controller_of(&job.metadata).is_some_and(|owner| owner.name == name);
        let existing = all.iter().copied().filter(is_own).filter_map(|job| jobs::summary(context, job));

        let earlier = context.app.status.schedules.iter().find(|one| one.schedule.name() == schedule.name());
        let reported = earlier.and_then(|earlier| earlier.last_run.as_ref());
        ScheduleStatus { schedule: schedule.clone(), last_run: runs::most_recent(reported, existing) }
    };
    context.app.spec.schedules.iter().map(status).collect()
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

/// A Job that runs a release.
fn job(context: &Context<'_>, release: &Release) -> JobTemplateSpec {
    let pod = runner::release_pod(context.app, release, RunKind::Job, &[]);
    job_template(pod.metadata.labels.clone().unwrap_or_default(), pod)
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
        ..Container::default()
    };
    let mut spec = PodSpec {
        containers: vec![container],
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        ..PodSpec::default()
    };
    runner::restrict(&mut spec);

    let labels = Labels::from([(SCHEDULE_OF.to_owned(), context.name.to_owned())]);
    let metadata = ObjectMeta { labels: Some(labels), ..ObjectMeta::default() };
    job_template(runner::run_labels(context.name), runner::new_pod(metadata, spec, RunKind::Job))
}

/// A run is not retried, because it may not be safe to repeat.
fn job_template(labels: Labels, pod: Pod) -> JobTemplateSpec {
    let metadata = ObjectMeta { owner_references: None, ..pod.metadata };
    let spec = JobSpec {
        managed_by: Some(jobs::MANAGER.to_owned()),
        backoff_limit: Some(0),
        template: PodTemplateSpec { metadata: Some(metadata), spec: pod.spec },
        ..JobSpec::default()
    };
    JobTemplateSpec {
        metadata: Some(ObjectMeta { labels: Some(labels), ..ObjectMeta::default() }),
        spec: Some(spec),
    }
}
