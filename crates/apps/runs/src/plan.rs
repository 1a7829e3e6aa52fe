//! Decides the next step of a Run, and what it looks like after each one.

use coracle_apps_types::{
    Run, RunAttempt, RunKind, RunObstacle, RunOutput, RunReason, RunState, RunStatus, RunStreams, RunTask,
};
use coracle_cri::runs::v1::{File, Header, Streams};
use coracle_objects::object;
use jiff::Timestamp;

/// How long an attempt may wait for a pod, in seconds. The run then fails.
const START_PATIENCE_S: i64 = 1800;
/// The longest time limit that a request can have, in seconds.
const TIME_LIMIT_MAX_S: i64 = 24 * 3600;
/// The pause before the first retry, in seconds. It doubles up to the maximum.
const RETRY_MIN_S: i64 = 1;
const RETRY_MAX_S: i64 = 300;

/// What the controller does next.
#[derive(Debug, PartialEq)]
pub(crate) enum Step {
    Nothing,
    /// Finishes the run, of which no attempt is executing.
    Finish(Outcome),
    WaitUntil(Timestamp),
    /// Starts an attempt, if it gets a pod before this time.
    Start(Timestamp),
    Follow(RunAttempt),
}

/// How an attempt or a run has ended.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Outcome {
    pub(crate) reason: RunReason,
    pub(crate) exit_code: Option<i32>,
    pub(crate) message: Option<String>,
}

impl Outcome {
    pub(crate) fn without_code(reason: RunReason, message: impl Into<String>) -> Self {
        Self { reason, exit_code: None, message: Some(message.into()) }
    }

    fn is_success(&self) -> bool {
        self.reason == RunReason::Exited && self.exit_code == Some(0)
    }
}

pub(crate) fn next_step(run: &Run, now: Timestamp) -> Step {
    let status = &run.status;
    if run.is_finished() {
        return Step::Nothing;
    }
    if let Some(attempt) = &status.attempt {
        return Step::Follow(attempt.clone());
    }
    // The migration finishes such a Run.
    if run.spec.task.is_none() {
        return Step::Nothing;
    }
    if let Some(stop) = &run.spec.stop {
        return Step::Finish(Outcome::without_code(stop.reason, &stop.message));
    }

    let deadline = object::after(status.retry_at.unwrap_or(run.spec.requested_at), START_PATIENCE_S);
    match status.retry_at {
        Some(time) if now < time => Step::WaitUntil(time),
        _ if now < deadline => Step::Start(deadline),
        _ => {
            let cause = status.message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
            let message = format!("the run did not start within {} minutes{cause}", START_PATIENCE_S / 60);
            Step::Finish(Outcome::without_code(RunReason::Timeout, message))
        }
    }
}

/// When an attempt should have ended, even if it had to wait for its pod and for its image. Its node may be unreachable
/// without its pod ever being evicted.
pub(crate) fn attempt_deadline(run: &Run) -> Option<Timestamp> {
    let limit_s = match &run.spec.task {
        Some(task) => task.time_limit_seconds?.into(),
        None => TIME_LIMIT_MAX_S,
    };
    Some(object::after(run.status.retry_at.unwrap_or(run.spec.requested_at), 2 * START_PATIENCE_S + limit_s))
}

/// The run with the reason why it has no pod, unless it already has that or needs none.
pub(crate) fn delayed(run: &Run, obstacle: RunObstacle, message: &str) -> Option<Run> {
    if run.status.attempt.is_some() || run.status.obstacle == Some(obstacle) {
        return None;
    }
    let mut run = run.clone();
    run.status.obstacle = Some(obstacle);
    run.status.message = Some(message.to_owned());
    Some(run)
}

/// The run with an attempt that may be sent from now on.
pub(crate) fn claimed(run: &Run, attempt: &RunAttempt) -> Run {
    let status = RunStatus {
        message: Some(format!("starting on node {}", attempt.node)),
        attempts: run.status.attempts + 1,
        pod: Some(attempt.pod.clone()),
        attempt: Some(attempt.clone()),
        retry_at: run.status.retry_at,
        ..RunStatus::default()
    };
    Run { metadata: run.metadata.clone(), spec: run.spec.clone(), status }
}

