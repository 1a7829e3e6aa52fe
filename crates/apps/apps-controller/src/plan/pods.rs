//! Builds the pods of a release.

use std::collections::BTreeMap;
use std::time::Duration;

use coracle_apps_types::{AppType, Release, StoreLocation, Template, names};
use coracle_images::{Reference, builtin};
use coracle_objects::object;
use coracle_objects::well_known::{ACCEPT_CLIENT_ERRORS, REPORT_TRIGGERS, RETAIN_LOGS_AS};
use k8s_openapi::api::core::v1::{
    Container, ContainerPort, EnvFromSource, EnvVar, EnvVarSource, HTTPGetAction, HTTPHeader,
    HostPathVolumeSource, ObjectFieldSelector, PersistentVolumeClaimVolumeSource, Pod, PodSpec,
    PodTemplateSpec, Probe, ResourceRequirements, SecretEnvSource, SecretVolumeSource, TCPSocketAction,
    Toleration, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::context::Context;

/// The name of a service's port, in its pods and its Service.
pub(super) const PORT_NAME: &str = "http";
/// How often the kubelet runs a probe by default.
pub(super) const PROBE_PERIOD: Duration = Duration::from_secs(10);
/// The variable with the name of the node, in the pods of a per-node release.
const NODE_NAME: &str = "CORACLE_NODE_NAME";
const PORT_DEFAULT: u16 = 8080;

/// Label of a trial pod, with the value `true`.
const TRIAL_LABEL: &str = "apps.coracle.dev/trial";
/// Annotation of replicas: the App's `restartedAt`.
const RESTARTED_AT: &str = "apps.coracle.dev/restarted-at";
/// The pod annotations with which the runtime applies a directory of SQL migrations to a database.
const MIGRATIONS: &str = "sqlite.coracle.dev/migrations";
const DATABASE: &str = "sqlite.coracle.dev/database";
/// The pod annotation that controls the reuse of instances.
const REQUESTS_PER_INSTANCE: &str = "http.coracle.dev/requests-per-instance";
/// The prefix of the extended resources for devices.
const DEVICE_PREFIX: &str = "devices.coracle.dev/";

/// The names of a pod's volumes.
const DATA_VOLUME: &str = "application-data";
const CONFIG_VOLUME: &str = "runtime-config";
const ANCHOR_VOLUME: &str = "node-anchor";

/// The taints of a lost node, which it gets after about 50 seconds.
const LOST_NODE_TAINTS: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];
/// How long stateless replicas tolerate those taints. The default is 300.
const LOST_NODE_SECONDS: i64 = 15;

/// The template of a Deployment's or DaemonSet's pods. `live` is retained if it has the same release and restart, so
/// that changing a host does not replace the pods.
pub(super) fn replica_template(
    context: &Context<'_>,
    release: &Release,
    live: Option<&PodTemplateSpec>,
) -> PodTemplateSpec {
    let restarted_at = context.app.spec.restarted_at.as_deref();
    if let Some(live) = live
        && let Some(metadata) = &live.metadata
        && names::release_of(metadata) == Some(release.spec.number)
        && object::annotation(metadata, RESTARTED_AT) == restarted_at
    {
        return live.clone();
    }

    let template = &release.spec.template;
    let mut metadata = metadata(context, release);
    metadata.labels.get_or_insert_default().insert(names::REPLICA_LABEL.to_owned(), context.name.to_owned());
    if let Some(text) = restarted_at {
        annotate(&mut metadata, RESTARTED_AT, text);
    }
    if release.spec.traits.triggers {
        annotate(&mut metadata, REPORT_TRIGGERS, "true");
    }

    let mut container = container(context, release);
    if release.app_type() == AppType::Service {
        add_probes(context, template, &mut container);
        // Without a trial, the first response is checked in each pod.
        if template.is_per_node() && template.health_path.is_none() {
            annotate(&mut metadata, ACCEPT_CLIENT_ERRORS, "true");
            container.startup_probe = Some(until_success(health_probe(context, template)));
        }
    }
    PodTemplateSpec { metadata: Some(metadata), spec: Some(spec(release, container)) }
}

