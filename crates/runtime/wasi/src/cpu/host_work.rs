//! Charges a container for the tasks and blocking jobs that work on behalf of its guests, and holds them to its
//! quota and its fair share.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;

use super::preemption::Thread;
use super::{Cpu, own_cpu_ns, thread_cpu_ns};

/// Without a quota, only one in this many polls is measured, since that takes two system calls. It is a prime, so
/// that it does not select the same step of every request.
const POLLS_PER_SAMPLE: u64 = 13;
/// How long a throttled job sleeps before it can check whether it was canceled.
const PAUSE_MAX: Duration = Duration::from_millis(50);

thread_local! {
    static POLLS: Cell<u64> = const { Cell::new(0) };
    static CURRENT_JOB: RefCell<Option<CurrentJob>> = const { RefCell::new(None) };
}

/// A job that has computed for this long without calling [`Cpu::throttle_job`] is paused from outside.
const COOPERATIVE_NS_MAX: u64 = 10_000_000;

/// A blocking job that is running, as other threads see it.
#[derive(Debug)]
pub(crate) struct Job {
    thread: Thread,
    /// The thread's CPU clock when the job was last charged, in nanoseconds.
    charged_at_ns: AtomicU64,
    /// Whether another thread has had to charge it since it last did so itself.
    is_uncooperative: AtomicBool,
}

/// The same job, as its own thread sees it.
struct CurrentJob {
    job: Arc<Job>,
    /// What the node had spent on this thread's file operations when the job was last charged.
    node_time: Duration,
    throttled_at: Option<Instant>,
}

impl Job {
    /// Starts to measure the current thread.
    pub(crate) fn start() -> Arc<Self> {
        let charged_at_ns = AtomicU64::new(own_cpu_ns());
        Arc::new(Self { thread: Thread::current(), charged_at_ns, is_uncooperative: AtomicBool::new(false) })
    }

    /// Returns the nanoseconds that have not been charged yet, given the thread's CPU clock.
    fn advance(&self, now_ns: u64) -> u64 {
        now_ns.saturating_sub(self.charged_at_ns.fetch_max(now_ns, Ordering::Relaxed))
    }
}

impl Cpu {
    /// Drives a task that runs no guest code. It pauses while the quota is exhausted.
    pub(crate) async fn run_task<T>(&self, mut task: BoxFuture<'static, T>) -> T {
        loop {
            let until_throttled = poll_fn(|cx| match self.throttle_delay() {
                Some(delay) => Poll::Ready(Err(delay)),
                None => self.measure(|| task.as_mut().poll(cx)).map(Ok),
            });
            let delay = match until_throttled.await {
                Ok(output) => return output,
                Err(delay) => delay,
            };
            self.sleep_throttled(delay).await;
        }
    }

    /// Waits until the container and its pod have quota left.
    pub(crate) async fn wait_for_quota(&self) {
        while let Some(delay) = self.throttle_delay() {
            self.sleep_throttled(delay).await;
        }
    }

    /// Runs the work of a blocking job, on the thread that has started it.
    pub(crate) fn run_job<T>(&self, job: Arc<Job>, work: impl FnOnce() -> T) -> T {
        CURRENT_JOB.set(Some(CurrentJob {
            job,
            node_time: coracle_file_broker::node_cpu_time(),
            throttled_at: None,
        }));
        let output = work();
        if let Some(mut current) = CURRENT_JOB.take() {
            self.charge_job(&mut current);
        }
        output
    }

    /// Charges the job's time so far. If the container must not run now, sleeps briefly and returns `true`. Must be
    /// called within [`Self::run_job`].
    pub(crate) fn throttle_job(&self) -> bool {
        CURRENT_JOB.with_borrow_mut(|current| {
            let Some(current) = current else { return false };
            let spent = self.charge_job(current);
            let was_paused = current.job.is_uncooperative.swap(false, Ordering::Relaxed);
            if let Some(since) = current.throttled_at.filter(|_| !was_paused) {
                self.record_wait(since.elapsed().saturating_sub(spent));
            }

            let pause = self.throttle_delay().map(|delay| delay.min(PAUSE_MAX));
            if let Some(pause) = pause {
                std::thread::sleep(pause);
                self.quota.record_throttled(pause);
            }
            current.throttled_at = Some(Instant::now());
            pause.is_some()
        })
    }

    /// Charges a job of another thread that does not call [`Self::throttle_job`], such as a password hash or SQL
    /// without loops. Pauses it briefly if the quota is exhausted, or if `must_yield` and the container exceeds its
    /// fair share.
    pub(crate) fn preempt_job(&self, job: &Job, must_yield: bool) {
        let Some(now_ns) = job.thread.cpu_ns() else { return };
        if now_ns.saturating_sub(job.charged_at_ns.load(Ordering::Relaxed)) >= COOPERATIVE_NS_MAX {
            job.is_uncooperative.store(true, Ordering::Relaxed);
        }
        if !job.is_uncooperative.load(Ordering::Relaxed) {
            return;
        }
        self.charge(&self.host_time, job.advance(now_ns));
        if self.quota_delay().is_some() || (must_yield && self.is_restricted()) {
            job.thread.pause();
        }
    }

    /// Returns the time that it has charged.
    fn charge_job(&self, current: &mut CurrentJob) -> Duration {
        let node_time = coracle_file_broker::node_cpu_time();
        let in_node = node_time.saturating_sub(std::mem::replace(&mut current.node_time, node_time));
        let ns = current.job.advance(own_cpu_ns()) + in_node.as_nanos() as u64;
        self.charge(&self.host_time, ns);
        Duration::from_nanos(ns)
    }

    fn measure<T>(&self, poll: impl FnOnce() -> T) -> T {
        let weight = if self.is_limited() { 1 } else { POLLS_PER_SAMPLE };
        let before = POLLS.replace(POLLS.get() + 1).is_multiple_of(weight).then(thread_cpu_ns);
        let polled = poll();
        if let Some(before) = before {
            self.charge(&self.host_time, thread_cpu_ns().saturating_sub(before) * weight);
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::super::Quota;
    use super::*;

    const WORK: Duration = Duration::from_millis(50);

    fn compute() {
        let before = thread_cpu_ns();
        while Duration::from_nanos(thread_cpu_ns() - before) < WORK {}
    }

    // Threat model: Host calls
    #[tokio::test]
    async fn tasks_and_jobs_use_the_pod_quota() {
        for is_task in [true, false] {
            let pod = Arc::<Quota>::default();
            pod.set(Some(Duration::from_millis(1)), Some(Duration::from_secs(1)));
            let cpu = Cpu::new(Arc::clone(&pod));
            let sibling = Cpu::new(pod);
            cpu.wait_for_quota().await;
            if is_task {
                cpu.run_task(Box::pin(async { compute() })).await;
            } else {
                cpu.run_job(Job::start(), compute);
            }
            assert!(cpu.used() >= WORK && sibling.used().is_zero());
            assert!(sibling.run_task(Box::pin(async {})).now_or_never().is_none());
            assert!(sibling.run_job(Job::start(), || sibling.throttle_job()));
        }
    }
}
