//! The metrics that every Kubernetes component reports: its version and its API requests.

use std::sync::Arc;
use std::time::Instant;

use coracle_api::Version;
use coracle_metrics::{Component, Registration, Registry, metrics};
use http::{Method, Response};

/// The `host` label of requests to an API server in the same process.
pub(crate) const IN_PROCESS_HOST: &str = "in-process";

metrics! {
    pub(crate) struct BuildInfo {
        /// Always 1. The labels identify the binary and the Kubernetes version that it reports.
        info: Gauge(
            "kubernetes_build_info",
            ["major", "minor", "git_version", "git_commit", "build_date", "compiler", "platform"],
        ),
    }
}

metrics! {
    pub(crate) struct RequestMetrics {
        /// Number of requests that a component sent to API servers. The code is `<error>` if there was no response.
        requests: Counter("rest_client_requests_total", ["code", "host", "method", "component"]),
        /// Time in seconds until a component received the response headers from an API server.
        duration: Histogram(
            "rest_client_request_duration_seconds",
            ["host", "verb", "component"],
            &[0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0],
        ),
    }
}

/// Adds `kubernetes_build_info`, with the values of `/version`, to the scrapes of every component.
pub fn register_build_info(registry: &Registry, version: Version) -> Registration {
    let architecture = coracle_util::host::architecture();
    let platform = format!("{}/{architecture}", std::env::consts::OS);
    let minor = version.minor().to_string();
    let git_version = version.git_version();
    let commit = option_env!("CORACLE_GIT_COMMIT").unwrap_or("unknown");
    let date = option_env!("CORACLE_BUILD_DATE").unwrap_or("unknown");
    let build = BuildInfo::default();
    build.info.with(["1", &minor, &git_version, commit, date, "rustc", &platform]).set(1);
    registry.register_common(build)
}

/// Records the requests of one component's API clients, which share clones of it. The series remain in the
/// registry until the last clone is dropped.
#[derive(Debug, Clone)]
pub struct ClientMetrics(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    component: Component,
    metrics: RequestMetrics,
    _registration: Registration,
}

impl ClientMetrics {
    /// Registers the request metrics of `component`. Call it only once for each registry and component.
    #[must_use]
    pub fn register(registry: &Registry, component: Component) -> Self {
        let metrics = RequestMetrics::default();
        let registration = registry.register(component, metrics.clone());
        Self(Arc::new(Shared { component, metrics, _registration: registration }))
    }

    /// Records a request that was sent at `started` and has just completed with `result`.
    pub(crate) fn record<B, E>(
        &self,
        method: &Method,
        host: &str,
        started: Instant,
        result: &Result<Response<B>, E>,
    ) {
        let metrics = &self.0.metrics;
        let component = self.0.component.name();
        let status = result.as_ref().ok().map(Response::status);
        let code = status.as_ref().map_or("<error>", http::StatusCode::as_str);
        metrics.requests.with([code, host, method.as_str(), component]).inc();
        metrics.duration.with([host, method.as_str(), component]).observe(started.elapsed());
    }
}
