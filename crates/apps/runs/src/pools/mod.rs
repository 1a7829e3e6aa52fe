//! This server's runner pods. Runs that need the same pod form a pool, and take turns in its pods.
//!
//! A pod has the limits of one run, so the API server's quotas and the scheduler decide how many runs execute. `starter`
//! adds pods while runs wait, within the `shares` of their namespaces, and `plan` decides when an idle one is deleted.
//! The pods of a server that has crashed exit after their linger time.

mod plan;
mod shares;
mod starter;
mod template;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use coracle_apps_types::{App, Run, RunAttempt, RunObstacle, RunTask, names, runner};
use coracle_client::{Api, Informer, Informers};
use coracle_objects::object;
use k8s_openapi::api::core::v1::{Node, Pod, ResourceQuota};
use kube::api::DeleteParams;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::shares::Shares;
pub(crate) use self::template::Template;
use crate::requests::{is_rejection, new_backoff, to_status};

/// The index of pods that no node has room for. Its only key is empty.
const UNSCHEDULABLE: &str = "unschedulable";
/// How often idle pods are checked.
const CHECK_PERIOD: Duration = Duration::from_millis(500);
/// How old the shares may be when a pod is added, and when idle pods are checked. Computing them reads every pod.
const SHARES_AGE_TO_ADD: Duration = Duration::from_millis(200);
const SHARES_AGE_TO_CHECK: Duration = Duration::from_secs(3);

/// The pools of one server.
pub(crate) struct Pools {
    client: kube::Client,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    apps: Informer<App>,
    quotas: Informer<ResourceQuota>,
    /// Distinguishes the names of these pools from those of other servers.
    server: u64,
    pools: Mutex<HashMap<Arc<str>, Pool>>,
    shares: Mutex<Option<(Instant, Shares)>>,
    shutdown: CancellationToken,
}

/// Why a pool gets no new pod.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Obstacle {
    pub(crate) kind: RunObstacle,
    pub(crate) message: String,
}

/// A place in a pool's queue. Dropping it gives that up.
pub(crate) struct Ticket {
    pools: Arc<Pools>,
    pool: Arc<str>,
    /// When the pool should add a pod for it, unless that has been requested.
    due_at: Option<Instant>,
    lease: oneshot::Receiver<Result<Lease, String>>,
    obstacle: watch::Receiver<Option<Obstacle>>,
}

/// What happens to a [`Ticket`].
pub(crate) enum Turn {
    Granted(Lease),
    /// The pod cannot start, for this reason.
    Failed(String),
    /// The run continues to wait.
    Delayed(Option<Obstacle>),
}

/// The exclusive use of a runner. Dropping it returns the runner to its pool, unless an attempt has begun. The task that
/// records the end of that attempt then deletes the pod.
pub(crate) struct Lease {
    pools: Arc<Pools>,
    pool: Arc<str>,
    runner: Option<Runner>,
    is_reused: bool,
    has_begun: bool,
}

struct Runner {
    namespace: String,
    /// Its latest attempt, or one with the number zero.
    attempt: RunAttempt,
    joined_at: Instant,
    idle_since: Instant,
}

struct Pool {
    namespace: String,
    /// The most recently used one is last, and is used first, so that spare pods expire.
    idle: Vec<Runner>,
    leased: usize,
    starting: usize,
    waiters: VecDeque<Waiter>,
    obstacle: watch::Sender<Option<Obstacle>>,
    /// Whether others may be waiting for the resources of its pods.
    is_contended: bool,
}

struct Waiter {
    template: Arc<Template>,
    due_at: Instant,
    lease: oneshot::Sender<Result<Lease, String>>,
}

impl Pools {
    pub(crate) fn new(client: kube::Client, informers: &Informers, shutdown: CancellationToken) -> Arc<Self> {
        let pods = informers.get::<Pod>();
        pods.add_index(UNSCHEDULABLE, |pod| Vec::from_iter(plan::unschedulable(pod).map(|_| String::new())));
        Arc::new(Self {
            client,
            pods,
            nodes: informers.get(),
            apps: informers.get(),
            quotas: informers.get(),
            server: rand::random(),
            pools: Mutex::default(),
            shares: Mutex::default(),
            shutdown,
        })
    }

    pub(crate) async fn synced(&self) {
        self.pods.synced().await;
        self.nodes.synced().await;
        self.apps.synced().await;
        self.quotas.synced().await;
    }

    pub(crate) fn pods(&self) -> &Informer<Pod> {
        &self.pods
    }

    pub(crate) fn template(&self, run: &Run, task: &RunTask) -> Arc<Template> {
        Arc::new(Template::new(self.server, run, task))
    }

