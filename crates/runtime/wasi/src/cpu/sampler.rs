//! Samples the call stacks of a container's guests while the container is being profiled.
//!
//! A guest is sampled where the [`ticker`](super::ticker) interrupts it, so samples are spread evenly over the time
//! that guests run, however short their instances are. Sampling runs on the guest's thread and counts against its CPU
//! limit. Without a profile, a tick costs one uncontended lock.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use wasmtime::WasmBacktrace;

use super::call_stacks::CallStacks;
use super::ticker::{FINE_TICK, TickWatch};
use super::{Cpu, CpuScheduler, thread_cpu_ns};

/// Maximum concurrent profiles in this process, each of which holds up to 8 MiB. Further ones are rejected.
pub(super) const PROFILES_MAX: usize = 8;
/// After a sample, guests run for this many times its cost before the next one. A guest controls that cost, through
/// the depth of its stack and the size of its debug information.
const RUN_TO_SAMPLE_RATIO: u64 = 20;

/// Why a profile cannot start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SamplingError {
    #[error("the container is already being profiled")]
    InProgress,
    #[error("too many profiles are running on the node: the limit is {PROFILES_MAX}")]
    TooMany,
}

/// Collects the samples of one container.
#[derive(Debug, Default)]
pub(crate) struct Sampler(Mutex<Option<Box<Recording>>>);

#[derive(Debug)]
struct Recording {
    stacks: CallStacks,
    ticks: TickWatch,
    /// Ticks that interrupted a guest since the last sample. They are the weight of the next one.
    unsampled_ticks: u64,
    /// Ticks to ignore before the next sample.
    ticks_to_skip: u64,
    /// CPU time spent on sampling.
    cost: Duration,
}

/// A running profile. Dropping it stops sampling and frees its place among the [`PROFILES_MAX`].
#[derive(Debug)]
pub(crate) struct Sampling<'a> {
    cpu: &'a Cpu,
    used_before: Duration,
    is_finished: bool,
    _permit: OwnedSemaphorePermit,
}

impl Sampler {
    /// Call at an epoch interruption. Calls `capture` only if a sample is due.
    pub(crate) fn interrupt(&self, capture: impl FnOnce() -> WasmBacktrace) {
        let Some(weight) = self.0.lock().as_mut().and_then(|recording| recording.count_tick()) else {
            return;
        };
        let before = thread_cpu_ns();
        // Not under the lock, for which the container's other instances would wait.
        let backtrace = capture();
        if let Some(recording) = self.0.lock().as_mut() {
            recording.stacks.add_backtrace(&backtrace, weight);
            let cost_ns = thread_cpu_ns().saturating_sub(before);
            recording.cost += Duration::from_nanos(cost_ns);
            recording.ticks_to_skip += cost_ns * RUN_TO_SAMPLE_RATIO / FINE_TICK.as_nanos() as u64;
        }
    }
}

impl Recording {
    /// Returns the weight of a sample, if one is due.
    fn count_tick(&mut self) -> Option<u64> {
        // A guest that resumes after a wait is interrupted at once, by a tick that passed while it used no CPU.
        if !self.ticks.has_ticked_while_running() {
            return None;
        }
        self.unsampled_ticks += 1;
        if self.ticks_to_skip > 0 {
            self.ticks_to_skip -= 1;
            return None;
        }
        Some(std::mem::take(&mut self.unsampled_ticks))
    }
}

impl<'a> Sampling<'a> {
    /// Starts sampling a container's current and future instances.
    ///
    /// # Errors
    /// [`SamplingError`].
    pub(crate) fn start(cpu: &'a Cpu, scheduler: &CpuScheduler) -> Result<Self, SamplingError> {
        let mut recording = cpu.sampler.0.lock();
        if recording.is_some() {
            return Err(SamplingError::InProgress);
        }
        let permit = scheduler.profiles.clone().try_acquire_owned().map_err(|_| SamplingError::TooMany)?;
        *recording = Some(Box::new(Recording {
            stacks: CallStacks::default(),
            ticks: scheduler.ticker.watch(),
            unsampled_ticks: 0,
            ticks_to_skip: 0,
            cost: Duration::ZERO,
        }));
        Ok(Self { cpu, used_before: cpu.guest_time.get(), is_finished: false, _permit: permit })
    }

    /// Stops sampling. Returns the stacks, and the CPU time that the guests used apart from sampling. Keep `self`
    /// for as long as the stacks, so that their memory stays bounded.
    pub(crate) fn finish(&mut self) -> (CallStacks, Duration) {
        let used = self.cpu.guest_time.get().saturating_sub(self.used_before);
        self.stop()
            .map(|recording| (recording.stacks, used.saturating_sub(recording.cost)))
            .unwrap_or_default()
    }

    fn stop(&mut self) -> Option<Box<Recording>> {
        // After the first call, the recording may be that of another profile.
        if std::mem::replace(&mut self.is_finished, true) { None } else { self.cpu.sampler.0.lock().take() }
    }
}

impl Drop for Sampling<'_> {
    fn drop(&mut self) {
        self.stop();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    // Threat model: Profiles and traps
    #[test]
    fn limits_concurrent_profiles() {
        let scheduler = CpuScheduler::new(&[], 1).unwrap();
        let containers: Vec<_> = (0..=PROFILES_MAX).map(|_| Cpu::new(Arc::default())).collect();
        let start = |index: usize| Sampling::start(&containers[index], &scheduler);
        let mut running: Vec<_> = (1..=PROFILES_MAX).map(|index| start(index).unwrap()).collect();
        assert!(matches!(start(0), Err(SamplingError::TooMany)));
        running.pop();
        assert!(matches!(start(1), Err(SamplingError::InProgress)));

        let mut finished = running.swap_remove(0);
        finished.finish();
        let _next = start(1).unwrap();
        assert!(matches!(start(0), Err(SamplingError::TooMany)), "a profile counts until it is delivered");
        drop(finished);
        assert!(matches!(start(1), Err(SamplingError::InProgress)));
    }
}
