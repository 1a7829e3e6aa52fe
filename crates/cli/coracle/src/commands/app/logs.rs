//! `coracle app logs`, and the log lines that explain a failed release.

use anyhow::{Context as _, Result};
use coracle_apps_api::{Application, Run};
use coracle_apps_types::{RunKind, condition, names, reason};
use coracle_dialer::http_client::full;
use http::Method;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _};
use tokio_util::io::StreamReader;

use super::client::{AppClient, escape};
use super::output;
use super::runs::Runs;
use crate::cli::{AppOutput, LogsArgs};
use crate::commands::connection::status_of;
use crate::terminal;

/// Longer lines are split. The server's limit is lower.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// Number of lines that are shown when a release fails.
const FAILURE_LINES: usize = 20;

pub(super) async fn print(client: &AppClient, flags: &LogsArgs, format: AppOutput) -> Result<()> {
    let switches = [
        ("follow", flags.follow),
        ("previous", flags.previous),
        ("timestamps", flags.timestamps || format == AppOutput::Json),
    ];
    let mut query: Vec<_> =
        switches.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| format!("{name}=true")).collect();
    query.extend(flags.pod.as_deref().map(|pod| format!("pod={}", escape(pod))));
    query.extend(flags.tail.map(|lines| format!("tailLines={lines}")));
    query.extend(flags.since.map(|time| format!("sinceSeconds={}", time.as_secs().max(1))));
    let print_line = |line: &str| match format {
        AppOutput::Text => output::write(format!("{line}\n").as_bytes()),
        AppOutput::Json => output::write(format!("{}\n", record(line)).as_bytes()),
    };
    let printed = read(client, &query.join("&"), print_line).await;
    printed.with_context(|| format!("failed to read the logs of {}", client.id.name()))
}

/// Prints the last lines of a failed release on stderr: those of its trial pod, or else the newest of all pods.
pub(super) async fn print_failed(client: &AppClient, release: u32, app: Option<&Application>) -> Result<()> {
    let all_pods = format!("tailLines={FAILURE_LINES}");
    let Some(app) = app else { return Ok(()) };
    let runs = Runs::of_app(client.connection.clone(), &client.id);
    if app
        .status
        .condition(condition::RELEASED)
        .is_some_and(|released| released.reason == reason::RELEASE_COMMAND)
    {
        let is_own = |run: &Run| run.kind == RunKind::ReleaseCommand && run.release == Some(release);
        let Some(pod) = runs.list().await?.into_iter().find(is_own).and_then(|run| run.pod) else {
            return Ok(());
        };
        return read(client, &format!("{all_pods}&pod={}", escape(&pod)), note).await;
    }
    // Unless an earlier release is serving, all recent lines are from this one.
    if app.serving_release.is_none_or(|serving| serving == release) {
        return read(client, &all_pods, note).await;
    }

    let trial_pod = format!("{all_pods}&pod={}", names::trial_pod(client.id.name(), release));
    match read(client, &trial_pod, note).await {
        Err(error) if status_of(&error).is_some_and(|status| status.code == 404) => {}
        printed => return printed,
    }
    // Releases on each node have no trial. Other releases without one have not run at all.
    if app.status.nodes.is_some() {
        terminal::note("recent lines from all nodes:");
        read(client, &all_pods, note).await?;
    }
    Ok(())
}

#[expect(clippy::unnecessary_wraps, reason = "it is a callback of `read`")]
fn note(line: &str) -> Result<()> {
    terminal::note(line);
    Ok(())
}

async fn read(client: &AppClient, query: &str, on_line: impl Fn(&str) -> Result<()>) -> Result<()> {
    let body = client.send(Method::GET, &format!("/logs?{query}"), full("")).await?;
    let mut reader = StreamReader::new(body.map_err(std::io::Error::other).into_data_stream());
    let mut line = Vec::new();
    while (&mut reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await? > 0 {
        on_line(String::from_utf8_lossy(&line).trim_end_matches('\n'))?;
        line.clear();
    }
    Ok(())
}

/// Converts `[POD] TIME MESSAGE`. The server's own notes have no time.
fn record(line: &str) -> Value {
    let (pod, text) = line.strip_prefix('[').and_then(|rest| rest.split_once("] ")).unwrap_or(("", line));
    match text.split_once(' ').filter(|(time, _)| time.parse::<jiff::Timestamp>().is_ok()) {
        Some((time, message)) => json!({"pod": pod, "time": time, "message": message}),
        None => json!({"pod": pod, "message": text}),
    }
}
