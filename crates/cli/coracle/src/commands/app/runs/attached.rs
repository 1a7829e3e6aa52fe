//! Runs whose standard streams are those of this process.
//!
//! The result is requested while the session is open, for two reasons: the server retains it only briefly, however slowly
//! the output is read, and only the result reveals that a silent session has lost its node.

use std::cell::Cell;
use std::future::ready;
use std::io::ErrorKind;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, Result};
use coracle_apps_api::{Run, RunReason, RunState};
use coracle_util::backoff::Backoff;
use http::Method;
use tokio::time::{Instant, timeout};

use super::session::{self, SilenceLimit};
use super::{NOT_RUN_EXIT_CODE, OutputDir, Runs, Start, conclude, has_status, warn_about_missing};
use crate::commands::{output, shutdown_signal};
use crate::terminal;

/// The exit codes that a shell reports after SIGINT and SIGPIPE.
const INTERRUPTED_EXIT_CODE: i32 = 130;
const BROKEN_PIPE_EXIT_CODE: i32 = 141;
/// The pause between checks whether a pending run is ready for its client. It doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The same between failed requests for the result.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// How long a run may be pending before the reason is printed.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
/// How long a signal waits for the run to be canceled. The server can take 3 seconds to return the run's name.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the node of a finished run may be silent before the rest of the output counts as lost.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The same for an interrupted run, whose node is probably dead.
const INTERRUPTED_SILENCE_MAX: Duration = Duration::from_secs(5);
/// The retention of a run whose files are downloaded, which is the longest that the run role may request. Without one, the
/// server can delete the files 10 seconds after the run has finished.
const DOWNLOAD_RETENTION: &str = "1h";

impl Runs {
    /// Starts a run, connects it to this process's standard streams, and returns the code to exit with.
    pub(crate) async fn run_attached(
        &self,
        config: kube::Config,
        mut start: Start,
        tty: bool,
        output_dir: Option<&OutputDir>,
    ) -> Result<i32> {
        start.parameters.extend([("attach", true.to_string()), ("tty", tty.to_string())]);
        if output_dir.is_some() {
            start.parameters.push(("retention", DOWNLOAD_RETENTION.to_owned()));
        }

        let requested_at = Instant::now();
        let mut interrupted = pin!(shutdown_signal());
        let mut starting = pin!(self.start(start));
        let run = tokio::select! {
            run = &mut starting => run?,
            result = &mut interrupted => {
                result?;
                return Ok(self.abandon(starting).await);
            }
        };

        let accepted = ready(Ok(run.clone()));
        let completed = async {
            let started = self.wait_until_started(run, requested_at).await?;
            self.complete(config, started, tty, output_dir).await
        };
        tokio::select! {
            // Exit code 1 would look like the module's own.
            result = completed => Ok(result.unwrap_or_else(|error: anyhow::Error| {
                terminal::error(&error);
                NOT_RUN_EXIT_CODE
            })),
            result = &mut interrupted => {
                result?;
                Ok(self.abandon(accepted).await)
            }
        }
    }

    /// Cancels a run after a signal, which frees the resources of a pending one sooner than the server would. Returns the
    /// code to exit with.
    async fn abandon(&self, run: impl Future<Output = Result<Run>>) -> i32 {
        let cancel = async {
            let name = run.await?.name;
            self.call(Method::POST, &name, "/cancel").await
        };
        let _ = timeout(CANCEL_TIMEOUT, cancel).await;
        INTERRUPTED_EXIT_CODE
    }

    async fn wait_until_started(&self, mut run: Run, requested_at: Instant) -> Result<Run> {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut reported = None;
        while run.state == RunState::Pending {
            if requested_at.elapsed() >= QUIET_PERIOD && run.message != reported {
                run.message.iter().for_each(|message| terminal::note(output::printable(message)));
                reported = run.message;
            }
            backoff.sleep().await;
            run = self.call(Method::GET, &run.name, "").await?;
        }
        Ok(run)
    }

    /// Relays the streams of a run that is no longer pending, downloads its files, and returns the code to exit with.
    async fn complete(
        &self,
        config: kube::Config,
        run: Run,
        tty: bool,
        output_dir: Option<&OutputDir>,
    ) -> Result<i32> {
        let result = if run.is_finished() { Ok(run) } else { self.attach(config, &run.name, tty).await };
        let finished = match result {
            // A reader such as `head` has closed stdout, which has stopped the run.
            Err(error) if is_broken_pipe(&error) => return Ok(BROKEN_PIPE_EXIT_CODE),
            result => result?,
        };

        let exit_code = conclude(&finished);
        if let Some(output_dir) = output_dir {
            warn_about_missing(&finished);
            self.download(&finished, output_dir).await?;
        }
        Ok(exit_code)
    }

    /// Returns the finished run once all of its output has been written.
    async fn attach(&self, config: kube::Config, name: &str, tty: bool) -> Result<Run> {
        let path = format!("{}/{name}", self.path);
        let limit = SilenceLimit::new();
        let mut relaying = pin!(async {
            let relayed = session::attach(config, &path, tty, &limit).await;
            relayed.with_context(|| format!("failed to relay the streams of run {name}"))
        });
        let is_attached = Cell::new(true);
        let mut finishing = pin!(self.watch(name, &is_attached));

        let result = tokio::select! {
            relayed = &mut relaying => {
                relayed?;
                is_attached.set(false);
                return finishing.await;
            }
            result = &mut finishing => result,
        };

        let is_interrupted = result.as_ref().is_ok_and(|run| run.reason == Some(RunReason::Interrupted));
        // Nothing else sets it.
        let _ = limit.set(if is_interrupted { INTERRUPTED_SILENCE_MAX } else { SILENCE_MAX });
        if let Err(error) = relaying.await {
            // The result usually has the cause.
            if let Ok(run) = &result {
                conclude(run);
            }
            return Err(error);
        }
        result
    }

    /// Waits for a run to finish. A session can outlast an outage of the API, so requests are repeated while it is open.
    async fn watch(&self, name: &str, is_attached: &Cell<bool>) -> Result<Run> {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            match self.wait_until_finished(name).await {
                Err(error) if is_attached.get() && !has_status(&error, 404) => backoff.sleep().await,
                result => return result.with_context(|| format!("failed to read the result of run {name}")),
            }
        }
    }
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}
