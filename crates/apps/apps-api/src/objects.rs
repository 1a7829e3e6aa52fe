//! The Kubernetes objects of a release.

use std::time::Duration;

use coracle_images::Digest;
use coracle_objects::gateway::ISSUER;
use coracle_objects::storage::BACKUP_ENABLED;
use coracle_objects::well_known::{ACCEPT_CLIENT_ERRORS, IDLE_TIME, RETAIN_LOGS_AS};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Service};
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::{Value, json};

use crate::id::{AppId, NAME_LABEL};
use crate::options::Options;
use crate::release::{NO_RELEASE, RELEASE, Record, SourceKind, Spec};
use crate::schedules;
use crate::snapshot::{DATA_PATH, OPTIONS, data_volume, has_custom_probe, log_group};
use crate::upload::FILES_DIR;

/// How often the kubelet runs a readiness probe by default.
pub(crate) const READINESS_PERIOD: Duration = Duration::from_secs(10);
const PORT_DEFAULT: u16 = 8080;
/// The name of the volume in the pod.
const VOLUME: &str = "application-data";
/// The pod annotations with which the runtime applies a directory of SQL migrations to a database.
const MIGRATIONS: &str = "sqlite.coracle.dev/migrations";
const DATABASE: &str = "sqlite.coracle.dev/database";
/// The pod annotation that controls the reuse of instances.
const REQUESTS_PER_INSTANCE: &str = "http.coracle.dev/requests-per-instance";
/// The pod annotation that turns off MQTT and cron triggers.
const TRIGGERS: &str = "runtime.coracle.dev/triggers";
/// A readiness gate that nothing sets, so that no Service sends requests to a trial or command pod.
const TRIAL_GATE: &str = "apps.coracle.dev/serving";
/// When a command pod is stopped, in case its client was killed before it could delete the pod.
const COMMAND_POD_SECONDS: u32 = 6 * 3600;
/// The taints of a lost node, which it gets after about 50 seconds.
const LOST_NODE_TAINTS: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];
/// How long pods without a volume tolerate those taints. The default is 300.
const LOST_NODE_SECONDS: u32 = 15;

impl AppId {
    /// The objects of an application, for use without the API. The first is its Deployment.
    #[must_use]
    pub fn objects(&self, image: &str, options: &Options) -> Vec<Value> {
        let record = Record { number: 1, spec: Spec::new(image, options.clone()), ..Record::default() };
        let mut objects = vec![deployment(self, &record, None), service(self), ingress(self, &record.spec)];
        objects.extend(options.volume_size().map(|size| claim(self, size)));
        objects.extend(cron_jobs(self, &record.spec, None));
        objects
    }

    /// A temporary pod in which to execute a command. It is like the Deployment's pods, but gets no requests.
    #[must_use]
    pub fn command_pod(&self, deployment: &Deployment) -> Value {
        let mut pod = unrouted_pod(self, "", deployment);
        pod["metadata"]["name"] = Value::Null;
        pod["metadata"]["generateName"] = format!("{}-exec-", self.name).into();
        pod["spec"]["restartPolicy"] = "Never".into();
        pod["spec"]["activeDeadlineSeconds"] = COMMAND_POD_SECONDS.into();
        pod
    }
}

/// The Deployment, for server-side apply. `live` is the existing one, which the result cannot recreate.
pub(crate) fn deployment(id: &AppId, record: &Record, live: Option<&Deployment>) -> Value {
    let options = &record.spec.options;
    let mut deployment = id.object::<Deployment>(&id.name, None);
    // An idle application is started, so that its rollout shows whether its pods become ready.
    let current = live.and_then(|deployment| deployment.spec.replicas).unwrap_or(0).max(1);
    deployment["spec"] = json!({
        "replicas": options.replicas.map_or(current, i32::from),
        "selector": {"matchLabels": {NAME_LABEL: id.name}},
        // A release that does not start must not take pods away from the one that is serving.
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0}},
        // The history is in the releases. More ReplicaSets would only retain images.
        "revisionHistoryLimit": 1,
        "template": template(id, record, live),
    });
    let metadata = &mut deployment["metadata"];
    metadata["annotations"] =
        json!({RELEASE: record.number.to_string(), OPTIONS: json!(options).to_string()});
    if let Some(idle_time) = &options.scale_to_zero {
        metadata["annotations"][IDLE_TIME] = json!(idle_time);
    }
    if let Some(live) = live {
        metadata["uid"] = json!(live.metadata.uid);
    }
    deployment
}

/// The Deployment of a new application. Its template is untested, so it has no pods, and requests do not start any.
pub(crate) fn initial_deployment(id: &AppId, record: &Record) -> Value {
    let mut record = Record { number: NO_RELEASE, ..record.clone() };
    record.spec.options.scale_to_zero = None;
    let mut deployment = deployment(id, &record, None);
    deployment["spec"]["replicas"] = 0.into();
    deployment
}

