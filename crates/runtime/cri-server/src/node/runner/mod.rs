//! Runners: containers that execute nothing themselves, and host one run at a time. `runs.proto` specifies them.
//!
//! | module | purpose |
//! |---|---|
//! | `plan` | decides which attempts execute, and what their exits mean |
//! | `executor` | the main task, which turns each attempt into a container that is neither listed nor recorded |
//! | `transfer` | exchanges the input and output with that container |
//! | `attempt` | holds the events for followers |
//!
//! A [`Runner`] is the state that the task shares with callers. It exists only in the node's memory, so it survives its
//! worker, and outlives its container for the sake of the last result.

mod attempt;
mod executor;
mod plan;
mod transfer;

use std::future::ready;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use coracle_containers::backend::{ContainerLimits, RunningContainer, SessionKind};
use coracle_containers::error::ContainerError;
use coracle_containers::streaming::{CommandSession, RequestedStreams};
use coracle_cri::runs::ATTACH_COMMAND;
use coracle_cri::runs::v1::event::Kind;
use coracle_cri::runs::v1::{self, Empty, Header};
use coracle_wasi::exec::{ExecError, Output};
use coracle_wasi::log::{LocalLogFiles, LogFiles as _};
use coracle_wasi::process::Signals;
use coracle_wasi::usage::Usage;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;

pub(crate) use attempt::EventStream;
pub(crate) use transfer::Input;

use super::{NodeError, NodeRuntime};
use attempt::{Attempt, only};
use plan::{Position, Sequencer};

/// The response to exec and attach requests. A run may hold data that users of the pod must not see.
const NO_ACCESS: ContainerError =
    ContainerError::Runner("the container only hosts runs, and supports neither exec nor attach");

pub(super) struct Runner {
    /// Those of the runner's container.
    signals: Signals,
    log_path: Option<PathBuf>,
    spool_dir: Arc<Path>,
    state: Mutex<State>,
    /// Notified when [`State::next`] is set.
    arrived: Notify,
    /// Held while a run starts, since it has read its limits and opened its log, but cannot be told about changes yet.
    starting: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    sequencer: Sequencer,
    /// The latest attempt that was accepted, until it is released.
    latest: Option<Arc<Attempt>>,
    /// That attempt's request, until the executor takes it.
    next: Option<Request>,
    current: Option<Current>,
    /// The latest image that a header has named, which must not be removed.
    image: Option<String>,
    /// As last measured, with the counters of all runs.
    usage: Usage,
}

/// An attempt that was accepted.
struct Request {
    attempt: Arc<Attempt>,
    header: Header,
    input: Input,
}

/// The container of the attempt that is running.
struct Current {
    container: Arc<dyn RunningContainer>,
    /// The attempt's sequence number, if it expects a client.
    attachable: Option<u64>,
    /// The usage of the runs before it.
    earlier: Usage,
}

impl NodeRuntime {
    /// Accepts or refuses an attempt, and returns its events.
    pub(crate) fn start_attempt(&self, id: &v1::Attempt, header: Header, input: Input) -> EventStream {
        let events =
            self.runner(&id.container_id).and_then(|runner| runner.accept(id.sequence, header, input));
        events.unwrap_or_else(|| only(Kind::Refused(Empty {})))
    }

    /// Returns the events of an attempt from the beginning: all of them with `to_end`, or else those so far.
    pub(crate) fn follow_attempt(&self, id: &v1::Attempt, to_end: bool) -> EventStream {
        match self.runner(&id.container_id).map(|runner| runner.find(id.sequence)) {
            Some((_, Some(attempt))) if to_end => attempt.follow(),
            Some((_, Some(attempt))) => attempt.read(),
            Some((Position::Refused, None)) => only(Kind::Refused(Empty {})),
            Some((Position::Latest | Position::Earlier, None)) | None => only(Kind::Unknown(Empty {})),
        }
    }

    /// Asks an attempt to stop, and kills it after `grace`.
    pub(crate) fn cancel_attempt(&self, id: &v1::Attempt, grace: Duration) {
        if let Some(attempt) = self.runner(&id.container_id).and_then(|runner| runner.find(id.sequence).1) {
            attempt.cancel(grace);
        }
    }

    /// Deletes the events of an attempt. Fails if it has not finished.
    pub(crate) fn release_attempt(&self, id: &v1::Attempt) -> Result<(), NodeError> {
        let Some(runner) = self.runner(&id.container_id) else { return Ok(()) };
        let mut state = runner.state.lock();
        if state.sequencer.fence(id.sequence) == Position::Latest {
            if state.sequencer.is_busy() {
                return Err(NodeError::WrongState(format!("attempt {} has not finished", id.sequence)));
            }
            state.latest = None;
        }
        Ok(())
    }

    /// The image that a container's runs use instead of its own.
    pub(crate) fn image_of_runs(&self, container_id: &str) -> Option<String> {
        self.runner(container_id)?.state.lock().image.clone()
    }

    fn runner(&self, container_id: &str) -> Option<Arc<Runner>> {
        self.runners.lock().get(container_id).cloned()
    }
}

impl Runner {
    /// Returns `None` if the attempt is refused.
    fn accept(&self, sequence: u64, header: Header, input: Input) -> Option<EventStream> {
        let mut state = self.state.lock();
        if self.signals.terminate.is_cancelled() || self.signals.kill.is_cancelled() {
            state.sequencer.close();
        }
        if !state.sequencer.accept(sequence) {
            return None;
        }

        let (attempt, events) = Attempt::new(sequence, &self.spool_dir);
        state.latest = Some(Arc::clone(&attempt));
        state.next = Some(Request { attempt, header, input });
        self.arrived.notify_one();
        Some(events)
    }