/// The pod in which a release is checked. It receives no traffic, handles no events, and is not restarted.
pub(super) fn trial_pod(context: &Context<'_>, release: &Release) -> Pod {
    let template = &release.spec.template;
    let ObjectMeta { labels, annotations, .. } = metadata(context, release);
    let owned = names::owned_metadata(context.app, names::trial_pod(context.name, release.spec.number));
    let mut metadata = ObjectMeta { labels, annotations, ..owned };
    metadata.labels.get_or_insert_default().insert(TRIAL_LABEL.to_owned(), "true".to_owned());
    annotate(&mut metadata, names::TRIGGERS, "disabled");

    let mut container = container(context, release);
    if !is_pinned(release.image()) {
        container.image_pull_policy = Some("Always".to_owned());
    }
    if release.app_type() == AppType::Service {
        if template.health_path.is_none() {
            annotate(&mut metadata, ACCEPT_CLIENT_ERRORS, "true");
        }
        // The container's `started` field then shows whether it listens at all.
        container.startup_probe = Some(until_success(port_probe()));
        container.readiness_probe =
            Some(Probe { period_seconds: Some(1), ..health_probe(context, template) });
    }
    let spec = PodSpec { restart_policy: Some("Never".to_owned()), ..spec(release, container) };
    Pod { metadata, spec: Some(spec), status: None }
}

/// The template of the pod in which a job runs.
pub(super) fn job_template(context: &Context<'_>, release: &Release) -> PodTemplateSpec {
    let spec =
        PodSpec { restart_policy: Some("Never".to_owned()), ..spec(release, container(context, release)) };
    PodTemplateSpec { metadata: Some(metadata(context, release)), spec: Some(spec) }
}

pub(super) fn is_trial(pod: &Pod) -> bool {
    object::label(&pod.metadata, TRIAL_LABEL).is_some()
}

/// Whether a pod mounts a volume at `/data`.
pub(super) fn mounts_data(pod: &Pod) -> bool {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).any(|volume| volume.name == DATA_VOLUME)
}

/// Whether an image always refers to the same content.
pub(super) fn is_pinned(image: &str) -> bool {
    image.parse::<Reference>().is_ok_and(|image| image.digest().is_some() || builtin::is_builtin(&image))
}

/// Converts a duration to a field in seconds, rounding up.
pub(super) fn seconds(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis().div_ceil(1000)).unwrap_or(i32::MAX)
}

fn metadata(context: &Context<'_>, release: &Release) -> ObjectMeta {
    let template = &release.spec.template;
    let mut labels = names::labels(context.name);
    labels.insert(names::RELEASE_LABEL.to_owned(), release.spec.number.to_string());
    let annotations = Some(template.pod_annotations.clone());
    let mut metadata = ObjectMeta { labels: Some(labels), annotations, ..ObjectMeta::default() };

    // The UID separates the logs from those of an earlier App with the same name.
    annotate(&mut metadata, RETAIN_LOGS_AS, object::uid(&context.app.metadata));
    if let Some(directory) = &template.migrations {
        annotate(&mut metadata, MIGRATIONS, &names::image_path(directory));
        annotate(&mut metadata, DATABASE, template.sqlite.as_deref().unwrap_or("default"));
    }
    if template.key_value_store == Some(StoreLocation::Node) {
        annotate(&mut metadata, coracle_keyvalue_scope::STORE, "node");
    }
    if let Some(count) = template.requests_per_instance {
        annotate(&mut metadata, REQUESTS_PER_INSTANCE, &count.to_string());
    }
    metadata
}

fn annotate(metadata: &mut ObjectMeta, key: &str, value: &str) {
    metadata.annotations.get_or_insert_default().insert(key.to_owned(), value.to_owned());
}

