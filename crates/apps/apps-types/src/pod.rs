//! Builds what all pods of a release have in common. The controller adds the parts of replicas and trial pods, and
//! [`runner`](crate::runner) those of runs.

use std::collections::BTreeMap;
use std::time::Duration;

use coracle_objects::well_known::RETAIN_LOGS_AS;
use coracle_objects::{device, object};
use k8s_openapi::api::core::v1::{
    Container, ContainerPort, EnvFromSource, EnvVar, EnvVarSource, HostPathVolumeSource, ObjectFieldSelector,
    PersistentVolumeClaimVolumeSource, PodSpec, ResourceRequirements, SecretEnvSource, SecretVolumeSource,
    Toleration, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::{App, AppType, Release, StoreLocation, Template, names};

/// The name of a service's port, in its pods and its Service.
pub const PORT_NAME: &str = "http";
/// The name of the volume at `/data`.
pub const DATA_VOLUME: &str = "application-data";
const CONFIG_VOLUME: &str = "runtime-config";
const ANCHOR_VOLUME: &str = "node-anchor";

/// The variable with the name of the node, in the pods of a per-node release.
const NODE_NAME: &str = "CORACLE_NODE_NAME";
const PORT_DEFAULT: u16 = 8080;

/// The pod annotations with which the runtime applies a directory of SQL migrations to a database.
const MIGRATIONS: &str = "sqlite.coracle.dev/migrations";
const DATABASE: &str = "sqlite.coracle.dev/database";
/// The pod annotation that controls the reuse of instances.
const REQUESTS_PER_INSTANCE: &str = "http.coracle.dev/requests-per-instance";
/// The pod annotation with the location of the default key-value stores.
pub(crate) const KEY_VALUE_STORE: &str = "keyvalue.coracle.dev/store";
/// The pod annotation that limits the network.
pub(crate) const NETWORK: &str = coracle_allowed_hosts::ANNOTATION;
/// The prefix of the extended resources for devices.
const DEVICE_PREFIX: &str = "devices.coracle.dev/";

/// The taints of a lost node, which it gets after about 50 seconds.
const LOST_NODE_TAINTS: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];
/// How long stateless replicas tolerate those taints. The default is 300.
const LOST_NODE_SECONDS: i64 = 15;

/// Whether a pod belongs to this App, rather than to an earlier one with the same name.
#[must_use]
pub fn belongs_to(pod: &ObjectMeta, app: &App) -> bool {
    object::annotation(pod, RETAIN_LOGS_AS) == Some(object::uid(&app.metadata))
}

/// The labels and annotations of a release's pods.
#[must_use]
pub fn metadata(app: &App, release: &Release) -> ObjectMeta {
    let template = &release.spec.template;
    let mut labels = names::labels(&release.spec.app);
    labels.insert(names::RELEASE_LABEL.to_owned(), release.spec.number.to_string());
    let annotations = Some(template.pod_annotations.clone());
    let mut metadata = ObjectMeta { labels: Some(labels), annotations, ..ObjectMeta::default() };

    // The UID separates the logs from those of an earlier App with the same name.
    annotate(&mut metadata, RETAIN_LOGS_AS, object::uid(&app.metadata));
    if let Some(directory) = &template.migrations {
        annotate(&mut metadata, MIGRATIONS, directory.trim_start_matches('/'));
        annotate(&mut metadata, DATABASE, template.sqlite.as_deref().unwrap_or("default"));
    }
    if template.sandbox {
        annotate(&mut metadata, KEY_VALUE_STORE, "none");
    } else if template.key_value_store == Some(StoreLocation::Node) {
        annotate(&mut metadata, KEY_VALUE_STORE, "node");
    }
    if template.restricts_network() {
        annotate(&mut metadata, NETWORK, &coracle_allowed_hosts::annotation_value(&template.allowed_hosts));
    }
    if let Some(count) = template.requests_per_instance {
        annotate(&mut metadata, REQUESTS_PER_INSTANCE, &count.to_string());
    }
    metadata
}

