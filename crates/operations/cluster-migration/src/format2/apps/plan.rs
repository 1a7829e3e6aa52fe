//! Decides what each step of the conversion writes in one namespace.
//!
//! # Invariants
//!
//! - No pod is replaced. The App adopts the Deployment, whose pods get the labels of their release. The controller
//!   retains such a template until the next release or restart.
//! - The objects show which steps are complete, and a step can be repeated until its last write.
//! - The controller deletes the objects of an App that its spec and its releases do not need. It therefore gets to see
//!   the Releases first, then the spec, and then the other objects.
//! - The Deployment loses the label of old applications last.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use coracle_api::meta;
use coracle_apps_controller::certificate_secret;
use coracle_apps_types::validation::{validate, validate_identity};
use coracle_apps_types::{App, AppSpec, Phase, Release, StoreLocation, names};
use coracle_images::{Digest, Reference, builtin};
use coracle_json::{FromJson as _, ToJson as _};
use coracle_objects::gateway::ISSUED_DIGEST;
use coracle_objects::storage::SELECTED_NODE;
use coracle_objects::well_known::{HASH_LABEL, RETAIN_LOGS_AS};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use serde::Deserialize as _;
use serde_json::{Map, Value, json};

use super::edits;
use super::history::{self, History, Traits};
use super::objects::{
    APP, AUTOSCALER, CLAIM, CONFIG_MAP, CRON_JOB, DEPLOYMENT, INGRESS, LEASE, Objects, POD, RELEASE,
    REPLICA_SET, SECRET, SERVICE, VOLUME, Verb, Write, items, label,
};
use super::old::{self, OldApp, is_old};

/// Annotation of an App that a user had created with the name of an old application: its spec at that time.
const REPLACED_SPEC: &str = "apps.coracle.dev/replaced-spec";
/// Annotation of a volume that an old server is switching to: the application and the user.
const RESTORE_REQUEST: &str = "apps.coracle.dev/restore-request";

/// A step of the conversion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Creates empty Apps, which can own other objects, and labels the claims.
    Create,
    /// Creates the Releases, and pauses the Deployment so that its template can change without a rollout.
    Record,
    /// Writes the App's spec, and labels the ReplicaSets.
    Specify,
    /// Labels the pods, and hands all objects to the App.
    Adopt,
    /// Deletes the records.
    CleanUp,
}

impl Step {
    pub(super) const ALL: [Self; 5] = [Self::Create, Self::Record, Self::Specify, Self::Adopt, Self::CleanUp];

    /// Whether controllers must have observed it before the next one.
    pub(super) fn must_settle(self) -> bool {
        matches!(self, Self::Record | Self::Specify)
    }
}

/// Explains why applications cannot be converted, and what to do about that.
pub(super) fn blockers(objects: &Objects) -> Vec<String> {
    let mut blockers = Vec::new();
    for old in old::applications(objects).iter().filter(|old| !old.is_recorded()) {
        let name = old.name;
        let namespace = meta::namespace(old.deployment);
        let problems = problems(old);
        if !problems.is_empty() {
            blockers.push(format!(
                "application {namespace}/{name}: {}; or keep it as an ordinary Deployment with \
                 `kubectl label deployment {name} -n {namespace} {}-`",
                problems.join("; "),
                names::MANAGED_BY.0,
            ));
        }
    }
    blockers
}

/// The images whose traits [`Step::Record`] needs.
pub(super) fn images(objects: &Objects) -> BTreeSet<String> {
    let mut images = BTreeSet::new();
    for old in old::applications(objects).iter().filter(|old| !old.is_recorded()) {
        let versions = History::new(old, Timestamp::UNIX_EPOCH).versions;
        images.extend(versions.into_iter().map(|version| version.template.image));
    }
    images
}

pub(super) fn writes(step: Step, objects: &Objects, traits: &Traits, now: Timestamp) -> Result<Vec<Write>> {
    let mut writes = staged_secrets(step, objects);
    if step == Step::Create {
        writes.extend(claims(objects));
        writes.extend(old::applications(objects).iter().filter_map(anchor));
    }
    for old in &old::applications(objects) {
        let Some(app) = old.app else {
            writes.extend((step == Step::Create).then(|| empty_app(old.name)));
            continue;
        };
        let is_paused = old.is_recorded() && !old.is_adopted();
        writes.extend(match step {
            Step::Create if !old.is_recorded() => Vec::from_iter(set_spec_aside(app)),
            Step::Record if !old.is_recorded() => record(old, app, traits, now)?,
            Step::Specify if is_paused => specify(old, app)?,
            Step::Adopt if is_paused => adopt(old, app),
            Step::CleanUp if old.is_adopted() => clean_up(old),
            _ => Vec::new(),
        });
    }
    Ok(writes)
}

