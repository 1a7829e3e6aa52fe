//! Reads an application's settings from its objects, since releases preserved what users had changed with kubectl.
//!
//! Each reader also builds the JSON that the settings account for. Any other field has no equivalent, because the App
//! controller would remove it.

use std::collections::BTreeMap;

use coracle_api::meta;
use coracle_api::quantity::Quantity;
use coracle_apps_types::pod::PORT_NAME;
use coracle_apps_types::{AppSpec, Issuer, Schedule, Template, names};
use coracle_objects::gateway::{CLASS, ISSUER};
use coracle_objects::well_known::{IDLE_TIME, MAX_REPLICAS, RETAIN_LOGS_AS};
use serde_json::{Value, json};

use super::objects::{INGRESS, SERVICE, items};
use super::old::{MANAGER, OldApp, Options, Source, SourceKind, store_location};

const PORT_DEFAULT: u16 = 8080;
const GRACE_PERIOD_DEFAULT_S: u64 = 30;
const LOST_NODE_TAINTS: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];

/// What the Deployment's pods run.
pub(super) struct Running {
    pub(super) template: Template,
    pub(super) sources: Vec<Source>,
    /// The paths of the fields that have no equivalent.
    pub(super) unknown: Vec<String>,
}

/// The fields of an App that belong to no release.
pub(super) struct Settings {
    pub(super) spec: AppSpec,
    pub(super) default_hosts: Vec<String>,
}

pub(super) fn running(old: &OldApp<'_>) -> Running {
    let live = old.pod_template();
    let pod = &live["spec"];
    let container = items(&pod["containers"]).iter().find(|container| container["name"] == old.name);
    let container = container.unwrap_or(&Value::Null);
    let mut template = old.options.template(meta::text(container, "image"));

    let ports = read_port(container, &mut template);
    let (sources, env_from) = read_sources(old, container, &mut template);
    let (volumes, mounts) = read_volumes(old, pod, container, &mut template);
    let known_container = json!({
        "name": old.name,
        "image": container["image"],
        "imagePullPolicy": "IfNotPresent",
        "ports": ports,
        "args": read_arguments(container, &mut template),
        "env": read_variables(container, &mut template),
        "envFrom": env_from,
        "resources": read_limits(container, &mut template),
        "readinessProbe": read_probe(container, &mut template),
        "volumeMounts": mounts,
        "terminationMessagePath": "/dev/termination-log",
        "terminationMessagePolicy": "File",
    });

    template.service_account = pod["serviceAccountName"].as_str().map(str::to_owned);
    let grace_s = pod["terminationGracePeriodSeconds"].as_u64().unwrap_or(GRACE_PERIOD_DEFAULT_S);
    template.drain_timeout = (grace_s != GRACE_PERIOD_DEFAULT_S).then(|| format!("{grace_s}s"));
    read_annotations(live, &mut template);

    let tolerations = LOST_NODE_TAINTS
        .map(|key| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 15}));
    let known_pod = json!({
        "volumes": volumes,
        "tolerations": tolerations,
        "serviceAccount": template.service_account,
        "serviceAccountName": template.service_account,
        "automountServiceAccountToken": template.service_account.is_some(),
        "terminationGracePeriodSeconds": grace_s,
        "enableServiceLinks": false,
        "dnsPolicy": "ClusterFirst",
        "restartPolicy": "Always",
        "schedulerName": "default-scheduler",
    });

    let mut unknown =
        unknown_fields(&live["metadata"]["labels"], &labels(old), ".spec.template.metadata.labels");
    for (field, value) in pod.as_object().into_iter().flatten().filter(|(field, _)| *field != "containers") {
        unknown.extend(unknown_fields(value, &known_pod[field], &format!(".spec.template.spec.{field}")));
    }
    for (index, one) in items(&pod["containers"]).iter().enumerate() {
        let path = format!(".spec.template.spec.containers[{index}]");
        match one["name"] == old.name {
            true => unknown.extend(unknown_fields(one, &known_container, &path)),
            false => unknown.push(path),
        }
    }
    Running { template, sources, unknown }
}

