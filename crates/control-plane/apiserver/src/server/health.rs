//! `/healthz`, `/livez`, `/readyz` and their single checks, in kube-apiserver's text form. `/metrics/slis`
//! reports their results.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Body;
use coracle_metrics::metrics;
use coracle_store::{KeyRange, Kv, RangeRequest};
use http::{Response, StatusCode};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::endpoints::respond;
use crate::request::Query;
use crate::storage::Encryption;

/// How long the store may take to respond to a check before it counts as failed.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

metrics! {
    /// The results of the checks that requests to `/healthz`, `/livez` and `/readyz` have run.
    pub(crate) struct HealthMetrics {
        /// Whether a health check passed when it last ran. Served at `/metrics/slis`.
        last: Gauge("kubernetes_healthcheck", ["name", "type"]),
        /// Number of times that a health check has run. Served at `/metrics/slis`.
        runs: Counter("kubernetes_healthchecks_total", ["name", "status", "type"]),
    }
}

impl HealthMetrics {
    /// Records the result of a check at `endpoint`, and returns it.
    fn record(&self, check: Check, endpoint: &str, has_passed: bool) -> bool {
        self.last.with([check.name(), endpoint]).set(has_passed);
        self.runs.with([check.name(), if has_passed { "success" } else { "error" }, endpoint]).inc();
        has_passed
    }
}

/// Startup and shutdown progress, shared by the service, the router and its callers.
#[derive(Clone)]
pub(crate) struct Readiness(Arc<State>);

struct State {
    registry: AtomicBool,
    bootstrap: AtomicBool,
    stopping: CancellationToken,
    ready: watch::Sender<bool>,
    metrics: HealthMetrics,
}

impl Readiness {
    pub(crate) fn new() -> Self {
        Self(Arc::new(State {
            registry: AtomicBool::new(false),
            bootstrap: AtomicBool::new(false),
            stopping: CancellationToken::new(),
            ready: watch::Sender::new(false),
            metrics: HealthMetrics::default(),
        }))
    }

    /// The results of past checks.
    pub(crate) fn metrics(&self) -> &HealthMetrics {
        &self.0.metrics
    }

    /// Records that the watch caches are running.
    pub(crate) fn mark_registry_started(&self) {
        self.0.registry.store(true, Ordering::Release);
    }

    /// Records that the default objects exist.
    pub(crate) fn mark_bootstrapped(&self) {
        self.0.bootstrap.store(true, Ordering::Release);
    }

    /// Records that roles and bindings are loaded, the last step of startup.
    pub(crate) fn mark_authorizer_synced(&self) {
        self.0.ready.send_replace(true);
    }

    /// Canceled when shutdown begins; ends watches and other streams.
    pub(crate) fn shutdown_token(&self) -> CancellationToken {
        self.0.stopping.clone()
    }

    /// Waits for the end of start-up.
    pub(crate) async fn ready(&self) {
        let mut ready = self.0.ready.subscribe();
        // The sender lives in `self`, so waiting cannot fail.
        let _ = ready.wait_for(|ready| *ready).await;
    }
}

/// A health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    Ping,
    /// kube-apiserver's logging check; always passes.
    Log,
    Store,
    /// Present only with KMS providers.
    Kms,
    Caches,
    Roles,
    Shutdown,
}

impl Check {
    /// The name in paths and texts: kube-apiserver's, so that probes of one check work.
    const fn name(self) -> &'static str {
        match self {
            Self::Ping => "ping",
            Self::Log => "log",
            Self::Store => "etcd",
            Self::Kms => "kms-providers",
            Self::Caches => "informer-sync",
            Self::Roles => "poststarthook/rbac/bootstrap-roles",
            Self::Shutdown => "shutdown",
        }
    }
}

const HEALTHZ: &[Check] = &[Check::Ping, Check::Log, Check::Store, Check::Kms, Check::Caches, Check::Roles];
const LIVEZ: &[Check] = &[Check::Ping, Check::Log];
/// Checks available as `/livez/<name>`. The extra ones do not affect `/livez`, since a restart does not fix a
/// store outage.
const LIVEZ_BY_NAME: &[Check] = &[Check::Ping, Check::Log, Check::Store, Check::Kms, Check::Roles];
const READYZ: &[Check] =
    &[Check::Ping, Check::Log, Check::Store, Check::Kms, Check::Caches, Check::Roles, Check::Shutdown];

/// Whether `path` is under a health endpoint.
pub(crate) fn is_health_path(path: &str) -> bool {
    let first = path.trim_start_matches('/').split('/').next().unwrap_or_default();
    matches!(first, "healthz" | "livez" | "readyz")
}

/// All health paths, for `GET /`.
pub(crate) fn paths(encryption: &Encryption) -> Vec<String> {
    let mut paths = Vec::new();
    for (endpoint, checks) in [("/healthz", HEALTHZ), ("/livez", LIVEZ_BY_NAME), ("/readyz", READYZ)] {
        let checks = checks.iter().filter(|check| **check != Check::Kms || encryption.has_kms());
        paths.extend(checks.map(|check| format!("{endpoint}/{}", check.name())));
        paths.push(endpoint.to_owned());
    }
    paths
}

