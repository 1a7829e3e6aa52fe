//! The reconcile loop shared by all controllers.
//!
//! Event handlers map informer changes to keys, and a de-duplicating [`Queue`] hands the keys to a few
//! workers. A worker takes a snapshot, calls the controller's pure `plan`, executes it, and waits until the
//! informers have observed the writes before it marks the key done. Failures are retried with exponential
//! back-off, and a retried create keeps its generated name. Nothing polls: an idle controller costs nothing.

mod execute;
pub(crate) mod metrics;
mod names;
mod queue;
#[cfg(test)]
mod tests;
mod waits;

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::hash::Hash;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use coracle_metrics::{Component, Registration, Registry};
use coracle_objects::action::Plan;
use coracle_util::clock::Clock;
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use jiff::Timestamp;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use self::execute::{Executor, Failure, PlanOutcome, path};
use self::metrics::ControllerMetrics;
use self::names::Names;
pub use self::queue::{BACKOFF_MAX, BACKOFF_MIN, Queue};
use self::waits::Waits;
use crate::events::Recorder;
use crate::informer::{Delta, Informer, Object};

/// Default number of workers per controller.
const WORKERS_DEFAULT: usize = 8;

/// Why a snapshot could not be taken.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// A live read failed.
    #[error("failed to read {what}")]
    Read {
        /// A description of the object being read.
        what: String,
        /// The API error.
        #[source]
        source: Box<kube::Error>,
    },
}

impl SnapshotError {
    /// A failed read of `what`.
    pub fn read(what: impl Into<String>, source: kube::Error) -> Self {
        SnapshotError::Read { what: what.into(), source: Box::new(source) }
    }
}

/// What a controller's work queue can hold.
pub trait QueueKey: Clone + Eq + Hash + fmt::Display + Send + Sync + 'static {}

impl<T> QueueKey for T where T: Clone + Eq + Hash + fmt::Display + Send + Sync + 'static {}

/// A controller's snapshot and planning logic. The [`Driver`] does the watching, queueing and applying.
pub trait Controller: Send + Sync + 'static {
    /// The work queue key; no key is reconciled concurrently with itself.
    type Key: QueueKey;
    /// All inputs of a plan, except the time.
    type Snapshot: Send + Sync + 'static;

    /// Its name in logs and in `coracle_controller_*` metrics, such as `deployment-controller`.
    fn name(&self) -> &'static str;

    /// The name of its work queue in metrics; override it where kube-controller-manager has such a queue.
    fn queue_name(&self) -> &'static str {
        self.name()
    }

    /// The source component of its events; override it where kube-controller-manager's differs from the name.
    fn event_source(&self) -> &'static str {
        self.name()
    }

    /// Maximum back-off after consecutive failures.
    fn backoff_max(&self) -> Duration {
        BACKOFF_MAX
    }

    /// Gathers the inputs for `key`; `None` if there is nothing to reconcile.
    fn snapshot(
        &self,
        key: &Self::Key,
    ) -> impl Future<Output = Result<Option<Self::Snapshot>, SnapshotError>> + Send;

    /// Computes the actions for a snapshot, without I/O.
    fn plan(&self, snapshot: &Self::Snapshot, now: Timestamp) -> Plan;

    /// Called with a plan's outcome, before the key is marked done.
    fn on_outcome(&self, _key: &Self::Key, _outcome: &PlanOutcome) {}
}

/// Runs one [`Controller`].
pub struct Driver<C: Controller> {
    controller: Arc<C>,
    executor: Executor,
    queue: Queue<C::Key>,
    workers: usize,
    clock: Clock,
    synced: Vec<BoxFuture<'static, ()>>,
    sources: Vec<Source>,
    registrations: Vec<Registration>,
}

impl<C: Controller> Driver<C> {
    /// A driver that watches nothing yet; its events come from the controller's
    /// [`Controller::event_source`]. Must be called inside a tokio runtime.
    pub fn new(client: kube::Client, controller: C) -> Self {
        let recorder = Recorder::new(client.clone(), controller.event_source(), "");
        Driver {
            controller: Arc::new(controller),
            executor: Executor::new(client, recorder),
            queue: Queue::new(),
            workers: WORKERS_DEFAULT,
            clock: Clock::default(),
            synced: Vec::new(),
            sources: Vec::new(),
            registrations: Vec::new(),
        }
    }

