//! CronJob: watches CronJobs and their Jobs.

pub(crate) mod metrics;
pub(crate) mod plan;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJob, Job};

use self::metrics::CronJobMetrics;
use self::plan::Snapshot;
use crate::owners;

pub(crate) const NAME: &str = "cronjob-controller";

pub(crate) struct CronJobs {
    cron_jobs: Informer<CronJob>,
    jobs: Informer<Job>,
}

pub(crate) fn driver(
    client: &kube::Client,
    informers: &Informers,
    metrics: CronJobMetrics,
    started_at: Timestamp,
) -> Driver<CronJobs> {
    let cron_jobs = informers.get::<CronJob>();
    let jobs = informers.get::<Job>();
    owners::index_by_controller(&jobs);
    let controller = CronJobs { cron_jobs: cron_jobs.clone(), jobs: jobs.clone() };
    Driver::new(client.clone(), controller)
        .watch(&cron_jobs, |change, queue| queue.add(ObjectKey::of(&**change.object())))
        .watch(&jobs, move |change, queue| {
            if let Delta::Added(job) = change {
                metrics.record_job(job, started_at);
            }
            owners::enqueue_controllers(change, "CronJob", queue);
        })
}

impl Controller for CronJobs {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "cronjob"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(cron_job) = self.cron_jobs.get_key(key) else { return Ok(None) };
        let jobs = owners::controlled_by(&self.jobs, object::uid(&cron_job.metadata));
        Ok(Some(Snapshot { cron_job, jobs }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