fn template(id: &AppId, Record { spec, created_at, .. }: &Record, live: Option<&Deployment>) -> Value {
    let options = &spec.options;
    // The group differs from that of an earlier application with the same name.
    let new_group = || format!("{:.32}", Digest::of(format!("{} {created_at}", id.name).as_bytes()).to_hex());
    let mut annotations =
        json!({RETAIN_LOGS_AS: live.and_then(log_group).map_or_else(new_group, str::to_owned)});
    if let Some(directory) = &options.migrations {
        annotations[MIGRATIONS] = image_path(directory).into();
        annotations[DATABASE] = options.sqlite.as_deref().unwrap_or("default").into();
    }
    if let Some(location) = &options.key_value_store {
        annotations[coracle_keyvalue_scope::STORE] = location.as_str().into();
    }
    if let Some(count) = options.requests_per_instance {
        annotations[REQUESTS_PER_INSTANCE] = count.to_string().into();
    }
    // With hundreds of Services, the service link variables are too large for many programs.
    let mut pod = json!({"containers": [container(id, spec)], "enableServiceLinks": false});
    // A probe has only one handler, so the default cannot be merged with one that was set with kubectl.
    if options.health_path.is_none() && live.is_some_and(has_custom_probe) {
        pod["containers"][0]["readinessProbe"] = json!({});
    }
    // A claim that was mounted with kubectl already has the application's data.
    if options.volume_size().is_some()
        && live.and_then(data_volume).is_none_or(|volume| volume.name == VOLUME)
    {
        pod["volumes"] = json!([{"name": VOLUME, "persistentVolumeClaim": {"claimName": id.claim_name()}}]);
        pod["containers"][0]["volumeMounts"] = json!([{"name": VOLUME, "mountPath": DATA_PATH}]);
    }
    pod["tolerations"] = tolerations(options, live).into();
    json!({"metadata": {"labels": id.labels(), "annotations": annotations}, "spec": pod})
}

/// Server-side apply replaces the whole list, so this includes the tolerations that other tools have added.
fn tolerations(options: &Options, live: Option<&Deployment>) -> Vec<Value> {
    let own = LOST_NODE_TAINTS.map(
        |key| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": LOST_NODE_SECONDS}),
    );
    let pod = live.and_then(|deployment| deployment.spec.template.spec.as_ref());
    let existing =
        pod.into_iter().flat_map(|pod| pod.tolerations.iter().flatten()).map(|toleration| json!(toleration));
    let others: Vec<_> = existing.filter(|toleration| !own.contains(toleration)).collect();
    let mut volumes = pod.into_iter().flat_map(|pod| pod.volumes.iter().flatten());
    let is_stateless = options.volume_size().is_none()
        && options.key_value_store.as_deref() != Some("node")
        && !volumes.any(|volume| volume.name != VOLUME && volume.persistent_volume_claim.is_some());
    let own = own.iter().filter(|own| is_stateless && !others.iter().any(|other| other["key"] == own["key"]));
    own.chain(&others).cloned().collect()
}

fn container(id: &AppId, spec: &Spec) -> Value {
    let Spec { image, options, sources, .. } = spec;
    let port = options.port.unwrap_or(PORT_DEFAULT);
    let probe = options.health_path.as_ref().map(|path| http_probe(id, spec, path));
    let mut container = json!({
        "name": id.name,
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "ports": [{"name": "http", "containerPort": port}],
        "readinessProbe": probe.unwrap_or_else(|| json!({"tcpSocket": {"port": "http"}})),
    });
    let port = port.to_string();
    let fallback = (options.spa == Some(true)).then_some(("STATIC_FALLBACK", "/index.html"));
    let defaults = [("PORT", port.as_str())].into_iter().chain(fallback);
    let defaults = defaults.filter(|default| !options.variables().any(|variable| variable.0 == default.0));
    // The kubelet would expand `$(NAME)` and `$$`.
    let escape = |text: &str| text.replace('$', "$$");
    let env = defaults
        .chain(options.variables())
        .map(|(name, value)| json!({"name": name, "value": escape(value)}));
    let sources = sources.iter().map(|source| match source.kind {
        SourceKind::ConfigMap => json!({"configMapRef": {"name": source.name}}),
        SourceKind::Secret => json!({"secretRef": {"name": source.name}}),
    });
    let arguments: Vec<_> = options.arguments.iter().map(|argument| json!(escape(argument))).collect();
    for (field, items) in [("args", arguments), ("env", env.collect()), ("envFrom", sources.collect())] {
        if !items.is_empty() {
            container[field] = Value::Array(items);
        }
    }
    for (resource, limit) in [("cpu", &options.cpu), ("memory", &options.memory)] {
        if let Some(limit) = limit {
            container["resources"]["limits"][resource] = json!(limit);
        }
    }
    container
}

/// Frameworks such as Django reject requests for unknown hosts, so the probe uses one of the application's.
fn http_probe(id: &AppId, spec: &Spec, path: &str) -> Value {
    let headers = json!([{"name": "Host", "value": main_host(id, spec)}]);
    let timeout = spec.options.health_timeout().as_secs();
    json!({"httpGet": {"port": "http", "path": path, "httpHeaders": headers}, "timeoutSeconds": timeout})
}

