//! Keeps the instances of one component between requests.
//!
//! Most components start in microseconds, so a request that finds no idle instance creates one. A component with an
//! initializer can take seconds. Its requests queue for the next free instance, while a task adds instances.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coracle_telemetry::Scope;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

use super::super::failure::{Failure, Kind};
use super::super::instance::{Factory, Handler, IDLE_TIMEOUT, Instance};
use super::activity::Activity;
use super::policy::{Load, Memory};

/// How long an instance with an initializer stays idle. The last one stays indefinitely.
const INITIALIZED_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the load is sampled while requests wait.
const SAMPLE_PERIOD: Duration = Duration::from_millis(10);
/// Consecutive samples that must show a shortage, so that a short wait does not cost an instance.
const SHORTAGE_SAMPLES: u32 = 3;
/// How long a request waits while no instance becomes free. The instances may all be waiting for it.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// When memory runs low, instances that have been idle this long are dropped first.
const SURPLUS_IDLE_TIME: Duration = Duration::from_secs(1);
/// The pause after a failed initialization, while other instances are serving.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The instances of one component in one container.
pub(super) struct Pool {
    factory: Arc<Factory>,
    handler: Arc<Handler>,
    state: Mutex<State>,
    /// Wakes [`Self::maintain`].
    changed: Arc<Notify>,
}

#[derive(Default)]
struct State {
    /// With the time when each became idle, oldest first.
    idle: Vec<(Pooled, Instant)>,
    /// When [`Pool::maintain`] wakes by itself.
    next_check: Option<Instant>,
    /// Bounded by the requests that the dispatcher admits.
    waiting: VecDeque<Waiter>,
    /// When a waiting request last got an instance.
    progress_at: Option<Instant>,
    initialized: Vec<Weak<Member>>,
    initializing: usize,
    /// The size of the most recent instance after its initializer, in bytes.
    initial_bytes: Option<u64>,
    /// Set if the last initialization failed.
    failed_at: Option<Instant>,
    shortage_samples: u32,
}

struct Waiter {
    reply: oneshot::Sender<Result<Pooled, Failure>>,
    is_urgent: bool,
    since: Instant,
}

/// An instance and its history.
pub(super) struct Pooled {
    pub(super) instance: Instance,
    pub(super) requests_served: u32,
    /// The size that its growth is measured from, in bytes.
    baseline_bytes: u64,
    /// Set if it has an initializer.
    member: Option<Arc<Member>>,
}

/// Lists an initialized instance in its pool until dropped.
struct Member {
    activity: Arc<Activity>,
    changed: Arc<Notify>,
}

impl Drop for Member {
    fn drop(&mut self) {
        self.changed.notify_one();
    }
}

impl Pooled {
    fn new(instance: Instance) -> Self {
        Self { baseline_bytes: instance.charged_bytes(), instance, requests_served: 0, member: None }
    }

    /// What its calls must be observed by.
    pub(super) fn activity(&self) -> Option<Arc<Activity>> {
        self.member.as_ref().map(|member| Arc::clone(&member.activity))
    }
}

impl Pool {
    pub(super) fn start(factory: Arc<Factory>, handler: Arc<Handler>) -> Arc<Self> {
        let pool = Arc::new(Self { factory, handler, state: Mutex::default(), changed: Arc::default() });
        pool.factory.spawn_background(Box::pin(Arc::clone(&pool).maintain()));
        pool
    }

    /// Returns an idle instance or a new one. Prefers the most recently used, so that the others can expire.
    pub(super) async fn take(&self, is_urgent: bool, scope: Option<&Scope>) -> Result<Pooled, Failure> {
        let reuse = |_| self.state.lock().idle.pop().map(|(pooled, _)| pooled);
        self.factory.acquire(&self.handler, is_urgent, scope, reuse, Pooled::new).await
    }

    /// Waits for an initialized instance. Returns `None` if the component has no initializer.
    pub(super) async fn wait(&self, is_urgent: bool) -> Result<Option<Pooled>, Failure> {
        if !self.handler.has_initializer() {
            return Ok(None);
        }
        let pooled = self.enqueue(is_urgent).await.map_err(|_| {
            Kind::Overloaded.because(format!("no instance became free within {}s", STALL_TIMEOUT.as_secs()))
        })??;
        if pooled.requests_served > 0 {
            self.factory.workload.account().count_warm_start();
        }
        Ok(Some(pooled))
    }