fn problems(old: &OldApp<'_>) -> Vec<String> {
    let name = old.name;
    let in_deployment =
        edits::running(old).unknown.into_iter().map(|path| format!("Deployment {name}: {path}"));
    let unknown: Vec<_> = in_deployment.chain(edits::unknown_in_other_objects(old)).collect();

    let mut problems = Vec::new();
    if !unknown.is_empty() {
        problems
            .push(format!("an App has no setting for these changes, so undo them ({})", unknown.join(", ")));
    }
    if validate_identity(name, &AppSpec::default()).is_err() {
        problems
            .push("names with `--` are reserved for previews, so deploy it under another name".to_owned());
    }
    if old.deployment["spec"]["paused"] == true {
        problems.push("its Deployment is paused, so run `kubectl rollout resume`".to_owned());
    }
    problems.extend(release_problems(old));
    problems.extend(conflicts(old));
    problems
}

/// Checks the releases that the App's spec and its next pods are based on.
fn release_problems(old: &OldApp<'_>) -> BTreeSet<String> {
    let versions = History::new(old, Timestamp::UNIX_EPOCH).versions;
    let serving = versions.iter().find(|version| version.status.phase == Phase::Serving);
    let settings = edits::settings(old).spec;

    let mut problems = BTreeSet::new();
    for version in serving.into_iter().chain(versions.last()) {
        if let Err(error) = validate(&AppSpec { template: version.template.clone(), ..settings.clone() }) {
            problems.insert(format!("{error}, so change that setting"));
        }
        let image = &version.template.image;
        let is_allowed = image.parse::<Reference>().is_ok_and(|image| {
            builtin::is_builtin(&image)
                || image.owner().is_none_or(|owner| owner == meta::namespace(old.deployment))
        });
        if !is_allowed {
            problems
                .insert(format!("image {image:?} is invalid or in another namespace, so deploy another one"));
        }
    }
    // Its next pods would start without these values.
    if let Some(serving) = serving {
        let sources = serving.sources.iter().cloned().chain(serving.runtime_config());
        for source in sources.filter(|source| old.source(source).is_none()) {
            let kind = source.kind.kind().name;
            problems.insert(format!("{kind} {} was deleted, so set its values again", source.name));
        }
    }
    problems
}

/// Finds the objects that the App controller would compete with.
fn conflicts(old: &OldApp<'_>) -> Vec<String> {
    let name = old.name;
    let objects = old.objects;
    let mut problems = Vec::new();
    for kind in [DEPLOYMENT, SERVICE, INGRESS] {
        if objects.get(kind, name).is_some_and(|one| !is_old(one) || !meta::owner_references(one).is_empty())
        {
            problems.push(format!("{} {name} belongs to another owner or tool, so hand it back", kind.name));
        }
    }
    for autoscaler in objects.all(AUTOSCALER) {
        let target = &autoscaler["spec"]["scaleTargetRef"];
        if target["kind"] == DEPLOYMENT.name && target["name"] == name {
            problems.push(format!(
                "an App has its own autoscaler, so delete HorizontalPodAutoscaler {} \
                 and use --target-cpu after the upgrade",
                meta::name(autoscaler)
            ));
        }
    }
    for volume in objects.all(VOLUME) {
        let request = meta::annotation(volume, RESTORE_REQUEST).and_then(|text| Value::from_json(text).ok());
        let is_here = volume["spec"]["claimRef"]["namespace"] == meta::namespace(old.deployment);
        if is_here && request.is_some_and(|request| request["app"] == name) {
            problems.push(format!(
                "its restore to PersistentVolume {} is unfinished, so let it finish",
                meta::name(volume)
            ));
        }
    }

    let releases = old.app.map(|app| objects.controlled_by(RELEASE, app)).unwrap_or_default();
    let serving = releases.into_iter().find(|release| release["status"]["phase"] == "Serving");
    let template = serving.map_or(&Value::Null, |release| &release["spec"]["template"]);
    if template["type"] == "Job" || template["eachNode"].is_object() {
        problems.push(format!(
            "App {name} is a different application that is also running, so delete one of them"
        ));
    }
    problems
}