pub(crate) fn started(run: &Run) -> Run {
    let mut run = run.clone();
    run.status.state = RunState::Running;
    run.status.message = None;
    run
}

/// The run after its attempt was refused, which does not count.
pub(crate) fn refused(run: &Run, now: Timestamp) -> Run {
    let attempts = run.status.attempts.saturating_sub(1);
    let status = RunStatus { attempts, retry_at: run.status.retry_at, ..RunStatus::default() };
    let run = Run { metadata: run.metadata.clone(), spec: run.spec.clone(), status };
    if run.spec.task.is_some() {
        return run;
    }
    let outcome = Outcome::without_code(RunReason::StartFailed, "failed to send the run to its node");
    finished(&run, &outcome, RunOutput::default(), now)
}

/// Whether another attempt follows one with this outcome.
pub(crate) fn is_retried(run: &Run, outcome: &Outcome) -> bool {
    !outcome.is_success()
        && outcome.reason != RunReason::StartFailed
        && run.spec.stop.is_none()
        && run.spec.task.is_some()
        && run.status.attempts <= u32::from(run.spec.retries)
}

/// The run while it waits for its next attempt.
pub(crate) fn retried(run: &Run, outcome: &Outcome, now: Timestamp) -> Run {
    let attempts = run.status.attempts;
    let pause_s = (RETRY_MIN_S << attempts.saturating_sub(1).min(30)).min(RETRY_MAX_S);
    let cause =
        outcome.exit_code.map_or_else(|| "an interruption".to_owned(), |code| format!("exit code {code}"));
    let status = RunStatus {
        message: Some(format!("waiting to retry after {cause}")),
        attempts,
        pod: run.status.pod.clone(),
        retry_at: Some(object::after(now, pause_s)),
        ..RunStatus::default()
    };
    Run { metadata: run.metadata.clone(), spec: run.spec.clone(), status }
}

/// The run with its result. A request to stop explains any failure.
pub(crate) fn finished(run: &Run, outcome: &Outcome, mut output: RunOutput, now: Timestamp) -> Run {
    let mut outcome = outcome.clone();
    if let (Some(stop), false) = (&run.spec.stop, outcome.is_success()) {
        let doubt = outcome
            .message
            .filter(|message| outcome.reason == RunReason::Interrupted && *message != stop.message);
        outcome.message =
            Some(doubt.map_or_else(|| stop.message.clone(), |doubt| format!("{}; {doubt}", stop.message)));
        outcome.reason = stop.reason;
    }
    if matches!(outcome.reason, RunReason::Interrupted | RunReason::StartFailed) {
        outcome.exit_code = None;
    }
    if run.status.attempt.is_none() && run.status.attempts > 0 {
        output.error = Some("the output of an attempt that was to be retried is not stored".to_owned());
    }

    let status = RunStatus {
        state: if outcome.is_success() { RunState::Succeeded } else { RunState::Failed },
        reason: Some(outcome.reason),
        message: outcome.message,
        exit_code: outcome.exit_code,
        attempts: run.status.attempts,
        pod: run.status.pod.clone(),
        finished_at: Some(now),
        output,
        ..RunStatus::default()
    };
    let mut spec = run.spec.clone();
    spec.task = None;
    Run { metadata: run.metadata.clone(), spec, status }
}

/// The output that remains when its data cannot be stored.
pub(crate) fn lost_output(cause: &str) -> RunOutput {
    RunOutput { error: Some(format!("failed to store the output: {cause}")), ..RunOutput::default() }
}

/// The request for an attempt, without what depends on its pod.
pub(crate) fn header(run: &Run, task: &RunTask) -> Header {
    let streams = match run.spec.streams {
        RunStreams::Collected => Streams::Collected,
        RunStreams::Attached => Streams::Attached,
        RunStreams::Terminal => Streams::Terminal,
    };
    Header {
        image: run.spec.module.clone().unwrap_or_default(),
        args: task.args.clone(),
        env: task.env.clone().into_iter().collect(),
        time_limit_seconds: task.time_limit_seconds.unwrap_or(0),
        streams: streams.into(),
        stdin: task.stdin.0.clone().into(),
        files: task.files.iter().map(|file| File { path: file.path.clone(), size: file.size }).collect(),
        // Users who may not run commands can read the log.
        is_logged: matches!(run.spec.kind, RunKind::Job | RunKind::ReleaseCommand) && !run.spec.private,
        ..Header::default()
    }
}

