//! Decides who may reach a service, and expresses that as annotations of its Ingress.
//!
//! Access control has three sources: annotations by users, the App's settings, and for a preview, its original. A later
//! one takes precedence. The Ingress lists what the controller has replaced, so that this can be undone.
//!
//! An App's data outlives it, so a Secret without an owner records its access control. The next App with that name
//! starts with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coracle_apps_types::{App, names};
use coracle_objects::action::Write;
use coracle_objects::object;
use coracle_routing::gateway::ingress::access_annotations;
use coracle_routing::gateway::private_paths;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::changes::Changes;
use super::context::Context;
use super::snapshot::Original;

/// On an Ingress: whether HTTP requests for hosts with a certificate are redirected.
pub(super) const SSL_REDIRECT: &str = "nginx.ingress.kubernetes.io/ssl-redirect";
const ALLOWLIST: &str = "nginx.ingress.kubernetes.io/allowlist-source-range";
const ALLOWLIST_ALIAS: &str = "nginx.ingress.kubernetes.io/whitelist-source-range";
const AUTH_TYPE: &str = "nginx.ingress.kubernetes.io/auth-type";
const AUTH_SECRET: &str = "nginx.ingress.kubernetes.io/auth-secret";
const AUTH_SECRET_TYPE: &str = "nginx.ingress.kubernetes.io/auth-secret-type";
const SATISFY: &str = "nginx.ingress.kubernetes.io/satisfy";
/// On an Ingress: a JSON object with the annotations that the controller has set, and the values that they replace.
const MANAGED: &str = "apps.coracle.dev/managed-annotations";
/// The key of the [`Record`] in its Secret.
const RECORD_KEY: &str = "access.json";

pub(super) type Annotations = BTreeMap<String, String>;

/// The access control of one App, without what it inherits.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Record {
    /// The UID of the App.
    uid: String,
    allowed_addresses: Vec<String>,
    password_secret: Option<String>,
    /// The annotations for access control that users have set.
    annotations: Annotations,
}

/// The annotations that the App's Ingress should have, apart from its issuer.
pub(super) fn annotations(context: &Context<'_>) -> Annotations {
    let live = own_ingress(context.app, context.snapshot.ingress.as_deref());
    let record = Record::current(context.app, live, &context.snapshot.secrets);
    let mut annotations = live.map(user_annotations).unwrap_or_default();
    for (key, value) in &record.annotations {
        annotations.entry(key.clone()).or_insert_with(|| value.clone());
    }

    let mut managed = record.settings();
    add_private_paths(&mut managed, scheduled_paths(context.app));
    if let Some(original) = &context.snapshot.original {
        let mut inherited = inherited(original, live);
        // These would change the meaning of the original's.
        for (key, default) in [(SATISFY, "all"), (AUTH_SECRET_TYPE, "auth-file")] {
            if annotations.contains_key(key) && restricts_clients(&inherited) {
                inherited.entry(key.to_owned()).or_insert_with(|| default.to_owned());
            }
        }
        overlay(&mut managed, inherited);
    }
    exempt_public_paths(context, &mut managed);
    if managed.is_empty() {
        return annotations;
    }

    let replaced: BTreeMap<&String, Option<&String>> =
        managed.keys().map(|key| (key, annotations.get(key))).collect();
    let replaced = json!(replaced).to_string();
    overlay(&mut annotations, managed);
    annotations.insert(MANAGED.to_owned(), replaced);
    annotations
}

/// Whether an Ingress has the access control that it should have.
pub(super) fn is_applied(context: &Context<'_>, ingress: &Ingress) -> bool {
    restrictions(annotations(context)) == access_annotations(&ingress.metadata)
}

/// The annotations of an Ingress, as they would be without the App's settings and its original.
pub(super) fn user_annotations(ingress: &Ingress) -> Annotations {
    let mut annotations = ingress.metadata.annotations.clone().unwrap_or_default();
    annotations.remove(MANAGED);
    for (key, value) in replaced(ingress) {
        match value {
            Some(value) => annotations.insert(key, value),
            None => annotations.remove(&key),
        };
    }
    annotations
}

