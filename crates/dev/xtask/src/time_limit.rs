//! Runs a test binary, directly or through Cargo, with a time limit for each test.
//!
//! Rust's test harness has no time limit on stable, and a thread cannot be killed. This module finds long-running tests
//! in the harness's output, and kills the command.

use std::collections::BTreeMap;
use std::io::{Read as _, Write};
use std::process::{ChildStdout, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use sysinfo::{Pid, ProcessRefreshKind, ProcessesToUpdate, System};

/// What the harness prints after the name of a test that runs in parallel with others, and when.
const WARNING: &str = " has been running for over 60 seconds";
const WARNING_DELAY: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The result of a test run.
pub struct Outcome {
    pub status: ExitStatus,
    pub stdout: String,
    /// A line for each test that exceeded the limit.
    pub timeouts: String,
}

/// Runs `command` and copies its standard output to `log`.
///
/// # Errors
/// If the command cannot be run, or `log` cannot be written.
pub fn run(command: &mut Command, limit: Duration, log: &mut dyn Write) -> Result<Outcome> {
    let mut child = command.stdout(Stdio::piped()).spawn().context("failed to start the tests")?;
    let chunks = read_in_background(child.stdout.take().context("failed to read the output of the tests")?);
    let mut stdout = Vec::new();
    let mut timeouts = String::new();
    let mut deadlines = Deadlines::new(limit);
    loop {
        match chunks.recv_timeout(CHECK_INTERVAL) {
            Ok(chunk) => {
                log.write_all(&chunk)?;
                deadlines.observe(&String::from_utf8_lossy(&chunk), Instant::now());
                stdout.extend(chunk);
            }
            Err(RecvTimeoutError::Disconnected) => break,
            // A process that a test has leaked can keep the pipe open after the command exits.
            Err(RecvTimeoutError::Timeout) if child.try_wait()?.is_some() => break,
            Err(RecvTimeoutError::Timeout) => {}
        }

        let overdue = deadlines.overdue(Instant::now());
        if !overdue.is_empty() {
            for name in overdue {
                timeouts += &format!("\nFAILED {name}\n    timed out after {} seconds\n", limit.as_secs());
            }
            kill_tree(Pid::from_u32(child.id()))?;
            deadlines = Deadlines::new(limit);
        }
    }
    let status = child.wait().context("failed to wait for the tests")?;
    Ok(Outcome { status, stdout: String::from_utf8_lossy(&stdout).into_owned(), timeouts })
}

fn read_in_background(mut stdout: ChildStdout) -> Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        let mut buffer = [0; 8192];
        while let Ok(length @ 1..) = stdout.read(&mut buffer) {
            if sender.send(buffer[..length].to_vec()).is_err() {
                break;
            }
        }
    });
    receiver
}

/// Kills the test binary, and the clusters and tools that it can no longer stop.
fn kill_tree(root: Pid) -> Result<()> {
    let mut system = System::new().context("failed to list processes")?;
    system.refresh_processes_specifics(
        ProcessesToUpdate::All,
        true,
        ProcessRefreshKind::nothing().without_tasks(),
    );
    let mut pending: Vec<_> = system.processes().values().filter(|process| process.pid() == root).collect();
    while let Some(parent) = pending.pop() {
        let _ = parent.kill();
        pending.extend(system.processes().values().filter(|process| process.parent() == Some(parent.pid())));
    }
    Ok(())
}

/// The deadlines of the tests that the output shows to be running.
struct Deadlines {
    limit: Duration,
    by_name: BTreeMap<String, Instant>,
    incomplete_line: String,
}

impl Deadlines {
    fn new(limit: Duration) -> Self {
        Self { limit, by_name: BTreeMap::new(), incomplete_line: String::new() }
    }

    fn observe(&mut self, output: &str, now: Instant) {
        let text = std::mem::take(&mut self.incomplete_line) + output;
        let (lines, rest) = text.rsplit_once('\n').unwrap_or(("", &text));
        for line in lines.lines() {
            if line.starts_with("running ") && line.trim_end_matches('s').ends_with(" test") {
                // The previous binary may have crashed without reporting results.
                self.by_name.clear();
            }
            self.by_name.retain(|name, _| !line.contains(&format!("test {name} ... ")));
            if let Some(name) = line.strip_prefix("test ").and_then(|line| line.strip_suffix(WARNING)) {
                self.by_name.insert(name.to_owned(), now + self.limit.saturating_sub(WARNING_DELAY));
            }
        }

        // With one thread, the harness prints no warning. Instead, it prints the name before it runs the test.
        if let Some(name) = rest.strip_prefix("test ").and_then(|rest| rest.strip_suffix(" ... ")) {
            self.by_name.insert(name.to_owned(), now + self.limit);
        }
        self.incomplete_line = rest.to_owned();
    }

    fn overdue(&self, now: Instant) -> Vec<&str> {
        self.by_name.iter().filter(|(_, deadline)| **deadline <= now).map(|(name, _)| name.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_tests_until_they_report_a_result() {
        let warning = "test a has been running for over 60 seconds\n";
        for (chunks, seconds, expected) in [
            (&[warning][..], 39, &[][..]),
            (&[warning, "test b ... ok\n"], 40, &["a"]),
            (&[warning, "test a ... ", "FAILED\n"], 100, &[]),
            (&[warning, "\nrunning 2 tests\n"], 100, &[]),
            (&["test a ", "... "], 99, &[]),
            (&["test a ", "... "], 100, &["a"]),
        ] {
            let start = Instant::now();
            let mut deadlines = Deadlines::new(Duration::from_secs(100));
            for chunk in chunks {
                deadlines.observe(chunk, start);
            }
            assert_eq!(deadlines.overdue(start + Duration::from_secs(seconds)), expected, "{chunks:?}");
        }
    }

    #[test]
    fn kills_a_hung_test() -> Result<()> {
        let script = format!("sh -c 'echo test stuck{WARNING}; exec sleep 300'; echo survived");
        let mut command = Command::new("sh");
        command.args(["-c", &script]).stderr(Stdio::null());
        let outcome = run(&mut command, WARNING_DELAY, &mut std::io::sink())?;
        assert_eq!(outcome.timeouts, "\nFAILED stuck\n    timed out after 60 seconds\n");
        assert!(!outcome.status.success() && !outcome.stdout.contains("survived"), "{}", outcome.stdout);
        Ok(())
    }
}
