//! The processors, among guests: how much each container has used, as its threads' clocks tell, and how
//! much it may.
//!
//! A guest yields at every tick of the [`ticker`]. Whether it may go on then is decided by its container's
//! quota ([`bandwidth`]), and where others compute too, by their shares ([`run_queue`]).

mod bandwidth;
mod quota;
mod run_queue;
mod ticker;

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use coracle_cri::runtime::v1::LinuxContainerResources;
use futures::task::AtomicWaker;
use rustix::time::{ClockId, clock_gettime};
use wasmtime::Engine;

pub(crate) use bandwidth::Throttling;
pub(crate) use quota::Quota;

use run_queue::RunQueue;
use ticker::Ticker;

/// The share of a container that names none, and the least there is.
const SHARES_DEFAULT: u64 = 1024;
const SHARES_MIN: u64 = 2;

/// Processor time that was used.
#[derive(Debug, Default)]
pub(crate) struct CpuTime(AtomicU64);

impl CpuTime {
    pub(crate) fn get(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }

    fn add(&self, ns: u64) {
        self.0.fetch_add(ns, Ordering::Relaxed);
    }
}

/// What all guests of a process compute on.
#[derive(Debug)]
pub(crate) struct CpuScheduler {
    ticker: Ticker,
    run_queue: RunQueue,
    started_at: Instant,
}

impl CpuScheduler {
    /// For guests that run on this many threads.
    pub(crate) fn new(engine: &Engine, threads: usize) -> std::io::Result<Self> {
        Ok(Self {
            ticker: Ticker::start(engine)?,
            run_queue: RunQueue::new(threads),
            started_at: Instant::now(),
        })
    }
}

/// A container's use of the processors, and its limits. Shared by all its instances.
#[derive(Debug)]
pub(crate) struct Cpu {
    used: CpuTime,
    shares: AtomicU64,
    /// Time by share, as far as others waited for it.
    vruntime: AtomicU64,
    quota: Quota,
    /// What the container shares with the others of its pod.
    pod: Arc<Quota>,
}

impl Cpu {
    /// Of a container whose pod may spend so much as a whole.
    pub(crate) fn new(pod: Arc<Quota>) -> Self {
        Self {
            used: CpuTime::default(),
            shares: AtomicU64::new(SHARES_DEFAULT),
            vruntime: AtomicU64::new(0),
            quota: Quota::default(),
            pod,
        }
    }

    /// Takes effect at once. What is zero means "none", as in CRI.
    pub(crate) fn set_limits(&self, resources: &LinuxContainerResources) {
        let us = |value: i64| u64::try_from(value).ok().filter(|us| *us > 0).map(Duration::from_micros);
        self.quota.set(us(resources.cpu_quota), us(resources.cpu_period));
        let shares = u64::try_from(resources.cpu_shares).ok().filter(|shares| *shares > 0);
        self.shares.store(shares.unwrap_or(SHARES_DEFAULT).max(SHARES_MIN), Ordering::Relaxed);
    }

    /// The container's own quota for each period, if it has one, and the period.
    pub(crate) fn quota(&self) -> (Option<Duration>, Duration) {
        self.quota.get()
    }

    pub(crate) fn shares(&self) -> u64 {
        self.shares.load(Ordering::Relaxed)
    }

    /// Time that its guests have computed.
    pub(crate) fn used(&self) -> Duration {
        self.used.get()
    }

    pub(crate) fn throttling(&self) -> Throttling {
        self.quota.throttling()
    }

    /// Runs a guest's future as far as the container's limits and its neighbours let it. What it takes counts for
    /// its `process` too.
    pub(crate) async fn run<F: Future>(
        &self,
        scheduler: &CpuScheduler,
        process: &CpuTime,
        guest: F,
    ) -> F::Output {
        let mut guest = pin!(guest);
        let detector = Arc::new(YieldDetector::default());
        let waker = Waker::from(Arc::clone(&detector));
        let mut position = scheduler.run_queue.position();
        // What the last turn cost, while the guest wants another.
        let mut last_cost = None;
        loop {
            if let Some(cost) = last_cost.take() {
                poll_fn(|cx| position.poll(cx, &self.vruntime, cost)).await;
            }
            let slice = poll_fn(|cx| {
                if let Some(delay) = self.throttle_delay(scheduler) {
                    return Poll::Ready(SliceOutcome::Throttled(delay));
                }
                detector.task.register(cx.waker());
                detector.woken.store(false, Ordering::Relaxed);
                let (spent, polled) =
                    self.poll(scheduler, || guest.as_mut().poll(&mut Context::from_waker(&waker)));
                process.add(spent);
                match polled {
                    Poll::Ready(output) => Poll::Ready(SliceOutcome::Finished(output)),
                    Poll::Pending if detector.woken.load(Ordering::Acquire) => {
                        Poll::Ready(SliceOutcome::Yielded(spent))
                    }
                    Poll::Pending => {
                        position.leave();
                        Poll::Pending
                    }
                }
            });
            match slice.await {
                SliceOutcome::Finished(output) => return output,
                SliceOutcome::Throttled(delay) => {
                    position.leave();
                    let started_at = Instant::now();
                    tokio::time::sleep(delay).await;
                    self.quota.record_throttled(started_at.elapsed());
                }
                SliceOutcome::Yielded(spent) => {
                    let shares = self.shares.load(Ordering::Relaxed);
                    last_cost = Some(spent.saturating_mul(SHARES_DEFAULT) / shares);
                    // Others on this thread come first, the turn is kept meanwhile.
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    fn throttle_delay(&self, scheduler: &CpuScheduler) -> Option<Duration> {
        let now = || scheduler.started_at.elapsed();
        self.quota.throttle_delay(now).max(self.pod.throttle_delay(now))
    }

    /// Keeps the clock going while a guest is on this thread, and counts the thread's time, in
    /// nanoseconds.
    fn poll<T>(&self, scheduler: &CpuScheduler, guest: impl FnOnce() -> T) -> (u64, T) {
        let is_limited = self.quota.is_limited() || self.pod.is_limited();
        let running = scheduler.ticker.enter(is_limited);
        let before = thread_cpu_ns();
        let polled = guest();
        let spent = thread_cpu_ns().saturating_sub(before);
        drop(running);
        self.used.add(spent);
        self.quota.spend(Duration::from_nanos(spent));
        self.pod.spend(Duration::from_nanos(spent));
        (spent, polled)
    }
}

/// How a guest left its thread.
enum SliceOutcome<T> {
    Finished(T),
    /// Its container's quota is used up for so long.
    Throttled(Duration),
    /// It wants to go on at once. With the time that it has taken, in nanoseconds.
    Yielded(u64),
}

/// Tells a guest that yields from one that waits: the first wakes itself before it leaves.
#[derive(Debug, Default)]
struct YieldDetector {
    woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for YieldDetector {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, Ordering::Release);
        self.task.wake();
    }
}

fn thread_cpu_ns() -> u64 {
    let now = clock_gettime(ClockId::ThreadCPUTime);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}
