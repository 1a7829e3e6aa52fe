//! Charges a container for the tasks and blocking jobs that work on behalf of its guests. They are subject to its
//! quota, but not to its shares.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures::future::BoxFuture;

use super::{Cpu, thread_cpu_ns};

/// Without a quota, only one in this many polls is measured, since that takes two system calls. It is a prime, so
/// that it does not select the same step of every request.
const POLLS_PER_SAMPLE: u64 = 13;
/// How long a throttled job sleeps before it can check whether it was canceled.
const PAUSE_MAX: Duration = Duration::from_millis(50);

thread_local! {
    static POLLS: Cell<u64> = const { Cell::new(0) };
    /// The thread's CPU clock when its job was last charged, in nanoseconds.
    static CHARGED_AT_NS: Cell<u64> = const { Cell::new(0) };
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

    /// Runs a blocking job on the current thread.
    pub(crate) fn run_job<T>(&self, job: impl FnOnce() -> T) -> T {
        CHARGED_AT_NS.set(thread_cpu_ns());
        let output = job();
        self.charge_job();
        output
    }

    /// Charges the job's time so far. If the quota is exhausted, sleeps briefly and returns `true`. Must be called
    /// within [`Self::run_job`].
    pub(crate) fn throttle_job(&self) -> bool {
        self.charge_job();
        let Some(pause) = self.throttle_delay().map(|delay| delay.min(PAUSE_MAX)) else { return false };
        std::thread::sleep(pause);
        self.quota.record_throttled(pause);
        true
    }

    fn charge_job(&self) {
        let now = thread_cpu_ns();
        self.charge(&self.host_time, now.saturating_sub(CHARGED_AT_NS.replace(now)));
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
    use std::sync::Arc;

    use futures::FutureExt as _;

    use super::super::Quota;
    use super::*;

    const WORK: Duration = Duration::from_millis(50);

    fn compute() {
        let before = thread_cpu_ns();
        while Duration::from_nanos(thread_cpu_ns() - before) < WORK {}
    }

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
                cpu.run_job(compute);
            }
            assert!(cpu.used() >= WORK && sibling.used().is_zero());
            assert!(sibling.run_task(Box::pin(async {})).now_or_never().is_none());
            assert!(sibling.run_job(|| sibling.throttle_job()));
        }
    }
}