    fn enqueue(&self, is_urgent: bool) -> oneshot::Receiver<Result<Pooled, Failure>> {
        let (reply, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        if let Some((pooled, _)) = state.idle.pop() {
            // The receiver exists.
            let _ = reply.send(Ok(pooled));
            return receiver;
        }
        let position = state.waiting.partition_point(|other| other.is_urgent || !is_urgent);
        state.waiting.insert(position, Waiter { reply, is_urgent, since: Instant::now() });
        self.check_within(&mut state, SAMPLE_PERIOD);
        receiver
    }

    /// Takes an instance back after a request, unless it has grown too much.
    pub(super) fn put(&self, mut pooled: Pooled) {
        let bytes = pooled.instance.charged_bytes();
        // Applications finish loading during their first request, and a replacement would do the same.
        if pooled.member.is_some() && pooled.requests_served == 1 {
            pooled.baseline_bytes = bytes;
        }
        let account = self.factory.workload.account();
        let growth = bytes.saturating_sub(pooled.baseline_bytes);
        let is_outgrown = || self.memory().is_outgrown(growth, account.instances());
        if is_outgrown() {
            self.drop_surplus();
        }
        if !is_outgrown() {
            self.offer(&mut self.state.lock(), pooled);
        }
    }

    /// Frees the memory of instances that the current load does not need.
    pub(super) fn drop_surplus(&self) {
        let mut state = self.state.lock();
        let expirable = &state.idle[..self.expirable(&state)];
        let count = expirable.partition_point(|(_, since)| since.elapsed() >= SURPLUS_IDLE_TIME);
        let _surplus: Vec<_> = state.idle.drain(..count).collect();
        drop(state);
    }

    /// Drops all idle instances.
    pub(super) fn clear(&self) {
        let _idle = std::mem::take(&mut self.state.lock().idle);
    }

    /// Gives an instance to the first waiting request, or keeps it.
    fn offer(&self, state: &mut State, mut pooled: Pooled) {
        while let Some(waiter) = state.waiting.pop_front() {
            state.progress_at = Some(Instant::now());
            let Err(Ok(unused)) = waiter.reply.send(Ok(pooled)) else { return };
            pooled = unused;
        }
        state.idle.push((pooled, Instant::now()));
        self.factory.gate.notify();
        if self.expirable(state) > 0 {
            self.check_within(state, self.idle_timeout());
        }
    }

    fn check_within(&self, state: &mut State, delay: Duration) {
        let due = Instant::now() + delay;
        if state.next_check.is_none_or(|at| at > due) {
            state.next_check = Some(due);
            self.changed.notify_one();
        }
    }

    /// Adds and expires instances. It does not wake while there is nothing to do.
    async fn maintain(self: Arc<Self>) {
        loop {
            match self.check() {
                Some(at) => _ = timeout_at(at, self.changed.notified()).await,
                None => self.changed.notified().await,
            }
        }
    }

    /// Returns when to check again.
    fn check(self: &Arc<Self>) -> Option<Instant> {
        let mut state = self.state.lock();
        let now = Instant::now();
        let is_recent = |at: Instant| now < at + STALL_TIMEOUT;
        let is_moving = state.initialized.is_empty() || state.progress_at.is_some_and(is_recent);
        state.waiting.retain(|waiter| !waiter.reply.is_closed() && (is_moving || is_recent(waiter.since)));
        state.initialized.retain(|member| member.strong_count() > 0);
        if self.handler.has_initializer() && self.needs_instance(&mut state) {
            state.initializing += 1;
            self.factory.spawn_background(Box::pin(Arc::clone(self).add_instance()));
        }
        let expirable = &state.idle[..self.expirable(&state)];
        let count = expirable.partition_point(|(_, since)| *since + self.idle_timeout() <= now);
        let next_expiry = expirable.get(count).map(|(_, since)| *since + self.idle_timeout());
        let next_check = if state.waiting.is_empty() { next_expiry } else { Some(now + SAMPLE_PERIOD) };
        state.next_check = next_check;
        let _expired: Vec<_> = state.idle.drain(..count).collect();
        drop(state);
        next_check
    }

    /// Takes a sample of the load.
    fn needs_instance(&self, state: &mut State) -> bool {
        if state.initialized.is_empty() {
            // Only a request repeats a failed initialization.
            return state.initializing == 0 && (state.failed_at.is_none() || !state.waiting.is_empty());
        }
        let workload = &self.factory.workload;
        let members = state.initialized.iter().filter_map(Weak::upgrade);
        let load = Load {
            waiting: state.waiting.len(),
            initializing: state.initializing,
            computing: members.filter_map(|member| member.activity.computing_time()).collect(),
            parallelism: workload.account().cpu().parallelism(workload.host().scheduler()),
        };
        state.shortage_samples =
            if load.needs_instance() { state.shortage_samples.saturating_add(1) } else { 0 };
        let bytes = (state.initializing as u64 + 1) * state.initial_bytes.unwrap_or(0);
        state.shortage_samples >= SHORTAGE_SAMPLES
            && state.failed_at.is_none_or(|at| at.elapsed() >= RETRY_DELAY)
            && self.memory().fits(bytes)
    }

    async fn add_instance(self: Arc<Self>) {
        let factory = &self.factory;
        let started_at = Instant::now();
        let created = factory.run(factory.create(&self.handler)).await;
        let mut state = self.state.lock();
        state.initializing -= 1;
        state.failed_at = created.is_err().then(Instant::now);
        match created {
            Ok(instance) => {
                if state.initial_bytes.replace(instance.charged_bytes()).is_none() {
                    let ms = started_at.elapsed().as_millis();
                    factory.workload.log_error(&format!("initialized the application in {ms} ms"));
                }
                let member =
                    Arc::new(Member { activity: Arc::default(), changed: Arc::clone(&self.changed) });
                state.initialized.push(Arc::downgrade(&member));
                self.offer(&mut state, Pooled { member: Some(member), ..Pooled::new(instance) });
            }
            Err(failure) if state.initialized.is_empty() && !state.waiting.is_empty() => {
                for waiter in state.waiting.drain(..) {
                    // The request may have been canceled.
                    let _ = waiter.reply.send(Err(failure.clone()));
                }
            }
            Err(failure) => factory.workload.log_error(&failure.reason),
        }
    }

    /// How many of the idle instances can expire.
    fn expirable(&self, state: &State) -> usize {
        state.idle.len().saturating_sub(self.handler.has_initializer().into())
    }

    fn idle_timeout(&self) -> Duration {
        if self.handler.has_initializer() { INITIALIZED_IDLE_TIMEOUT } else { IDLE_TIMEOUT }
    }

    fn memory(&self) -> Memory {
        let account = self.factory.workload.account();
        Memory { limit: account.memory_limit(), used: account.memory_bytes() }
    }
}
