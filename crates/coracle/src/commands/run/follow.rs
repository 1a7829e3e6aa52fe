//! Follows an application from its objects to its first answer, and says on the way what it waits for.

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

/// The pause between two looks is a tenth of the time so far, within these.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// What passes sooner is not worth a line.
const QUIET: Duration = Duration::from_secs(1);
/// How long [`Stage::Stuck`] is given to pass.
const STUCK: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Reasons for which a container waits that more waiting does not fix.
const FATAL: [&str; 5] = [
    "CrashLoopBackOff",
    "ImagePullBackOff",
    "InvalidImageName",
    "CreateContainerError",
    "CreateContainerConfigError",
];

/// How far an application is.
enum Stage {
    /// For what.
    Waits(String),
    /// For something that does not come by itself, unless that was said of an earlier run.
    Stuck(String),
    /// At these URLs.
    Answers(Vec<String>),
}

/// The URLs of an application, once the pods of `image` have replaced all others and a gateway leads to them.
pub(super) async fn until_it_answers(
    client: &kube::Client,
    application: &Application<'_>,
    image: &str,
    patience: Duration,
) -> Result<Vec<String>> {
    let (began, mut said, mut last_change) = (Instant::now(), String::new(), Instant::now());
    loop {
        let why = match timeout(patience, look(client, application, image)).await {
            Ok(stage) => match stage? {
                Stage::Answers(urls) => return Ok(urls),
                Stage::Stuck(why) if why == said && last_change.elapsed() > STUCK => {
                    bail!("{} waits in vain for {why}", application.name)
                }
                Stage::Waits(why) | Stage::Stuck(why) => why,
            },
            Err(_) => "an answer".to_owned(),
        };
        if began.elapsed() >= patience {
            bail!("{} does not answer after {patience:?}, and waits for {why}", application.name);
        }
        if began.elapsed() > QUIET && said != why {
            eprintln!("waiting for {why}");
            (said, last_change) = (why, Instant::now());
        }
        sleep((began.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

async fn look(client: &kube::Client, application: &Application<'_>, image: &str) -> Result<Stage> {
    let Application { name, namespace, hosts, .. } = application;
    let deployment = Api::<Deployment>::namespaced(client.clone(), namespace).get(name).await?;
    if !is_rolled_out(&deployment) {
        let pods = Api::<Pod>::namespaced(client.clone(), namespace);
        let pods = pods.list(&ListParams::default().labels(&format!("{NAME_LABEL}={name}"))).await?;
        return obstacle(&deployment, &pods.items, image).map(Stage::Waits);
    }
    let ingress = Api::<Ingress>::namespaced(client.clone(), namespace).get(name).await?;
    let Some((http, https_port)) = gateway(&ingress) else {
        return Ok(Stage::Stuck(
            "a gateway: no node runs one, or its ports are taken (`kubectl get events` tells)".to_owned(),
        ));
    };
    if let Some(stage) = certificate(client, application, &ingress).await? {
        return Ok(stage);
    }
    if let Some(refusal) = ask(http, &hosts[0].replace('*', "any")).await? {
        return Ok(Stage::Waits(format!("the gateway, which says: {refusal}")));
    }
    let url = |scheme: &str, host: &str, port: u16, usual: u16| {
        if port == usual { format!("{scheme}://{host}/") } else { format!("{scheme}://{host}:{port}/") }
    };
    let urls = hosts
        .iter()
        .flat_map(|host| [url("https", host, https_port, 443), url("http", host, http.port(), 80)]);
    Ok(Stage::Answers(urls.collect()))
}

/// `None` where the application has its certificate, or asks for none.
async fn certificate(
    client: &kube::Client,
    application: &Application<'_>,
    ingress: &Ingress,
) -> Result<Option<Stage>> {
    let Some(name) = application.secret_name() else { return Ok(None) };
    if Api::<Secret>::namespaced(client.clone(), &application.namespace).get_opt(&name).await?.is_some() {
        return Ok(None);
    }
    let about = ListParams::default()
        .fields(&format!("involvedObject.uid={}", ingress.metadata.uid.as_deref().unwrap_or_default()));
    let events = Api::<Event>::namespaced(client.clone(), &application.namespace).list(&about).await?;
    let told = events
        .into_iter()
        .filter(|it| matches!(it.reason.as_deref(), Some("CannotIssue" | "IssuingFailed" | "OrderDelayed")));
    Ok(Some(match told.max_by_key(|event| event.last_timestamp.clone()) {
        Some(event) => Stage::Stuck(format!("a certificate: {}", event.message.unwrap_or_default())),
        None => Stage::Waits("a certificate".to_owned()),
    }))
}

/// As `kubectl rollout status` decides it.
fn is_rolled_out(deployment: &Deployment) -> bool {
    let status = deployment.status.clone().unwrap_or_default();
    let desired = deployment.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
    let counts = [status.replicas, status.updated_replicas, status.available_replicas];
    status.observed_generation >= deployment.metadata.generation
        && counts.iter().all(|it| it.unwrap_or(0) == desired)
}

/// What a rollout waits for.
///
/// # Errors
/// When it would wait in vain.
fn obstacle(deployment: &Deployment, pods: &[Pod], image: &str) -> Result<String> {
    let conditions = deployment.status.iter().flat_map(|status| status.conditions.iter().flatten());
    if let Some(failure) =
        conditions.into_iter().find(|it| it.type_ == "ReplicaFailure" && it.status == "True")
    {
        return Ok(format!("a pod to be made: {}", failure.message.as_deref().unwrap_or_default()));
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
    match status.container_statuses.iter().flatten().find_map(waiting) {
        Some((reason, why)) if FATAL.contains(&reason) => {
            bail!("{reason}: {why} (`kubectl logs -n {namespace} {name}` may tell more)")
        }
        Some((reason, why)) => Ok(format!("the pod: {reason} {why}").trim_end().to_owned()),
        None if status.container_statuses.is_none() => Ok("the pod to start".to_owned()),
        None => Ok("the program to listen at its port (--port)".to_owned()),
    }
}

/// The reason for which a container waits, and a sentence.
fn waiting(container: &ContainerStatus) -> Option<(&str, String)> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let why = match container.last_state.as_ref().and_then(|state| state.terminated.as_ref()) {
        Some(end) => format!("the program has ended with exit code {} instead of serving", end.exit_code),
        None => waiting.message.clone().unwrap_or_default(),
    };
    Some((waiting.reason.as_deref()?, why))
}

/// Where the first gateway with both ports open answers without TLS, and its port with it.
fn gateway(ingress: &Ingress) -> Option<(SocketAddr, u16)> {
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

/// Asks a gateway for `/`; what it says if it answers itself. Any answer of the application will do, and so does a
/// gateway that cannot be reached from here.
async fn ask(gateway: SocketAddr, host: &str) -> Result<Option<String>> {
    let Ok(Ok(mut stream)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(gateway)).await else {
        eprintln!("the pods are ready, but the gateway at {gateway} cannot be reached from this machine");
        return Ok(None);
    };
    let request =
        format!("GET / HTTP/1.1\r\nhost: {host}\r\nuser-agent: coracle-run\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.context("asking the gateway")?;
    // The gateway's own answers are short, and come in one piece.
    let mut answer = Vec::with_capacity(4096);
    stream.read_buf(&mut answer).await.context("asking the gateway")?;
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    let is_own = head.lines().any(|line| line.strip_prefix("server: ") == Some(coracle_gateway::SERVER));
    Ok(is_own.then(|| body.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_port_is_suspected_only_once_the_program_runs() {
        let waits_for = |status: Value| {
            let pod = json!({"spec": {"containers": [{"name": "a", "image": "a"}]}, "status": status});
            obstacle(&Deployment::default(), &[serde_json::from_value(pod).unwrap()], "a").unwrap()
        };
        assert_eq!(waits_for(json!({"phase": "Pending"})), "the pod to start");
        assert!(waits_for(json!({"containerStatuses": [{"state": {"running": {}}}]})).contains("--port"));
    }
}
