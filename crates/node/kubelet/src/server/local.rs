//! Serves the [local API](crate::local_api). Only the socket's file permissions restrict access.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use coracle_objects::object::is_finished;
use coracle_uplink::Uplink;
use jiff::Timestamp;

use super::{Host, container_logs, stores};
use crate::local_api::{ContainerStatus, NodeStatus};
use crate::plan::{ContainerKind, ContainerPhase, ContainerRecord, GRACE_DEFAULT_S, containers};
use crate::pods::{ObservedPod, PodEntry};

/// How long a restart is awaited, in addition to the pod's grace period.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
const RESTART_POLL: Duration = Duration::from_millis(100);

/// Serves until it is dropped. Pods run even if the socket cannot be created.
pub(super) async fn serve(host: Arc<Host>) {
    let Some(path) = host.config.local_socket.clone() else { return };
    let router: Router = Router::new()
        .route("/status", get(status))
        .route("/containerLogs/{namespace}/{pod}/{container}", get(container_logs::serve))
        .route("/restart/{namespace}/{pod}/{container}", post(restart))
        .route("/stores", get(stores::list))
        .route("/stores/{*name}", axum::routing::delete(stores::delete))
        .with_state(host);
    match coracle_cri::bind(path).await {
        Ok(incoming) => incoming.serve(router.into(), std::future::pending()).await,
        Err(error) => tracing::warn!(?error, "failed to create the socket for `coracle device`"),
    }
}

async fn status(State(host): State<Arc<Host>>) -> Json<NodeStatus> {
    let uplink = host.config.uplink.as_ref();
    if let Some(uplink) = uplink {
        uplink.check_link().await;
    }
    let server_time = uplink.and_then(Uplink::server_time).and_then(|time| Timestamp::try_from(time).ok());
    Json(NodeStatus {
        name: host.config.node_name.clone(),
        server: uplink.and_then(Uplink::server),
        outage: uplink.and_then(Uplink::outage),
        server_time_s: server_time.map(Timestamp::as_second),
        containers: host.pods.all().iter().map(Arc::as_ref).flat_map(container_statuses).collect(),
    })
}

fn container_statuses(entry: &PodEntry) -> Vec<ContainerStatus> {
    let observed = entry.observed();
    let mut statuses = Vec::new();
    for (kind, container) in observed.pod.spec.iter().flat_map(containers) {
        let record = latest(&observed, &container.name);
        let running = record.filter(|record| record.state == ContainerPhase::Running);
        let state = match record.map(|record| (record.state, record.exit_code)) {
            Some((ContainerPhase::Running, _)) => "Running".to_owned(),
            _ if let Some(reason) = observed.eviction_reason => reason.to_owned(),
            Some((ContainerPhase::Exited, code)) => format!("Exited ({code})"),
            Some((ContainerPhase::Unknown, _)) => "Unknown".to_owned(),
            Some((ContainerPhase::Created, _)) | None => "Waiting".to_owned(),
        };
        statuses.push(ContainerStatus {
            namespace: entry.id.namespace.clone(),
            pod: entry.id.name.clone(),
            container: container.name.clone(),
            init: kind != ContainerKind::Regular,
            image: container.image.clone().unwrap_or_default(),
            state,
            reason: if running.is_some() { String::new() } else { reason(&observed, &container.name) },
            ready: running
                .is_some_and(|record| observed.probes.get(&record.id).is_none_or(|probes| probes.ready())),
            restarts: record.map_or(0, |record| record.attempt),
        });
    }
    statuses
}