pub(super) fn settings(old: &OldApp<'_>) -> Settings {
    let options = effective_options(old);
    let mut spec = AppSpec::default();
    spec.schedules.extend(options.schedule.iter().map(String::as_str).map(Schedule::parse));

    let annotation = |key: &str| meta::annotation(old.deployment, key);
    let mut replicas = old.deployment["spec"]["replicas"].as_u64().and_then(|count| count.try_into().ok());
    spec.scale_to_zero = annotation(IDLE_TIME).map(str::to_owned);
    if old.is_untried() {
        replicas = options.replicas;
        spec.scale_to_zero.clone_from(&options.scale_to_zero);
    }
    match spec.scale_to_zero {
        Some(_) => spec.max_replicas = annotation(MAX_REPLICAS).and_then(|count| count.parse().ok()),
        None => spec.replicas = replicas.filter(|count| *count != 1),
    }

    let record = old.serving().or(old.applied()).or(old.records.last());
    let mut default_hosts = record.map(|record| record.spec.default_hosts.clone()).unwrap_or_default();
    if default_hosts.is_empty() && options.host.is_empty() {
        default_hosts.push(format!("{}.localhost", old.name));
    }
    spec.hosts.clone_from(&options.host);
    let mut issuer = options.issuer.as_deref();
    if let Some(ingress) = old.objects.get(INGRESS, old.name)
        && !old.is_untried()
    {
        let rules = items(&ingress["spec"]["rules"]).iter();
        let hosts: Vec<String> = rules.filter_map(|rule| rule["host"].as_str()).map(str::to_owned).collect();
        spec.hosts = if hosts == default_hosts { Vec::new() } else { hosts };
        issuer = meta::annotation(ingress, ISSUER);
    }
    spec.issuer = [Issuer::Cluster, Issuer::Acme].into_iter().find(|one| Some(one.annotation()) == issuer);
    Settings { spec, default_hosts }
}