fn empty_app(name: &str) -> Write {
    Write::create(APP, name, json!({"spec": {}}))
}

/// Saves the spec of an App that a user has created. Without an image, the controller starts no release for it.
fn set_spec_aside(app: &Value) -> Option<Write> {
    let is_empty = app["spec"].as_object().is_none_or(Map::is_empty);
    if is_empty || meta::annotation(app, REPLACED_SPEC).is_some() {
        return None;
    }
    let annotations = json!({REPLACED_SPEC: app["spec"].to_string()});
    Some(Write::merge(APP, app, json!({"metadata": {"annotations": annotations}, "spec": {"image": null}})))
}

/// Secrets that were set before the first deployment become an App without an image. They remain an ordinary Secret if
/// the name has since been used otherwise, or is reserved.
fn staged_secrets(step: Step, objects: &Objects) -> Vec<Write> {
    let mut writes = Vec::new();
    for secret in objects.all(SECRET).iter().filter(|secret| is_old(secret)) {
        let name = label(secret, names::NAME_LABEL).unwrap_or_default();
        let is_free =
            objects.get(DEPLOYMENT, name).is_none() && validate_identity(name, &AppSpec::default()).is_ok();
        if meta::name(secret) != old::staged(name) || !is_free {
            continue;
        }
        let Some(app) = objects.get(APP, name) else {
            writes.extend((step == Step::Create).then(|| empty_app(name)));
            continue;
        };

        let variables = &app["spec"]["secretVariables"];
        let is_empty = variables.is_null() && app["spec"]["image"].is_null();
        writes.push(match step {
            Step::Record if is_empty => {
                Write::merge(SECRET, secret, history::secret_of(app, names::VARIABLES_LABEL))
            }
            Step::Specify if is_empty => {
                Write::merge(APP, app, json!({"spec": {"secretVariables": meta::name(secret)}}))
            }
            Step::Adopt if *variables == meta::name(secret) => Write::merge(SECRET, secret, labeled(name)),
            _ => continue,
        });
    }
    writes
}

/// Labels the claims of applications, including deleted ones. Those of other workloads must stay out of an App's reach.
fn claims(objects: &Objects) -> Vec<Write> {
    let mut writes = Vec::new();
    for claim in objects.all(CLAIM).iter().filter(|claim| is_old(claim)) {
        let name = label(claim, names::NAME_LABEL).unwrap_or_default();
        let is_free = objects.get(DEPLOYMENT, name).is_none_or(|deployment| {
            is_old(deployment)
                || meta::is_deleting(deployment)
                || label(deployment, names::APP_LABEL) == Some(name)
        });
        if meta::name(claim) == names::claim(name) && is_free && names::original_of(name).is_none() {
            writes.push(Write::merge(CLAIM, claim, labeled(name)));
        }
    }
    writes
}

/// The claim that keeps later releases on the node with the application's key-value stores. The controller would
/// create it on any node.
fn anchor(old: &OldApp<'_>) -> Option<Write> {
    let name = names::claim(old.name);
    let template = edits::running(old).template;
    let has_claim = template.volume_claim.is_some() || old.objects.get(CLAIM, &name).is_some();
    let is_local = template.key_value_store == Some(StoreLocation::Node) || template.host_path.is_some();
    if has_claim || !is_local {
        return None;
    }

    let sets = old.objects.controlled_by(REPLICA_SET, old.deployment);
    let mut pods = sets.into_iter().flat_map(|set| old.objects.controlled_by(POD, set));
    let node = pods.find_map(|pod| pod["spec"]["nodeName"].as_str())?;
    let metadata = json!({"labels": names::labels(old.name), "annotations": {SELECTED_NODE: node}});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    Some(Write::create(CLAIM, &name, json!({"metadata": metadata, "spec": spec})))
}

fn record(old: &OldApp<'_>, app: &Value, traits: &Traits, now: Timestamp) -> Result<Vec<Write>> {
    let history = History::new(old, now);
    let mut writes = history.writes(old, app, traits)?;
    writes.extend(certificates(old, app));

    let release = json!(history.deployed.map(|number| number.to_string()));
    let spec = json!({"paused": true, "template": {"metadata": pod_metadata(app, &release)}});
    writes.push(Write::merge(DEPLOYMENT, old.deployment, json!({"spec": spec})));
    Ok(writes)
}

