//! The Deployment, the Service and the Secret of a SpinApp.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_objects::object;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::resources::{ExecutorSpec, Probe, Setting, Spec, SpinApp};
use super::runtime_config::Rendered;

/// The label and value that distinguish these objects from spin-operator's. The value is also the field manager.
pub(super) const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "coracle-spinapp");
/// On each object, a hash of what was applied. On pods, a hash of the runtime configuration's inputs.
pub(super) const CHECKSUM: &str = "spinapp.coracle.dev/checksum";
const APP_NAME_LABEL: &str = "core.spinkube.dev/app-name";
const PORT: u16 = 80;
const PORT_NAME: &str = "http-app";
/// The Secret key, and the file in the container's root directory.
const CONFIG_FILE: &str = "runtime-config.toml";
const CONFIG_VOLUME: &str = "spin-runtime-config";

/// An application's objects, for server-side apply.
pub(super) struct Desired {
    pub(super) deployment: Value,
    pub(super) service: Value,
    pub(super) secret: Option<Value>,
}

impl Desired {
    /// `generated` is the runtime configuration, with the name of its Secret.
    pub(super) fn new(
        app: &SpinApp,
        spec: &Spec,
        executor: &ExecutorSpec,
        generated: Option<(String, Rendered)>,
    ) -> Self {
        let name = object::name(&app.metadata);
        let ready = BTreeMap::from([(format!("core.spinkube.dev/app.{name}.status"), "ready".to_owned())]);
        let mut selector = ready.clone();
        selector.insert(APP_NAME_LABEL.to_owned(), name.to_owned());
        // The name label identifies the application's key-value store.
        let mut labels = BTreeMap::from([("app.kubernetes.io/name".to_owned(), name.to_owned())]);
        labels.extend(spec.pod_labels.clone().into_iter().chain(selector.clone()));
        let mut annotations = spec.pod_annotations.clone();
        annotations
            .extend(generated.as_ref().map(|(_, config)| (CHECKSUM.to_owned(), hash(&config.fingerprint))));
        let config_secret =
            generated.as_ref().map_or(&spec.runtime_config.load_from_secret, |(name, _)| name);
        let template = json!({
            "metadata": without_empty(json!({"labels": labels, "annotations": annotations})),
            "spec": pod(name, spec, executor, config_secret),
        });
        let replicas = (!spec.enable_autoscaling).then(|| spec.replicas.unwrap_or(1));
        let deployment =
            json!({"replicas": replicas, "selector": {"matchLabels": selector}, "template": template});
        let port = json!({"protocol": "TCP", "port": PORT, "targetPort": PORT_NAME});
        let service = json!({"selector": ready, "ports": [port]});
        let owned = |api_version: &str, kind: &str, spec: Value, annotations: &BTreeMap<String, String>| {
            let checksum = hash(&json!([spec, annotations]).to_string());
            let metadata = metadata(app, name, annotations.clone(), checksum);
            json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec})
        };
        Self {
            deployment: owned(
                "apps/v1",
                "Deployment",
                without_empty(deployment),
                &spec.deployment_annotations,
            ),
            service: owned("v1", "Service", service, &spec.service_annotations),
            secret: generated.map(|(name, config)| {
                let metadata = metadata(app, &name, BTreeMap::new(), hash(&config.fingerprint));
                let data = json!({CONFIG_FILE: STANDARD.encode(config.toml)});
                json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data})
            }),
        }
    }
}

fn metadata(app: &SpinApp, name: &str, mut annotations: BTreeMap<String, String>, checksum: String) -> Value {
    annotations.insert(CHECKSUM.to_owned(), checksum);
    json!({
        "name": name,
        "namespace": app.metadata.namespace,
        "labels": {APP_NAME_LABEL: object::name(&app.metadata), MANAGED_BY.0: MANAGED_BY.1},
        "annotations": annotations,
        "ownerReferences": [object::controller_reference(app)],
    })
}

/// `config_secret` is empty if there is no runtime configuration.
fn pod(name: &str, spec: &Spec, executor: &ExecutorSpec, config_secret: &str) -> Value {
    let mut volumes = spec.volumes.clone();
    let mut mounts = spec.volume_mounts.clone();
    if !config_secret.is_empty() {
        // Not optional: without the file, an application would write to the default stores instead.
        let secret =
            json!({"secretName": config_secret, "items": [{"key": CONFIG_FILE, "path": CONFIG_FILE}]});
        volumes.push(json!({"name": CONFIG_VOLUME, "secret": secret}));
        let path = format!("/{CONFIG_FILE}");
        mounts.push(
            json!({"name": CONFIG_VOLUME, "mountPath": path, "subPath": CONFIG_FILE, "readOnly": true}),
        );
    }
    let mut env: Vec<Value> = spec.variables.iter().map(variable).collect();
    env.push(json!({"name": "SPIN_HTTP_LISTEN_ADDR", "value": format!("0.0.0.0:{PORT}")}));
    if !spec.components.is_empty() {
        env.push(json!({"name": "SPIN_COMPONENTS_TO_RETAIN", "value": spec.components.join(",")}));
    }
    let container = without_empty(json!({
        "name": name,
        "image": spec.image,
        "ports": [{"name": PORT_NAME, "containerPort": PORT}],
        "env": env,
        "resources": spec.resources,
        "volumeMounts": mounts,
        "readinessProbe": spec.checks.readiness.as_ref().map(probe),
        "livenessProbe": spec.checks.liveness.as_ref().map(probe),
    }));
    without_empty(json!({
        "containers": [container],
        "volumes": volumes,
        "imagePullSecrets": spec.image_pull_secrets,
        "serviceAccountName": spec.service_account_name,
        "runtimeClassName": executor.deployment_config.get("runtimeClassName"),
        "enableServiceLinks": false,
    }))
}

fn variable(variable: &Setting) -> Value {
    let name = format!("SPIN_VARIABLE_{}", variable.name.to_uppercase());
    without_empty(json!({"name": name, "value": variable.value, "valueFrom": variable.value_from}))
}

fn probe(check: &Probe) -> Value {
    let mut probe = json!(check.timing);
    probe["httpGet"] = without_empty(json!(check.http_get));
    probe["httpGet"]["port"] = json!(PORT);
    probe
}

/// Removes an object's empty fields, which server-side apply would otherwise own.
fn without_empty(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| ![Value::Null, json!(""), json!([]), json!({})].contains(value));
    }
    object
}

fn hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..16])
}