    /// Queues for a runner.
    pub(crate) fn request(self: &Arc<Self>, template: &Arc<Template>) -> Ticket {
        let (sender, lease) = oneshot::channel();
        let name = Arc::clone(&template.pool);
        let (due_at, mut obstacle) = self.with_pool(&name, &template.namespace, |pool| {
            let due_at = Instant::now() + plan::patience(pool.leased + pool.starting + pool.waiters.len());
            pool.waiters.push_back(Waiter { template: Arc::clone(template), due_at, lease: sender });
            (due_at, pool.obstacle.subscribe())
        });
        if obstacle.borrow().is_some() {
            obstacle.mark_changed();
        }
        self.dispatch(&name);
        Ticket { pools: Arc::clone(self), pool: name, due_at: Some(due_at), lease, obstacle }
    }

    /// Deletes a pod in the background, which stops its run.
    pub(crate) fn delete(&self, namespace: &str, name: &str) {
        let deletion = delete_pod(Api::namespaced(self.client.clone(), namespace), name.to_owned());
        tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(deletion));
    }

    pub(crate) async fn delete_idle(&self) {
        let idle: Vec<Runner> = self.pools.lock().values_mut().flat_map(|pool| pool.idle.drain(..)).collect();
        let deletions = idle.into_iter().map(|runner| {
            delete_pod(Api::namespaced(self.client.clone(), &runner.namespace), runner.attempt.pod)
        });
        futures::future::join_all(deletions).await;
    }

    fn add(self: &Arc<Self>, template: &Template, attempt: RunAttempt) {
        let now = Instant::now();
        let runner =
            Runner { namespace: template.namespace.clone(), attempt, joined_at: now, idle_since: now };
        self.with_pool(&template.pool, &template.namespace, |pool| pool.idle.push(runner));
        self.dispatch(&template.pool);
    }

    /// Gives idle runners to waiting runs. A lease is sent without the lock, because dropping it takes the lock.
    fn dispatch(self: &Arc<Self>, name: &Arc<str>) {
        while let Some((waiter, runner)) = self.next_match(name) {
            let lease = Lease {
                pools: Arc::clone(self),
                pool: Arc::clone(name),
                runner: Some(runner),
                is_reused: waiter.template.is_reused,
                has_begun: false,
            };
            let _ = waiter.lease.send(Ok(lease));
        }
    }

    fn next_match(&self, name: &str) -> Option<(Waiter, Runner)> {
        let mut pools = self.pools.lock();
        let pool = pools.get_mut(name)?;
        while pool.waiters.pop_front_if(|waiter| waiter.lease.is_closed()).is_some() {}
        while !pool.waiters.is_empty() {
            let runner = pool.idle.pop()?;
            if self.can_execute(&runner) {
                pool.leased += 1;
                return pool.waiters.pop_front().map(|waiter| (waiter, runner));
            }
            self.delete(&runner.namespace, &runner.attempt.pod);
        }
        None
    }

    /// A runner on a cordoned node gets one attempt, because its pod was scheduled there.
    fn can_execute(&self, runner: &Runner) -> bool {
        let pod = self.pods.get(Some(&runner.namespace), &runner.attempt.pod);
        let node = self.nodes.get(None, &runner.attempt.node);
        pod.is_some_and(|pod| object::is_active(&pod))
            && (runner.attempt.sequence == 0 || node.is_some_and(|node| plan::accepts_runs(&node)))
    }

    fn with_pool<T>(
        self: &Arc<Self>,
        name: &Arc<str>,
        namespace: &str,
        action: impl FnOnce(&mut Pool) -> T,
    ) -> T {
        let mut pools = self.pools.lock();
        if pools.is_empty() {
            tokio::spawn(
                self.shutdown.clone().run_until_cancelled_owned(Arc::clone(self).check_periodically()),
            );
        }
        action(pools.entry(Arc::clone(name)).or_insert_with(|| Pool {
            namespace: namespace.to_owned(),
            idle: Vec::new(),
            leased: 0,
            starting: 0,
            waiters: VecDeque::new(),
            obstacle: watch::Sender::new(None),
            is_contended: false,
        }))
    }

    fn with_shares<T>(&self, age_max: Duration, action: impl FnOnce(&mut Shares) -> T) -> T {
        let mut cached = self.shares.lock();
        cached.take_if(|(computed_at, _)| computed_at.elapsed() > age_max);
        let compute = || (Instant::now(), Shares::new(&self.nodes.list(), &self.pods.list()));
        action(&mut cached.get_or_insert_with(compute).1)
    }

    /// Returns when no pool is left.
    async fn check_periodically(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_PERIOD).await;
            let unschedulable = self.pods.by_index(UNSCHEDULABLE, "");
            let is_in_use = self.with_shares(SHARES_AGE_TO_CHECK, |shares| {
                let mut pools = self.pools.lock();
                pools.retain(|name, pool| self.check(name, pool, &unschedulable, shares));
                !pools.is_empty()
            });
            if !is_in_use {
                return;
            }
        }
    }

    /// Deletes the pods that have been idle for too long, and returns whether the pool is still in use.
    fn check(&self, name: &str, pool: &mut Pool, unschedulable: &[Arc<Pod>], shares: &Shares) -> bool {
        let is_foreign = |pod: &Arc<Pod>| object::label(&pod.metadata, runner::POOL_LABEL) != Some(name);
        pool.is_contended = unschedulable.iter().any(is_foreign)
            || shares.is_exhausted(&pool.namespace)
            || !self.quotas.list_in(&pool.namespace).is_empty();

        let idle_max = plan::idle_max(pool.is_contended);
        for runner in pool
            .idle
            .extract_if(.., |runner| runner.idle_since.elapsed() > idle_max || self.is_outdated(runner))
        {
            self.delete(&runner.namespace, &runner.attempt.pod);
        }
        pool.waiters.retain(|waiter| !waiter.lease.is_closed());
        pool.idle.len() + pool.leased + pool.starting + pool.waiters.len() > 0
    }

    fn is_outdated(&self, runner: &Runner) -> bool {
        let Some(pod) = self.pods.get(Some(&runner.namespace), &runner.attempt.pod) else { return true };
        let Some(app) = object::label(&pod.metadata, names::APP_LABEL) else { return false };
        self.apps.get(Some(&runner.namespace), app).is_none_or(|app| !plan::is_current(&pod, &app))
    }
}

