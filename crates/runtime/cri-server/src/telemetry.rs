//! Identifies a container in traces and exported logs, and finds the request that a host call belongs to.

use std::collections::HashMap;
use std::path::Path;

use coracle_cri::runtime::v1::{ContainerConfig, PodSandboxConfig};
use coracle_telemetry::{ContainerIdentity, ContainerTelemetry, Scope, Telemetry};
use coracle_util::budget::{Budget, Reservation, Resource};
use wasmtime::component::GuestTaskId;

use crate::log::{LocalLogFiles, LogFiles as _};

/// The pod labels that name an application, in order of precedence.
const SERVICE_LABELS: [&str; 2] = ["app.kubernetes.io/name", "app"];
/// How many calls between composed components are followed back to their request.
pub(crate) const CALL_DEPTH_MAX: usize = 64;

/// Starts to export a container's log, and returns its tracer and logger. The service name is the first of
/// these that is set: the container's `OTEL_SERVICE_NAME` variable, a pod label in [`SERVICE_LABELS`], or the
/// container's name.
pub(crate) fn start(
    telemetry: &Telemetry,
    container: &ContainerConfig,
    sandbox: &PodSandboxConfig,
    log_path: Option<&Path>,
) -> ContainerTelemetry {
    let (Some(own), Some(pod)) = (&container.metadata, &sandbox.metadata) else {
        return ContainerTelemetry::default();
    };
    let variable = container.envs.iter().rfind(|variable| variable.key == "OTEL_SERVICE_NAME");
    let labels = SERVICE_LABELS.iter().filter_map(|label| sandbox.labels.get(*label));
    let service =
        variable.map(|variable| &variable.value).into_iter().chain(labels).find(|name| !name.is_empty());
    let identity = ContainerIdentity {
        service: service.unwrap_or(&own.name),
        namespace: &pod.namespace,
        pod: &pod.name,
        pod_uid: &pod.uid,
        container: &own.name,
        restart_count: own.attempt,
    };
    let signals = telemetry.container(identity);
    if let Some(path) = log_path.filter(|_| signals.logger.is_some())
        && let Err(error) = LocalLogFiles.open(path).and_then(|_| telemetry.export_log(identity, path))
    {
        tracing::warn!(path = %path.display(), %error, "failed to export container log");
    }
    signals
}

/// The requests of a WASI 0.3 instance, by the task that handles them.
///
/// A task can continue after its response, and wasmtime does not report its exit. An entry therefore remains until
/// the ID is reused.
#[derive(Default)]
pub(crate) struct TaskScopes(HashMap<GuestTaskId, (Scope, Reservation)>);

impl TaskScopes {
    /// Records the request of a new task. If `budget` has no memory for that, its host calls are not traced.
    pub(crate) fn set(&mut self, task: GuestTaskId, scope: Option<Scope>, budget: &Budget) {
        let Some(scope) = scope else { return drop(self.0.remove(&task)) };
        match budget.reserve(Resource::Memory, scope.bytes_max() as u64) {
            Ok(memory) => self.0.insert(task, (scope, memory)),
            Err(_) => self.0.remove(&task),
        };
    }

    pub(crate) fn get(&self, task: GuestTaskId) -> Option<&Scope> {
        self.0.get(&task).map(|(scope, _)| scope)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