fn spec(release: &Release, mut container: Container) -> PodSpec {
    let template = &release.spec.template;
    let mut volumes = Vec::new();
    let mut mounts = Vec::new();
    if let Some(volume) = data_volume(release) {
        volumes.push(volume);
        mounts.push(mount(DATA_VOLUME, names::DATA_PATH));
    }
    // The scheduler keeps the pods on the node of a claim, even one that is not mounted.
    if release.has_node_local_data() && release.data_claim().is_none() {
        volumes.push(claim_volume(ANCHOR_VOLUME, names::claim(&release.spec.app)));
    }
    if let Some(name) = &release.spec.runtime_config_copy {
        let secret = SecretVolumeSource { secret_name: Some(name.clone()), ..SecretVolumeSource::default() };
        volumes.push(Volume { name: CONFIG_VOLUME.to_owned(), secret: Some(secret), ..Volume::default() });
        let sub_path = Some(names::RUNTIME_CONFIG_KEY.to_owned());
        mounts.push(VolumeMount { sub_path, ..mount(CONFIG_VOLUME, names::RUNTIME_CONFIG_PATH) });
    }
    container.volume_mounts = non_empty(mounts);

    let is_movable = !template.is_per_node() && !release.has_data_volume() && !release.has_node_local_data();
    let tolerations = LOST_NODE_TAINTS.map(|key| Toleration {
        key: Some(key.to_owned()),
        operator: Some("Exists".to_owned()),
        effect: Some("NoExecute".to_owned()),
        toleration_seconds: Some(LOST_NODE_SECONDS),
        ..Toleration::default()
    });
    PodSpec {
        containers: vec![container],
        volumes: non_empty(volumes),
        node_selector: template.is_per_node().then(|| template.each_node.clone()),
        tolerations: is_movable.then(|| tolerations.into()),
        service_account_name: template.service_account.clone(),
        automount_service_account_token: Some(template.service_account.is_some()),
        // With hundreds of Services, the service link variables are too large for many programs.
        enable_service_links: Some(false),
        termination_grace_period_seconds: Some(seconds(template.drain_timeout()).into()),
        ..PodSpec::default()
    }
}

fn data_volume(release: &Release) -> Option<Volume> {
    if let Some(path) = &release.spec.template.host_path {
        let source = HostPathVolumeSource { path: path.clone(), type_: Some("DirectoryOrCreate".to_owned()) };
        return Some(Volume { name: DATA_VOLUME.to_owned(), host_path: Some(source), ..Volume::default() });
    }
    release.data_claim().map(|claim| claim_volume(DATA_VOLUME, claim))
}

fn claim_volume(name: &str, claim_name: String) -> Volume {
    let source = PersistentVolumeClaimVolumeSource { claim_name, read_only: None };
    Volume { name: name.to_owned(), persistent_volume_claim: Some(source), ..Volume::default() }
}

fn mount(name: &str, path: &str) -> VolumeMount {
    VolumeMount { name: name.to_owned(), mount_path: path.to_owned(), ..VolumeMount::default() }
}

fn container(context: &Context<'_>, release: &Release) -> Container {
    let template = &release.spec.template;
    let port = ContainerPort {
        name: Some(PORT_NAME.to_owned()),
        container_port: template.port.unwrap_or(PORT_DEFAULT).into(),
        ..ContainerPort::default()
    };
    let sources = [&release.spec.variables_copy, &template.secret_variables].into_iter().flatten();
    let sources = sources.map(|name| EnvFromSource {
        secret_ref: Some(SecretEnvSource { name: name.clone(), optional: None }),
        ..EnvFromSource::default()
    });
    Container {
        name: context.name.to_owned(),
        image: Some(release.image().to_owned()),
        image_pull_policy: Some("IfNotPresent".to_owned()),
        args: non_empty(template.args.iter().map(|argument| escape(argument)).collect()),
        env: Some(variables(context, release)),
        env_from: non_empty(sources.collect()),
        ports: (release.app_type() == AppType::Service).then(|| vec![port]),
        resources: resources(template),
        ..Container::default()
    }
}

