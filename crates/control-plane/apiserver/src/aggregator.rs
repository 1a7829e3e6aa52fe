//! The aggregation layer: API groups served by extension servers, as registered by APIServices.
//!
//! A controller task fetches each server's discovery document, updates the `Available` condition, and
//! publishes the [`Extensions`] used for discovery and proxying. Locally served groups have APIServices too
//! ([`local`]), but are never proxied.

mod local;
pub(crate) mod resource_metrics;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::meta::{self, text};
use coracle_api::resource::{Resource, Scope, Str, Subresource};
use coracle_api::status::Status;
use coracle_api::time;
use coracle_metrics::metrics;
use futures::future::join_all;
use futures::{FutureExt, StreamExt};
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::loopback::{self, ResourcePath};
use crate::outbound::{ChosenBy, Server, ServerAuth, ServerLocation, Verification};
use crate::registry::Registry;

const GROUP: &str = "apiregistration.k8s.io";
const PLURAL: &str = "apiservices";
/// The Service port if the APIService sets none.
const PORT_DEFAULT: u64 = 443;
/// Timeout of the discovery check, as in kube-aggregator.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The check interval while all servers are available.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The check interval while any is unavailable or simulated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Coalesces a burst of changes into one sync.
const DEBOUNCE: Duration = Duration::from_millis(50);

metrics! {
    /// The availability of the APIServices of extension servers.
    pub(crate) struct AggregationMetrics {
        /// Whether an APIService failed its last availability check.
        unavailable: Gauge("aggregator_unavailable_apiservice", ["name"]),
        /// Number of times that an available APIService has become unavailable.
        outages: Counter("aggregator_unavailable_apiservice_total", ["name", "reason"]),
    }
}

/// A group version that another server serves.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Extension {
    pub(crate) group: String,
    pub(crate) version: String,
    /// The backend; `None` for resource metrics, which this server collects from kubelets.
    pub(crate) server: Option<Server>,
    /// The resources from the last successful discovery check.
    pub(crate) resources: Vec<Resource>,
    /// Whether the last check succeeded.
    pub(crate) is_available: bool,
}

/// All extensions, highest priority first.
#[derive(Debug, Default)]
pub(crate) struct Extensions {
    /// Incremented on every change.
    pub(crate) generation: u64,
    pub(crate) all: Vec<Extension>,
}

impl Extensions {
    /// Looks up the extension for a group version.
    pub(crate) fn find(&self, group: &str, version: &str) -> Option<&Extension> {
        self.all.iter().find(|one| one.group == group && one.version == version)
    }
}

/// The newest [`Extensions`]; cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Aggregation {
    extensions: Arc<ArcSwap<Extensions>>,
    metrics: AggregationMetrics,
}

impl Aggregation {
    pub(crate) fn current(&self) -> Arc<Extensions> {
        self.extensions.load_full()
    }

    pub(crate) fn metrics(&self) -> &AggregationMetrics {
        &self.metrics
    }

    /// Spawns the APIService controllers, which run until `stop`. Returns once discovery lists all
    /// APIServices, since clients such as the garbage collector treat an unlisted group as nonexistent.
    pub(crate) async fn start(&self, registry: &Registry, stop: &CancellationToken) {
        if !ResourcePath::v1(GROUP, PLURAL).is_served(registry) {
            return;
        }
        match remote_services(registry).await {
            Ok((services, has_metrics)) => {
                let unchecked =
                    services.iter().map(|service| unchecked_extension(service, &Extensions::default()));
                let all = unchecked.chain(has_metrics.then(metrics_extension)).collect();
                self.extensions.store(Arc::new(Extensions { generation: 1, all }));
            }
            Err(status) => tracing::warn!(%status, "failed to list APIServices"),
        }
        let this = self.clone();
        let registry = registry.clone();
        let stop = stop.clone();
        tokio::spawn(async move {
            tokio::select! {
                // After a stop, the store may be closed already.
                biased;
                () = stop.cancelled() => {}
                () = this.run(&registry) => {}
                () = local::run(&registry) => {}
            }
        });
    }