/// Gives each host a copy of the certificate, so that none has to be issued. A user's certificate gets no owner.
fn certificates(old: &OldApp<'_>, app: &Value) -> Vec<Write> {
    let Some(secret) = old.objects.get(SECRET, &old.certificate()) else { return Vec::new() };
    let mut metadata = json!({"annotations": secret["metadata"]["annotations"]});
    if is_issued(secret) {
        metadata["ownerReferences"] = json!([APP.reference(app)]);
    }
    let copy = json!({"metadata": metadata, "type": secret["type"], "data": secret["data"]});

    let secrets = certified_hosts(old).into_iter().map(|(_, name)| name);
    let missing = secrets.filter(|name| old.objects.get(SECRET, name).is_none());
    missing.map(|name| Write::create(SECRET, &name, copy.clone())).collect()
}

/// The hosts that the Ingress has a certificate for, and the name of the Secret that each gets.
fn certified_hosts<'a>(old: &OldApp<'a>) -> Vec<(&'a str, String)> {
    let mut app = App::default();
    app.metadata.name = Some(old.name.to_owned());
    let ingress = old.objects.get(INGRESS, old.name).unwrap_or(&Value::Null);
    let hosts = items(&ingress["spec"]["tls"]).iter().flat_map(|entry| items(&entry["hosts"]));
    hosts.filter_map(Value::as_str).map(|host| (host, certificate_secret(&app, host))).collect()
}

fn is_issued(secret: &Value) -> bool {
    ByteString::deserialize(&secret["data"]["tls.crt"]).is_ok_and(|chain| {
        meta::annotation(secret, ISSUED_DIGEST) == Some(Digest::of(&chain.0).to_hex().as_str())
    })
}

fn specify(old: &OldApp<'_>, app: &Value) -> Result<Vec<Write>> {
    let releases =
        old.objects.controlled_by(RELEASE, app).into_iter().filter(|one| history::is_converted(one));
    let releases = releases.map(Release::from_value).collect::<Result<Vec<_>, _>>()?;
    let latest = releases.iter().max_by_key(|release| release.spec.number);
    let latest = latest.with_context(|| format!("App {} has lost its releases", old.name))?;
    let serving = releases.iter().find(|release| release.status.phase == Phase::Serving);

    let current = App::from_value(app)?.spec;
    let settings = edits::settings(old);
    let spec = AppSpec {
        // Any other template would start a release.
        template: latest.spec.template.clone(),
        allowed_addresses: current.allowed_addresses,
        password_secret: current.password_secret,
        project: current.project,
        ..settings.spec
    };
    let spec = App { spec, ..App::default() }.to_value()?["spec"].take();
    // The REST API relies on these fields, and the controller may have to wait for its lease.
    let status = json!({"status": {
        "defaultHosts": settings.default_hosts,
        "release": latest.spec.number,
        "servingRelease": serving.map(|release| release.spec.number),
        "volumeClaim": serving.unwrap_or(latest).data_claim(),
    }});
    let mut writes = vec![
        Write::new(Verb::ReplaceSpec, APP, old.name, spec),
        Write::new(Verb::MergeStatus, APP, old.name, status),
    ];

    let deployed = &old.pod_template()["metadata"]["labels"][names::RELEASE_LABEL];
    for set in old.objects.controlled_by(REPLICA_SET, old.deployment) {
        let is_current = unlabeled(&set["spec"]["template"]) == unlabeled(old.pod_template());
        let metadata = pod_metadata(app, if is_current { deployed } else { &Value::Null });
        let patch =
            json!({"metadata": {"labels": metadata["labels"]}, "spec": {"template": {"metadata": metadata}}});
        writes.push(Write::merge(REPLICA_SET, set, patch));
    }
    // Trial pods and the pods of commands could write to the volume without the controller's knowledge.
    let temporary = old.objects.controlled_by(POD, old.deployment);
    writes.extend(temporary.into_iter().map(|pod| Write::delete(POD, pod)));
    Ok(writes)
}

/// The merge patch with what the controller recognizes the pods of a release by.
fn pod_metadata(app: &Value, release: &Value) -> Value {
    let name = meta::name(app);
    json!({
        "labels": {names::APP_LABEL: name, names::REPLICA_LABEL: name, names::RELEASE_LABEL: release},
        "annotations": {RETAIN_LOGS_AS: meta::uid(app)},
    })
}

