//! The client of the applications API's runs, for `coracle run`, `coracle app exec` and `coracle app runs`.
//!
//! The server stops an attached run when its client disconnects, and deletes every run later, so nothing here has to
//! clean up.

mod attached;
mod input_files;
mod output_dir;
mod session;
mod start;

use std::fs::File;
use std::io::{IsTerminal as _, Write};

use anyhow::{Context as _, Result, anyhow};
use coracle_apps_api::{AppId, Output, OutputFile, Run, RunReason};
use coracle_dialer::http_client::full;
use coracle_hint::Message;
use http::{Method, Request};
use http_body_util::BodyExt as _;

pub(crate) use self::input_files::InputFiles;
pub(crate) use self::output_dir::OutputDir;
pub(crate) use self::start::Start;
use super::client::{decode, escape, list_all};
use crate::cli::{AppOutput, RunLimits, RunsCommand};
use crate::commands::connection::{Connection, status_of};
use crate::commands::output;
use crate::terminal;

/// The exit code if a run has none of its own, as with `docker run`.
const NOT_RUN_EXIT_CODE: i32 = 125;

/// The runs of an application, or those of a namespace's modules.
pub(crate) struct Runs {
    connection: Connection,
    path: String,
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
        self.run_attached(config, start, tty, None).await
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
            RunsCommand::Show { run, output_dir, overwrite } => {
                let output_dir = output_dir.map(|path| OutputDir::create(&path, overwrite)).transpose()?;
                match format {
                    AppOutput::Json => self.describe(&run, output_dir.as_ref()).await,
                    AppOutput::Text => std::process::exit(self.show(&run, output_dir.as_ref()).await?),
                }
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

    pub(crate) async fn start(&self, start: Start) -> Result<Run> {
        let response = self.connection.send(start.into_request(&self.path)?).await;
        let response = response.map_err(|error| match status_of(&error) {
            Some(status) => Message::parse(&status.message).into_error(),
            None => error,
        });
        decode(response.context("failed to start the run")?.into_body()).await
    }

    /// Prints a run as JSON. It waits for the run only to download its files.
    async fn describe(&self, name: &str, output_dir: Option<&OutputDir>) -> Result<()> {
        let Some(output_dir) = output_dir else {
            return output::print(AppOutput::Json, &self.call(Method::GET, name, "").await?, "");
        };
        let run = self.wait_until_finished(name).await?;
        warn_about_missing(&run);
        self.download(&run, output_dir).await?;
        output::print(AppOutput::Json, &run, "")
    }

    /// Prints the output of a run once it has finished, and returns the code to exit with.
    async fn show(&self, name: &str, output_dir: Option<&OutputDir>) -> Result<i32> {
        let run = self.wait_until_finished(name).await?;
        let streams = async {
            self.copy(name, "stdout?partial=true", std::io::stdout()).await?;
            self.copy(name, "stderr?partial=true", std::io::stderr()).await
        };
        match streams.await {
            // An attached run stores its files, but not its streams.
            Err(error) if output_dir.is_some() && has_status(&error, 409) => {}
            copied => copied?,
        }

        warn_about_missing(&run);
        let exit_code = conclude(&run);
        if let Some(output_dir) = output_dir {
            self.download(&run, output_dir).await?;
        }
        Ok(exit_code)
    }

    async fn download(&self, run: &Run, output_dir: &OutputDir) -> Result<()> {
        let fetch = async |file: &OutputFile, to: &File| {
            let segments: Vec<String> = file.path.split('/').map(escape).collect();
            self.copy(&run.name, &format!("files/{}", segments.join("/")), to).await
        };
        let saved = output_dir.save(&run.output.files, fetch).await;
        saved.with_context(|| format!("failed to download the files of run {}", run.name))
    }

    /// Copies an output stream or a file of a run. `resource` is relative to the run's path.
    async fn copy(&self, run: &str, resource: &str, mut to: impl Write) -> Result<()> {
        let request = Request::get(format!("{}/{}/{resource}", self.path, escape(run))).body(full(""))?;
        let mut body = self.connection.send(request).await?.into_body();
        while let Some(frame) = body.frame().await {
            to.write_all(&frame.context("failed to read the output")?.into_data().unwrap_or_default())?;
        }
        Ok(to.flush()?)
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

fn warn_about_missing(run: &Run) {
    for warning in missing_output(&run.output) {
        terminal::warning(output::printable(&warning));
    }
}

/// What the server has not stored. `truncated` is no loss: it refers only to the description of the run.
fn missing_output(output: &Output) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(cause) = &output.output_error {
        warnings.push(format!("the output may be incomplete: {cause}"));
    }
    if output.incomplete {
        warnings.push("the end of stdout or stderr was not stored".to_owned());
    }
    if let Some(cause) = &output.files_error {
        warnings.push(format!("some output files are missing: {cause}"));
    }
    warnings
}

fn has_status(error: &anyhow::Error, code: u16) -> bool {
    status_of(error).is_some_and(|status| status.code == code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_only_about_output_that_was_not_stored() {
        assert!(missing_output(&Output { truncated: true, ..Output::default() }).is_empty());

        let output = Output {
            incomplete: true,
            output_error: Some("the node was lost".to_owned()),
            files_error: Some("too many files".to_owned()),
            ..Output::default()
        };
        let expected = [
            "the output may be incomplete: the node was lost",
            "the end of stdout or stderr was not stored",
            "some output files are missing: too many files",
        ];
        assert_eq!(missing_output(&output), expected);
    }
}
