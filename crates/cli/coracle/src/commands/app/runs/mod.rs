//! The client of the applications API's runs, for `coracle run`, `coracle app exec` and `coracle app runs`.
//!
//! The server stops an attached run when its client disconnects, and deletes every run later, so nothing here has to
//! clean up.

mod session;

use std::io::IsTerminal as _;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use coracle_apps_api::{AppId, Run, RunReason, RunState};
use coracle_dialer::http_client::full;
use coracle_hint::Message;
use coracle_util::backoff::Backoff;
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use http_body_util::BodyExt as _;

use super::client::{decode, escape, list_all};
use crate::cli::{AppOutput, RunLimits, RunsCommand};
use crate::commands::connection::{Connection, status_of};
use crate::commands::{output, shutdown_signal};
use crate::terminal;

/// The exit code if a run has none of its own, as with `docker run`.
const NOT_RUN_EXIT_CODE: i32 = 125;
/// The exit codes that a shell reports after SIGINT and SIGPIPE.
const INTERRUPTED_EXIT_CODE: i32 = 130;
const BROKEN_PIPE_EXIT_CODE: i32 = 141;
/// The pause between checks whether a run is ready for its client. It doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// How long a run may be pending before the reason is printed.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

/// The runs of an application, or those of a namespace's modules.
pub(crate) struct Runs {
    connection: Connection,
    path: String,
}

/// A request that starts a run.
#[derive(Default)]
pub(crate) struct Start {
    pub(crate) parameters: Vec<(&'static str, String)>,
    content_type: Option<String>,
    pub(crate) idempotency_key: Option<String>,
    pub(crate) body: Vec<u8>,
}

impl Start {
    pub(crate) fn with_limits(limits: &RunLimits) -> Self {
        let mut parameters: Vec<_> = limits.env.iter().map(|variable| ("env", variable.clone())).collect();
        for (name, value) in
            [("memory", &limits.memory), ("cpu", &limits.cpu), ("timeLimit", &limits.time_limit)]
        {
            parameters.extend(value.clone().map(|value| (name, value)));
        }
        Self { parameters, ..Self::default() }
    }

    /// Makes the module the body. If the body is already the standard input, the two become a form (RFC 7578).
    pub(crate) fn set_module(&mut self, module: Vec<u8>) {
        let stdin = std::mem::replace(&mut self.body, module);
        if stdin.is_empty() {
            return;
        }
        // Neither part can contain its own digest.
        let boundary = coracle_images::Digest::of(&[&self.body[..], &stdin].concat()).to_hex();
        let mut form = Vec::new();
        for (name, content) in [("module", &self.body), ("stdin", &stdin)] {
            form.extend(
                format!("--{boundary}\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n").bytes(),
            );
            form.extend_from_slice(content);
            form.extend_from_slice(b"\r\n");
        }
        form.extend(format!("--{boundary}--\r\n").bytes());
        self.body = form;
        self.content_type = Some(format!("multipart/form-data; boundary={boundary}"));
    }
}

impl Runs {
    pub(crate) fn of_app(connection: Connection, id: &AppId) -> Self {
        Self { connection, path: format!("{}/runs", id.path()) }
    }

    pub(crate) fn of_modules(connection: Connection, namespace: &str) -> Self {
        Self { connection, path: format!("/coracle/v1/namespaces/{}/runs", escape(namespace)) }
    }

    /// Runs a command of the application, and returns its exit code.
    pub(super) async fn exec(
        &self,
        config: kube::Config,
        command: &[String],
        limits: &RunLimits,
    ) -> Result<i32> {
        let mut start = Start::with_limits(limits);
        start.parameters.extend(command.iter().map(|word| ("command", word.clone())));
        let tty = std::io::stdin().is_terminal()
            && std::io::stdout().is_terminal()
            && std::io::stderr().is_terminal();
        self.run_attached(config, start, tty).await
    }

    /// Runs a subcommand of `coracle app runs`.
    pub(super) async fn manage(&self, command: RunsCommand, format: AppOutput) -> Result<()> {
        match command {
            RunsCommand::List => {
                let runs = self.list().await?;
                let rows = runs.iter().map(|run| {
                    let reason = run.reason.map_or_else(|| "-".to_owned(), |reason| format!("{reason:?}"));
                    let code = run.exit_code.map_or_else(|| "-".to_owned(), |code| code.to_string());
                    let created = output::time(Some(run.created_at));
                    vec![
                        run.name.clone(),
                        format!("{:?}", run.kind),
                        format!("{:?}", run.state),
                        reason,
                        code,
                        created,
                    ]
                });
                let table = output::table(&["NAME", "KIND", "STATE", "REASON", "EXIT CODE", "CREATED"], rows);
                output::print(format, &serde_json::json!({"items": runs}), &table)
            }
            RunsCommand::Show { run } if format == AppOutput::Json => {
                output::print(format, &self.call(Method::GET, &run, "").await?, "")
            }
            RunsCommand::Show { run } => {
                let run = self.wait_until_finished(&run).await?;
                self.copy(&run.name, "stdout", std::io::stdout()).await?;
                self.copy(&run.name, "stderr", std::io::stderr()).await?;
                std::process::exit(conclude(&run))
            }
            RunsCommand::Cancel { run } => {
                let run = self.call(Method::POST, &run, "/cancel?wait=true").await?;
                let state = match run.reason {
                    Some(RunReason::Canceled) => "was canceled",
                    Some(_) => "had already finished",
                    None => "is still stopping",
                };
                output::print(format, &run, &format!("run {} {state}", run.name))
            }
        }
    }

