//! Job: watches Jobs and pods.

pub(crate) mod metrics;
pub(crate) mod plan;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_api::Version;
use coracle_client::driver::{Controller, Driver, PlanOutcome, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

use self::metrics::JobMetrics;
use self::plan::{Backoff, Snapshot};
use crate::{namespace_pods, owners};

pub(crate) const NAME: &str = "job-controller";

/// Maximum back-off (as kube-controller-manager): quota may have been freed meanwhile.
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Index of uncounted pods by the key of the Job that tracks them.
const BY_TRACKING_JOB: &str = "counted-by-job";

pub(crate) struct Jobs {
    jobs: Informer<Job>,
    pods: Informer<Pod>,
    metrics: JobMetrics,
    version: Version,
    /// The backoff of each unfinished Job, with the Job's uid.
    backoffs: Mutex<HashMap<ObjectKey, (String, Backoff)>>,
}

pub(crate) fn driver(
    client: &kube::Client,
    informers: &Informers,
    metrics: JobMetrics,
    version: Version,
) -> Driver<Jobs> {
    let jobs = informers.get::<Job>();
    let pods = informers.get::<Pod>();
    owners::index_by_controller(&pods);
    namespace_pods::index(&pods);
    pods.add_index(BY_TRACKING_JOB, |pod| tracking_job(pod).map(|key| key.to_string()).into_iter().collect());
    let controller = Jobs {
        jobs: jobs.clone(),
        pods: pods.clone(),
        metrics: metrics.clone(),
        version,
        backoffs: Mutex::default(),
    };
    let known = jobs.clone();
    Driver::new(client.clone(), controller)
        .watch(&jobs, move |change, queue| {
            if let Delta::Updated { old, new } = change {
                metrics.record_update(old, new);
            }
            queue.add(ObjectKey::of(&**change.object()));
        })
        .watch(&pods, move |change, queue| {
            owners::enqueue_controllers(change, "Job", queue);
            if let Some(key) = tracking_job(change.object()) {
                queue.add(key);
            }
            owners::enqueue_adopters(change, &known, queue, |job| job.spec.as_ref()?.selector.as_ref());
        })
}

/// The key of the Job that has yet to count this pod, if any.
fn tracking_job(pod: &Pod) -> Option<ObjectKey> {
    let name = plan::tracking_job_name(pod)?;
    Some(ObjectKey::new(pod.metadata.namespace.clone().unwrap_or_default(), name))
}

impl Jobs {
    /// Updates the backoff of a Job, or forgets it if the Job creates no more pods.
    fn record_backoff(&self, key: &ObjectKey, job: Option<&Job>, pods: &[Arc<Pod>]) -> Backoff {
        let previous = self.backoffs.lock().remove(key);
        let Some(job) = job.filter(|job| !plan::is_finished(job)) else { return Backoff::default() };
        let Some(spec) = &job.spec else { return Backoff::default() };

        let uid = object::uid(&job.metadata);
        let mut backoff = match previous {
            Some((owner, backoff)) if owner == uid => backoff,
            _ => Backoff::default(),
        };
        let pods = pods.iter().map(|pod| &**pod);
        let controlled: Vec<&Pod> = pods.filter(|pod| object::is_controlled_by(&pod.metadata, uid)).collect();
        backoff.record(spec, &controlled);
        self.backoffs.lock().insert(key.clone(), (uid.to_owned(), backoff.clone()));
        backoff
    }
}

impl Controller for Jobs {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "job"
    }

    fn backoff_max(&self) -> Duration {
        BACKOFF_MAX
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let job = self.jobs.get_key(key);
        let uncounted = self.pods.by_index(BY_TRACKING_JOB, &key.to_string());
        let pods = match &job {
            Some(job) => {
                owners::controlled_or_orphaned(&self.pods, object::uid(&job.metadata), &key.namespace)
            }
            None => Vec::new(),
        };
        let backoff = self.record_backoff(key, job.as_deref(), &pods);
        if job.is_none() && uncounted.is_empty() {
            return Ok(None);
        }
        let namespace_pods = namespace_pods::count(&self.pods, &key.namespace);
        Ok(Some(Snapshot { job, pods, namespace_pods, uncounted, backoff, version: self.version }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }

    fn on_outcome(&self, key: &ObjectKey, outcome: &PlanOutcome) {
        if let Some(job) = self.jobs.get_key(key) {
            self.metrics.record_sync(&job, outcome);
        }
    }
}
