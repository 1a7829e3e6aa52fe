//! Holds blocking jobs to the CPU limits and shares of their containers.
//!
//! Guests yield to the run queue, but the kernel schedules the threads of jobs. While jobs run, a thread preempts those
//! that do not throttle themselves, and applies [`FairShare`] to the containers.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Account;
use crate::cpu::Job;
use crate::cpu::fair_share::{Consumer, FairShare, Load, PAUSE_MAX, PERIOD};

/// The time between two checks of the jobs. It is shorter than a preemption's pause.
const TICK: Duration = Duration::from_millis(10);

/// The thread exits when no job has run for this long.
const LINGER: Duration = Duration::from_millis(500);

/// Shares are enforced while the host's work for containers takes more than this many cores.
const HOST_CORES_MIN: f64 = 0.05;

/// The monitor of a process.
#[derive(Debug, Default)]
pub(crate) struct JobMonitor {
    containers: Arc<Mutex<Vec<Weak<Account>>>>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    cores: usize,
    /// By the address of the job.
    jobs: HashMap<usize, (Arc<Job>, Arc<Account>)>,
    has_started_job: bool,
    has_thread: bool,
}

/// Removes a job from the monitor, also after a panic.
struct Registration<'a> {
    monitor: &'a JobMonitor,
    key: usize,
}

/// What the thread knows about the containers, by their addresses.
#[derive(Default)]
struct Sharing {
    fair_share: FairShare,
    samples: HashMap<usize, Sample>,
    pause: f64,
}

#[derive(Clone, Copy)]
struct Sample {
    used: Duration,
    used_by_host: Duration,
    waited: Duration,
    load: Load,
}

impl JobMonitor {
    pub(super) fn new(containers: Arc<Mutex<Vec<Weak<Account>>>>) -> Self {
        Self { containers, state: Mutex::default() }
    }

    /// Sets the number of CPUs that the containers share.
    pub(crate) fn set_cores(&self, cores: usize) {
        self.state.lock().cores = cores;
    }

    /// Runs `work` on this thread, as a job of `account`.
    pub(crate) fn run<T>(self: &Arc<Self>, account: &Arc<Account>, work: impl FnOnce() -> T) -> T {
        let job = Job::start();
        let _registration = self.register(&job, account);
        account.cpu().run_job(job, work)
    }

    fn register(self: &Arc<Self>, job: &Arc<Job>, account: &Arc<Account>) -> Registration<'_> {
        let key = Arc::as_ptr(job).addr();
        let mut state = self.state.lock();
        state.jobs.insert(key, (Arc::clone(job), Arc::clone(account)));
        state.has_started_job = true;
        if !state.has_thread {
            let monitor = Arc::clone(self);
            // After a failure, the next job tries again.
            let spawned =
                std::thread::Builder::new().name("job-monitor".to_owned()).spawn(move || monitor.watch());
            state.has_thread = spawned.is_ok();
        }
        Registration { monitor: self, key }
    }

    fn watch(&self) {
        let mut sharing = Sharing::default();
        let mut active_at = Instant::now();
        let mut shared_at = Instant::now();
        // Preempted jobs pause for whole ticks, so this accumulates the fraction.
        let mut owed_ticks = 0.0;
        loop {
            std::thread::sleep(TICK);
            owed_ticks += sharing.pause;
            let must_yield = owed_ticks >= 1.0;
            owed_ticks %= 1.0;

            // The lock keeps a job's thread from moving on to other work while it is signaled.
            let mut state = self.state.lock();
            state.jobs.values().for_each(|(job, account)| account.cpu().preempt_job(job, must_yield));
            if std::mem::take(&mut state.has_started_job) || !state.jobs.is_empty() {
                active_at = Instant::now();
            } else if active_at.elapsed() > LINGER && sharing.pause <= 0.0 {
                state.has_thread = false;
                return;
            }
            let cores = state.cores;
            drop(state);

            if shared_at.elapsed() >= PERIOD {
                let accounts: Vec<_> = self.containers.lock().iter().filter_map(Weak::upgrade).collect();
                sharing.update(cores as f64, &accounts, shared_at.elapsed());
                shared_at = Instant::now();
            }
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let removed = self.monitor.state.lock().jobs.remove(&self.key);
        drop(removed);
    }
}

impl Sharing {
    fn update(&mut self, cores: f64, accounts: &[Arc<Account>], elapsed: Duration) {
        let previous = std::mem::take(&mut self.samples);
        let mut used_by_host = Duration::ZERO;
        let mut consumers = Vec::with_capacity(accounts.len());
        for account in accounts {
            let cpu = account.cpu();
            let key = Arc::as_ptr(account).addr();
            let mut sample = Sample {
                used: cpu.used(),
                used_by_host: cpu.used_by_host(),
                waited: cpu.waited(),
                load: Load::default(),
            };
            if let Some(before) = previous.get(&key) {
                let used = sample.used.saturating_sub(before.used);
                sample.load = before.load;
                sample.load.record(elapsed, used, sample.waited.saturating_sub(before.waited));
                used_by_host += sample.used_by_host.saturating_sub(before.used_by_host);
            }
            self.samples.insert(key, sample);
            consumers.push(Consumer { weight: cpu.shares(), limit: cpu.limit(), load: sample.load });
        }

        // The run queue is enough for guests. Under a pause, the same work takes less CPU time.
        if used_by_host.div_duration_f64(elapsed) < HOST_CORES_MIN * (1.0 - self.pause) {
            self.fair_share = FairShare::default();
            consumers.iter_mut().for_each(|consumer| consumer.load = Load::default());
        }
        let restricted = self.fair_share.update(cores, &consumers);
        // Only a moment without any of their threads frees a CPU, however many there are.
        self.pause = self.fair_share.withheld().min(PAUSE_MAX);
        for (account, is_restricted) in accounts.iter().zip(restricted) {
            account.cpu().set_pause(if is_restricted { self.pause } else { 0.0 });
        }
    }
}

#[cfg(test)]
mod tests {
    use coracle_cri::runtime::v1::LinuxContainerResources;
    use rustix::time::{ClockId, clock_gettime};

    use super::*;

    // Threat model: Host calls
    #[test]
    fn job_that_never_yields_is_held_to_the_limit() {
        let account = Arc::new(Account::new(0, Arc::default()));
        account.set_limits(&LinuxContainerResources {
            cpu_quota: 10_000,
            cpu_period: 100_000,
            ..Default::default()
        });
        let work = Duration::from_millis(300);
        let thread_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
        let started_at = Instant::now();
        Arc::<JobMonitor>::default().run(&account, || {
            let before = thread_time();
            while thread_time() < before + work {}
        });
        // A tenth of a CPU takes three seconds. A slow machine only takes longer.
        assert!(started_at.elapsed() > 5 * work, "{:?}", started_at.elapsed());
        assert!((work..2 * work).contains(&account.cpu().used()), "{:?}", account.cpu().used());
    }
}
