//! The memory use and the children of a process, from `/proc`.
#![cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "mostly Linux tests use it"))]

use std::str::FromStr;

use anyhow::{Context as _, Result, bail};

use super::Process;

/// The highest resident memory that a process has had.
pub(crate) fn peak_memory_mib(pid: i32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let peak = peak.context("the process has exited")?;
    Ok(peak.trim_end_matches("kB").trim().parse::<u64>()? >> 10)
}

/// The ID of a namespace's worker. Fails unless the node has exactly one.
pub(crate) fn worker_of(node: &Process, namespace: &str) -> Result<i32> {
    match children_of(node, &format!("coracle-worker\0{namespace}\0"))[..] {
        [worker] => Ok(worker),
        ref workers => bail!("expected one worker for namespace {namespace}, found {workers:?}"),
    }
}

/// The IDs of the running children whose command line starts with `prefix`.
pub(crate) fn children_of(parent: &Process, prefix: &str) -> Vec<i32> {
    children(parent.child.id().cast_signed(), prefix)
}

/// The sum of the peak memory of a node and of its running workers, in MiB.
pub(crate) fn peak_memory_with_workers_mib(node: i32) -> Result<u64> {
    // A worker can exit at any time.
    let workers =
        children(node, "coracle-worker").into_iter().filter_map(|worker| peak_memory_mib(worker).ok());
    Ok(peak_memory_mib(node)? + workers.sum::<u64>())
}

fn children(parent: i32, prefix: &str) -> Vec<i32> {
    let matches = |pid: &i32| {
        stat_field(*pid, 4) == Some(parent)
            && std::fs::read_to_string(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|line| line.starts_with(prefix))
    };
    let all = std::fs::read_dir("/proc").unwrap().flatten();
    all.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(matches).collect()
}

/// A field of `/proc/PID/stat` after the name, numbered as in proc(5). `None` if the process does not exist.
pub(crate) fn stat_field<T: FromStr>(pid: i32, number: usize) -> Option<T> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit(')').next()?.split_whitespace().nth(number - 3)?.parse().ok()
}
