//! Waits until a deployed application responds, reporting what it is waiting for.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ContainerStatus, Event, Pod, Secret};
use k8s_openapi::api::networking::v1::Ingress;
use kube::Api;
use kube::api::ListParams;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::objects::{Application, NAME_LABEL};
use crate::terminal;

/// The poll interval is a tenth of the elapsed time, clamped to this range.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// No progress is printed before this much time has passed.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// How long [`Stage::Stuck`] may persist before the command fails.
const STUCK_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Container waiting reasons that are treated as permanent failures.
const FATAL_REASONS: [&str; 5] = [
    "CrashLoopBackOff",
    "ImagePullBackOff",
    "InvalidImageName",
    "CreateContainerError",
    "CreateContainerConfigError",
];

/// The rollout state of an application.
enum Stage {
    /// Waiting for the described condition.
    Waiting(String),
    /// Blocked on something that will not resolve automatically, unless the report is from an earlier run.
    Stuck(String),
    /// Serving at these URLs.
    Serving(Vec<String>),
}

/// Waits until `image` is rolled out and a gateway routes to it. Returns the application's URLs.
pub(super) async fn until_serving(
    client: &kube::Client,
    application: &Application<'_>,
    image: &str,
    wait_timeout: Duration,
) -> Result<Vec<String>> {
    let _spinner = terminal::spinner(format!("Deploying {}", application.name));
    let (started_at, mut last_reported, mut last_change) = (Instant::now(), String::new(), Instant::now());
    loop {
        let message = match timeout(wait_timeout, current_stage(client, application, image)).await {
            Ok(stage) => match stage? {
                Stage::Serving(urls) => return Ok(urls),
                Stage::Stuck(message)
                    if message == last_reported && last_change.elapsed() > STUCK_TIMEOUT =>
                {
                    bail!("failed to deploy {}: gave up waiting for {message}", application.name)
                }
                Stage::Waiting(message) | Stage::Stuck(message) => message,
            },
            Err(_) => "a response".to_owned(),
        };
        if started_at.elapsed() >= wait_timeout {
            bail!(
                "failed to deploy {}: timed out after {wait_timeout:?} waiting for {message}",
                application.name
            );
        }
        if started_at.elapsed() > QUIET_PERIOD && last_reported != message {
            terminal::note(format!("waiting for {message}"));
            (last_reported, last_change) = (message, Instant::now());
        }
        sleep((started_at.elapsed() / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
    }
}

async fn current_stage(client: &kube::Client, application: &Application<'_>, image: &str) -> Result<Stage> {
    let Application { name, namespace, hosts, .. } = application;
    let deployment = Api::<Deployment>::namespaced(client.clone(), namespace).get(name).await?;
    if !is_rolled_out(&deployment) {
        let pods = Api::<Pod>::namespaced(client.clone(), namespace);
        let pods = pods.list(&ListParams::default().labels(&format!("{NAME_LABEL}={name}"))).await?;
        return rollout_blocker(&deployment, &pods.items, image).map(Stage::Waiting);
    }
    let ingress = Api::<Ingress>::namespaced(client.clone(), namespace).get(name).await?;
    let Some((http, https_port)) = gateway_ports(&ingress) else {
        return Ok(Stage::Stuck(
            "a gateway: none is running, or its ports are in use (see `kubectl get events`)".to_owned(),
        ));
    };
    if let Some(stage) = certificate_stage(client, application, &ingress).await? {
        return Ok(stage);
    }
    if let Some(response) = probe_gateway(http, &hosts[0].replace('*', "any")).await? {
        return Ok(Stage::Waiting(format!("the gateway to route requests: {response}")));
    }
    let url = |scheme: &str, host: &str, port: u16, default_port: u16| {
        if port == default_port {
            format!("{scheme}://{host}/")
        } else {
            format!("{scheme}://{host}:{port}/")
        }
    };
    let urls = hosts
        .iter()
        .flat_map(|host| [url("https", host, https_port, 443), url("http", host, http.port(), 80)]);
    Ok(Stage::Serving(urls.collect()))
}

/// Returns `None` if the application has its certificate or does not need one.
async fn certificate_stage(
    client: &kube::Client,
    application: &Application<'_>,
    ingress: &Ingress,
) -> Result<Option<Stage>> {
    let Some(name) = application.secret_name() else { return Ok(None) };
    if Api::<Secret>::namespaced(client.clone(), &application.namespace).get_opt(&name).await?.is_some() {
        return Ok(None);
    }
    let params = ListParams::default()
        .fields(&format!("involvedObject.uid={}", ingress.metadata.uid.as_deref().unwrap_or_default()));
    let events = Api::<Event>::namespaced(client.clone(), &application.namespace).list(&params).await?;
    let failures = events
        .into_iter()
        .filter(|it| matches!(it.reason.as_deref(), Some("CannotIssue" | "IssuingFailed" | "OrderDelayed")));
    Ok(Some(match failures.max_by_key(|event| event.last_timestamp.clone()) {
        Some(event) => Stage::Stuck(format!("a certificate: {}", event.message.unwrap_or_default())),
        None => Stage::Waiting("a certificate".to_owned()),
    }))
}

/// Whether the rollout is complete, by the rules of `kubectl rollout status`.
fn is_rolled_out(deployment: &Deployment) -> bool {
    let status = deployment.status.clone().unwrap_or_default();
    let desired = deployment.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
    let counts = [status.replicas, status.updated_replicas, status.available_replicas];
    status.observed_generation >= deployment.metadata.generation
        && counts.iter().all(|it| it.unwrap_or(0) == desired)
}

/// Describes what the rollout is waiting for.
///
/// # Errors
/// If a container is waiting for one of the `FATAL_REASONS`.
fn rollout_blocker(deployment: &Deployment, pods: &[Pod], image: &str) -> Result<String> {
    let conditions = deployment.status.iter().flat_map(|status| status.conditions.iter().flatten());
    if let Some(failure) =
        conditions.into_iter().find(|it| it.type_ == "ReplicaFailure" && it.status == "True")
    {
        return Ok(format!("a pod to be created: {}", failure.message.as_deref().unwrap_or_default()));
    }
    let has_image = |pod: &&Pod| {
        pod.spec.iter().flat_map(|spec| &spec.containers).any(|it| it.image.as_deref() == Some(image))
    };
    let live = pods.iter().filter(has_image).filter(|pod| pod.metadata.deletion_timestamp.is_none());
    let Some(pod) = live.max_by_key(|pod| pod.metadata.creation_timestamp.clone()) else {
        return Ok("a pod".to_owned());
    };
    let (name, status) =
        (pod.metadata.name.as_deref().unwrap_or_default(), pod.status.clone().unwrap_or_default());
    if let Some(unscheduled) =
        status.conditions.iter().flatten().find(|it| it.type_ == "PodScheduled" && it.status == "False")
    {
        return Ok(format!("a node: {}", unscheduled.message.as_deref().unwrap_or_default()));
    }
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    match status.container_statuses.iter().flatten().find_map(waiting_reason) {
        Some((reason, message)) if FATAL_REASONS.contains(&reason) => {
            bail!(
                "pod {name} failed to start: {reason}: {message}\n\
                 hint: check `kubectl logs -n {namespace} {name}`"
            )
        }
        Some((reason, message)) => Ok(format!("the pod: {reason} {message}").trim_end().to_owned()),
        None if status.container_statuses.is_none() => Ok("the pod to start".to_owned()),
        None => Ok("the application to listen on its port (see --port)".to_owned()),
    }
}

/// Returns a waiting container's reason and a message.
fn waiting_reason(container: &ContainerStatus) -> Option<(&str, String)> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let message = match container.last_state.as_ref().and_then(|state| state.terminated.as_ref()) {
        Some(end) => format!("the container exited with exit code {}", end.exit_code),
        None => waiting.message.clone().unwrap_or_default(),
    };
    Some((waiting.reason.as_deref()?, message))
}

/// Returns the HTTP address and HTTPS port of the first gateway that has both ports open.
fn gateway_ports(ingress: &Ingress) -> Option<(SocketAddr, u16)> {
    ingress.status.as_ref()?.load_balancer.as_ref()?.ingress.iter().flatten().find_map(|node| {
        let mut open = node
            .ports
            .iter()
            .flatten()
            .filter(|it| it.error.is_none())
            .filter_map(|it| u16::try_from(it.port).ok());
        Some((SocketAddr::new(node.ip.as_ref()?.parse().ok()?, open.next()?), open.next()?))
    })
}

/// Requests `/` and returns the body if the gateway generated the response itself. Returns `None` if the
/// application responded or the gateway is unreachable from here.
async fn probe_gateway(gateway: SocketAddr, host: &str) -> Result<Option<String>> {
    let Ok(Ok(mut stream)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(gateway)).await else {
        terminal::warning(format!(
            "the pods are ready, but the gateway at {gateway} is not reachable from this machine"
        ));
        return Ok(None);
    };
    let request =
        format!("GET / HTTP/1.1\r\nhost: {host}\r\nuser-agent: coracle-run\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.context("failed to probe the gateway")?;
    // The gateway's own responses are short and arrive in one read.
    let mut response = Vec::with_capacity(4096);
    stream.read_buf(&mut response).await.context("failed to probe the gateway")?;
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    let is_own = head.lines().any(|line| line.strip_prefix("server: ") == Some(coracle_gateway::SERVER));
    Ok(is_own.then(|| body.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn mentions_port_only_when_container_is_running() {
        let waits_for = |status: Value| {
            let pod = json!({"spec": {"containers": [{"name": "a", "image": "a"}]}, "status": status});
            rollout_blocker(&Deployment::default(), &[serde_json::from_value(pod).unwrap()], "a").unwrap()
        };
        assert_eq!(waits_for(json!({"phase": "Pending"})), "the pod to start");
        assert!(waits_for(json!({"containerStatuses": [{"state": {"running": {}}}]})).contains("--port"));
    }
}