fn variables(context: &Context<'_>, release: &Release) -> Vec<EnvVar> {
    let template = &release.spec.template;
    let mut variables = BTreeMap::from([("CORACLE_APP_RELEASE", release.spec.number.to_string())]);
    if release.app_type() == AppType::Service {
        variables.insert("PORT", template.port.unwrap_or(PORT_DEFAULT).to_string());
        variables.extend(context.hosts.url().map(|url| ("CORACLE_APP_URL", url)));
    }
    if template.spa {
        variables.insert("STATIC_FALLBACK", "/index.html".to_owned());
    }
    variables.extend(template.env.iter().map(|(name, value)| (name.as_str(), value.clone())));

    let variable = |(name, value): (&str, String)| EnvVar {
        name: name.to_owned(),
        value: Some(escape(&value)),
        value_from: None,
    };
    let node_name = (template.is_per_node() && !variables.contains_key(NODE_NAME)).then(|| {
        let field = ObjectFieldSelector { api_version: None, field_path: "spec.nodeName".to_owned() };
        let source = EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() };
        EnvVar { name: NODE_NAME.to_owned(), value: None, value_from: Some(source) }
    });
    variables.into_iter().map(variable).chain(node_name).collect()
}

/// The kubelet would expand `$(NAME)` and `$$`.
pub(super) fn escape(text: &str) -> String {
    text.replace('$', "$$")
}

/// The limits of a pod, which are also its requests.
pub(super) fn limits(template: &Template) -> BTreeMap<String, Quantity> {
    let mut limits = BTreeMap::new();
    limits.extend(template.cpu.clone().map(|cpu| ("cpu".to_owned(), Quantity(cpu))));
    limits.extend(template.memory.clone().map(|memory| ("memory".to_owned(), Quantity(memory))));
    for device in &template.devices {
        limits.insert(format!("{DEVICE_PREFIX}{device}"), Quantity("1".to_owned()));
    }
    limits
}

fn resources(template: &Template) -> Option<ResourceRequirements> {
    let limits = limits(template);
    (!limits.is_empty())
        .then(|| ResourceRequirements { limits: Some(limits), ..ResourceRequirements::default() })
}

/// Adds the checks of a running service. A pod that fails gets no traffic, and is restarted if it keeps failing.
fn add_probes(context: &Context<'_>, template: &Template, container: &mut Container) {
    let probe = if template.health_path.is_some() { health_probe(context, template) } else { port_probe() };
    let patience = seconds(template.unhealthy_timeout()).unsigned_abs();
    let period = patience.min(seconds(PROBE_PERIOD).unsigned_abs());
    container.liveness_probe = Some(Probe {
        initial_delay_seconds: Some(seconds(template.health_timeout())),
        period_seconds: period.try_into().ok(),
        // The first and the last failure are one period less apart than their number suggests.
        failure_threshold: (patience.div_ceil(period) + 1).try_into().ok(),
        ..probe.clone()
    });
    container.readiness_probe = Some(probe);
}

/// Frameworks such as Django reject requests for unknown hosts, so the probe uses one of the application's.
fn health_probe(context: &Context<'_>, template: &Template) -> Probe {
    let host = context.hosts.main().map(|host| HTTPHeader { name: "Host".to_owned(), value: host });
    let request = HTTPGetAction {
        port: IntOrString::String(PORT_NAME.to_owned()),
        path: Some(template.health_path.clone().unwrap_or_else(|| "/".to_owned())),
        http_headers: host.map(|header| vec![header]),
        ..HTTPGetAction::default()
    };
    Probe {
        http_get: Some(request),
        timeout_seconds: Some(seconds(template.health_timeout())),
        ..Probe::default()
    }
}

fn port_probe() -> Probe {
    let action = TCPSocketAction { port: IntOrString::String(PORT_NAME.to_owned()), host: None };
    Probe { tcp_socket: Some(action), ..Probe::default() }
}

/// Makes a startup probe that never restarts its container. The controller or the device decides when to give up.
fn until_success(probe: Probe) -> Probe {
    Probe { period_seconds: Some(1), failure_threshold: Some(24 * 3600), ..probe }
}

fn non_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    (!items.is_empty()).then_some(items)
}