impl Ticket {
    /// Waits for a runner. Fails with the reason why the pod cannot start.
    pub(crate) async fn granted(mut self) -> Result<Lease, String> {
        loop {
            match self.next().await {
                Turn::Granted(lease) => return Ok(lease),
                Turn::Failed(message) => return Err(message),
                Turn::Delayed(_) => {}
            }
        }
    }

    /// Waits for a runner, or for a change of the obstacle. Cancel safe.
    pub(crate) async fn next(&mut self) -> Turn {
        loop {
            tokio::select! {
                biased;
                lease = &mut self.lease => return match lease {
                    Ok(Ok(lease)) => Turn::Granted(lease),
                    Ok(Err(message)) => Turn::Failed(message),
                    // A pool outlives its waiters.
                    Err(_) => std::future::pending().await,
                },
                Ok(()) = self.obstacle.changed() => return Turn::Delayed(self.obstacle.borrow_and_update().clone()),
                () = tokio::time::sleep_until(self.due_at.unwrap_or_else(Instant::now)), if self.due_at.is_some() => {
                    self.due_at = None;
                    self.pools.grow(&self.pool);
                }
            }
        }
    }
}

impl Lease {
    /// Returns the next attempt, and how many seconds the runner should stay after it.
    pub(crate) fn begin(&mut self) -> (RunAttempt, u32) {
        self.has_begun = true;
        let attempt = self.runner.as_mut().map(|runner| {
            runner.attempt.sequence += 1;
            runner.attempt.clone()
        });
        let is_contended = self.pools.pools.lock().get(&self.pool).is_some_and(|pool| pool.is_contended);
        (attempt.unwrap_or_default(), if self.is_reused { plan::linger_seconds(is_contended) } else { 0 })
    }

    /// Returns the runner to its pool, after the attempt has ended and its output has been read.
    pub(crate) fn release(mut self) {
        self.has_begun = !self.is_reused;
    }

    /// Deletes the pod.
    pub(crate) fn discard(mut self) {
        if let Some(runner) = self.runner.take() {
            self.pools.delete(&runner.namespace, &runner.attempt.pod);
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(pool) = self.pools.pools.lock().get_mut(&self.pool) {
            pool.leased -= 1;
            match self.runner.take() {
                Some(_) if self.has_begun => {}
                Some(runner) if runner.joined_at.elapsed() > plan::age_max(pool.is_contended) => {
                    self.pools.delete(&runner.namespace, &runner.attempt.pod);
                }
                Some(runner) => pool.idle.push(Runner { idle_since: Instant::now(), ..runner }),
                None => {}
            }
        }
        self.pools.dispatch(&self.pool);
    }
}

/// Retries until the pod is being deleted, or the API server rejects that.
async fn delete_pod(api: Api<Pod>, name: String) {
    let mut backoff = new_backoff();
    while let Err(status) = api.delete(&name, &DeleteParams::default()).await.map_err(to_status) {
        if is_rejection(&status) {
            if status.code != 404 {
                tracing::warn!(pod = name, error = status.message, "failed to delete a runner pod");
            }
            return;
        }
        backoff.sleep().await;
    }
}
