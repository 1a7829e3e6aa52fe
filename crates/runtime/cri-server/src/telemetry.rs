//! Identifies a container in traces and exported logs.

use std::path::Path;

use coracle_cri::runtime::v1::{ContainerConfig, PodSandboxConfig};
use coracle_telemetry::{ContainerIdentity, ContainerTelemetry, Telemetry};
use coracle_wasi::log::{LocalLogFiles, LogFiles as _};

/// The pod labels that name an application, in order of precedence.
const SERVICE_LABELS: [&str; 2] = ["app.kubernetes.io/name", "app"];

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
