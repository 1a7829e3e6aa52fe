//! Usage on Linux, from `/proc`.

use std::fs;
use std::time::Duration;

use super::Memory;

/// Milliseconds per clock tick in `/proc`.
const TICK_MS: u64 = 10;

/// The memory of the whole machine; all zero if it is unknown.
#[must_use]
pub fn physical_memory() -> Memory {
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    Memory { total: bytes_of(&meminfo, "MemTotal:"), available: bytes_of(&meminfo, "MemAvailable:") }
}

/// The CPU time that the machine has used since boot.
#[must_use]
pub fn machine_cpu_time() -> Duration {
    from_ticks(busy_ticks(&fs::read_to_string("/proc/stat").unwrap_or_default()))
}

/// The CPU time that a process has used; `None` if it cannot be measured.
#[must_use]
pub fn process_cpu_time(pid: u32) -> Option<Duration> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name can contain anything. User and system time are the 12th and 13th fields after it.
    let (_, fields) = text.rsplit_once(')')?;
    let ticks: Option<u64> =
        fields.split_whitespace().skip(11).take(2).map(|field| field.parse::<u64>().ok()).sum();
    ticks.map(from_ticks)
}

/// The resident anonymous memory of a process; `None` if it cannot be measured.
#[must_use]
pub fn process_memory_bytes(pid: u32) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/statm")).ok()?;
    let mut pages = text.split(' ').skip(1).map(str::parse::<u64>);
    let resident = pages.next()?.ok()?;
    let of_files = pages.next()?.ok()?;
    Some(resident.saturating_sub(of_files) * rustix::param::page_size() as u64)
}

fn bytes_of(meminfo: &str, name: &str) -> u64 {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    let kib = line.split_whitespace().next().and_then(|number| number.parse::<u64>().ok());
    kib.unwrap_or(0).saturating_mul(1024)
}

/// The first line holds the user, nice, system, idle, iowait, irq, softirq and steal times of all CPUs.
fn busy_ticks(stat: &str) -> u64 {
    let fields = stat.lines().next().unwrap_or_default().split_whitespace().skip(1);
    let numbers = fields.map(|field| field.parse::<u64>().unwrap_or(0)).enumerate();
    numbers.filter(|(at, _)| !matches!(at, 3 | 4) && *at < 8).map(|(_, ticks)| ticks).sum()
}

fn from_ticks(ticks: u64) -> Duration {
    Duration::from_millis(ticks.saturating_mul(TICK_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_meminfo_and_stat() {
        assert_eq!(bytes_of("MemTotal: 8 kB\nMemAvailable:   2 kB\n", "MemAvailable:"), 2048);
        assert_eq!(bytes_of("", "MemTotal:"), 0);
        assert_eq!(busy_ticks("cpu  10 1 5 1000 50 2 3 4 7 8\ncpu0 1 1 1"), 25);
    }
}