    /// Sets how many keys are reconciled concurrently.
    #[must_use]
    pub fn workers(mut self, workers: usize) -> Self {
        self.workers = workers.max(1);
        self
    }

    /// Plans with this clock, and requeues all delayed keys when it jumps.
    #[must_use]
    pub fn clock(mut self, clock: Clock) -> Self {
        self.sources.push(flush_on_jumps(&clock, self.queue.clone()));
        self.executor.set_clock(clock.clone());
        Self { clock, ..self }
    }

    /// Adds an event handler: `map` enqueues the keys that a change affects. The informer is also used to
    /// observe the controller's own writes of its kind.
    #[must_use]
    pub fn watch<K: Object>(
        mut self,
        informer: &Informer<K>,
        map: impl Fn(&Delta<K>, &Queue<C::Key>) + Send + 'static,
    ) -> Self {
        self.sources.push(handle_changes(informer, &self.queue, Box::new(map)));
        self.depends_on(informer)
    }

    /// Waits for an informer to sync before the first reconcile and uses it to observe writes, without adding
    /// an event handler.
    #[must_use]
    pub fn depends_on<K: Object>(mut self, informer: &Informer<K>) -> Self {
        self.executor.observe_writes_with(informer);
        self.synced.push(informer.synced_owned());
        self
    }

    /// Waits for `ready` before the first reconcile.
    #[must_use]
    pub fn after(mut self, ready: BoxFuture<'static, ()>) -> Self {
        self.synced.push(ready);
        self
    }

    /// Reports the metrics of the controller and its queue in `registry` until the controller stops.
    #[must_use]
    pub fn metrics(mut self, registry: &Registry) -> Self {
        let metrics = ControllerMetrics::default();
        self.executor.metrics = metrics.series(self.name());
        self.registrations = vec![
            registry.register(Component::ControllerManager, metrics),
            self.queue.register_metrics(self.controller.queue_name(), registry),
        ];
        self
    }

    /// The controller's queue, to add keys from elsewhere.
    #[must_use]
    pub fn queue(&self) -> Queue<C::Key> {
        self.queue.clone()
    }

    /// The controller's name.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.controller.name()
    }

    /// For tests: runs the event handlers without workers, so the queue shows what a change enqueues.
    /// Dropping the returned tasks stops them.
    pub async fn run_handlers(self) -> (Queue<C::Key>, JoinSet<()>) {
        join_all(self.synced).await;
        (self.queue, self.sources.into_iter().map(|subscribe| subscribe()).collect())
    }

    /// Runs until shutdown; reconciles in progress finish first.
    ///
    /// # Panics
    /// If an event handler panicked, since changes would then go unnoticed. A panic in a reconcile fails only
    /// that key.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        let Driver { controller, executor, queue, workers, clock, synced, sources, registrations } = self;
        let name = controller.name();
        let backoff_max = controller.backoff_max();
        let waits = Arc::default();
        let names = Arc::default();
        let worker = Worker { name, backoff_max, controller, executor, queue, waits, names, clock, shutdown };
        worker.run_pool(workers, synced, sources).map(move |()| drop(registrations)).boxed()
    }
}

// Nothing below is generic over the controller, except `Planner`'s implementation: most controllers have
// the same key type, and so share one compiled copy.

/// Subscribes to changes and returns the task that handles them. All sources subscribe before the first worker
/// starts, so that they see every change to what a worker reads.
type Source = Box<dyn FnOnce() -> BoxFuture<'static, ()> + Send>;

type EventHandler<K, Key> = Box<dyn Fn(&Delta<K>, &Queue<Key>) + Send>;

fn handle_changes<K: Object, Key: QueueKey>(
    informer: &Informer<K>,
    queue: &Queue<Key>,
    handler: EventHandler<K, Key>,
) -> Source {
    let informer = informer.clone();
    let queue = queue.clone();
    Box::new(move || {
        let mut changes = informer.subscribe();
        Box::pin(async move {
            while let Some(change) = changes.next().await {
                handler(&change, &queue);
            }
        })
    })
}

fn flush_on_jumps<Key: QueueKey>(clock: &Clock, queue: Queue<Key>) -> Source {
    let mut jumps = clock.jumps();
    Box::new(move || {
        Box::pin(async move {
            loop {
                jumps.next().await;
                queue.flush_delayed();
            }
        })
    })
}

