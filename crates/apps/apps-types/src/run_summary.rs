//! The result of a Run, as an App's status reports it.

use coracle_objects::object;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Run, RunKind, RunOutput, RunState, RunStatus, is_default};

/// How many lines of output a message quotes. Earlier ones are omitted.
const QUOTED_LINES_MAX: usize = 3;
/// The characters of each quoted line. Longer lines are truncated.
const LINE_CHARS_MAX: usize = 300;

/// A run of a job, or a scheduled request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct RunSummary {
    /// The name of the run.
    pub job: String,
    /// The name of its pod, once that exists.
    #[serde(skip_serializing_if = "is_default")]
    pub pod: Option<String>,
    /// When it was requested.
    #[serde(skip_serializing_if = "is_default")]
    pub started_at: Option<Timestamp>,
    /// Running, Succeeded or Failed.
    pub result: RunResult,
    /// Why it failed, or cannot start.
    #[serde(skip_serializing_if = "is_default")]
    pub message: Option<String>,
}

/// The outcome of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RunResult {
    /// It has not finished.
    #[default]
    Running,
    /// It exited with code 0.
    Succeeded,
    /// It exited with another code, or cannot start.
    Failed,
}

impl RunSummary {
    /// Describes a run to all who can read its App. A private run therefore gets no message.
    #[must_use]
    pub fn new(run: &Run) -> Self {
        let status = &run.status;
        let (result, message) = match status.state {
            RunState::Succeeded => (RunResult::Succeeded, None),
            RunState::Failed => (RunResult::Failed, Some(describe_failure(run))),
            _ if status.obstacle.is_some() => (RunResult::Running, status.message.clone()),
            _ => (RunResult::Running, None),
        };
        Self {
            job: object::name(&run.metadata).to_owned(),
            pod: status.pod.clone(),
            started_at: Some(run.spec.requested_at),
            result,
            message: if run.spec.private { None } else { message },
        }
    }
}

/// Quotes the output of a release command or a scheduled request. That of other runs can contain a client's input.
fn describe_failure(run: &Run) -> String {
    let cause = cause(&run.status);
    let is_quoted = match run.spec.kind {
        RunKind::ReleaseCommand => true,
        RunKind::Job => run.spec.release.is_none(),
        RunKind::Command | RunKind::Module => false,
    };
    let lines = if is_quoted { last_lines(&run.status.output) } else { Vec::new() };
    if lines.is_empty() { cause } else { format!("{cause}: {}", lines.join("; ")) }
}

fn cause(status: &RunStatus) -> String {
    let detail = status.message.as_deref().and_then(|message| message.lines().next()).map(quote);
    match (status.exit_code, detail) {
        (Some(code), Some(detail)) => format!("exit code {code} ({detail})"),
        (Some(code), None) => format!("exit code {code}"),
        (None, Some(detail)) => detail,
        (None, None) => "no exit code".to_owned(),
    }
}

/// The end of the output that the Run itself holds. Standard error counts as following standard output.
fn last_lines(output: &RunOutput) -> Vec<String> {
    let stdout = String::from_utf8_lossy(&output.stdout.content.0);
    let stderr = String::from_utf8_lossy(&output.stderr.content.0);
    let all = stdout.lines().chain(stderr.lines()).filter(|line| !line.trim().is_empty());

    let mut lines: Vec<String> = all.rev().take(QUOTED_LINES_MAX).map(quote).collect();
    lines.reverse();
    lines
}

fn quote(line: &str) -> String {
    let characters = line.trim().chars().take(LINE_CHARS_MAX);
    characters.map(|character| if character.is_control() { ' ' } else { character }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Runs
    #[test]
    fn message_quotes_no_output_that_a_client_has_caused() {
        for (kind, release, private, expected) in [
            (RunKind::ReleaseCommand, Some(1), false, Some("exit code 4: b; c; d e")),
            (RunKind::Job, None, false, Some("exit code 4: b; c; d e")),
            (RunKind::Job, Some(1), false, Some("exit code 4")),
            (RunKind::Job, Some(1), true, None),
        ] {
            let mut run = Run::default();
            run.spec.kind = kind;
            run.spec.release = release;
            run.spec.private = private;
            run.status.state = RunState::Failed;
            run.status.exit_code = Some(4);
            run.status.output.stdout.content.0 = b"a\nb\n\nc\n".to_vec();
            run.status.output.stderr.content.0 = b"d\te\n".to_vec();
            assert_eq!(RunSummary::new(&run).message.as_deref(), expected, "{kind:?}");
        }
    }
}
