//! Converts the runs that were stored as Jobs to Runs.
//!
//! | Module | Job |
//! |---|---|
//! | `plan` | Describes a run from its Job and pods |
//! | `output` | Reads its output from the node's container log, and stores it |
//!
//! Each Job first gets a placeholder: an unfinished Run without a task, which the Run controller leaves alone. The Job
//! keeps running, and its result is recorded when it has one. That can take hours and needs the nodes, so it continues
//! after the format has been recorded.
//!
//! # Invariants
//!
//! - Every server does this, and each write of a Run is a compare-and-swap.
//! - A Job is deleted only after its Run has finished, and never while a server could return to the previous version.
//!   Until then, only release commands are converted, because the App controller waits for their results.

mod output;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use coracle_apps_types::{Run, RunOutput, names};
use coracle_client::Api;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions};

use self::output::ReadError;
use self::plan::{JOB_UID_LABEL, KIND_LABEL, OldRun, OutputSource};

/// How long the output of a finished run is waited for. It is then recorded as lost.
const OUTPUT_PATIENCE: Duration = Duration::from_secs(120);
/// The label with which the Job controller marks the pods of a Job.
const JOB_NAME_LABEL: &str = "batch.kubernetes.io/job-name";

/// What one server remembers between attempts.
#[derive(Default)]
pub(crate) struct Converter {
    /// The UIDs of the Jobs, when their placeholders were last checked.
    known_jobs: Option<BTreeSet<String>>,
    /// When the output of a Job was first requested, by its UID.
    waiting_since: HashMap<String, Instant>,
    /// The nodes that have not responded during this attempt.
    silent_nodes: HashSet<String>,
}

/// Creates the placeholders, so that no idempotency key starts its run again. This needs no node.
pub(crate) async fn reserve(client: &kube::Client) -> Result<()> {
    let cron_jobs = list_cron_jobs(client).await?;
    let mut result = Ok(());
    for old in list_runs(client, &cron_jobs, false).await? {
        if let Err(error) = find_or_create(client, &old).await {
            result = Err(anyhow::Error::new(error).context(format!("failed to create Run {}", old.name())));
        }
    }
    result
}

impl Converter {
    /// Converts what has finished. Returns whether nothing is left. `is_pending` is whether the data still has format 2.
    pub(crate) async fn advance(&mut self, client: &kube::Client, is_pending: bool) -> Result<bool> {
        // A CronJob is read before its Jobs, so that none is missed while the App controller updates it.
        let cron_jobs = if is_pending { Vec::new() } else { list_cron_jobs(client).await? };
        let runs = list_runs(client, &cron_jobs, is_pending).await?;

        let jobs: BTreeSet<String> = runs.iter().map(|old| old.uid().to_owned()).collect();
        if self.known_jobs.as_ref() != Some(&jobs) {
            delete_orphans(client, &jobs).await.context("failed to delete the Runs of deleted Jobs")?;
            self.waiting_since.retain(|uid, _| jobs.contains(uid));
            self.known_jobs = Some(jobs);
        }

        self.silent_nodes.clear();
        let mut is_done = !is_pending && !cron_jobs.iter().any(plan::starts_old_jobs);
        let mut failure = None;
        for old in &runs {
            match self.convert(client, old, is_pending).await {
                Ok(is_converted) => is_done &= is_converted,
                Err(error) if is_stale(&error) => is_done = false,
                Err(error) => {
                    let context = format!("failed to convert Job {}/{}", old.namespace(), old.name());
                    failure = Some(anyhow::Error::new(error).context(context));
                }
            }
        }
        failure.map_or(Ok(is_done), Err)
    }

    /// Returns whether a Job needs nothing more.
    async fn convert(&mut self, client: &kube::Client, old: &OldRun, is_pending: bool) -> kube::Result<bool> {
        let run = find_or_create(client, old).await?;
        let is_placeholder = object::label(&run.metadata, JOB_UID_LABEL) == Some(old.uid());
        let keeps_job = is_pending || old.is_scheduled;
        if keeps_job && !is_placeholder {
            return Ok(true);
        }

        let selection = ListParams::default().labels(&format!("{JOB_NAME_LABEL}={}", old.name()));
        let pods = Api::<Pod>::namespaced(client.clone(), old.namespace()).list(&selection).await?.items;
        let Some(mut result) = old.result(&pods, Timestamp::now()) else {
            if is_placeholder {
                follow(client, old, run, &pods).await?;
            }
            return Ok(false);
        };

        if is_placeholder {
            let source = old.output_source(&pods, &result);
            let Some(output) = self.output(client, old, source, is_pending).await else { return Ok(false) };
            result.output = output;
            replace(client, old, &plan::finished(run, result)).await?;
        }
        if !keeps_job {
            // The pods and the Secret with the input belong to the Job.
            let same_job = Preconditions { uid: Some(old.uid().to_owned()), resource_version: None };
            let params = DeleteParams::background().preconditions(same_job);
            Api::<Job>::namespaced(client.clone(), old.namespace()).delete(old.name(), &params).await?;
        }
        Ok(true)
    }