fn main_host(id: &AppId, spec: &Spec) -> String {
    spec.hosts(&id.name).first().map(|host| host.replace('*', "any")).unwrap_or_default()
}

/// The pod in which a release is checked before it gets requests. `desired` is the Deployment as it will be.
pub(crate) fn trial_pod(id: &AppId, record: &Record, desired: &Deployment, needs_digest: bool) -> Value {
    let options = &record.spec.options;
    let mut pod = unrouted_pod(id, &format!("{}-trial-{}", id.name, record.number), desired);
    pod["metadata"]["labels"][RELEASE] = record.number.to_string().into();
    if options.health_path.is_none() {
        pod["metadata"]["annotations"][ACCEPT_CLIENT_ERRORS] = "true".into();
    }
    let mut containers = pod["spec"]["containers"].as_array_mut().into_iter().flatten();
    if let Some(container) = containers.find(|container| container["name"] == id.name) {
        container["readinessProbe"] =
            http_probe(id, &record.spec, options.health_path.as_deref().unwrap_or("/"));
        container["readinessProbe"]["periodSeconds"] = 1.into();
        if needs_digest {
            container["imagePullPolicy"] = "Always".into();
        }
    }
    pod
}

/// A pod from the Deployment's template that never becomes ready, and handles no events.
fn unrouted_pod(id: &AppId, name: &str, deployment: &Deployment) -> Value {
    let mut template = json!(deployment.spec.template);
    let mut pod = id.object::<Pod>(name, deployment.metadata.uid.as_deref());
    for field in ["labels", "annotations"] {
        pod["metadata"][field] = template["metadata"][field].take();
    }
    pod["metadata"]["annotations"][TRIGGERS] = "disabled".into();
    pod["spec"] = template["spec"].take();
    pod["spec"]["readinessGates"] = json!([{"conditionType": TRIAL_GATE}]);
    pod
}

pub(crate) fn service(id: &AppId) -> Value {
    let mut service = id.object::<Service>(&id.name, None);
    service["spec"] =
        json!({"selector": id.labels(), "ports": [{"name": "http", "port": 80, "targetPort": "http"}]});
    service
}

pub(crate) fn ingress(id: &AppId, spec: &Spec) -> Value {
    let backend = json!({"service": {"name": id.name, "port": {"name": "http"}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let hosts = spec.hosts(&id.name);
    let rules: Value = hosts.iter().map(|host| json!({"host": host, "http": {"paths": paths}})).collect();
    let mut ingress = id.object::<Ingress>(&id.name, None);
    ingress["spec"] = json!({"ingressClassName": coracle_objects::gateway::CLASS, "rules": rules});
    if let Some(issuer) = spec.options.issuer {
        ingress["metadata"]["annotations"] = json!({ISSUER: issuer.as_str()});
        ingress["spec"]["tls"] =
            json!([{"hosts": spec.certificate_hosts(&id.name), "secretName": id.secret_name()}]);
    }
    ingress
}

/// The Ingress while the certificate of `spec` is being issued. It retains the hosts of the release that is serving.
pub(crate) fn transitional_ingress(id: &AppId, spec: &Spec, serving: &Spec) -> Value {
    let hosts = spec.hosts(&id.name);
    let mut both = spec.clone();
    both.options.hosts.clone_from(&hosts);
    both.options.hosts.extend(serving.hosts(&id.name).into_iter().filter(|host| !hosts.contains(host)));
    let mut ingress = ingress(id, &both);
    // Another issuer may be unable to sign the previous hosts.
    if serving.options.issuer != spec.options.issuer {
        ingress["spec"]["tls"][0]["hosts"] = spec.certificate_hosts(&id.name).into();
    }
    ingress
}

/// The claim has no owner, so that it remains when the application is deleted.
pub(crate) fn claim(id: &AppId, size: &str) -> Value {
    let mut claim = id.object::<PersistentVolumeClaim>(&id.claim_name(), None);
    claim["metadata"]["annotations"] = json!({BACKUP_ENABLED: "true"});
    claim["spec"] = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}});
    claim
}

/// One CronJob for each schedule. `owner` is the UID of the Deployment.
pub(crate) fn cron_jobs(id: &AppId, spec: &Spec, owner: Option<&str>) -> Vec<Value> {
    let cron_job = |schedule: &String| {
        let (name, spec) = schedules::cron_job(&id.name, &main_host(id, spec), schedule);
        let mut object = id.object::<CronJob>(&name, owner);
        object["spec"] = spec;
        object
    };
    spec.options.schedules.iter().map(cron_job).collect()
}

/// Resolves a path that may be relative to the project's files.
pub(crate) fn image_path(path: &str) -> String {
    let path = std::path::Path::new(FILES_DIR).join(path);
    path.components().collect::<std::path::PathBuf>().display().to_string()
}
