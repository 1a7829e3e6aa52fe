//! The result of a step, and the test counts in a suite's output from which it is derived.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::previous::Identity;

/// The latest attempt at a step. It is published, so it holds no paths or test output.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Record {
    pub status: Status,
    pub counts: Counts,
    pub seconds: u64,
    pub earlier_failures: usize,
    pub machine: String,
    /// The commit that the tests came from.
    pub commit: String,
    /// The binary that the step upgraded from, if any.
    pub previous_binary: Option<Identity>,
}

impl Record {
    /// Whether the step need not run again. An upgrade from another binary is another test.
    pub fn has_passed_with(&self, previous_binary: Option<&Identity>) -> bool {
        self.status == Status::Passed && self.previous_binary.as_ref() == previous_binary
    }

    /// The record to save before the next attempt starts. It remains if that attempt is interrupted.
    pub fn next_attempt(&self, machine: &str, commit: &str) -> Self {
        Self {
            status: Status::Unfinished,
            earlier_failures: self.earlier_failures + usize::from(self.status == Status::Failed),
            machine: machine.to_owned(),
            commit: commit.to_owned(),
            ..Self::default()
        }
    }

    /// Completes an attempt. A successful exit is not enough, because suites also succeed when they run nothing.
    pub fn finish(self, is_success: bool, counts: Counts, seconds: u64) -> Self {
        let has_passed = is_success && counts.passed > 0 && counts.failed == 0 && counts.skipped == 0;
        Self { status: if has_passed { Status::Passed } else { Status::Failed }, counts, seconds, ..self }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    #[default]
    NotRun,
    /// Running or interrupted.
    Unfinished,
    Failed,
    Passed,
}

impl Status {
    pub fn label(self) -> &'static str {
        match self {
            Self::NotRun => "Not run",
            Self::Unfinished => "Unfinished",
            Self::Failed => "Failed",
            Self::Passed => "Passed",
        }
    }
}

/// Numbers of tests.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Counts {
    pub passed: usize,
    pub failed: usize,
    pub skipped: usize,
}

impl Counts {
    /// Counts a command as one test.
    pub fn of_command(is_success: bool) -> Self {
        Self { passed: usize::from(is_success), failed: usize::from(!is_success), skipped: 0 }
    }

    /// Reads the output of one Rust test binary, and the log of skipped tests, which the binary counts as passed.
    pub fn of_cargo(output: &str, skip_log: &str) -> Self {
        // Earlier summaries come from tests that run themselves in a child process.
        let summary = last_line(output, "test result: ");
        let skipped: BTreeSet<_> = skip_log.lines().map(|line| line.split(' ').nth(1)).collect();
        Self {
            passed: number_before(&summary, " passed").saturating_sub(skipped.len()),
            failed: number_before(&summary, " failed"),
            skipped: number_before(&summary, " ignored") + skipped.len(),
        }
    }

    /// Reads Ginkgo's output. Its own count of skipped tests includes those that were not selected.
    pub fn of_ginkgo(output: &str) -> Self {
        let lines = output.lines().map(without_colors);
        let mut announcements = lines.filter(|line| line.starts_with("Will run "));
        let Some(announcement) = announcements.next() else { return Self::default() };
        let summary = last_line(output, " Passed");
        let passed = number_before(&summary, " Passed");
        let failed = number_before(&summary, " Failed");
        Self { passed, failed, skipped: number_before(&announcement, " of ").saturating_sub(passed + failed) }
    }
}

fn last_line(output: &str, marker: &str) -> String {
    let has_counts = |line: &&str| line.contains(marker) && line.contains([';', '|']);
    without_colors(output.lines().rfind(has_counts).unwrap_or_default())
}

fn number_before(line: &str, word: &str) -> usize {
    line.split_once(word).and_then(|(before, _)| before.rsplit(' ').next()?.parse().ok()).unwrap_or(0)
}

fn without_colors(line: &str) -> String {
    let mut parts = line.split('\x1b');
    let first = parts.next();
    first.into_iter().chain(parts.filter_map(|part| Some(part.split_once('m')?.1))).collect()
}