/// The fields of the Service, the Ingress and the CronJobs that have no equivalent, each as `KIND NAME: PATH`.
pub(super) fn unknown_in_other_objects(old: &OldApp<'_>) -> Vec<String> {
    let name = old.name;
    let mut unknown = Vec::new();
    if let Some(service) = old.objects.get(SERVICE, name) {
        let path = format!("Service {name}: .spec.selector");
        unknown.extend(unknown_fields(&service["spec"]["selector"], &labels(old), &path));
    }

    if let Some(ingress) = old.objects.get(INGRESS, name) {
        let backend = json!({"service": {"name": name, "port": {"name": PORT_NAME, "number": 80}}});
        let http = json!({"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]});
        let hosts = items(&ingress["spec"]["rules"]).iter().filter_map(|rule| rule["host"].as_str());
        let hosts: Vec<&str> = hosts.collect();
        let rules: Vec<Value> = hosts.iter().map(|host| json!({"host": host, "http": http})).collect();
        let mut known = json!({"ingressClassName": CLASS, "rules": rules});
        if meta::annotation(ingress, ISSUER).is_some() {
            known["tls"] = json!([{"hosts": hosts, "secretName": old.certificate()}]);
        }
        unknown.extend(unknown_fields(&ingress["spec"], &known, &format!("Ingress {name}: .spec")));
        if hosts.len() < items(&ingress["spec"]["rules"]).len() {
            unknown.push(format!("Ingress {name}: a rule without a host"));
        }
    }

    let options = old.records.iter().map(|record| &record.spec.options).chain([&old.options]);
    let schedules = options.flat_map(|options| &options.schedule);
    let times: Vec<String> = schedules.map(|text| Schedule::parse(text).cron).collect();
    for cron_job in old.cron_jobs() {
        let spec = &cron_job["spec"];
        let checks = [
            ("schedule", times.iter().any(|time| spec["schedule"] == *time)),
            ("timeZone", spec["timeZone"] == "Etc/UTC"),
            ("suspend", spec["suspend"] != true),
        ];
        let changed = checks.into_iter().filter(|(_, is_known)| !is_known);
        unknown.extend(changed.map(|(field, _)| format!("CronJob {}: .spec.{field}", meta::name(cron_job))));
    }
    unknown
}

/// The options that are in effect, or that would be if a release had served.
fn effective_options<'a>(old: &'a OldApp<'_>) -> &'a Options {
    let record = if old.is_untried() {
        old.records.last()
    } else if old.applied().is_some_and(|applied| !applied.has_served()) {
        old.serving()
    } else {
        None
    };
    record.map_or(&old.options, |record| &record.spec.options)
}

fn labels(old: &OldApp<'_>) -> Value {
    json!({names::NAME_LABEL: old.name, names::MANAGED_BY.0: MANAGER})
}

/// The paths of the values that `known` lacks. The order of lists does not matter.
fn unknown_fields(live: &Value, known: &Value, path: &str) -> Vec<String> {
    let mut unknown = Vec::new();
    match live {
        Value::Object(fields) => {
            for (field, value) in fields {
                unknown.extend(unknown_fields(value, &known[field], &format!("{path}.{field}")));
            }
        }
        Value::Array(list) => {
            for (index, item) in list.iter().enumerate() {
                if !items(known).iter().any(|known| unknown_fields(item, known, path).is_empty()) {
                    unknown.push(format!("{path}[{index}]"));
                }
            }
        }
        _ if live.is_null() || live == known => {}
        _ => unknown.push(path.to_owned()),
    }
    unknown
}

fn read_port(container: &Value, template: &mut Template) -> Value {
    let port = items(&container["ports"]).iter().find(|port| port["name"] == PORT_NAME);
    let number = port.and_then(|port| u16::try_from(port["containerPort"].as_u64()?).ok());
    if number != template.port.or(Some(PORT_DEFAULT)) {
        template.port = number;
    }
    json!([{"name": PORT_NAME, "containerPort": number, "protocol": "TCP"}])
}

fn read_arguments(container: &Value, template: &mut Template) -> Vec<Value> {
    let mut known = Vec::new();
    template.args.clear();
    for argument in items(&container["args"]) {
        if let Some(text) = argument.as_str().and_then(literal) {
            template.args.push(text);
            known.push(argument.clone());
        }
    }
    known
}

fn read_variables(container: &Value, template: &mut Template) -> Vec<Value> {
    let mut implied = BTreeMap::from([("PORT", template.port.unwrap_or(PORT_DEFAULT).to_string())]);
    if template.spa {
        implied.insert("STATIC_FALLBACK", "/index.html".to_owned());
    }

    let specified = std::mem::take(&mut template.env);
    let mut known = Vec::new();
    for variable in items(&container["env"]) {
        let name = meta::text(variable, "name");
        let Some(value) = literal(meta::text(variable, "value")) else { continue };
        if specified.contains_key(name) || implied.get(name) != Some(&value) {
            template.env.insert(name.to_owned(), value);
        }
        known.push(json!({"name": name, "value": variable["value"]}));
    }
    known
}

/// What the kubelet expands a text to; `None` if it refers to a variable.
fn literal(text: &str) -> Option<String> {
    (!text.replace("$$", "").contains("$(")).then(|| text.replace("$$", "$"))
}

fn read_sources(old: &OldApp<'_>, container: &Value, template: &mut Template) -> (Vec<Source>, Vec<Value>) {
    let mut sources = Vec::new();
    let mut known = Vec::new();
    template.secrets.clear();
    template.config_maps.clear();
    for entry in items(&container["envFrom"]) {
        let (field, kind, originals) = match entry.get("secretRef") {
            Some(_) => ("secretRef", SourceKind::Secret, &mut template.secrets),
            None => ("configMapRef", SourceKind::ConfigMap, &mut template.config_maps),
        };
        let name = meta::text(&entry[field], "name");
        let mut recorded = old.records.iter().flat_map(|record| &record.spec.sources);
        let source = match recorded.find(|source| source.kind == kind && source.name == name) {
            Some(source) => source.clone(),
            None => Source { kind, name: name.to_owned(), original: Some(name.to_owned()) },
        };

        originals.extend(source.original.clone());
        sources.push(source);
        known.push(json!({field: {"name": name}}));
    }
    (sources, known)
}

fn read_limits(container: &Value, template: &mut Template) -> Value {
    let limits = &container["resources"]["limits"];
    let amount = |text: Option<&str>| text.and_then(|text| text.parse::<Quantity>().ok());
    for (resource, setting) in [("cpu", &mut template.cpu), ("memory", &mut template.memory)] {
        // The API server has stored the canonical form.
        if amount(limits[resource].as_str()) != amount(setting.as_deref()) {
            *setting = limits[resource].as_str().map(str::to_owned);
        }
    }
    let known = json!({"cpu": limits["cpu"], "memory": limits["memory"]});
    json!({"limits": known, "requests": known})
}

fn read_probe(container: &Value, template: &mut Template) -> Value {
    let probe = &container["readinessProbe"];
    let request = &probe["httpGet"];
    template.health_path = request["path"].as_str().map(str::to_owned);

    let number = json!(template.port.unwrap_or(PORT_DEFAULT));
    let port = |action: &Value| if action["port"] == number { number.clone() } else { json!(PORT_NAME) };
    let host = json!({"name": "Host", "value": request["httpHeaders"][0]["value"]});
    let timeout_s = if probe["timeoutSeconds"] == 1 { 1 } else { template.health_timeout().as_secs() };
    json!({
        "tcpSocket": {"port": port(&probe["tcpSocket"])},
        "httpGet": {"port": port(request), "path": request["path"], "scheme": "HTTP", "httpHeaders": [host]},
        "timeoutSeconds": timeout_s,
        "periodSeconds": 10,
        "successThreshold": 1,
        "failureThreshold": 3,
    })
}

/// Returns the known volumes and mounts.
fn read_volumes(
    old: &OldApp<'_>,
    pod: &Value,
    container: &Value,
    template: &mut Template,
) -> (Vec<Value>, Vec<Value>) {
    let mounted = |path: &str| {
        let mount = items(&container["volumeMounts"]).iter().find(|mount| mount["mountPath"] == path);
        let volume = items(&pod["volumes"])
            .iter()
            .find(|volume| mount.is_some_and(|mount| mount["name"] == volume["name"]));
        volume.unwrap_or(&Value::Null)
    };

    let data = mounted(names::DATA_PATH);
    let claim = data["persistentVolumeClaim"]["claimName"].as_str();
    let has_volume = template.volume.is_some() || template.has_database();
    if !has_volume || claim != Some(names::claim(old.name).as_str()) {
        template.volume = None;
        template.volume_claim = claim.map(str::to_owned);
        template.host_path = data["hostPath"]["path"].as_str().map(str::to_owned);
    }
    let config = mounted(names::RUNTIME_CONFIG_PATH);
    template.runtime_config = config["secret"]["secretName"].as_str().map(str::to_owned);

    let volumes = vec![
        json!({"name": data["name"], "persistentVolumeClaim": {"claimName": claim}}),
        json!({"name": data["name"], "hostPath": data["hostPath"]}),
        json!({"name": config["name"], "secret": {"secretName": template.runtime_config, "defaultMode": 0o644}}),
    ];
    let mut mounts = Vec::new();
    if claim.is_some() || template.host_path.is_some() {
        mounts.push(json!({"name": data["name"], "mountPath": names::DATA_PATH}));
    }
    if template.runtime_config.is_some() {
        let key = names::RUNTIME_CONFIG_KEY;
        let path = names::RUNTIME_CONFIG_PATH;
        mounts.push(json!({"name": config["name"], "mountPath": path, "subPath": key, "readOnly": true}));
    }
    (volumes, mounts)
}

/// Validation rejects the remaining annotations that are reserved.
fn read_annotations(pod_template: &Value, template: &mut Template) {
    for (key, value) in meta::annotations(pod_template).into_iter().flatten() {
        let value = value.as_str().unwrap_or_default();
        match key.as_str() {
            RETAIN_LOGS_AS | "kubectl.kubernetes.io/restartedAt" => {}
            "sqlite.coracle.dev/migrations" | "sqlite.coracle.dev/database"
                if template.migrations.is_some() => {}
            "keyvalue.coracle.dev/store" if store_location(value).is_some() => {
                template.key_value_store = store_location(value);
            }
            "http.coracle.dev/requests-per-instance" => template.requests_per_instance = value.parse().ok(),
            _ => {
                template.pod_annotations.insert(key.clone(), value.to_owned());
            }
        }
    }
}