/// The state that the checks inspect.
pub(crate) struct Sources<'a> {
    pub(crate) readiness: &'a Readiness,
    pub(crate) encryption: &'a Encryption,
    pub(crate) kv: &'a dyn Kv,
}

/// Handles a path accepted by [`is_health_path`].
pub(crate) async fn handle(path: &str, query: &Query, sources: &Sources<'_>) -> Response<Body> {
    let path = path.trim_matches('/');
    let (endpoint, only) = path.split_once('/').map_or((path, None), |(e, c)| (e, Some(c)));
    let checks = match endpoint {
        "healthz" => HEALTHZ,
        "livez" if only.is_some() => LIVEZ_BY_NAME,
        "livez" => LIVEZ,
        "readyz" => READYZ,
        _ => return respond::page_not_found(),
    };
    let mut checks = checks.iter().filter(|c| **c != Check::Kms || sources.encryption.has_kms());
    if let Some(only) = only {
        // `etcd-readiness` is an alias of `etcd`.
        let only = if path == "readyz/etcd-readiness" { "etcd" } else { only };
        let Some(check) = checks.find(|c| c.name() == only) else { return respond::page_not_found() };
        return if passes(*check, sources).await {
            respond::text(StatusCode::OK, "ok")
        } else {
            let text = format!("internal server error: {only} failed\n");
            respond::text(StatusCode::INTERNAL_SERVER_ERROR, text)
        };
    }
    let mut excluded: BTreeSet<&str> = query.all("exclude").collect();
    let mut lines = String::new();
    let mut healthy = true;
    for check in checks {
        let name = check.name();
        if excluded.remove(name) {
            lines.push_str(&format!("[+]{name} excluded: ok\n"));
        } else if sources.readiness.metrics().record(*check, endpoint, passes(*check, sources).await) {
            lines.push_str(&format!("[+]{name} ok\n"));
        } else {
            healthy = false;
            lines.push_str(&format!("[-]{name} failed: reason withheld\n"));
        }
    }
    if !excluded.is_empty() {
        let names: Vec<String> = excluded.iter().map(|name| format!("{name:?}")).collect();
        let what = "some health checks cannot be excluded: no matches for";
        lines.push_str(&format!("warn: {what} {}\n", names.join(", ")));
    }
    if !healthy {
        lines.push_str(&format!("{endpoint} check failed\n"));
        return respond::text(StatusCode::INTERNAL_SERVER_ERROR, lines);
    }
    if query.get("verbose").is_none() {
        return respond::text(StatusCode::OK, "ok");
    }
    lines.push_str(&format!("{endpoint} check passed\n"));
    respond::text(StatusCode::OK, lines)
}

async fn passes(check: Check, sources: &Sources<'_>) -> bool {
    let state = &sources.readiness.0;
    match check {
        Check::Ping | Check::Log => true,
        Check::Store => {
            // A linearizable read needs a quorum, unlike the store's status.
            let read = sources.kv.range(RangeRequest::new(KeyRange::Key("/coracle/health".into())));
            tokio::time::timeout(STORE_TIMEOUT, read).await.is_ok_and(|read| read.is_ok())
        }
        Check::Kms => sources.encryption.health_error().is_none(),
        Check::Caches => state.registry.load(Ordering::Acquire),
        Check::Roles => state.bootstrap.load(Ordering::Acquire) && *state.ready.borrow(),
        Check::Shutdown => !state.stopping.is_cancelled(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_store::{Embedded, EmbeddedConfig};
    use http_body_util::BodyExt;

    #[tokio::test]
    async fn checks_can_be_queried_individually_or_excluded() {
        let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
        let readiness = Readiness::new();
        let encryption = Encryption::default();
        let sources = Sources { readiness: &readiness, encryption: &encryption, kv: &*kv };
        for path in paths(&encryption) {
            let response = handle(&path, &Query::parse(""), &sources).await;
            assert_ne!(response.status().as_u16(), 404, "{path}");
        }
        let rows = [
            ("/livez", "", 200, "ok"),
            ("/livez/etcd", "", 200, "ok"),
            ("/readyz/etcd-readiness", "", 200, "ok"),
            ("/livez/etcd-readiness", "", 404, "404 page not found\n"),
            ("/healthz/log", "", 200, "ok"),
            (
                "/livez",
                "verbose&exclude=log&exclude=nope",
                200,
                "[+]ping ok\n[+]log excluded: ok\n\
                 warn: some health checks cannot be excluded: no matches for \"nope\"\nlivez check passed\n",
            ),
        ];
        for (path, query, code, want) in rows {
            let response = handle(path, &Query::parse(query), &sources).await;
            assert_eq!(response.status().as_u16(), code, "{path}");
            let body = response.into_body().collect().await.unwrap().to_bytes();
            assert_eq!(body.as_ref(), want.as_bytes(), "{path}?{query}");
        }
    }
}