    async fn run(&self, registry: &Registry) {
        loop {
            match loopback::watch(registry, ResourcePath::v1(GROUP, PLURAL)).await {
                Ok(mut changes) => loop {
                    let interval = if self.sync(registry).await { CHECK_INTERVAL } else { RETRY_INTERVAL };
                    // Sync again on a change or when the interval elapses.
                    match tokio::time::timeout(interval, changes.next()).await {
                        Ok(None) => break,
                        Ok(Some(_)) => tokio::time::sleep(DEBOUNCE).await,
                        Err(_) => {}
                    }
                    while let Some(Some(_)) = changes.next().now_or_never() {}
                },
                Err(status) => tracing::warn!(%status, "failed to watch APIServices"),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Checks every server and publishes the results. Returns whether all are real and available.
    async fn sync(&self, registry: &Registry) -> bool {
        let (services, has_metrics) = match remote_services(registry).await {
            Ok(services) => services,
            Err(status) => {
                tracing::warn!(%status, "failed to list APIServices");
                return false;
            }
        };
        let (simulated, services): (Vec<Value>, Vec<Value>) = services
            .into_iter()
            .partition(|service| registry.outbound().skips(&server_of(&service["spec"])).api_services);
        join_all(simulated.iter().map(|service| mark_simulated(registry, service))).await;
        // The built-in resource metrics stand in for a simulated metrics-server.
        let has_metrics = has_metrics
            || simulated.iter().any(|service| meta::name(service) == resource_metrics::API_SERVICE);
        let previous = self.current();
        let checks =
            services.iter().map(|service| check_availability(registry, service, &previous, &self.metrics));
        let mut all = join_all(checks).await;
        let exists = |name: &str| services.iter().any(|service| meta::name(service) == name);
        self.metrics.unavailable.retain(|[name]| exists(name));
        self.metrics.outages.retain(|[name, _]| exists(name));
        // A simulated server may be replaced with a real one at any time.
        let is_settled = simulated.is_empty() && all.iter().all(|one| one.is_available);
        all.extend(has_metrics.then(metrics_extension));
        if all != previous.all {
            self.extensions.store(Arc::new(Extensions { generation: previous.generation + 1, all }));
        }
        is_settled
    }
}

/// Lists remote APIServices, highest priority first. The `bool` is whether the local resource metrics
/// APIService exists.
async fn remote_services(registry: &Registry) -> Result<(Vec<Value>, bool), Status> {
    let stored = registry.lister().list_readable(GROUP, PLURAL).await?;
    let mut services: Vec<Value> = stored.iter().filter_map(|object| object.value()).collect();
    let is_remote = |service: &Value| service.pointer("/spec/service").is_some_and(Value::is_object);
    let has_metrics =
        services.iter().any(|one| meta::name(one) == resource_metrics::API_SERVICE && !is_remote(one));
    services.retain(is_remote);
    services.sort_by_key(|service| {
        let of = |key: &str| service.pointer(key).and_then(Value::as_i64).unwrap_or_default();
        std::cmp::Reverse((of("/spec/groupPriorityMinimum"), of("/spec/versionPriority")))
    });
    Ok((services, has_metrics))
}

/// An extension before its check: unavailable, with any previously discovered resources.
fn unchecked_extension(service: &Value, previous: &Extensions) -> Extension {
    let spec = service.get("spec").unwrap_or(&Value::Null);
    let group = text(spec, "group");
    let version = text(spec, "version");
    Extension {
        group: group.to_owned(),
        version: version.to_owned(),
        server: Some(server_of(spec)),
        resources: previous
            .find(group, version)
            .map(|existing| existing.resources.clone())
            .unwrap_or_default(),
        is_available: false,
    }
}

/// Runs one server's discovery check and updates its `Available` condition.
async fn check_availability(
    registry: &Registry,
    service: &Value,
    previous: &Extensions,
    metrics: &AggregationMetrics,
) -> Extension {
    let spec = service.get("spec").unwrap_or(&Value::Null);
    let server = server_of(spec);
    let mut extension = unchecked_extension(service, previous);
    let result = discover(registry, spec, &server, &extension).await;
    let (reason, message) = match result {
        Ok(resources) => {
            extension.resources = resources;
            extension.is_available = true;
            ("Passed", "all checks passed".to_owned())
        }
        Err((reason, message)) => (reason, message),
    };
    let was_available =
        previous.find(&extension.group, &extension.version).is_some_and(|one| one.is_available);
    metrics.unavailable.with([meta::name(service)]).set(!extension.is_available);
    if was_available && !extension.is_available {
        metrics.outages.with([meta::name(service), reason]).inc();
    }
    if let Err(status) = update_condition(registry, service, extension.is_available, reason, &message).await {
        tracing::debug!(name = meta::name(service), %status, "failed to update APIService condition");
    }
    extension
}

/// Reports an APIService whose pods are simulated as available. It gets no [`Extension`], since clients treat a group
/// version without resources as a failure of discovery.
async fn mark_simulated(registry: &Registry, service: &Value) {
    let message = "the service's pods are simulated, so requests are not forwarded to them";
    if let Err(status) = update_condition(registry, service, true, "Simulated", message).await {
        tracing::debug!(name = meta::name(service), %status, "failed to update APIService condition");
    }
}

/// The resource metrics group, which this server serves from kubelet data.
fn metrics_extension() -> Extension {
    Extension {
        group: resource_metrics::GROUP.to_owned(),
        version: resource_metrics::VERSION.to_owned(),
        server: None,
        resources: resource_metrics::resources(),
        is_available: true,
    }
}

fn server_of(spec: &Value) -> Server {
    let own = |key: &str| spec.pointer(key).and_then(Value::as_str).unwrap_or_default().to_owned();
    let port = spec.pointer("/service/port").and_then(Value::as_u64).unwrap_or(PORT_DEFAULT);
    Server {
        location: ServerLocation::Service(own("/service/namespace"), own("/service/name"), port.to_string()),
        // Validation has already rejected invalid base64.
        ca_pem: STANDARD.decode(text(spec, "caBundle")).unwrap_or_default(),
        verification: Verification::of_webhook(spec.get("insecureSkipTLSVerify")),
        auth: ServerAuth::FrontProxy,
    }
}

/// Fetches a server's resources. The error is the condition's reason and message.
async fn discover(
    registry: &Registry,
    spec: &Value,
    server: &Server,
    extension: &Extension,
) -> Result<Vec<Resource>, (&'static str, String)> {
    let Extension { group, version, .. } = extension;
    let named = |key: &str| spec.pointer(key).and_then(Value::as_str).unwrap_or_default();
    let namespace = named("/service/namespace");
    let name = named("/service/name");
    if loopback::get(registry, ResourcePath::core("services").in_namespace(namespace).named(name))
        .await
        .is_err()
    {
        return Err(("ServiceNotFound", format!("service/{name} in {namespace:?} is not present")));
    }
    if let Err(error) = registry.outbound().connect(&server.location, ChosenBy::Administrator).await {
        return Err((
            "MissingEndpoints",
            format!("service/{name} in {namespace:?} cannot be reached: {error}"),
        ));
    }
    let path = format!("/apis/{group}/{version}");
    let result = registry.outbound().get(server, &path, CHECK_TIMEOUT).await;
    let list = result.map_err(|error| {
        ("FailedDiscoveryCheck", format!("failing or missing response from {path}: {error}"))
    })?;
    Ok(resources_of(group, version, &list))
}

/// Parses an `APIResourceList`.
fn resources_of(group: &str, version: &str, list: &Value) -> Vec<Resource> {
    let entries = list.get("resources").and_then(Value::as_array).into_iter().flatten();
    let own = |text: &str| -> Str { Str::Owned(text.to_owned()) };
    let strings = |entry: &Value, key: &str| -> Vec<Str> {
        let strings = entry.get(key).and_then(Value::as_array).into_iter().flatten();
        strings.filter_map(Value::as_str).map(own).collect()
    };
    let (subresources, resources): (Vec<&Value>, Vec<&Value>) =
        entries.partition(|entry| text(entry, "name").contains('/'));
    let parse_subresource = |plural: &str, entry: &Value| {
        let (of, name) = text(entry, "name").split_once('/')?;
        (of == plural).then(|| Subresource {
            name: own(name),
            group: own(text(entry, "group")),
            version: own(text(entry, "version")),
            kind: own(text(entry, "kind")),
            body_schema: None,
            verbs: strings(entry, "verbs"),
        })
    };
    let parse_resource = |entry: &&Value| {
        let plural = text(entry, "name");
        let kind = text(entry, "kind");
        let is_namespaced = entry.get("namespaced") == Some(&Value::Bool(true));
        Resource {
            group: own(group),
            version: own(version),
            plural: own(plural),
            singular: own(text(entry, "singularName")),
            kind: own(kind),
            list_kind: Str::Owned(format!("{kind}List")),
            scope: if is_namespaced { Scope::Namespaced } else { Scope::Cluster },
            short_names: strings(entry, "shortNames"),
            categories: strings(entry, "categories"),
            verbs: strings(entry, "verbs"),
            subresources: subresources.iter().filter_map(|entry| parse_subresource(plural, entry)).collect(),
            columns: Vec::new(),
            schema: Str::default(),
            deprecation: Str::default(),
        }
    };
    resources.iter().map(parse_resource).collect()
}

/// Updates the `Available` condition if its status or reason changed.
async fn update_condition(
    registry: &Registry,
    service: &Value,
    is_available: bool,
    reason: &str,
    message: &str,
) -> Result<(), Status> {
    let status = if is_available { "True" } else { "False" };
    let conditions = service.pointer("/status/conditions").and_then(Value::as_array);
    let (existing, mut conditions): (Vec<Value>, Vec<Value>) =
        conditions.into_iter().flatten().cloned().partition(|one| text(one, "type") == "Available");
    let existing = existing.first().unwrap_or(&Value::Null);
    let is_same = text(existing, "status") == status;
    // Ignore the message, which may differ on every attempt.
    if is_same && text(existing, "reason") == reason {
        return Ok(());
    }
    let since = existing.get("lastTransitionTime").filter(|_| is_same).cloned();
    conditions.push(json!({
        "type": "Available",
        "status": status,
        "reason": reason,
        "message": message,
        "lastTransitionTime": since.unwrap_or_else(|| time::format_seconds(Timestamp::now()).into()),
    }));
    let mut updated = service.clone();
    updated["status"] = json!({ "conditions": conditions });
    let name = meta::name(service);
    loopback::update(registry, ResourcePath::v1(GROUP, PLURAL).named(name).subresource("status"), &updated)
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_resource_list_to_rows_with_subresources() {
        let list = json!({"kind": "APIResourceList", "groupVersion": "metrics.k8s.io/v1beta1", "resources": [
            {"name": "pods", "singularName": "pod", "namespaced": true, "kind": "PodMetrics", "verbs": ["get", "list"]},
            {"name": "pods/status", "singularName": "", "namespaced": true, "kind": "PodMetrics", "verbs": ["get"]}]});
        let rows = resources_of("metrics.k8s.io", "v1beta1", &list);
        let [pods] = &rows[..] else { panic!("{rows:?}") };
        assert_eq!((&*pods.plural, &*pods.kind, pods.is_namespaced()), ("pods", "PodMetrics", true));
        assert_eq!(pods.subresources[0].name, "status");
        assert!(resources_of("g", "v1", &json!({"resources": 1})).is_empty());
    }

    #[test]
    fn parses_api_service_backend() {
        let spec = json!({"service": {"namespace": "n", "name": "s"}, "caBundle": "YQ=="});
        let server = server_of(&spec);
        assert_eq!(server.location, ServerLocation::Service("n".into(), "s".into(), "443".into()));
        assert_eq!((server.ca_pem.as_slice(), server.verification), (&b"a"[..], Verification::LikeGo));
    }
}