/// Why a container is not running.
fn reason(observed: &ObservedPod, name: &str) -> String {
    if observed.is_suspended {
        return "Suspended: a newer pod is replacing this one".to_owned();
    }
    if let Some(obstacle) = observed.obstacles.get(name) {
        return obstacle.clone();
    }
    if let Some(record) = latest(observed, name).filter(|record| record.state == ContainerPhase::Exited) {
        return if record.message.is_empty() {
            record.reason.clone()
        } else {
            format!("{}: {}", record.reason, record.message)
        };
    }
    let all = observed.pod.spec.iter().flat_map(containers);
    let unfinished = all
        .take_while(|(kind, container)| *kind != ContainerKind::Regular && container.name != name)
        .find(|(_, container)| {
            let is_sidecar = container.restart_policy.as_deref() == Some("Always");
            let expected = if is_sidecar { ContainerPhase::Running } else { ContainerPhase::Exited };
            latest(observed, &container.name)
                .is_none_or(|record| record.state != expected || record.exit_code != 0)
        });
    match unfinished {
        Some((_, init)) => format!("PodInitializing: waiting for container {}", init.name),
        None if observed.has_volumes => "ContainerCreating".to_owned(),
        None => "ContainerCreating: waiting for volumes".to_owned(),
    }
}

async fn restart(
    State(host): State<Arc<Host>>,
    Path((namespace, pod, container)): Path<(String, String, String)>,
) -> Result<(), (StatusCode, &'static str)> {
    let entry = host.pods.find(&namespace, &pod).ok_or((StatusCode::NOT_FOUND, "pod not found"))?;
    let observed = entry.observed();
    let old = restartable(&observed, &container).map_err(|reason| (StatusCode::CONFLICT, reason))?;
    host.pods.request_restart(&entry, old.id.clone());
    let grace_s = observed.pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    let grace = Duration::from_secs(grace_s.unwrap_or(GRACE_DEFAULT_S).unsigned_abs());
    let has_restarted = || {
        latest(&entry.observed(), &container)
            .is_some_and(|new| new.id != old.id && new.state != ContainerPhase::Created)
    };
    let wait = async {
        while !has_restarted() {
            tokio::time::sleep(RESTART_POLL).await;
        }
    };
    let waited = tokio::time::timeout(grace.saturating_add(RESTART_TIMEOUT), wait).await;
    waited.map_err(|_| (StatusCode::GATEWAY_TIMEOUT, "timed out waiting for the container to start"))
}

/// Returns the container to stop, or why it would not start again.
fn restartable<'a>(observed: &'a ObservedPod, name: &str) -> Result<&'a ContainerRecord, &'static str> {
    let pod = &observed.pod;
    if observed.eviction_reason.is_some() || is_finished(pod) || pod.metadata.deletion_timestamp.is_some() {
        return Err("the pod is terminating or has terminated");
    }
    if observed.is_suspended {
        return Err("a newer pod is replacing this one");
    }
    let spec = pod.spec.as_ref().ok_or("container not found")?;
    let (_, container) =
        containers(spec).find(|(_, container)| container.name == name).ok_or("container not found")?;
    let is_regular = spec.containers.iter().any(|container| container.name == name);
    let inherited = is_regular.then_some(spec.restart_policy.as_deref().unwrap_or("Always"));
    if container.restart_policy.as_deref().or(inherited) != Some("Always") {
        return Err("the container's restart policy is not Always");
    }
    latest(observed, name)
        .filter(|record| record.state != ContainerPhase::Created)
        .ok_or("the container has not started yet")
}

fn latest<'a>(observed: &'a ObservedPod, name: &str) -> Option<&'a ContainerRecord> {
    observed.containers.iter().filter(|record| record.name == name).max_by_key(|record| record.attempt)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_containers_have_a_reason() {
        let pod = serde_json::json!({"metadata": {}, "spec": {"initContainers": [{"name": "setup"}], "containers": [{"name": "web"}]}});
        let observed = ObservedPod {
            pod: Arc::new(serde_json::from_value(pod).unwrap()),
            obstacles: [("setup".to_owned(), "ErrImagePull: offline".to_owned())].into(),
            ..ObservedPod::default()
        };
        assert_eq!(reason(&observed, "setup"), "ErrImagePull: offline");
        assert_eq!(reason(&observed, "web"), "PodInitializing: waiting for container setup");
    }
}