/// The write that gives a new App the settings that protected the data of its predecessor, if it lacks any.
pub(super) fn restore_settings(context: &Context<'_>) -> Option<Write> {
    let record = Record::current(context.app, None, &context.snapshot.secrets);
    let spec = &context.app.spec;
    if spec.allowed_addresses == record.allowed_addresses && spec.password_secret == record.password_secret {
        return None;
    }

    let mut app = context.app.clone();
    app.spec.allowed_addresses = record.allowed_addresses;
    app.spec.password_secret = record.password_secret;
    Some(Write::update(&app))
}

/// Brings the record up to date. This follows the changes to the Ingress.
pub(super) fn sync_record(context: &Context<'_>, changes: &mut Changes<'_>) {
    // The data of a preview is deleted with it.
    if context.snapshot.original.is_some() {
        return;
    }
    if let Some(write) = restore_settings(context) {
        return changes.write(write);
    }
    let secrets = &context.snapshot.secrets;
    let ingress = own_ingress(context.app, context.snapshot.ingress.as_deref());
    let record = Record::current(context.app, ingress, secrets);
    let stored = Record::stored(context.name, secrets);
    // A predecessor's record is needed until the Ingress has its annotations.
    if changes.writes_kind("Ingress") && stored.as_ref().is_some_and(|stored| stored.uid != record.uid) {
        return;
    }

    let is_public = record.annotations.is_empty() && record.settings().is_empty();
    let data = Some([(RECORD_KEY.to_owned(), ByteString(json!(record).to_string().into_bytes()))].into());
    match record_secret(context.name, secrets) {
        None if is_public => {}
        Some(live) if is_public => changes.write(Write::delete(live)),
        Some(_) if stored.as_ref() == Some(&record) => {}
        Some(live) => changes.write(Write::update(&Secret { data, ..live.clone() })),
        None => {
            let owned = names::owned_metadata(context.app, names::access_record(context.name));
            let metadata = ObjectMeta { owner_references: None, ..owned };
            changes.write(Write::create(&Secret { metadata, data, ..Secret::default() }));
        }
    }
}

impl Record {
    /// The access control of an App. What it has not taken over yet comes from the stored record.
    fn current(app: &App, ingress: Option<&Ingress>, secrets: &[Arc<Secret>]) -> Self {
        let mut record = Self {
            uid: object::uid(&app.metadata).to_owned(),
            allowed_addresses: app.spec.allowed_addresses.clone(),
            password_secret: app.spec.password_secret.clone(),
            annotations: restrictions(ingress.map(user_annotations).unwrap_or_default()),
        };
        let Some(mut stored) = Self::stored(object::name(&app.metadata), secrets) else { return record };

        let is_predecessor = stored.uid != record.uid;
        if is_predecessor || ingress.is_none() {
            stored.annotations.append(&mut record.annotations);
            record.annotations = stored.annotations;
        }
        if is_predecessor {
            record.password_secret = record.password_secret.or(stored.password_secret);
            if record.allowed_addresses.is_empty() {
                record.allowed_addresses = stored.allowed_addresses;
            }
        }
        record
    }

    /// A record that cannot be read may have restricted access, so it results in an empty allowlist, which gateways
    /// admit no request for.
    fn stored(app: &str, secrets: &[Arc<Secret>]) -> Option<Self> {
        let secret = record_secret(app, secrets)?;
        let json = secret.data.as_ref().and_then(|data| data.get(RECORD_KEY));
        let record: Option<Self> = json.and_then(|json| serde_json::from_slice(&json.0).ok());
        Some(record.unwrap_or_else(|| Self {
            annotations: [(ALLOWLIST.to_owned(), String::new())].into(),
            ..Self::default()
        }))
    }

    /// The annotations for the App's settings.
    fn settings(&self) -> Annotations {
        let mut annotations = Annotations::new();
        if !self.allowed_addresses.is_empty() {
            annotations.insert(ALLOWLIST.to_owned(), self.allowed_addresses.join(","));
        }
        if let Some(secret) = &self.password_secret {
            let basic =
                [(AUTH_TYPE, "basic"), (AUTH_SECRET, secret.as_str()), (AUTH_SECRET_TYPE, "auth-file")];
            annotations.extend(basic.map(|(key, value)| (key.to_owned(), value.to_owned())));
        }
        annotations
    }
}

