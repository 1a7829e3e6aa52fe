//! CPU scheduling of guests: per-container usage, measured with thread CPU clocks, and limits.
//!
//! A guest yields at every tick of the `ticker`. Whether it resumes depends on its container's quota
//! (`bandwidth`) and, under contention, on CPU shares (`run_queue`). Profiles are sampled at the same
//! ticks (`sampler`). What other tasks and threads do for a guest uses the same quota (`host_work`).

mod bandwidth;
mod call_stacks;
mod host_work;
mod quota;
mod run_queue;
mod sampler;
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
use tokio::sync::Semaphore;
use wasmtime::Engine;

pub(crate) use bandwidth::Throttling;
pub(crate) use call_stacks::{CallStacks, FunctionId, Symbol};
pub(crate) use quota::Quota;
pub(crate) use sampler::{Sampling, SamplingError};
pub(crate) use ticker::{FINE_TICK, has_used_time_slice};

use run_queue::RunQueue;
use sampler::{PROFILES_MAX, Sampler};
use ticker::Ticker;

/// Default and minimum CPU shares of a container.
const SHARES_DEFAULT: u64 = 1024;
const SHARES_MIN: u64 = 2;

/// Accumulated CPU time.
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

/// Scheduling state shared by all guests in this process.
#[derive(Debug)]
pub(crate) struct CpuScheduler {
    ticker: Ticker,
    run_queue: RunQueue,
    profiles: Arc<Semaphore>,
}

impl CpuScheduler {
    /// Creates a scheduler for guests that run on `threads` threads.
    pub(crate) fn new(engines: &[&Engine], threads: usize) -> std::io::Result<Self> {
        Ok(Self {
            ticker: Ticker::start(engines)?,
            run_queue: RunQueue::new(threads),
            profiles: Arc::new(Semaphore::new(PROFILES_MAX)),
        })
    }
}

/// A container's CPU usage and limits. Shared by all its instances.
#[derive(Debug)]
pub struct Cpu {
    /// Time in [`Self::run`].
    guest_time: CpuTime,
    /// Time in other tasks and on blocking threads.
    host_time: CpuTime,
    shares: AtomicU64,
    /// CPU time weighted by shares; advances only under contention.
    vruntime: AtomicU64,
    quota: Quota,
    /// The pod-level quota, shared with the pod's other containers.
    pod: Arc<Quota>,
    sampler: Sampler,
}

impl Cpu {
    /// `pod` is the quota of the container's pod as a whole.
    pub(crate) fn new(pod: Arc<Quota>) -> Self {
        Self {
            guest_time: CpuTime::default(),
            host_time: CpuTime::default(),
            shares: AtomicU64::new(SHARES_DEFAULT),
            vruntime: AtomicU64::new(0),
            quota: Quota::default(),
            pod,
            sampler: Sampler::default(),
        }
    }

    /// Takes effect immediately. Zero means unset, as in CRI.
    pub(crate) fn set_limits(&self, resources: &LinuxContainerResources) {
        let us = |value: i64| u64::try_from(value).ok().filter(|us| *us > 0).map(Duration::from_micros);
        self.quota.set(us(resources.cpu_quota), us(resources.cpu_period));
        let shares = u64::try_from(resources.cpu_shares).ok().filter(|shares| *shares > 0);
        self.shares.store(shares.unwrap_or(SHARES_DEFAULT).max(SHARES_MIN), Ordering::Relaxed);
    }

    /// The container's own quota for each period, if it has one, and the period.
    pub fn quota(&self) -> (Option<Duration>, Duration) {
        self.quota.get()
    }

    /// How many threads the container can keep busy within its quota.
    pub(crate) fn parallelism(&self, scheduler: &CpuScheduler) -> usize {
        let threads = |(quota, period): (Option<Duration>, Duration)| {
            Some(quota?.div_duration_f64(period).ceil() as usize)
        };
        [self.quota.get(), self.pod.get()]
            .into_iter()
            .filter_map(threads)
            .fold(scheduler.run_queue.threads, usize::min)
    }

    /// The container's weight when guests compete for CPUs.
    pub fn shares(&self) -> u64 {
        self.shares.load(Ordering::Relaxed)
    }

    /// CPU time used by the container's guests, and by the host on their behalf.
    pub(crate) fn used(&self) -> Duration {
        self.guest_time.get() + self.host_time.get()
    }

    pub(crate) fn sampler(&self) -> &Sampler {
        &self.sampler
    }

    pub(crate) fn throttling(&self) -> Throttling {
        self.quota.throttling()
    }

    /// Drives a guest's future, subject to the container's quota and shares. CPU time is also charged to
    /// `process`.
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
        // The cost of the last time slice, if the guest is still runnable.
        let mut last_cost = None;
        loop {
            if let Some(cost) = last_cost.take() {
                poll_fn(|cx| position.poll(cx, &self.vruntime, cost)).await;
            }

            let slice = poll_fn(|cx| {
                if let Some(delay) = self.throttle_delay() {
                    return Poll::Ready(SliceOutcome::Throttled(delay));
                }

                // A guest that is woken during its own poll has yielded, and is still runnable. Any other pending
                // guest waits for I/O, and must not hold a place in the run queue.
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
                    self.sleep_throttled(delay).await;
                }
                SliceOutcome::Yielded(spent) => {
                    let shares = self.shares.load(Ordering::Relaxed);
                    last_cost = Some(spent.saturating_mul(SHARES_DEFAULT) / shares);
                    // Let other tasks on this thread run, without giving up the slot in the run queue.
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    async fn sleep_throttled(&self, delay: Duration) {
        let started_at = Instant::now();
        tokio::time::sleep(delay).await;
        self.quota.record_throttled(started_at.elapsed());
    }

    fn throttle_delay(&self) -> Option<Duration> {
        let now = || Duration::from_nanos(clock_ns(ClockId::Monotonic));
        self.quota.throttle_delay(now).max(self.pod.throttle_delay(now))
    }

    /// Runs `guest` with the ticker active. Charges and returns the thread CPU time used, in nanoseconds.
    fn poll<T>(&self, scheduler: &CpuScheduler, guest: impl FnOnce() -> T) -> (u64, T) {
        let running = scheduler.ticker.enter(self.is_limited());
        let before = thread_cpu_ns();
        let polled = guest();
        let spent = thread_cpu_ns().saturating_sub(before);
        drop(running);
        self.charge(&self.guest_time, spent);
        (spent, polled)
    }

    fn is_limited(&self) -> bool {
        self.quota.is_limited() || self.pod.is_limited()
    }

    fn charge(&self, total: &CpuTime, ns: u64) {
        total.add(ns);
        self.quota.spend(Duration::from_nanos(ns));
        self.pod.spend(Duration::from_nanos(ns));
    }
}

/// How a guest's time slice ended.
enum SliceOutcome<T> {
    Finished(T),
    /// The quota is exhausted for this long.
    Throttled(Duration),
    /// The guest is still runnable. Holds the CPU time used, in nanoseconds.
    Yielded(u64),
}

/// A waker that distinguishes yielding from blocking: a yielding guest wakes itself during the poll.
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
    clock_ns(ClockId::ThreadCPUTime)
}

fn clock_ns(clock: ClockId) -> u64 {
    let now = clock_gettime(clock);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}
