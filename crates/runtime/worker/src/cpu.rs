//! Shares the node's CPUs between workers according to the requests of their pods.
//!
//! The kernel shares them per thread. While that starves a worker, those that exceed their share are confined to fewer
//! CPUs, and are stopped for part of the time if that is not enough. This needs no privileges, and no help from them.
//!
//! The node itself, and its compilers and other confined jobs, are protected in the same way, but never restricted.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_wasi::cpu::fair_share::{Consumer, FairShare, Load, PAUSE_MAX, PAUSE_WINDOW, PERIOD};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::process::WorkerProcess;

/// While all workers together use fewer cores than this, none can starve another.
const BUSY_CORES_MIN: f64 = 0.3;

/// The time between two updates in that case.
const IDLE_PERIOD: Duration = Duration::from_secs(1);

/// The longest that a worker is stopped at a time.
const PAUSE_LENGTH_MAX: Duration = Duration::from_millis(200);

/// The weight of a worker without running containers: that of a `BestEffort` container.
const WEIGHT_MIN: u64 = 2;

/// The weight of the node, and that of its confined jobs.
const SYSTEM_WEIGHT: u64 = 128;

/// The cores up to which each of them is protected.
const SYSTEM_CORES_MAX: f64 = 0.25;

/// They count as starved only when they wait this many times as long as they run. Other programs cause shorter waits.
const SYSTEM_WAIT_FACTOR: f64 = 3.0;

/// The workers of this process that have not been reaped, so that their process IDs are valid.
#[derive(Default)]
pub(crate) struct CpuSharing {
    workers: Mutex<Vec<Worker>>,
    added: Notify,
}

struct Worker {
    process: Arc<WorkerProcess>,
    pid: Pid,
    meter: Meter,
    is_restricted: bool,
    /// The number of CPUs that it was confined to in the last two periods.
    confined_to: [Option<usize>; 2],
}

/// The CPU use of a process.
#[derive(Default)]
struct Meter {
    used: Duration,
    /// `None` if it was not measured in the last period.
    waited: Option<Duration>,
    load: Load,
}

/// The node's own process, and those of its confined jobs.
#[derive(Default)]
struct System {
    node: Meter,
    jobs: HashMap<u32, Meter>,
}

/// How the restricted workers leave CPU time to the others.
#[derive(Debug, PartialEq)]
struct Restriction {
    cpus: usize,
    /// The fraction of the time that they are stopped.
    pause: f64,
}

impl CpuSharing {
    pub(crate) fn add(&self, process: Arc<WorkerProcess>, pid: u32) {
        let Some(pid) = Pid::from_raw(pid.cast_signed()) else { return };
        self.workers.lock().push(Worker {
            process,
            pid,
            meter: Meter::default(),
            is_restricted: false,
            confined_to: [None; 2],
        });
        self.added.notify_one();
    }

    pub(crate) fn remove(&self, process: &Arc<WorkerProcess>) {
        self.workers.lock().retain(|worker| !Arc::ptr_eq(&worker.process, process));
    }

    /// Never returns. It must run on the thread that reaps the workers.
    pub(crate) async fn run(self: Arc<Self>) {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let mut fair_share = FairShare::default();
        let mut system = System::default();
        let mut measured_at = Instant::now();
        let mut is_busy = false;
        let mut is_paused = false;
        loop {
            let elapsed = std::mem::replace(&mut measured_at, Instant::now()).elapsed();
            let mut consumers: Vec<_> =
                self.workers.lock().iter_mut().map(|worker| worker.measure(elapsed, is_busy)).collect();
            let has_workers = !consumers.is_empty();
            is_busy = consumers.iter().map(|consumer| consumer.load.used).sum::<f64>() >= BUSY_CORES_MIN;
            consumers.extend(system.measure(elapsed, is_busy));

            let restricted = fair_share.update(cores as f64, &consumers);
            let restriction = Restriction::new(cores, fair_share.withheld());
            if std::mem::take(&mut is_paused) {
                self.signal_restricted(Signal::CONT);
            }
            let is_idle = self.apply(&restricted, (restriction.cpus < cores).then_some(restriction.cpus));

            is_busy |= !is_idle;
            if !has_workers {
                self.added.notified().await;
            } else if !is_busy {
                sleep(IDLE_PERIOD).await;
            } else if restriction.pause > 0.0 {
                self.pause_for_period(restriction.pause).await;
                is_paused = true;
            } else {
                sleep(PERIOD).await;
            }
        }
    }

