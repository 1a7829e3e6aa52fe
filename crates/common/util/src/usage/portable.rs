//! Usage on systems without `/proc`.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sysinfo::{Pid, Process, ProcessRefreshKind, ProcessesToUpdate, System};

use super::Memory;

/// Created by the first measurement.
static CPU_METER: Mutex<Option<CpuMeter>> = Mutex::new(None);

/// Adds up the machine's CPU time, because `sysinfo` reports only the load between two refreshes.
struct CpuMeter {
    system: System,
    refreshed_at: Instant,
    total: Duration,
}

/// The memory of the whole machine; all zero if it is unknown.
#[must_use]
pub fn physical_memory() -> Memory {
    let Ok(mut system) = System::new() else { return Memory::default() };
    system.refresh_memory();
    Memory { total: system.total_memory(), available: system.available_memory() }
}

/// The CPU time that the machine has used since the first call.
#[must_use]
pub fn machine_cpu_time() -> Duration {
    let mut meter = CPU_METER.lock();
    if meter.is_none() {
        *meter = CpuMeter::start();
    }
    meter.as_mut().map_or(Duration::ZERO, CpuMeter::read)
}

/// The CPU time that a process has used; `None` if it cannot be measured.
#[must_use]
pub fn process_cpu_time(pid: u32) -> Option<Duration> {
    measure(pid, ProcessRefreshKind::nothing().with_cpu(), Process::accumulated_cpu_time)
        .map(Duration::from_millis)
}

/// The resident memory of a process, including its code; `None` if it cannot be measured.
#[must_use]
pub fn process_memory_bytes(pid: u32) -> Option<u64> {
    measure(pid, ProcessRefreshKind::nothing().with_memory(), Process::memory)
}

fn measure(pid: u32, details: ProcessRefreshKind, read: fn(&Process) -> u64) -> Option<u64> {
    let pid = Pid::from_u32(pid);
    let mut system = System::new().ok()?;
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, details.without_tasks());
    system.process(pid).map(read)
}

impl CpuMeter {
    fn start() -> Option<Self> {
        let mut system = System::new().ok()?;
        system.refresh_cpu_usage();
        Some(Self { system, refreshed_at: Instant::now(), total: Duration::ZERO })
    }

    fn read(&mut self) -> Duration {
        let elapsed = self.refreshed_at.elapsed();
        if elapsed > sysinfo::MINIMUM_CPU_UPDATE_INTERVAL {
            self.system.refresh_cpu_usage();
            self.refreshed_at = Instant::now();

            let busy_cpus: f32 = self.system.cpus().iter().map(|cpu| cpu.usage() / 100.0).sum();
            self.total += Duration::try_from_secs_f32(elapsed.as_secs_f32() * busy_cpus).unwrap_or_default();
        }
        self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORK: Duration = Duration::from_millis(100);
    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Computes until `clock` has advanced by [`WORK`].
    fn assert_advances(clock: impl Fn() -> Duration) {
        let deadline = Instant::now() + TIMEOUT;
        let before = clock();
        while clock() < before + WORK {
            assert!(Instant::now() < deadline, "the CPU time is still {:?}", clock());
        }
    }

    #[test]
    fn measures_the_machine() {
        let memory = physical_memory();
        assert!(memory.available > 0 && memory.available <= memory.total, "{memory:?}");
        assert_advances(machine_cpu_time);
    }

    #[test]
    fn measures_a_process() {
        let pid = std::process::id();
        let block = std::hint::black_box(vec![1_u8; 64 << 20]);
        let bytes = process_memory_bytes(pid).unwrap();
        assert!(bytes >= block.len() as u64 && bytes < physical_memory().total, "{bytes}");
        assert_advances(|| process_cpu_time(pid).unwrap());
    }

    #[test]
    fn missing_process_has_no_usage() {
        let pid = i32::MAX.cast_unsigned();
        assert_eq!(process_memory_bytes(pid), None);
        assert_eq!(process_cpu_time(pid), None);
    }
}
