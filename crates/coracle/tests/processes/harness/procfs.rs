//! The memory use of a process, from `/proc`.

use std::path::Path;

use anyhow::{Context as _, Result};

/// The ID of the process that has locked a data directory.
pub(crate) fn pid_of(data: &Path) -> Result<i32> {
    Ok(std::fs::read_to_string(data.join("LOCK"))?.parse()?)
}

/// The highest resident memory that a process has had.
pub(crate) fn peak_memory_mib(pid: i32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let peak = peak.context("the process has exited")?;
    Ok(peak.trim_end_matches("kB").trim().parse::<u64>()? >> 10)
}
