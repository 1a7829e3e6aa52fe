//! `coracle app restart|stop|start|run`. None of them creates a release.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use coracle_apps_api::Application;
use coracle_apps_types::{Run, RunResult};
use coracle_hint::WithHint as _;
use http::Method;

use super::client::{AppClient, escape};
use super::{logs, output, rollout, wait};
use crate::cli::{AppOutput, WaitArgs};
use crate::terminal;

/// `action` is `restart` or `start`.
pub(super) async fn start(client: &AppClient, action: &str, wait: WaitArgs, format: AppOutput) -> Result<()> {
    let context = || format!("failed to {action} {}", client.id.name());
    let accepted: Application =
        client.call(Method::POST, &format!("/{action}")).await.with_context(context)?;
    rollout::finish(client, &accepted, wait.timeout, format).await.with_context(context)
}

pub(super) async fn stop(client: &AppClient, wait: WaitArgs, format: AppOutput) -> Result<()> {
    let context = || format!("failed to stop {}", client.id.name());
    let mut app: Application = client.call(Method::POST, "/stop").await.with_context(context)?;
    // A later release may be pending or failed, which is not an error here.
    if let Some(release) = app.serving_release {
        app = rollout::until_serving(client, release, wait.timeout).await.with_context(context)?;
    }
    app.warnings.iter().for_each(terminal::warning);
    output::print(format, &app, &format!("{} is stopped", app.name))
}

/// Runs a job once, and prints its output when it has finished.
pub(super) async fn run(client: &AppClient, timeout: Option<Duration>, format: AppOutput) -> Result<()> {
    let name = client.id.name();
    let started: Run =
        client.call(Method::POST, "/runs").await.with_context(|| format!("failed to run {name}"))?;
    let job = &started.job;

    let spinner = terminal::spinner(format!("Running {job}"));
    let get = async |wait: String| client.call(Method::GET, &format!("/runs/{}?{wait}", escape(job))).await;
    let finished = wait::until_finished::<Run>(timeout.unwrap_or(Duration::MAX), get).await;
    drop(spinner);
    let run = finished
        .with_context(|| format!("failed to wait for run {job}"))
        .hint(format!("the run may continue; check it with {}", client.command("status")))?;

    // The result of the run decides the exit code, even if its output is lost.
    if let Some(pod) = &run.pod
        && let Err(error) = logs::print_output(client, pod, format).await
    {
        terminal::warning(format!("failed to print the output of run {job}: {error:#}"));
    }
    output::print(format, &run, "")?;
    if run.result != RunResult::Succeeded {
        bail!("run {job} failed: {}", run.message.as_deref().unwrap_or("unknown error"));
    }
    terminal::note(format_args!("run {job} succeeded"));
    Ok(())
}