    /// Confines the restricted workers to `cpus`, and releases the others. Returns whether nothing is left to do.
    fn apply(&self, restricted: &[bool], cpus: Option<usize>) -> bool {
        let mut is_idle = true;
        for (worker, is_restricted) in self.workers.lock().iter_mut().zip(restricted) {
            worker.is_restricted = *is_restricted;
            let wanted = if *is_restricted { cpus } else { None };
            // A thread that starts during a change can inherit the previous CPUs, so each change is applied twice.
            if worker.confined_to != [wanted; 2] {
                kernel::confine(worker.pid, wanted);
                worker.confined_to = [worker.confined_to[1], wanted];
            }
            is_idle &= !worker.is_restricted && worker.confined_to == [None; 2];
        }
        is_idle
    }

    /// Stops the restricted workers for a `fraction` of the period, and leaves them stopped.
    async fn pause_for_period(&self, fraction: f64) {
        let end = Instant::now() + PERIOD;
        while Instant::now() < end {
            let resumed_at = Instant::now();
            self.signal_restricted(Signal::CONT);
            sleep(PAUSE_WINDOW.mul_f64(1.0 - fraction)).await;
            self.signal_restricted(Signal::STOP);
            // This thread competes with the workers, so they can run for much longer than intended.
            sleep(resumed_at.elapsed().mul_f64(fraction / (1.0 - fraction)).min(PAUSE_LENGTH_MAX)).await;
        }
    }

    fn signal_restricted(&self, signal: Signal) {
        for worker in self.workers.lock().iter().filter(|worker| worker.is_restricted) {
            // Fails only if it has exited.
            let _ = kill_process(worker.pid, signal);
        }
    }
}

impl Worker {
    fn measure(&mut self, elapsed: Duration, is_node_busy: bool) -> Consumer {
        let load = self.meter.measure(self.pid, elapsed, is_node_busy && !self.is_restricted);
        let containers: Vec<_> =
            self.process.containers().iter().map(|container| *container.cpu.lock()).collect();
        Consumer {
            weight: containers.iter().map(|cpu| cpu.shares).fold(0, u64::saturating_add).max(WEIGHT_MIN),
            limit: containers.iter().map(|cpu| cpu.limit).sum(),
            load,
        }
    }
}

impl System {
    fn measure(&mut self, elapsed: Duration, is_node_busy: bool) -> [Consumer; 2] {
        let node = self.node.measure(rustix::process::getpid(), elapsed, is_node_busy);

        let mut jobs = Load::default();
        let mut previous = std::mem::take(&mut self.jobs);
        for id in coracle_confinement::job::process_ids() {
            let Some(pid) = Pid::from_raw(id.cast_signed()) else { continue };
            let mut meter = previous.remove(&id).unwrap_or_default();
            let load = meter.measure(pid, elapsed, is_node_busy);
            jobs.used += load.used;
            jobs.waited += load.waited;
            self.jobs.insert(id, meter);
        }

        [node, jobs].map(|Load { used, waited }| Consumer {
            weight: SYSTEM_WEIGHT,
            limit: Some(SYSTEM_CORES_MAX),
            load: Load {
                used: used.min(SYSTEM_CORES_MAX),
                waited: (waited - SYSTEM_WAIT_FACTOR * used).max(0.0),
            },
        })
    }
}