/// A controller's type-erased tasks.
struct DriverTasks {
    name: &'static str,
    synced: Vec<BoxFuture<'static, ()>>,
    handlers: Vec<Source>,
    workers: Vec<BoxFuture<'static, ()>>,
    close_queue: Box<dyn FnOnce() + Send>,
}

impl DriverTasks {
    async fn run(self, shutdown: CancellationToken) {
        // A plan computed from a partly filled cache would mistake existing objects for missing ones.
        tokio::select! {
            () = shutdown.cancelled() => return,
            _ = join_all(self.synced) => {}
        }

        let mut handlers: JoinSet<()> = self.handlers.into_iter().map(|subscribe| subscribe()).collect();
        let mut workers: JoinSet<()> = self.workers.into_iter().collect();

        let died = tokio::select! {
            () = shutdown.cancelled() => None,
            error = first_panic(&mut handlers) => Some(error),
            error = first_panic(&mut workers) => Some(error),
        };
        if let Some(error) = died {
            std::panic::resume_unwind(error.into_panic());
        }

        // Workers are not aborted. Each finishes its current key, and exits when it finds the queue closed.
        (self.close_queue)();
        handlers.shutdown().await;
        while let Some(ended) = workers.join_next().await {
            if let Err(error) = ended {
                tracing::error!(controller = self.name, %error, "controller worker exited unexpectedly");
            }
        }
    }
}

/// Waits until one of the tasks panics; forever if none does.
async fn first_panic(tasks: &mut JoinSet<()>) -> JoinError {
    loop {
        match tasks.join_next().await {
            Some(Err(error)) if error.is_panic() => return error,
            Some(_) => {}
            None => std::future::pending().await,
        }
    }
}

/// A [`Controller`] as a trait object.
trait Planner<Key>: Send + Sync {
    fn snapshot_and_plan<'a>(
        &'a self,
        key: &'a Key,
        clock: &'a Clock,
    ) -> BoxFuture<'a, Result<Planned, SnapshotError>>;
    fn report_outcome(&self, key: &Key, outcome: &PlanOutcome);
}

enum Planned {
    /// There is nothing to reconcile.
    Nothing,
    /// The snapshot predates a clock jump.
    Stale,
    /// A plan and the time at which it was computed.
    Ready(Plan, Timestamp),
}

impl<C: Controller> Planner<C::Key> for C {
    fn snapshot_and_plan<'a>(
        &'a self,
        key: &'a C::Key,
        clock: &'a Clock,
    ) -> BoxFuture<'a, Result<Planned, SnapshotError>> {
        Box::pin(async move {
            let offset = clock.offset();
            let Some(snapshot) = self.snapshot(key).await? else { return Ok(Planned::Nothing) };
            let now = clock.now();
            if clock.offset() != offset {
                return Ok(Planned::Stale);
            }
            Ok(Planned::Ready(self.plan(&snapshot, now), now))
        })
    }

    fn report_outcome(&self, key: &C::Key, outcome: &PlanOutcome) {
        self.on_outcome(key, outcome);
    }
}

#[derive(Clone)]
struct Worker<Key> {
    name: &'static str,
    backoff_max: Duration,
    controller: Arc<dyn Planner<Key>>,
    executor: Executor,
    queue: Queue<Key>,
    waits: Arc<Waits>,
    names: Arc<Names>,
    clock: Clock,
    shutdown: CancellationToken,
}

