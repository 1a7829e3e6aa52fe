//! CPU scheduling of guests: per-container usage, measured with thread CPU clocks, and limits.
//!
//! A guest yields at every tick of the `ticker`. Whether it resumes depends on its container's quota
//! (`bandwidth`) and, under contention, on CPU shares (`run_queue`). Profiles are sampled at the same
//! ticks (`sampler`). What other tasks and threads do for a guest uses the same quota (`host_work`).
//! The kernel schedules those threads, so their shares are enforced by pauses ([`fair_share`], `preemption`).

mod bandwidth;
mod call_stacks;
pub mod fair_share;
mod host_work;
mod preemption;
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
pub(crate) use host_work::Job;
pub(crate) use quota::Quota;
pub(crate) use sampler::{Sampling, SamplingError};
pub(crate) use ticker::{FINE_TICK, has_used_time_slice};

use fair_share::PAUSE_WINDOW;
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
    /// Time in which its guests or jobs were runnable, but did not run.
    wait_time: CpuTime,
    /// For how long it pauses at the start of each [`PAUSE_WINDOW`], in nanoseconds.
    pause_ns: AtomicU64,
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
            wait_time: CpuTime::default(),
            pause_ns: AtomicU64::new(0),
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
        let threads = scheduler.run_queue.threads;
        self.limit().map_or(threads, |cores| threads.min(cores.ceil() as usize))
    }

    /// The container's weight when guests compete for CPUs.
    pub fn shares(&self) -> u64 {
        self.shares.load(Ordering::Relaxed)
    }

    /// CPU time used by the container's guests, and by the host on their behalf.
    pub(crate) fn used(&self) -> Duration {
        self.guest_time.get() + self.host_time.get()
    }

    /// The part of [`Self::used`] that the host has used.
    pub(crate) fn used_by_host(&self) -> Duration {
        self.host_time.get()
    }

    /// The time that the container has waited for a CPU.
    pub(crate) fn waited(&self) -> Duration {
        self.wait_time.get()
    }

    /// The lower of the container's and the pod's limit, in cores.
    pub(crate) fn limit(&self) -> Option<f64> {
        let cores = |(quota, period): (Option<Duration>, Duration)| Some(quota?.div_duration_f64(period));
        [self.quota.get(), self.pod.get()].into_iter().filter_map(cores).reduce(f64::min)
    }

    /// Pauses the container for a `fraction` of the time. All containers pause at the same moments.
    pub(crate) fn set_pause(&self, fraction: f64) {
        self.pause_ns.store(PAUSE_WINDOW.mul_f64(fraction).as_nanos() as u64, Ordering::Relaxed);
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
        loop {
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
                    let cost = spent.saturating_mul(SHARES_DEFAULT) / shares;
                    let yielded_at = Instant::now();
                    // Let other tasks on this thread run, without giving up the slot in the run queue.
                    tokio::task::yield_now().await;
                    poll_fn(|cx| position.poll(cx, &self.vruntime, cost)).await;
                    self.record_wait(yielded_at.elapsed());
                }
            }
        }
    }

    async fn sleep_throttled(&self, delay: Duration) {
        let started_at = Instant::now();
        tokio::time::sleep(delay).await;
        self.quota.record_throttled(started_at.elapsed());
    }

    /// Returns how long the container must wait before it runs, or `None` if it may run now.
    fn throttle_delay(&self) -> Option<Duration> {
        self.quota_delay().or_else(|| self.pause_delay())
    }

    fn pause_delay(&self) -> Option<Duration> {
        let pause_ns = self.pause_ns.load(Ordering::Relaxed);
        if pause_ns == 0 {
            return None;
        }
        let in_window_ns = clock_ns(ClockId::Monotonic) % PAUSE_WINDOW.as_nanos() as u64;
        (in_window_ns < pause_ns).then(|| Duration::from_nanos(pause_ns - in_window_ns))
    }

    fn quota_delay(&self) -> Option<Duration> {
        let now = || Duration::from_nanos(clock_ns(ClockId::Monotonic));
        self.quota.throttle_delay(now).max(self.pod.throttle_delay(now))
    }

    /// Runs `guest` with the ticker active. Charges and returns the thread CPU time used, in nanoseconds.
    fn poll<T>(&self, scheduler: &CpuScheduler, guest: impl FnOnce() -> T) -> (u64, T) {
        let running = scheduler.ticker.enter(self.is_limited() || self.is_restricted());
        let started_at = Instant::now();
        let before = thread_cpu_ns();
        let polled = guest();
        let spent = thread_cpu_ns().saturating_sub(before);
        drop(running);
        self.charge(&self.guest_time, spent);
        self.record_wait(started_at.elapsed().saturating_sub(Duration::from_nanos(spent)));
        (spent, polled)
    }

    fn is_limited(&self) -> bool {
        self.quota.is_limited() || self.pod.is_limited()
    }

    fn is_restricted(&self) -> bool {
        self.pause_ns.load(Ordering::Relaxed) > 0
    }

    fn record_wait(&self, time: Duration) {
        self.wait_time.add(time.as_nanos() as u64);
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

/// The CPU time of this thread, and of the file operations that the node has performed for it.
fn thread_cpu_ns() -> u64 {
    own_cpu_ns() + coracle_file_broker::node_cpu_time().as_nanos() as u64
}

fn own_cpu_ns() -> u64 {
    clock_ns(ClockId::ThreadCPUTime)
}

fn clock_ns(clock: ClockId) -> u64 {
    let now = clock_gettime(clock);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}