    /// Fences an attempt. Also returns its record, if the runner holds that.
    fn find(&self, sequence: u64) -> (Position, Option<Arc<Attempt>>) {
        let mut state = self.state.lock();
        match state.sequencer.fence(sequence) {
            Position::Latest => (Position::Latest, state.latest.clone()),
            position => (position, None),
        }
    }

    /// Waits for an attempt. Returns `None`, and refuses all further ones, after `linger` or a signal.
    async fn next_request(&self, linger: Duration) -> Option<Request> {
        let mut idle = pin!(tokio::time::timeout(linger, stopped(&self.signals)));
        loop {
            let is_idle = tokio::select! {
                biased;
                () = self.arrived.notified() => false,
                _ = &mut idle => true,
            };

            let mut state = self.state.lock();
            if let Some(request) = state.next.take() {
                return Some(request);
            }
            if is_idle {
                state.sequencer.close();
                return None;
            }
        }
    }

    fn set_current(&self, container: Arc<dyn RunningContainer>, attachable: Option<u64>) {
        let mut state = self.state.lock();
        let earlier = state.usage.clone();
        state.current = Some(Current { container, attachable, earlier });
    }

    /// `usage` is the final one of the current run, unless its worker has failed.
    fn clear_current(&self, usage: Option<Usage>) {
        let mut state = self.state.lock();
        let Some(current) = state.current.take() else { return };
        let total = usage.map_or_else(|| state.usage.clone(), |usage| usage.continuing(&current.earlier));
        state.usage = Usage { written_bytes: 0, ..total.after_exit() };
    }

    /// Publishes the last event of an attempt. A caller that receives it can start the next one, unless it `is_final`.
    fn finish(&self, attempt: &Attempt, last: Kind, is_final: bool) {
        let mut state = self.state.lock();
        state.sequencer.finish();
        if is_final {
            state.sequencer.close();
        }
        attempt.finish(last);
    }

    fn current(&self) -> Option<Arc<dyn RunningContainer>> {
        self.state.lock().current.as_ref().map(|current| Arc::clone(&current.container))
    }

    /// The container of the attempt that the arguments of an exec request attach to.
    fn attach_target(&self, args: &[String]) -> Result<Arc<dyn RunningContainer>, ContainerError> {
        let sequence = match args {
            [command, sequence] if command == ATTACH_COMMAND => {
                sequence.parse::<u64>().map_err(|_| NO_ACCESS)?
            }
            _ => return Err(NO_ACCESS),
        };
        match &self.state.lock().current {
            Some(current) if current.attachable == Some(sequence) => Ok(Arc::clone(&current.container)),
            _ => Err(ContainerError::Runner("the run is not waiting for a client")),
        }
    }

    /// Opens the log, and creates it if it is missing.
    fn open_log(&self) -> Result<Option<std::fs::File>, ContainerError> {
        self.log_path.as_deref().map(|path| LocalLogFiles.open(path)).transpose().map_err(ContainerError::Log)
    }
}

impl RunningContainer for Runner {
    fn set_limits(&self, limits: ContainerLimits) -> BoxFuture<'_, Result<(), ContainerError>> {
        Box::pin(async move {
            drop(self.starting.lock().await);
            let Some(current) = self.current() else { return Ok(()) };
            ignore_exited(current.set_limits(limits).await)
        })
    }

    fn reopen_log(&self) -> BoxFuture<'_, Result<(), ContainerError>> {
        Box::pin(async move {
            drop(self.starting.lock().await);
            self.open_log()?;
            let Some(current) = self.current() else { return Ok(()) };
            ignore_exited(current.reopen_log().await)
        })
    }

    fn usage(&self) -> BoxFuture<'_, Option<Usage>> {
        Box::pin(async move {
            if let Some(container) = self.current()
                && let Some(usage) = container.usage().await
            {
                let mut state = self.state.lock();
                let State { current, usage: total, .. } = &mut *state;
                if let Some(current) = current
                    && Arc::ptr_eq(&current.container, &container)
                {
                    *total = usage.continuing(&current.earlier);
                }
            }
            Some(self.state.lock().usage.clone())
        })
    }

    fn exec_sync(
        &self,
        args: Vec<String>,
        _: Option<Duration>,
    ) -> BoxFuture<'_, Result<Output, ContainerError>> {
        // As for any command, none of its triggers is failing.
        let is_status = args == [coracle_cri::TRIGGER_STATUS_COMMAND];
        let status = Output { stdout: Vec::new(), stderr: Vec::new(), code: 0 };
        Box::pin(ready(if is_status { Ok(status) } else { Err(NO_ACCESS) }))
    }

    fn open_session(
        &self,
        kind: SessionKind,
        requested: RequestedStreams,
    ) -> BoxFuture<'_, Result<CommandSession, ContainerError>> {
        Box::pin(async move {
            let SessionKind::Exec(args) = kind else { return Err(NO_ACCESS) };
            let container = self.attach_target(&args)?;
            container.open_session(SessionKind::Attach { stdin_once: true }, requested).await
        })
    }
}

/// Completes when either signal has been sent.
async fn stopped(signals: &Signals) {
    signals.kill.run_until_cancelled(signals.terminate.cancelled()).await;
}

/// A run can exit during a call that was meant for its runner.
fn ignore_exited(result: Result<(), ContainerError>) -> Result<(), ContainerError> {
    match result {
        Err(ContainerError::Exec(ExecError::Exited)) => Ok(()),
        result => result,
    }
}
