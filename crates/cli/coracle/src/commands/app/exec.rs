//! `coracle app exec`: runs a command in a ready pod, or in a temporary one if there is none that will keep running.
//!
//! The temporary pod of a job or a worker runs the command in place of the application, which would otherwise do its
//! work a second time.

use std::io::{self, IsTerminal as _, Write};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_apps_api::AppId;
use coracle_apps_types::{App, AppType, names};
use coracle_cli_support::lifecycle::shutdown_signal;
use coracle_client::{Api, api_message};
use coracle_http_client::full;
use coracle_objects::object;
use coracle_objects::pod::health::{self, FailureReason};
use futures::{SinkExt as _, StreamExt as _};
use http::Request;
use http_body_util::BodyExt as _;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use kube::Client;
use kube::api::{AttachParams, DeleteParams, ListParams, PostParams};
use kube::client::Connection;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};
use serde_json::Value;
use tokio_util::io::ReaderStream;

use super::client::AppClient;
use super::command_pod;
use crate::commands::remote_command::{self, CLOSE, STATUS, STDERR, STDIN, STDOUT};
use crate::terminal;

/// How long a temporary pod may take to start, which can include compiling its module.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to try to delete a temporary pod.
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the command's exit code.
pub(super) async fn run(app_client: &AppClient, config: kube::Config, command: &[String]) -> Result<i32> {
    let id = &app_client.id;
    let client = remote_command::client(config, "app")?;
    let app =
        Api::<App>::namespaced(client.clone(), id.namespace()).get(id.name()).await.map_err(api_error)?;
    let pods = Api::<Pod>::namespaced(client.clone(), id.namespace());
    // A command does not count as load, so scaling to zero would kill it.
    if app.spec.scale_to_zero.is_none()
        && let Some(pod) = newest_ready_replica(&pods, id).await?
    {
        return execute(&client, id, &pod, command).await;
    }

    let is_service = app.status.type_ == Some(AppType::Service);
    let template = pod_template(&client, id, &app).await?;
    let pod = command_pod::build(&app, template, (!is_service).then_some(command));
    let interrupted = shutdown_signal();
    let pod = pods.create(&PostParams::default(), &pod).await.map_err(api_error)?;
    let name = object::name(&pod.metadata);
    let session = async {
        let started = tokio::time::timeout(START_TIMEOUT, wait_until_started(&pods, name, is_service)).await;
        started.with_context(|| format!("timed out waiting for pod {name} to start"))??;
        if is_service {
            return execute(&client, id, name, command).await;
        }
        follow_log(app_client, name).await?;
        wait_for_exit(&pods, name).await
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

async fn newest_ready_replica(pods: &Api<Pod>, id: &AppId) -> Result<Option<String>> {
    let selector = format!("{}={}", names::REPLICA_LABEL, id.name());
    let all = pods.list(&ListParams::default().labels(&selector)).await.map_err(api_error)?;
    let ready = all.items.iter().filter(|pod| object::is_active(pod) && object::is_ready(pod));
    let newest = ready.max_by_key(|pod| pod.metadata.creation_timestamp.as_ref().map(|time| time.0));
    Ok(newest.and_then(|pod| pod.metadata.name.clone()))
}

/// Reads the template from the application's CronJob, DaemonSet or Deployment.
async fn pod_template(client: &Client, id: &AppId, app: &App) -> Result<PodTemplateSpec> {
    let namespace = id.namespace();
    let name = id.name();
    ensure!(app.status.serving_release.is_some(), "application {name} has no serving release");
    if app.status.type_ == Some(AppType::Job) {
        let cron_jobs = Api::<CronJob>::namespaced(client.clone(), namespace);
        let cron_job = cron_jobs.get(&names::run_template(app)).await.map_err(api_error)?;
        return Ok(cron_job.spec.job_template.spec.context("the job has no pod template")?.template);
    }
    if app.status.nodes.is_some() {
        ensure!(!app.spec.suspend, "application {name} is stopped");
        let sets = Api::<DaemonSet>::namespaced(client.clone(), namespace);
        return Ok(sets.get(name).await.map_err(api_error)?.spec.template);
    }
    let deployments = Api::<Deployment>::namespaced(client.clone(), namespace);
    Ok(deployments.get(name).await.map_err(api_error)?.spec.template)
}

/// Unless it `must_keep_running`, a container that has already exited counts as started.
async fn wait_until_started(pods: &Api<Pod>, name: &str, must_keep_running: bool) -> Result<()> {
    let _spinner = terminal::spinner(format!("starting temporary pod {name}"));
    loop {
        let pod = pods.get(name).await.map_err(api_error)?;
        if !must_keep_running && container_exit_code(&pod).is_some() {
            return Ok(());
        }
        if let Some(failure) = health::failure(&pod) {
            bail!("pod {name} failed: {}", failure.message);
        }
        match pod.status.as_ref().and_then(|status| status.phase.as_deref()) {
            Some("Running") => return Ok(()),
            Some("Failed" | "Succeeded") => bail!("pod {name} exited before the command started"),
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Copies a pod's log to stdout until its container exits.
async fn follow_log(client: &AppClient, pod: &str) -> Result<()> {
    let path = format!("/api/v1/namespaces/{}/pods/{pod}/log?follow=true", client.id.namespace());
    let mut body = client.connection.send(Request::get(path).body(full(""))?).await?.into_body();
    while let Some(frame) = body.frame().await {
        write(io::stdout(), &frame?.into_data().unwrap_or_default())?;
    }
    Ok(())
}

async fn wait_for_exit(pods: &Api<Pod>, name: &str) -> Result<i32> {
    loop {
        let pod = pods.get(name).await.map_err(api_error)?;
        if let Some(code) = container_exit_code(&pod) {
            return Ok(code);
        }
        if let Some(failure) = health::failure(&pod) {
            bail!("pod {name} failed: {}", failure.message);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// `None` unless the command has run and exited.
fn container_exit_code(pod: &Pod) -> Option<i32> {
    let reason = health::failure(pod)?.reason;
    if !matches!(reason, FailureReason::Crashed | FailureReason::Completed) {
        return None;
    }
    let container = pod.status.as_ref()?.container_statuses.as_ref()?.first()?;
    Some(container.state.as_ref()?.terminated.as_ref()?.exit_code)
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