impl Meter {
    /// Measuring the wait takes a file for each thread, so it is skipped unless the process `can_starve`.
    fn measure(&mut self, pid: Pid, elapsed: Duration, can_starve: bool) -> Load {
        let total = kernel::cpu_time(pid).unwrap_or(self.used);
        let used = total.saturating_sub(std::mem::replace(&mut self.used, total));

        let is_active = !used.is_zero() || self.load.waited > self.load.used;
        let total = (can_starve && is_active).then(|| kernel::wait_time(pid));
        let before = std::mem::replace(&mut self.waited, total);
        let waited = total.zip(before).map_or(Duration::ZERO, |(total, before)| total.saturating_sub(before));
        self.load.record(elapsed, used, waited);
        self.load
    }
}

impl Restriction {
    fn new(cores: usize, withheld: f64) -> Self {
        let cpus = cores.saturating_sub(withheld.round() as usize).max(1);
        let allowed = cores as f64 - withheld;
        Self { cpus, pause: (1.0 - allowed / cpus as f64).clamp(0.0, PAUSE_MAX) }
    }
}

#[cfg(target_os = "linux")]
mod kernel {
    use std::time::Duration;

    use rustix::process::Pid;
    use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

    /// The CPU time of all threads of a process, including those that have exited.
    #[expect(unsafe_code, reason = "rustix has no API for the clocks of other processes")]
    pub(super) fn cpu_time(pid: Pid) -> Option<Duration> {
        let mut clock = 0;
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: Both pointers are valid for writes.
        let is_read = unsafe {
            libc::clock_getcpuclockid(pid.as_raw_pid(), &raw mut clock) == 0
                && libc::clock_gettime(clock, &raw mut time) == 0
        };
        is_read.then(|| Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
    }

    /// The time that the current threads of a process have spent in the kernel's run queues.
    pub(super) fn wait_time(pid: Pid) -> Duration {
        let wait_ns = |thread: Pid| {
            let text = std::fs::read_to_string(format!("/proc/{pid}/task/{thread}/schedstat")).ok()?;
            text.split(' ').nth(1)?.parse::<u64>().ok()
        };
        Duration::from_nanos(threads(pid).filter_map(wait_ns).fold(0, u64::saturating_add))
    }

    /// Confines a process to the first `count` of this process's CPUs, or gives it all of them.
    pub(super) fn confine(pid: Pid, count: Option<usize>) {
        let Ok(own) = sched_getaffinity(None) else { return };
        let mut allowed = CpuSet::new();
        let cpus = (0..CpuSet::MAX_CPU).filter(|cpu| own.is_set(*cpu));
        cpus.take(count.unwrap_or(usize::MAX)).for_each(|cpu| allowed.set(cpu));
        for thread in threads(pid) {
            // Fails only if it has exited.
            let _ = sched_setaffinity(Some(thread), &allowed);
        }
    }

    fn threads(pid: Pid) -> impl Iterator<Item = Pid> {
        let entries = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
    }
}

/// Other systems have no workers.
#[cfg(not(target_os = "linux"))]
mod kernel {
    use std::time::Duration;

    use rustix::process::Pid;

    pub(super) fn cpu_time(_: Pid) -> Option<Duration> {
        None
    }

    pub(super) fn wait_time(_: Pid) -> Duration {
        Duration::ZERO
    }

    pub(super) fn confine(_: Pid, _: Option<usize>) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_whole_cpus_before_it_stops_workers() {
        for (cores, withheld, cpus, pause) in [
            (2, 0.0, 2, 0.0),
            (2, 0.25, 2, 0.125),
            (2, 0.75, 1, 0.0),
            (2, 1.5, 1, 0.5),
            (64, 1.0, 63, 0.0),
            (1, 1.0, 1, PAUSE_MAX),
        ] {
            assert_eq!(Restriction::new(cores, withheld), Restriction { cpus, pause }, "{cores} {withheld}");
        }
    }
}
