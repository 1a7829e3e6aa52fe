//! kube-scheduler: assigns pending pods to nodes.
//!
//! One task owns the queue and the cluster cache, updates both from informers, and
//! schedules one pod at a time. Bindings are written concurrently by other tasks, so no decision waits for
//! the API. The task is event-driven: no timer runs while no pod is pending.
//!
//! `driver`, `binder` and `reporter` talk to the API. The other modules are pure:
//!
//! - `cluster` caches the nodes and their pods, updated incrementally;
//! - `storage` holds claims, volumes and classes;
//! - `topology` counts pods by zone or host, and `label_index` finds them by label;
//! - `queue` holds the pending pods and decides when to retry them;
//! - `schedule` finds a node for one pod through the plugins of a `framework`;
//! - `preemption` finds lower-priority pods to evict;
//! - `plugins` are the rules, one file each, under the names Kubernetes gives them;
//! - `condition` reports the outcome in the pod's `PodScheduled` condition.
//!
//! State owned: nothing that a restart could lose. Only one scheduler of a name may run at a time; leader
//! election is up to the caller.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod binder;
mod cluster;
mod condition;
mod driver;
mod framework;
mod label_index;
mod metrics;
mod node_info;
mod plugins;
mod pod_info;
mod preemption;
mod queue;
mod reporter;
mod schedule;
mod storage;
#[cfg(test)]
mod testing;
mod topology;
mod topology_labels;

use coracle_api::Version;
use coracle_client::Informers;
use coracle_client::events::Recorder;
use coracle_metrics::{Component, Definition, MetricSet as _, Registry};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::binder::Binder;
use crate::driver::{Scheduler, Sources};
use crate::metrics::{Observer, SchedulerMetrics};
use crate::reporter::Reporter;

/// The metrics that this crate defines.
pub const METRICS: &[&[Definition]] = &[SchedulerMetrics::DEFINITIONS];

/// The `schedulerName` of pods that do not set one.
pub const DEFAULT_NAME: &str = "default-scheduler";

/// Scheduler configuration.
#[derive(Debug, Clone)]
pub struct Config {
    /// It schedules the pods with this `schedulerName`.
    pub scheduler_name: String,
    /// The Kubernetes release whose behavior it follows.
    pub version: Version,
    /// The reporting instance in its events.
    pub instance: String,
    /// The clock for event and condition timestamps.
    pub clock: coracle_util::clock::Clock,
    /// The registry that has its metrics while it runs.
    pub metrics: Registry,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            scheduler_name: DEFAULT_NAME.to_owned(),
            version: Version::CURRENT,
            instance: String::new(),
            clock: Default::default(),
            metrics: Registry::default(),
        }
    }
}

/// Why the scheduler exited before shutdown was requested.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The informers stopped, so changes would go unnoticed.
    #[error("informers stopped while the scheduler was still running")]
    InformersStopped,
}

/// A scheduler. Cheap to clone: each leadership term runs a fresh copy.
#[derive(Clone)]
pub struct Service {
    config: Config,
    client: kube::Client,
    informers: Informers,
}

impl Service {
    /// A scheduler that has not started. The informers may be shared with other components.
    pub fn new(config: Config, client: kube::Client, informers: Informers) -> Self {
        Self { config, client, informers }
    }

    /// Schedules until `shutdown`.
    ///
    /// # Errors
    /// [`Error::InformersStopped`].
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(self.run_inner(shutdown))
    }

    async fn run_inner(self, shutdown: CancellationToken) -> Result<(), Error> {
        let sources = Sources::new(&self.informers);
        let work = async {
            sources.synced().await;
            let Config { scheduler_name, version, instance, clock, metrics: registry } = self.config;
            let metrics = SchedulerMetrics::default();
            let _registration = registry.register(Component::Scheduler, metrics.clone());
            let observer = Observer::new(metrics, &scheduler_name);
            let recorder = Recorder::new(self.client.clone(), &scheduler_name, &instance).with_clock(clock);
            let reporter = Reporter::new(self.client.clone(), recorder);
            let binder = Binder::new(self.client, &self.informers, observer.clone());
            Scheduler::new(scheduler_name, version, binder, reporter, observer, &self.informers)
                .run(&sources)
                .await;
        };
        match shutdown.run_until_cancelled(work).await {
            Some(()) if !shutdown.is_cancelled() => Err(Error::InformersStopped),
            _ => Ok(()),
        }
    }
}