/// A pod template without its hash and the fields of [`pod_metadata`].
fn unlabeled(template: &Value) -> Value {
    let mut labels = meta::labels(template).cloned().unwrap_or_default();
    for key in [HASH_LABEL, names::APP_LABEL, names::REPLICA_LABEL, names::RELEASE_LABEL] {
        labels.remove(key);
    }
    let mut annotations = meta::annotations(template).cloned().unwrap_or_default();
    annotations.remove(RETAIN_LOGS_AS);
    json!([labels, annotations, template["spec"]])
}

/// The pods come before the Service, which then selects them by their new label.
fn adopt(old: &OldApp<'_>, app: &Value) -> Vec<Write> {
    let objects = old.objects;
    let mut writes = Vec::new();
    for set in objects.controlled_by(REPLICA_SET, old.deployment) {
        let release = &set["spec"]["template"]["metadata"]["labels"][names::RELEASE_LABEL];
        let patch = json!({"metadata": pod_metadata(app, release)});
        writes.extend(
            objects.controlled_by(POD, set).into_iter().map(|pod| Write::merge(POD, pod, patch.clone())),
        );
    }
    for secret in objects.controlled_by(SECRET, app) {
        writes.push(Write::merge(SECRET, secret, labeled(old.name)));
    }

    let owners = json!([APP.reference(app)]);
    let metadata = json!({"labels": names::labels(old.name), "ownerReferences": owners});
    for cron_job in old.cron_jobs() {
        writes.push(Write::merge(CRON_JOB, cron_job, json!({"metadata": metadata})));
    }
    if let Some(service) = objects.get(SERVICE, old.name) {
        let selector =
            json!({names::REPLICA_LABEL: old.name, names::NAME_LABEL: null, names::MANAGED_BY.0: null});
        writes.push(Write::merge(
            SERVICE,
            service,
            json!({"metadata": metadata, "spec": {"selector": selector}}),
        ));
    }
    if let Some(ingress) = objects.get(INGRESS, old.name) {
        let hosts = certified_hosts(old).into_iter();
        let tls: Vec<_> =
            hosts.map(|(host, secret)| json!({"hosts": [host], "secretName": secret})).collect();
        let tls = (!tls.is_empty()).then_some(tls);
        writes.push(Write::merge(INGRESS, ingress, json!({"metadata": metadata, "spec": {"tls": tls}})));
    }

    let spec = json!({"paused": null, "revisionHistoryLimit": 0});
    writes.push(Write::merge(
        DEPLOYMENT,
        old.deployment,
        json!({"metadata": {"ownerReferences": owners}, "spec": spec}),
    ));
    writes
}

fn clean_up(old: &OldApp<'_>) -> Vec<Write> {
    let objects = old.objects;
    let sets = objects.controlled_by(REPLICA_SET, old.deployment);
    let mut writes = Vec::new();
    for (kind, field) in [(SECRET, "secretRef"), (CONFIG_MAP, "configMapRef"), (LEASE, "")] {
        for object in objects.controlled_by(kind, old.deployment) {
            let uses = |workload: &Value| {
                let containers = items(&workload["spec"]["template"]["spec"]["containers"]).iter();
                let mut sources = containers.flat_map(|container| items(&container["envFrom"]));
                sources.any(|source| source[field]["name"] == meta::name(object))
            };
            // A copy that pods still read is deleted with the last of their ReplicaSets.
            let mut owners = Vec::new();
            for set in sets.iter().copied().filter(|set| uses(set)) {
                let mut owner = REPLICA_SET.reference(set);
                owner["controller"] = false.into();
                owners.push(owner);
            }
            if !owners.is_empty() {
                writes.push(Write::merge(kind, object, json!({"metadata": {"ownerReferences": owners}})));
            } else if !uses(old.deployment) {
                writes.push(Write::delete(kind, object));
            }
        }
    }

    let certificate = old.certificate();
    let mut entries = objects.all(INGRESS).iter().flat_map(|ingress| items(&ingress["spec"]["tls"]));
    if let Some(secret) = objects.get(SECRET, &certificate)
        && is_issued(secret)
        && !certified_hosts(old).is_empty()
        && !entries.any(|entry| entry["secretName"] == certificate)
    {
        writes.push(Write::delete(SECRET, secret));
    }

    let mut patch = labeled(old.name);
    patch["metadata"]["annotations"] = json!({old::OPTIONS: null, old::APPLIED_RELEASE: null});
    writes.push(Write::merge(DEPLOYMENT, old.deployment, patch));
    writes
}

/// The merge patch with the labels of an App's objects.
fn labeled(app: &str) -> Value {
    json!({"metadata": {"labels": names::labels(app)}})
}
