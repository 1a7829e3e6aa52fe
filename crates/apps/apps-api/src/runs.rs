//! Runs a job on request. A run is a Job with the template that the controller maintains in a suspended CronJob.

use std::sync::Arc;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_apps_types::{App, AppType, ConditionStatus, Run, RunResult, names};
use coracle_objects::object;
use coracle_util::backoff::Backoff;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::Pod;

use crate::application::is_observed;
use crate::caller::{Caller, Client, named_path};
use crate::data::volume::{self, conflict};
use crate::deploy::wait::within;
use crate::id::AppId;
use crate::reason::ROLLOUT_TIMEOUT;

/// The unfinished runs of one application. Further requests get 429.
const RUNNING_MAX: usize = 16;
/// The pause between polls. It doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Starts a run of the serving release, and returns the name of its Job. The caller must be allowed to change the App.
pub(crate) async fn start(privileged: &Client, app: &App) -> Result<String, Status> {
    let id = AppId::of(app);
    let name = &id.name;
    if app.spec.suspend {
        return Err(conflict(format!("application {name} is stopped")));
    }
    // A release may be waiting for the runs of the previous one to leave the volume.
    if !is_observed(app) || app.status.released() == ConditionStatus::Unknown {
        return Err(conflict(format!("a release of application {name} is in progress")));
    }
    if app.status.type_ != Some(AppType::Job) {
        return Err(conflict(format!("application {name} is not a job")));
    }
    let uid = object::uid(&app.metadata);
    let cron_job = privileged.read::<CronJob>(&named_path::<CronJob>(&id, &names::run_template(app))).await?;
    let cron_job = cron_job.filter(|cron_job| object::is_controlled_by(&cron_job.metadata, uid));
    let template = cron_job
        .ok_or_else(|| conflict(format!("application {name} has no release to run")))?
        .spec
        .job_template;

    let jobs = privileged.list::<Job>(Some(&id.namespace), &id.selector()).await?;
    if jobs.iter().filter(|job| !Run::is_finished(job)).count() >= RUNNING_MAX {
        return Err(Status::too_many_requests(
            format!("application {name} already has {RUNNING_MAX} unfinished runs"),
            1,
        ));
    }

    let mut metadata = names::owned_metadata(app, format!("{name:.50}-run-{:08x}", rand::random::<u32>()));
    metadata.labels = template.metadata.and_then(|metadata| metadata.labels);
    let job = privileged.create(&id, &Job { metadata, spec: template.spec, status: None }).await?;
    Ok(object::name(&job.metadata).to_owned())
}

/// Describes a run: at once, or with a `limit`, when it has finished. 404 if there is none, and 504 after the limit.
pub(crate) async fn describe(
    caller: &Caller<'_>,
    id: &AppId,
    job: &str,
    limit: Option<Duration>,
) -> Result<Run, Status> {
    let privileged = caller.privileged();
    let Some(limit) = limit else { return read(&privileged, id, job).await };
    let finished = within(caller, limit, async {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let run = read(&privileged, id, job).await?;
            if run.result != RunResult::Running {
                return Ok(run);
            }
            backoff.sleep().await;
        }
    });
    finished.await?.ok_or_else(|| {
        let message = format!("waiting for run {job} to finish");
        Status::failure(504, ROLLOUT_TIMEOUT, format!("timed out {message}"))
            .with_cause("Running", message, "")
    })
}

async fn read(privileged: &Client, id: &AppId, name: &str) -> Result<Run, Status> {
    let job = volume::read::<Job>(privileged, Some(&id.namespace), name).await?;
    let job = job.filter(|job| object::label(&job.metadata, names::APP_LABEL) == Some(&id.name));
    let job = job.ok_or_else(|| Status::not_found("", "runs", name))?;
    let pods = privileged.list::<Pod>(Some(&id.namespace), &id.selector()).await?;
    Ok(Run::new(&job, &pods.iter().map(Arc::as_ref).collect::<Vec<_>>()))
}
