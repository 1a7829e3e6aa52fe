//! Renders the qualification report. It always lists every step, so a partial run cannot look complete.

use std::collections::BTreeSet;

use super::outcome::{Counts, Record, Status};
use super::previous::Identity;
use super::steps::{Step, Suite};

/// What is being qualified.
pub struct Candidate {
    /// The commit that the binary was built from.
    pub commit: String,
    pub sha256: String,
}

/// Returns the report as Markdown.
pub fn render(candidate: &Candidate, results: &[(&Step, Record)]) -> String {
    let Candidate { commit, sha256 } = candidate;
    let started = results.iter().filter(|(_, record)| record.status != Status::NotRun);
    let machines: BTreeSet<_> =
        started.map(|(_, record)| format!("- Machine: {}\n", record.machine)).collect();
    let machines = String::from_iter(machines);
    let upgrades: String = results.iter().filter_map(|(step, record)| upgrade(step, record)).collect();
    let total = duration(results.iter().map(|(_, record)| record.seconds).sum());
    let rows: String = results.iter().map(|(step, record)| row(step, record)).collect();
    let verdict = verdict(results);
    format!(
        "# Qualification report

`cargo xtask qualify` generated this report.

**{verdict}**

- Commit: `{commit}`
- Binary SHA-256: `{sha256}`
{upgrades}{machines}- Sum of step durations: {total}

Steps marked \"In-process\" cannot use the binary, and test a debug build of the libraries instead. Conformance
steps use replacement images and the suite's Kubernetes version. New seeds of the differential tests fail only if
Coracle accepts or stores what Kubernetes rejects, or if controllers settle differently.

The counts are numbers of tests in a step's latest attempt, and a sweep counts as one test. A step fails if it skips a
test or runs none. The last column shows the commit that the step's tests came from.

| Step | Subject | Result | Passed | Failed | Skipped | Duration | Earlier failed attempts | Tests |
|---|---|---|--:|--:|--:|--:|--:|---|
{rows}"
    )
}

/// Summarizes the results in one sentence.
pub fn verdict(results: &[(&Step, Record)]) -> String {
    let count = |status| results.iter().filter(|(_, record)| record.status == status).count();
    let passed = count(Status::Passed);
    let failed = count(Status::Failed);
    let total = results.len();
    if passed == total {
        return format!("All {total} steps passed.");
    }
    let open = total - passed - failed;
    format!(
        "Not qualified: {passed} of {total} steps passed, {failed} failed, and {open} did not run or finish."
    )
}

fn upgrade(step: &Step, record: &Record) -> Option<String> {
    let Identity { version, sha256 } = record.previous_binary.as_ref()?;
    Some(format!("- Previous binary in `{}`: version {version}, SHA-256 `{sha256}`\n", step.name))
}

fn row(step: &Step, record: &Record) -> String {
    let subject = match step.suite {
        Suite::Wasm | Suite::Macos => "Sources",
        _ if step.uses_binary() => "Binary",
        _ => "In-process",
    };
    let Counts { passed, failed, skipped } = record.counts;
    format!(
        "| `{}` | {subject} | {} | {passed} | {failed} | {skipped} | {} | {} | {:.8} |\n",
        step.name,
        record.status.label(),
        duration(record.seconds),
        record.earlier_failures,
        record.commit
    )
}

fn duration(seconds: u64) -> String {
    format!("{} min {} s", seconds / 60, seconds % 60)
}