    /// Lists the runs, newest first.
    pub(super) async fn list(&self) -> Result<Vec<Run>> {
        list_all(&self.connection, &self.path).await.context("failed to list runs")
    }

    /// Copies one output stream of a run.
    async fn copy(&self, run: &str, stream: &str, mut to: impl std::io::Write) -> Result<()> {
        let request = Request::get(format!("{}/{}/{stream}", self.path, escape(run))).body(full(""))?;
        let mut body = self.connection.send(request).await?.into_body();
        while let Some(frame) = body.frame().await {
            to.write_all(&frame.context("failed to read the output")?.into_data().unwrap_or_default())?;
        }
        Ok(to.flush()?)
    }

    pub(crate) async fn start(&self, start: Start) -> Result<Run> {
        let query: Vec<_> =
            start.parameters.iter().map(|(name, value)| format!("{name}={}", escape(value))).collect();
        let mut request = Request::post(format!("{}?{}", self.path, query.join("&")));
        if let Some(content_type) = start.content_type {
            request = request.header(CONTENT_TYPE, content_type);
        }
        if let Some(key) = start.idempotency_key {
            request = request.header("idempotency-key", key);
        }
        let response = self.connection.send(request.body(full(start.body))?).await;
        let response = response.map_err(|error| match status_of(&error) {
            Some(status) => Message::parse(&status.message).into_error(),
            None => error,
        });
        decode(response.context("failed to start the run")?.into_body()).await
    }

    pub(crate) async fn run_attached(
        &self,
        config: kube::Config,
        mut start: Start,
        tty: bool,
    ) -> Result<i32> {
        start.parameters.extend([("attach", true.to_string()), ("tty", tty.to_string())]);
        let interrupted = shutdown_signal();
        let run = self.start(start).await?;
        let name = run.name.clone();

        let session = async {
            if self.wait_until_started(run).await?.state == RunState::Running {
                match session::attach(config, &format!("{}/{name}", self.path), tty).await {
                    // A reader such as `head` has closed stdout, which has stopped the run.
                    Err(error) if is_broken_pipe(&error) => return Ok(BROKEN_PIPE_EXIT_CODE),
                    result => result.with_context(|| format!("failed to attach to run {name}"))?,
                }
            }
            Ok(conclude(&self.wait_until_finished(&name).await?))
        };
        tokio::select! {
            // Exit code 1 would look like the module's own.
            result = session => Ok(result.unwrap_or_else(|error: anyhow::Error| {
                terminal::error(&error);
                NOT_RUN_EXIT_CODE
            })),
            result = interrupted => {
                result?;
                // This frees the resources of a pending run sooner than the server would.
                let _ = tokio::time::timeout(QUIET_PERIOD, self.call(Method::POST, &name, "/cancel")).await;
                Ok(INTERRUPTED_EXIT_CODE)
            }
        }
    }

    async fn wait_until_started(&self, mut run: Run) -> Result<Run> {
        let started_at = tokio::time::Instant::now();
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut reported = None;
        while run.state == RunState::Pending {
            if started_at.elapsed() >= QUIET_PERIOD && run.message != reported {
                run.message.iter().for_each(|message| terminal::note(output::printable(message)));
                reported = run.message;
            }
            backoff.sleep().await;
            run = self.call(Method::GET, &run.name, "").await?;
        }
        Ok(run)
    }

    async fn wait_until_finished(&self, name: &str) -> Result<Run> {
        loop {
            let run = self.call(Method::GET, name, "?wait=true").await?;
            if run.is_finished() {
                return Ok(run);
            }
        }
    }

    async fn call(&self, method: Method, run: &str, suffix: &str) -> Result<Run> {
        let request = Request::builder().method(method).uri(format!("{}/{}{suffix}", self.path, escape(run)));
        decode(self.connection.send(request.body(full(""))?).await?.into_body()).await
    }
}

/// Reports what the exit code of a finished run does not show, and returns the code to exit with.
fn conclude(run: &Run) -> i32 {
    let summary = match run.reason {
        None | Some(RunReason::Exited) => None,
        Some(RunReason::Trap) => Some("trapped"),
        Some(RunReason::Timeout) => Some("timed out"),
        Some(RunReason::OutOfMemory) => Some("ran out of memory"),
        Some(RunReason::Canceled) => Some("was canceled"),
        Some(RunReason::StartFailed) => Some("failed to start"),
        Some(RunReason::Interrupted) => Some("was interrupted"),
    };
    if let Some(summary) = summary {
        let lines: Vec<_> =
            run.message.iter().flat_map(|message| message.lines()).map(output::printable).collect();
        terminal::error(&anyhow!("run {} {summary}: {}", run.name, lines.join("\n")));
    }
    match run.exit_code {
        // The operating system would keep only the lowest byte, which can be zero.
        Some(code) if !(0..=255).contains(&code) => 255,
        Some(code) => code,
        None => NOT_RUN_EXIT_CODE,
    }
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}