impl<Key: QueueKey> Worker<Key> {
    /// Runs `handlers` and `size` copies of this worker, once the informers have `synced`.
    fn run_pool(
        self,
        size: usize,
        synced: Vec<BoxFuture<'static, ()>>,
        handlers: Vec<Source>,
    ) -> BoxFuture<'static, ()> {
        let workers = (0..size).map(|_| self.clone().run().boxed()).collect();
        let Worker { name, queue, shutdown, .. } = self;
        let close_queue = Box::new(move || queue.close());
        Box::pin(DriverTasks { name, synced, handlers, workers, close_queue }.run(shutdown))
    }

    async fn run(self) {
        while let Some(key) = self.queue.next().await {
            let attempt = Attempt::new(self.name, &key, &self.executor);
            // A panic on one object must not stop the controller for all others.
            let reconciled = AssertUnwindSafe(self.reconcile(&key, &attempt)).catch_unwind().await;
            let result = reconciled.unwrap_or_else(|panic| attempt.panicked(&*panic));

            if result.is_done {
                self.queue.forget(&key);
            } else {
                self.queue.add_rate_limited(key.clone(), self.backoff_max);
            }
            if let Some(delay) = result.requeue_after {
                self.queue.add_after(key.clone(), delay);
            }

            // Only now can another worker take this key, even if it was added again during the reconcile.
            self.queue.done(&key);
        }
    }

    async fn reconcile(&self, key: &Key, attempt: &Attempt<'_>) -> ReconcileResult {
        self.names.begin(key, &|target| self.executor.is_cached(target));
        let (mut plan, now) = match self.controller.snapshot_and_plan(key, &self.clock).await {
            Ok(Planned::Ready(plan, now)) => (plan, now),
            Ok(Planned::Nothing) => {
                self.waits.remove(key);
                self.names.forget(key);
                return ReconcileResult { is_done: true, requeue_after: None };
            }
            Ok(Planned::Stale) => {
                return ReconcileResult { is_done: true, requeue_after: Some(Duration::ZERO) };
            }
            Err(error) => return attempt.snapshot_failed(&error),
        };

        // A time that has already passed still gets a delay, so that the controller does not spin.
        let requeue_after = plan
            .requeue_at
            .map(|at| if at > now { at.duration_since(now).unsigned_abs() } else { BACKOFF_MIN });
        let requeue_after = requeue_after.into_iter().chain(self.waits.observe(key, &mut plan)).min();

        self.names.assign(key, &mut plan, &|target| self.executor.is_cached(target));
        let outcome = attempt.apply(plan).await;
        self.controller.report_outcome(key, &outcome);

        // A failed plan waits too: some of its writes may have succeeded, and the retry must not repeat them.
        let is_observed = tokio::select! {
            () = self.shutdown.cancelled() => false,
            is_observed = self.executor.wait_until_observed(&outcome) => is_observed,
        };
        self.names.finish(key, &outcome.results, is_observed);
        ReconcileResult { is_done: attempt.finish(outcome), requeue_after }
    }
}

/// Whether and when to requeue a key.
struct ReconcileResult {
    /// If `false`, the key is requeued with back-off.
    is_done: bool,
    requeue_after: Option<Duration>,
}

/// The type-independent part of one reconcile.
struct Attempt<'a> {
    controller: &'static str,
    key: &'a (dyn fmt::Display + Sync),
    executor: &'a Executor,
    started_at: Instant,
}

impl<'a> Attempt<'a> {
    fn new(controller: &'static str, key: &'a (dyn fmt::Display + Sync), executor: &'a Executor) -> Self {
        Self { controller, key, executor, started_at: Instant::now() }
    }

    fn panicked(&self, panic: &(dyn Any + Send)) -> ReconcileResult {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let why = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("unknown panic payload");
        let Self { controller, key, .. } = self;
        tracing::error!(controller, %key, reason = why, "reconcile panicked, retrying");
        self.executor.metrics.panics.inc();
        ReconcileResult { is_done: false, requeue_after: None }
    }

    fn snapshot_failed(&self, error: &SnapshotError) -> ReconcileResult {
        let Self { controller, key, .. } = self;
        let error = crate::error_chain(error);
        tracing::warn!(controller, %key, %error, "failed to read current state, retrying");
        self.executor.metrics.failures.inc();
        ReconcileResult { is_done: false, requeue_after: None }
    }

    async fn apply(&self, plan: Plan) -> PlanOutcome {
        if !plan.report.is_empty() {
            let Self { controller, key, .. } = self;
            tracing::debug!(controller, %key, report = ?plan.report, "computed reconcile plan");
        }
        let mut outcome = self.executor.apply(plan.actions).await;
        outcome.duration = self.started_at.elapsed();
        outcome
    }

    /// Logs and counts a failure. Returns whether the whole plan succeeded.
    fn finish(&self, outcome: PlanOutcome) -> bool {
        let Some(error) = outcome.failure else { return true };
        let Self { controller, key, .. } = self;
        self.executor.metrics.failures.inc();
        if error.is_conflict() {
            self.executor.metrics.conflicts.inc();
            tracing::debug!(controller, %key, %error, "informer cache is stale, retrying");
        } else {
            let why = error.message();
            tracing::warn!(controller, %key, %error, reason = %why, "failed to reconcile, retrying");
        }
        false
    }
}