#[cfg(test)]
mod tests {
    use coracle_apps_types::RunStop;

    use super::RunReason::*;
    use super::*;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    fn new_run(retries: u8) -> Run {
        let mut run = Run::default();
        run.spec.task = Some(RunTask::default());
        run.spec.retries = retries;
        run
    }

    fn outcome(reason: RunReason, exit_code: Option<i32>) -> Outcome {
        Outcome { reason, exit_code, message: None }
    }

    /// Executes a run whose attempts all end alike.
    fn execute(mut run: Run, outcome: &Outcome) -> Run {
        let mut now = NOW;
        loop {
            match next_step(&run, now) {
                Step::Nothing => return run,
                Step::Finish(outcome) => run = finished(&run, &outcome, RunOutput::default(), now),
                Step::WaitUntil(time) => now = time,
                Step::Start(_) => run = claimed(&run, &RunAttempt::default()),
                Step::Follow(_) if is_retried(&run, outcome) => run = retried(&run, outcome, now),
                Step::Follow(_) => run = finished(&run, outcome, RunOutput::default(), now),
            }
        }
    }

    #[test]
    fn only_retries_repeat_a_run() {
        for (retries, reason, code, state, attempts) in [
            (0, Interrupted, None, RunState::Failed, 1),
            (0, Exited, Some(1), RunState::Failed, 1),
            (2, Exited, Some(0), RunState::Succeeded, 1),
            (2, Exited, Some(1), RunState::Failed, 3),
            (10, Interrupted, None, RunState::Failed, 11),
            (2, StartFailed, None, RunState::Failed, 1),
        ] {
            let run = execute(new_run(retries), &outcome(reason, code));
            assert_eq!(
                (run.status.state, run.status.reason, run.status.attempts),
                (state, Some(reason), attempts)
            );
            assert_eq!((run.spec.task, run.status.attempt), (None, None));
        }
    }

    #[test]
    fn a_refused_attempt_does_not_count() {
        let mut run = claimed(&new_run(0), &RunAttempt::default());
        assert_eq!(refused(&run, NOW), new_run(0));

        run.spec.task = None;
        let status = refused(&run, NOW).status;
        assert_eq!((status.reason, status.attempts, status.output.error), (Some(StartFailed), 0, None));
    }

    #[test]
    fn a_stopped_run_ends_with_that_reason_unless_it_succeeds() {
        let stop = Some(RunStop { reason: Canceled, message: "canceled by ann".to_owned() });
        let pending = Run { spec: coracle_apps_types::RunSpec { stop, ..new_run(3).spec }, ..Run::default() };
        let running = claimed(&pending, &RunAttempt::default());
        let lost = Outcome::without_code(Interrupted, "lost");
        for (run, outcome, expected) in [
            (&pending, outcome(Exited, Some(0)), (Canceled, None, Some("canceled by ann"))),
            (&running, outcome(Canceled, Some(143)), (Canceled, Some(143), Some("canceled by ann"))),
            (&running, lost, (Canceled, None, Some("canceled by ann; lost"))),
            (&running, outcome(Exited, Some(0)), (Exited, Some(0), None)),
        ] {
            let status = execute(run.clone(), &outcome).status;
            assert_eq!((status.reason.unwrap(), status.exit_code, status.message.as_deref()), expected);
        }
    }

    #[test]
    fn a_run_without_a_pod_times_out() {
        let step = next_step(&new_run(0), object::after(NOW, START_PATIENCE_S));
        assert!(matches!(step, Step::Finish(Outcome { reason: Timeout, .. })), "{step:?}");
    }

    // Threat model: Runs
    #[test]
    fn private_output_is_not_logged() {
        for (kind, private, expected) in
            [(RunKind::Job, false, true), (RunKind::Job, true, false), (RunKind::Command, false, false)]
        {
            let mut run = new_run(0);
            run.spec.kind = kind;
            run.spec.private = private;
            assert_eq!(header(&run, &RunTask::default()).is_logged, expected);
        }
    }
}