/// The annotations that a preview has of its original. `live` is the preview's Ingress.
fn inherited(original: &Original, live: Option<&Ingress>) -> Annotations {
    let mut deleted = App::default();
    deleted.metadata.name = Some(original.name.clone());
    let app = original.app.as_deref().unwrap_or(&deleted);
    let ingress = own_ingress(app, original.ingress.as_deref());
    let record = Record::current(app, ingress, &original.secrets);

    let mut annotations = record.annotations.clone();
    if let Some(ranges) = annotations.remove(ALLOWLIST_ALIAS) {
        annotations.entry(ALLOWLIST.to_owned()).or_insert(ranges);
    }
    annotations.extend(record.settings());
    add_private_paths(&mut annotations, scheduled_paths(app));
    if let Some(value) = ingress.and_then(|ingress| object::annotation(&ingress.metadata, SSL_REDIRECT)) {
        annotations.insert(SSL_REDIRECT.to_owned(), value.to_owned());
    }

    // Deleting the original must not publish its previews.
    if let (None, Some(live)) = (ingress, live) {
        let value = |key: String| {
            let value = object::annotation(&live.metadata, &key)?.to_owned();
            Some((key, value))
        };
        let mut retained: Annotations = replaced(live).into_keys().filter_map(value).collect();
        overlay(&mut retained, annotations);
        return retained;
    }
    annotations
}

/// The paths of the schedules that are not public.
fn scheduled_paths(app: &App) -> Vec<String> {
    let paths = |public: bool| {
        let schedules = app.spec.schedules.iter().filter(move |schedule| schedule.public == public);
        schedules.filter_map(|schedule| schedule.path.clone())
    };
    let public: BTreeSet<String> = paths(true).map(|path| private_paths::canonical(&path)).collect();
    paths(false).filter(|path| !public.contains(&private_paths::canonical(path))).collect()
}

/// Removes `/` and the health path from the private paths.
fn exempt_public_paths(context: &Context<'_>, annotations: &mut Annotations) {
    let Some(list) = annotations.remove(private_paths::ANNOTATION) else { return };
    let health = context.current().and_then(|release| release.spec.template.health_path.as_deref());
    let public = ["/", health.unwrap_or("/")].map(private_paths::canonical);
    let private = list.split_whitespace().filter(|path| !public.contains(&private_paths::canonical(path)));
    add_private_paths(annotations, private.map(str::to_owned).collect());
}

fn add_private_paths(annotations: &mut Annotations, paths: Vec<String>) {
    if paths.is_empty() {
        return;
    }
    let list = annotations.entry(private_paths::ANNOTATION.to_owned()).or_default();
    let all: BTreeSet<String> = list.split_whitespace().map(str::to_owned).chain(paths).collect();
    *list = Vec::from_iter(all).join(" ");
}

/// Adds annotations, which replace those with the same keys. Private paths are combined instead.
fn overlay(annotations: &mut Annotations, mut others: Annotations) {
    let paths = others.remove(private_paths::ANNOTATION).unwrap_or_default();
    add_private_paths(annotations, paths.split_whitespace().map(str::to_owned).collect());
    annotations.extend(others);
}

fn restricts_clients(annotations: &Annotations) -> bool {
    annotations.keys().any(|key| key != SSL_REDIRECT && key != private_paths::ANNOTATION)
}

fn restrictions(annotations: Annotations) -> Annotations {
    access_annotations(&ObjectMeta { annotations: Some(annotations), ..ObjectMeta::default() })
}

/// If the list is invalid, the controller's annotations count as those of users, and so remain.
fn replaced(ingress: &Ingress) -> BTreeMap<String, Option<String>> {
    let json = object::annotation(&ingress.metadata, MANAGED);
    json.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
}

/// The Ingress, if the App controls it.
pub(super) fn own_ingress<'a>(app: &App, ingress: Option<&'a Ingress>) -> Option<&'a Ingress> {
    ingress.filter(|ingress| object::is_controlled_by(&ingress.metadata, object::uid(&app.metadata)))
}

fn record_secret<'a>(app: &str, secrets: &'a [Arc<Secret>]) -> Option<&'a Secret> {
    let name = names::access_record(app);
    secrets.iter().map(Arc::as_ref).find(|secret| object::name(&secret.metadata) == name)
}
