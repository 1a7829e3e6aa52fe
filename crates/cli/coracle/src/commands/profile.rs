//! `coracle debug profile`. The profile is the output of an exec session, so this works wherever `kubectl exec` does.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_cri::{PROFILE_COMMAND, PROFILE_IDLE_EXIT_CODE};
use coracle_hint::WithHint as _;
use futures::StreamExt as _;
use kube::api::AttachParams;
use kube::client::Connection;
use serde_json::Value;

use super::remote_command::{self, Rejection, STATUS, STDERR, STDOUT};
use super::target::Target;
use crate::cli::{ProfileArgs, ProfileFormat};
use crate::terminal;

/// How long the node may be silent, beyond the duration of the profile.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The node's message is truncated to this many bytes.
const MESSAGE_BYTES_MAX: usize = 4096;

pub(super) async fn run(arguments: ProfileArgs) -> Result<()> {
    let (format, extension) = match arguments.format {
        ProfileFormat::Pprof => ("pprof", "pb.gz"),
        ProfileFormat::Folded => ("folded", "folded"),
    };
    let pod = &arguments.pod;
    let duration = arguments.duration;
    let path = arguments.output.clone().unwrap_or_else(|| PathBuf::from(format!("{pod}.{extension}")));
    check_writable(&path).with_context(|| format!("failed to write {}", path.display()))?;
    let spinner = terminal::spinner(format!("profiling pod {pod} for {duration:?}"));
    let profile = async { receive(connect(&arguments, format).await?, &path, duration).await };
    let summary = profile.await.with_context(|| format!("failed to profile pod {pod}"))?;
    drop(spinner);
    terminal::note(summary);
    if !is_stdout(&path) {
        println!("wrote {}", path.display());
    }
    Ok(())
}

async fn connect(arguments: &ProfileArgs, format: &str) -> Result<Connection> {
    let target = Target::resolve(&arguments.cluster)?;
    target.check("profile").await?;
    let client = remote_command::client(target.config().await?, "profile")?;
    let namespace = arguments.namespace.as_deref().unwrap_or(client.default_namespace());
    let seconds = format!("--seconds={}", arguments.duration.as_secs_f64());
    let command = [PROFILE_COMMAND.to_owned(), seconds, format!("--format={format}")];
    let streams = AttachParams { container: arguments.container.clone(), ..AttachParams::default() };
    remote_command::connect(&client, namespace, &arguments.pod, &command, &streams)
        .await
        .map_err(with_connect_hint)
}

/// Writes the session's output to `path`, and returns the node's summary. A session that fails before it has output
/// leaves an existing file intact.
async fn receive(connection: Connection, path: &Path, duration: Duration) -> Result<String> {
    let mut stream = connection.into_stream();
    let mut output = None;
    let mut text = Vec::new();
    let write_failed = || format!("failed to write {}", path.display());
    let status: Value = loop {
        let next = tokio::time::timeout(duration.saturating_add(STALL_TIMEOUT), stream.next()).await;
        let next = next.context("timed out waiting for the node")?;
        let message = next.context("the connection closed before the profile was complete")??;
        if !message.is_binary() {
            continue;
        }
        match &message.into_data()[..] {
            [STDOUT, data @ ..] if !data.is_empty() => {
                let output = match &mut output {
                    Some(output) => output,
                    None => output.insert(create(path).with_context(write_failed)?),
                };
                output.write_all(data).and_then(|()| output.flush()).with_context(write_failed)?;
            }
            [STDERR, data @ ..] => text.extend(data.iter().take(MESSAGE_BYTES_MAX - text.len())),
            [STATUS, data @ ..] if !data.is_empty() => {
                break serde_json::from_slice(data).context("invalid status from the node")?;
            }
            _ => {}
        }
    };
    let text = String::from_utf8_lossy(&text).trim().to_owned();
    match status["status"].as_str() {
        Some("Success") => Ok(text),
        _ if text.is_empty() => bail!("{}", status["message"].as_str().unwrap_or("unknown error")),
        _ if exit_code(&status) == Some(PROFILE_IDLE_EXIT_CODE) => Err(anyhow!(text)
            .hint("send requests to the application while you profile it, or increase --duration")),
        _ => bail!(text),
    }
}

fn is_stdout(path: &Path) -> bool {
    path == Path::new("-")
}

/// Fails if the file cannot be written, so that no samples are collected in vain. Leaves the file as it was.
fn check_writable(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        _ if is_stdout(path) => Ok(()),
        Ok(file) if file.is_file() || file.is_dir() => File::options().append(true).open(path).map(drop),
        // Opening a pipe would affect its reader.
        Ok(_) => Ok(()),
        Err(_) => File::create_new(path).and_then(|_| std::fs::remove_file(path)),
    }
}

fn create(path: &Path) -> io::Result<Box<dyn Write + Send>> {
    Ok(if is_stdout(path) { Box::new(io::stdout()) } else { Box::new(File::create(path)?) })
}

/// The exit code in the final status of an exec session.
fn exit_code(status: &Value) -> Option<i32> {
    let causes = status["details"]["causes"].as_array()?;
    let cause = causes.iter().find(|cause| cause["reason"] == "ExitCode")?;
    cause["message"].as_str()?.parse().ok()
}

fn with_connect_hint(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref::<Rejection>().map(|rejection| rejection.code) {
        Some(403) => error.hint("profiling requires the same permission as `kubectl exec`"),
        Some(500) => error
            .hint("check with `kubectl describe pod` that the container is running, and not on a fake node"),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_depend_on_the_status_code() {
        for (code, has_hint) in [(403, true), (500, true), (404, false)] {
            let error = with_connect_hint(Rejection { code, message: "any message".to_owned() }.into());
            assert_eq!(format!("{error:#}") != "any message", has_hint, "{code}");
        }
    }
}
