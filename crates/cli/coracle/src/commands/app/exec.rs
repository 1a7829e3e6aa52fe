//! `coracle app exec`: runs a command in a ready pod, or in a temporary one if there is none that will keep running.

use std::io::{self, IsTerminal as _, Write};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_apps_api::{AppId, pod_failure};
use coracle_cli_support::lifecycle::shutdown_signal;
use coracle_client::{Api, api_message};
use coracle_objects::object;
use coracle_objects::well_known::IDLE_TIME;
use futures::{SinkExt as _, StreamExt as _};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use kube::api::{AttachParams, DeleteParams, ListParams, PostParams};
use kube::client::Connection;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};
use serde_json::Value;
use tokio_util::io::ReaderStream;

use super::client::AppClient;
use crate::commands::remote_command::{self, CLOSE, STATUS, STDERR, STDIN, STDOUT};
use crate::terminal;

/// How long a temporary pod may take to start, which can include compiling its module.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to try to delete a temporary pod.
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the command's exit code.
pub(super) async fn run(app: &AppClient, config: kube::Config, command: &[String]) -> Result<i32> {
    // This rejects a Deployment that is not an application.
    app.app().await?;
    let id = &app.id;
    let client = remote_command::client(config, "app")?;
    let pods = Api::<Pod>::namespaced(client.clone(), id.namespace());
    let deployments = Api::<Deployment>::namespaced(client.clone(), id.namespace());
    let deployment = deployments.get(id.name()).await.map_err(api_error)?;
    // A command does not count as load, so scaling to zero would kill it.
    if object::annotation(&deployment.metadata, IDLE_TIME).is_none() {
        let all =
            pods.list(&ListParams::default().labels(&id.replica_selector())).await.map_err(api_error)?;
        let ready = all.items.iter().filter(|pod| object::is_active(pod) && object::is_ready(pod));
        if let Some(pod) = ready.max_by_key(|pod| pod.metadata.creation_timestamp.as_ref().map(|time| time.0))
        {
            return execute(&client, id, object::name(&pod.metadata), command).await;
        }
    }
    let interrupted = shutdown_signal();
    let pod: Pod = serde_json::from_value(id.command_pod(&deployment))?;
    let pod = pods.create(&PostParams::default(), &pod).await.map_err(api_error)?;
    let name = object::name(&pod.metadata);
    let session = async {
        let started = tokio::time::timeout(START_TIMEOUT, wait_until_running(&pods, name)).await;
        started.with_context(|| format!("timed out waiting for pod {name} to start"))??;
        execute(&client, id, name, command).await
    };
    let result = tokio::select! {
        result = session => result,
        result = interrupted => result.and(Err(anyhow!("interrupted"))),
    };
    if let Err(error) = delete(&pods, name).await {
        terminal::warning(format!("failed to delete pod {name}: {error:#}"));
    }
    result
}

async fn wait_until_running(pods: &Api<Pod>, name: &str) -> Result<()> {
    let _spinner = terminal::spinner(format!("starting temporary pod {name}"));
    loop {
        let pod = pods.get(name).await.map_err(api_error)?;
        if let Some(failure) = pod_failure(&pod) {
            bail!(failure);
        }
        match pod.status.as_ref().and_then(|status| status.phase.as_deref()) {
            Some("Running") => return Ok(()),
            Some("Failed" | "Succeeded") => bail!("pod {name} exited before the command started"),
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

async fn delete(pods: &Api<Pod>, name: &str) -> Result<()> {
    let deleted = tokio::time::timeout(DELETE_TIMEOUT, pods.delete(name, &DeleteParams::default())).await?;
    deleted.map_err(api_error)
}

async fn execute(client: &Client, id: &AppId, pod: &str, command: &[String]) -> Result<i32> {
    let tty = io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal();
    let streams = AttachParams::default().container(id.name()).stdin(true).stderr(!tty).tty(tty);
    let connection = remote_command::connect(client, id.namespace(), pod, command, &streams).await?;
    let _raw = tty.then(RawMode::enter).transpose().context("failed to configure the terminal")?;
    relay(connection).await
}

/// Connects the session to this process's standard streams until the command exits.
async fn relay(connection: Connection) -> Result<i32> {
    let (mut sender, mut receiver) = connection.into_stream().split();
    let input = async {
        let mut stdin = ReaderStream::new(tokio::io::stdin());
        // Sending fails once the session has ended, which the receiver reports.
        while let Some(bytes) = stdin.next().await {
            let mut message = vec![STDIN];
            message.extend_from_slice(&bytes.context("failed to read stdin")?);
            if sender.send(message.into()).await.is_err() {
                break;
            }
        }
        let _ = sender.send(vec![CLOSE, STDIN].into()).await;
        anyhow::Ok(())
    };
    let output = async {
        while let Some(message) = receiver.next().await {
            let message = message?;
            if !message.is_binary() {
                continue;
            }
            match &message.into_data()[..] {
                [STDOUT, data @ ..] => write(io::stdout(), data)?,
                [STDERR, data @ ..] => write(io::stderr(), data)?,
                [STATUS, data @ ..] if !data.is_empty() => return exit_code(data),
                _ => {}
            }
        }
        bail!("the connection closed before the command exited")
    };
    tokio::select! {
        Err(error) = input => Err(error),
        code = output => code,
    }
}

fn write(mut stream: impl Write, data: &[u8]) -> io::Result<()> {
    stream.write_all(data)?;
    stream.flush()
}

fn exit_code(status: &[u8]) -> Result<i32> {
    let status: Value = serde_json::from_slice(status).context("invalid status from the node")?;
    if status["status"] == "Success" {
        return Ok(0);
    }
    let cause = &status["details"]["causes"][0];
    match cause["message"].as_str() {
        Some(code) if cause["reason"] == "ExitCode" => {
            code.parse().context("invalid exit code from the node")
        }
        _ => bail!("{}", status["message"].as_str().unwrap_or("unknown error")),
    }
}

fn api_error(error: kube::Error) -> anyhow::Error {
    anyhow!(api_message(&error))
}

/// Leaves echo and line editing to the node. Holds the settings to restore.
struct RawMode(Termios);

impl RawMode {
    fn enter() -> io::Result<Self> {
        let original = tcgetattr(io::stdin())?;
        let mut raw = original.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Self(original))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // This fails only if the terminal is closed.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