/// Sets an annotation.
pub fn annotate(metadata: &mut ObjectMeta, key: &str, value: &str) {
    metadata.annotations.get_or_insert_default().insert(key.to_owned(), value.to_owned());
}

/// The spec of a pod that runs `container`, which gets the volumes of the release.
#[must_use]
pub fn spec(release: &Release, mut container: Container) -> PodSpec {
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

    PodSpec {
        containers: vec![container],
        volumes: non_empty(volumes),
        node_selector: template.is_per_node().then(|| template.each_node.clone()),
        tolerations: tolerations(release),
        service_account_name: template.service_account.clone(),
        automount_service_account_token: Some(template.service_account.is_some()),
        // With hundreds of Services, the service link variables are too large for many programs.
        enable_service_links: Some(false),
        termination_grace_period_seconds: Some(seconds(template.drain_timeout()).into()),
        ..PodSpec::default()
    }
}

fn tolerations(release: &Release) -> Option<Vec<Toleration>> {
    let template = &release.spec.template;
    if template.is_per_node() {
        return template.allows_devices().then(|| vec![device::toleration()]);
    }
    if release.has_data_volume() || release.has_node_local_data() {
        return None;
    }
    let tolerations = LOST_NODE_TAINTS.map(|key| Toleration {
        key: Some(key.to_owned()),
        operator: Some("Exists".to_owned()),
        effect: Some("NoExecute".to_owned()),
        toleration_seconds: Some(LOST_NODE_SECONDS),
        ..Toleration::default()
    });
    Some(tolerations.into())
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

/// The container of a release, without probes. `url` is that of a service.
#[must_use]
pub fn container(release: &Release, url: Option<String>) -> Container {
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
        name: release.spec.app.clone(),
        image: Some(release.image().to_owned()),
        image_pull_policy: Some("IfNotPresent".to_owned()),
        args: non_empty(template.args.iter().map(|argument| escape(argument)).collect()),
        env: Some(variables(release, url)),
        env_from: non_empty(sources.collect()),
        ports: (release.app_type() == AppType::Service).then(|| vec![port]),
        resources: resources(template),
        ..Container::default()
    }
}

fn variables(release: &Release, url: Option<String>) -> Vec<EnvVar> {
    let template = &release.spec.template;
    let mut variables = BTreeMap::from([("CORACLE_APP_RELEASE", release.spec.number.to_string())]);
    if release.app_type() == AppType::Service {
        variables.insert("PORT", template.port.unwrap_or(PORT_DEFAULT).to_string());
        variables.extend(url.map(|url| ("CORACLE_APP_URL", url)));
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

/// Protects an argument or a value from the kubelet, which would expand `$(NAME)` and `$$`.
#[must_use]
pub fn escape(text: &str) -> String {
    text.replace('$', "$$")
}

/// The limits of a pod, which are also its requests.
fn limits(template: &Template) -> BTreeMap<String, Quantity> {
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

/// Converts a duration to a field in seconds, rounding up.
#[must_use]
pub fn seconds(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis().div_ceil(1000)).unwrap_or(i32::MAX)
}

fn non_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    (!items.is_empty()).then_some(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Runs
    #[test]
    fn restrictions_become_annotations() {
        for (text, network, store) in [
            ("", None, None),
            ("noNetwork=true&podAnnotation=runtime.coracle.dev/network=pod", Some("none"), None),
            ("allowedHost=pod&allowedHost=a.test:443", Some("hosts=pod,a.test:443"), None),
            ("sandbox=true", Some("none"), Some("none")),
            ("sandbox=true&allowedHost=billing", Some("hosts=billing"), Some("none")),
        ] {
            let mut release = Release::default();
            release.spec.template = crate::settings::tests::spec(text).unwrap().template;
            let pod = metadata(&App::default(), &release);
            assert_eq!(object::annotation(&pod, NETWORK), network, "{text}");
            assert_eq!(object::annotation(&pod, KEY_VALUE_STORE), store, "{text}");
        }
    }
}