    /// Reads and stores the output of a finished run; `None` if that should be tried again.
    async fn output(
        &mut self,
        client: &kube::Client,
        old: &OldRun,
        source: OutputSource,
        is_pending: bool,
    ) -> Option<RunOutput> {
        let (node, path) = match source {
            OutputSource::Empty => return Some(RunOutput::default()),
            OutputSource::DeletedPod => return Some(output::lost("its pod was deleted")),
            OutputSource::Log { node, path } => (node, path),
        };
        let since = *self.waiting_since.entry(old.uid().to_owned()).or_insert_with(Instant::now);
        let is_overdue = since.elapsed() >= OUTPUT_PATIENCE;

        let streams = match self.read(client, node, &path).await {
            Ok(streams) => streams,
            Err(error) if is_overdue || error == ReadError::Rotated => return Some(output::lost(error)),
            Err(_) => return None,
        };
        // A server of the previous version would collect the blob, because it does not know Runs.
        if streams.is_short() || is_pending {
            return Some(streams.inline());
        }
        match streams.push(client, old.namespace()).await {
            Ok(pushed) => Some(pushed),
            Err(error) => {
                tracing::warn!(
                    run = old.name(),
                    error = format!("{error:#}"),
                    "failed to store a run's output"
                );
                is_overdue.then(|| streams.inline())
            }
        }
    }

    /// A node that does not respond delays an attempt only once.
    async fn read(
        &mut self,
        client: &kube::Client,
        node: String,
        path: &str,
    ) -> Result<output::Streams, ReadError> {
        if self.silent_nodes.contains(&node) {
            return Err(ReadError::Timeout);
        }
        let read = output::read(client, path).await;
        if matches!(read, Err(ReadError::Timeout)) {
            self.silent_nodes.insert(node);
        }
        read
    }
}

/// Passes a request to stop on to an unfinished Job, and its progress back to the placeholder.
async fn follow(client: &kube::Client, old: &OldRun, mut run: Run, pods: &[Pod]) -> kube::Result<()> {
    if let Some(patch) = old.stop_patch(run.spec.stop.as_ref(), pods) {
        let jobs = Api::<Job>::namespaced(client.clone(), old.namespace());
        jobs.patch_metadata(old.name(), &PatchParams::default(), &Patch::Merge(patch)).await?;
    }

    let progress = old.progress(pods);
    if run.status == progress {
        return Ok(());
    }
    run.status = progress;
    replace(client, old, &run).await
}

async fn find_or_create(client: &kube::Client, old: &OldRun) -> kube::Result<Run> {
    let runs = Api::<Run>::namespaced(client.clone(), old.namespace());
    if let Some(run) = runs.get_opt(old.name()).await? {
        return Ok(run);
    }
    runs.create(&PostParams::default(), &old.placeholder()).await
}

async fn replace(client: &kube::Client, old: &OldRun, run: &Run) -> kube::Result<()> {
    let runs = Api::<Run>::namespaced(client.clone(), old.namespace());
    runs.replace(old.name(), &PostParams::default(), run).await.map(drop)
}

/// Deletes the placeholders whose Job has expired or was deleted. `jobs` has the UIDs of some that exist.
async fn delete_orphans(client: &kube::Client, jobs: &BTreeSet<String>) -> kube::Result<()> {
    let selection = ListParams::default().labels(JOB_UID_LABEL);
    let placeholders = Api::<Run>::all(client.clone()).list_metadata(&selection).await?.items;
    for placeholder in placeholders {
        let metadata = placeholder.metadata;
        let uid = object::label(&metadata, JOB_UID_LABEL).unwrap_or_default();
        if jobs.contains(uid) {
            continue;
        }

        let namespace = metadata.namespace.as_deref().unwrap_or_default();
        let name = object::name(&metadata);
        let job = Api::<Job>::namespaced(client.clone(), namespace).get_metadata_opt(name).await?;
        if job.is_some_and(|job| object::uid(&job.metadata) == uid && !object::is_deleting(&job.metadata)) {
            continue;
        }

        // Another server may have finished it since.
        let unchanged = Preconditions { uid: None, resource_version: metadata.resource_version.clone() };
        let params = DeleteParams::default().preconditions(unchanged);
        let deleted = Api::<Run>::namespaced(client.clone(), namespace).delete(name, &params).await;
        if let Err(error) = deleted
            && !is_stale(&error)
        {
            return Err(error);
        }
    }
    Ok(())
}

async fn list_runs(client: &kube::Client, cron_jobs: &[CronJob], is_pending: bool) -> Result<Vec<OldRun>> {
    let selectors = match is_pending {
        true => vec![format!("{KIND_LABEL}=release-command")],
        false => vec![KIND_LABEL.to_owned(), format!("{},!{KIND_LABEL}", names::APP_LABEL)],
    };
    let mut runs = Vec::new();
    for selector in selectors {
        let listed = Api::<Job>::all(client.clone()).list(&ListParams::default().labels(&selector)).await;
        for job in listed.context("failed to list the Jobs")?.items {
            runs.extend(OldRun::new(job, cron_jobs));
        }
    }
    Ok(runs)
}

async fn list_cron_jobs(client: &kube::Client) -> Result<Vec<CronJob>> {
    let selection = ListParams::default().labels(names::APP_LABEL);
    let listed = Api::<CronJob>::all(client.clone()).list(&selection).await;
    Ok(listed.context("failed to list the CronJobs")?.items)
}

/// Whether another server or a controller has changed the object first.
fn is_stale(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if matches!(status.code, 404 | 409))
}
