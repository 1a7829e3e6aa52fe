//! Derives the Releases of an application, and the Secrets that they use.
//!
//! - Each record becomes a Release with the same number. If a user has created an App with the same name, the numbers
//!   follow those of its Releases.
//! - A deployment that was in progress has failed, so the controller returns to the release that served before it.
//! - If the pods run something that no release describes, one more Release is added for it.

use std::collections::BTreeMap;

use anyhow::Result;
use coracle_api::meta;
use coracle_apps_types::validation::validate_for_image;
use coracle_apps_types::{
    AppSpec, AppType, ImageTraits, Phase, Release, ReleaseSpec, ReleaseStatus, Template, names, reason,
};
use coracle_json::ToJson as _;
use coracle_objects::pod::health::FailureReason;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use serde_json::{Map, Value, json};

use super::edits;
use super::objects::{APP, RELEASE, SECRET, Verb, Write, is_controlled_by};
use super::old::{self, OldApp, Outcome, Record, Source, SourceKind};

/// What each image declares.
pub(super) type Traits = BTreeMap<String, ImageTraits>;

/// The releases of an application.
pub(super) struct History {
    /// Oldest first.
    pub(super) versions: Vec<Version>,
    /// The number of the one that the Deployment has.
    pub(super) deployed: Option<u32>,
}

/// A release whose Secrets have no names yet.
pub(super) struct Version {
    pub(super) template: Template,
    pub(super) sources: Vec<Source>,
    pub(super) status: ReleaseStatus,
    number: u32,
    is_event_only: bool,
    description: String,
    author: String,
    created_at: Timestamp,
}

/// Whether a Release was converted from a record.
pub(super) fn is_converted(release: &Value) -> bool {
    meta::annotation(release, names::CREATED_AT).is_some()
}

fn number_of(release: &Value) -> u32 {
    release["spec"]["number"].as_u64().and_then(|number| number.try_into().ok()).unwrap_or(0)
}

impl History {
    pub(super) fn new(old: &OldApp<'_>, now: Timestamp) -> Self {
        let offset = offset(old);
        let mut versions: Vec<_> = old.records.iter().map(|record| Version::new(record, offset)).collect();
        let running = edits::running(old);
        let waiting = waiting_variables(old, offset);

        let applied = old.applied();
        let is_described = if old.is_untried() {
            !versions.is_empty() && running.template == old.options.template(&running.template.image)
        } else {
            old.serving().is_some()
                && applied.is_some_and(|record| {
                    record.template() == running.template && record.spec.sources == running.sources
                })
        };
        let mut deployed = applied.map(|record| record.number.saturating_add(offset));
        if !is_described || !waiting.is_empty() {
            let number = versions.last().map_or(offset, |latest| latest.number).saturating_add(1);
            deployed = (!old.is_untried()).then_some(number);
            versions.push(Version {
                template: running.template,
                sources: [waiting, running.sources].concat(),
                status: if old.is_untried() { interrupted() } else { served(now) },
                number,
                is_event_only: applied.is_some_and(|record| record.spec.is_event_only),
                description: "Adopt existing objects".to_owned(),
                author: String::new(),
                created_at: now,
            });
        }

        if let Some(serving) = versions.iter_mut().rfind(|version| version.status.served_at.is_some()) {
            serving.status.phase = Phase::Serving;
        }
        Self { versions, deployed }
    }

    /// Creates the Secrets and the Releases. The controller sees a Release only once it has its status, and the
    /// latest one first. It does not see the Secrets yet.
    pub(super) fn writes(&self, old: &OldApp<'_>, app: &Value, traits: &Traits) -> Result<Vec<Write>> {
        let settings = edits::settings(old).spec;
        let mut secrets = Secrets { old, app, known: Vec::new(), writes: Vec::new() };
        let specs: Vec<_> =
            self.versions.iter().map(|version| version.spec(&settings, traits, &mut secrets)).collect();

        let mut writes = secrets.writes;
        for (version, spec) in self.versions.iter().zip(specs).rev() {
            let name = names::release(old.name, version.number);
            let mut release =
                Release { spec, status: version.status.clone(), ..Release::default() }.to_value()?;
            let status = json!({"status": release["status"].take()});
            release["metadata"] = json!({
                "annotations": {names::CREATED_AT: version.created_at.to_string()},
                "ownerReferences": [APP.reference(app)],
            });

            let existing = old.objects.get(RELEASE, &name);
            if !existing.is_some_and(|existing| is_controlled_by(existing, app)) {
                // The garbage collector may not have deleted the release of an earlier App.
                writes.extend(existing.map(|stale| Write::delete(RELEASE, stale)));
                writes.push(Write::create(RELEASE, &name, release));
            }
            let labels = json!({"metadata": {"labels": names::labels(old.name)}});
            writes.push(Write::new(Verb::MergeStatus, RELEASE, &name, status));
            writes.push(Write::new(Verb::Merge, RELEASE, &name, labels));
        }
        Ok(writes)
    }
}

/// The number of the last Release that the App had before the conversion.
fn offset(old: &OldApp<'_>) -> u32 {
    let releases = old.app.map(|app| old.objects.controlled_by(RELEASE, app)).unwrap_or_default();
    let (converted, others): (Vec<_>, Vec<_>) =
        releases.into_iter().partition(|release| is_converted(release));
    let limit = converted.into_iter().map(number_of).min().unwrap_or(u32::MAX);
    others.into_iter().map(number_of).filter(|number| *number < limit).max().unwrap_or(0)
}

/// The secret variables that were set for a first release.
fn waiting_variables(old: &OldApp<'_>, offset: u32) -> Vec<Source> {
    let mut secrets = Vec::new();
    if old.records.is_empty() {
        secrets.push(old::staged(old.name));
    }
    if offset == 0 {
        secrets.extend(old.app.and_then(|app| app["spec"]["secretVariables"].as_str()).map(str::to_owned));
    }
    let sources = secrets.into_iter().map(|name| Source { kind: SourceKind::Secret, name, original: None });
    sources.filter(|source| old.source(source).is_some()).collect()
}

fn served(at: Timestamp) -> ReleaseStatus {
    ReleaseStatus { phase: Phase::Retired, served_at: Some(at), ..ReleaseStatus::default() }
}

fn interrupted() -> ReleaseStatus {
    failed(FailureReason::Interrupted.as_str(), "an upgrade of the cluster interrupted the deployment")
}

fn failed(reason: &str, message: &str) -> ReleaseStatus {
    ReleaseStatus {
        phase: Phase::Failed,
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        ..ReleaseStatus::default()
    }
}

impl Version {
    fn new(record: &Record, offset: u32) -> Self {
        let status = match &record.outcome {
            Some(Outcome::Served { at, .. }) => served(*at),
            Some(Outcome::Failed { message }) => failed(reason::UNHEALTHY, message),
            Some(Outcome::Superseded) => {
                ReleaseStatus { phase: Phase::Superseded, ..ReleaseStatus::default() }
            }
            None => interrupted(),
        };
        Self {
            template: record.template(),
            sources: record.spec.sources.clone(),
            status,
            number: record.number.saturating_add(offset),
            is_event_only: record.spec.is_event_only,
            description: record.description.clone(),
            author: record.author.clone(),
            created_at: record.created_at,
        }
    }

    /// The Secret that is mounted as its runtime configuration.
    pub(super) fn runtime_config(&self) -> Option<Source> {
        let name = self.template.runtime_config.clone()?;
        Some(Source { kind: SourceKind::Secret, original: Some(name.clone()), name })
    }

    fn spec(&self, settings: &AppSpec, traits: &Traits, secrets: &mut Secrets<'_>) -> ReleaseSpec {
        let mut template = self.template.clone();
        let mut traits = traits.get(&template.image).copied().unwrap_or_default();
        // The image may have been collected.
        if self.is_event_only {
            traits = ImageTraits { cannot_serve: true, spin: true, triggers: true, ..traits };
        }
        // Every application was a service, and may have settings that a worker cannot.
        let spec = AppSpec { template: template.clone(), ..settings.clone() };
        if traits.cannot_serve && validate_for_image(&spec, traits).is_err() {
            template.type_ = Some(AppType::Service);
        }

        let (own, copied): (Vec<_>, Vec<_>) =
            self.sources.iter().cloned().partition(|source| source.original.is_none());
        let mut config_maps = copied.clone();
        config_maps.retain(|source| source.kind == SourceKind::ConfigMap && !template.secrets.is_empty());
        template.secret_variables = secrets.name(Role::Secrets, self.number, &own);
        ReleaseSpec {
            app: secrets.old.name.to_owned(),
            number: self.number,
            image: template.image.clone(),
            template,
            traits,
            variables_copy: secrets.name(Role::Variables, self.number, &copied),
            config_maps_copy: secrets.name(Role::ConfigMaps, self.number, &config_maps),
            runtime_config_copy: secrets.name(Role::Config, self.number, self.runtime_config().as_slice()),
            description: self.description.clone(),
            author: self.author.clone(),
        }
    }
}

/// What a Release uses a Secret for.
#[derive(Clone, Copy, PartialEq)]
enum Role {
    Secrets,
    Variables,
    ConfigMaps,
    Config,
}

/// Chooses the Secrets of an App's releases. Releases with the same values share one, which a rollback relies on.
struct Secrets<'a> {
    old: &'a OldApp<'a>,
    app: &'a Value,
    known: Vec<KnownSecret>,
    writes: Vec<Write>,
}

struct KnownSecret {
    name: String,
    label: &'static str,
    data: Map<String, Value>,
}

impl Secrets<'_> {
    /// The Secret with the combined values of `sources`; `None` if they have none.
    fn name(&mut self, role: Role, number: u32, sources: &[Source]) -> Option<String> {
        let mut data: Map<String, Value> = sources.iter().flat_map(|source| self.data(source)).collect();
        data.retain(|key, _| role != Role::Config || key == names::RUNTIME_CONFIG_KEY);
        if data.is_empty() {
            return None;
        }
        let (label, suffix) = match role {
            Role::Secrets => (names::VARIABLES_LABEL, "secrets"),
            Role::Variables => (names::COPY_LABEL, "variables"),
            Role::ConfigMaps => (names::COPY_LABEL, "config-maps"),
            Role::Config => (names::COPY_LABEL, "config"),
        };
        if let Some(same) = self.known.iter().find(|known| known.label == label && known.data == data) {
            return Some(same.name.clone());
        }

        let mut secret = secret_of(self.app, label);
        let name = match sources {
            // Reusing the copy needs no room in a quota.
            [only] if only.kind == SourceKind::Secret && only.is_copy() => {
                self.writes.push(Write::new(Verb::Merge, SECRET, &only.name, secret));
                only.name.clone()
            }
            _ => {
                let name = format!("{}-{:.8}-{number}-{suffix}", self.old.name, meta::uid(self.app));
                if self.old.objects.get(SECRET, &name).is_none() {
                    secret["data"] = data.clone().into();
                    self.writes.push(Write::create(SECRET, &name, secret));
                }
                name
            }
        };
        self.known.push(KnownSecret { name: name.clone(), label, data });
        Some(name)
    }

    /// The values of a source, encoded as in a Secret.
    fn data(&self, source: &Source) -> Map<String, Value> {
        let data = self.old.source(source).and_then(|object| object["data"].as_object());
        let mut data = data.cloned().unwrap_or_default();
        if source.kind == SourceKind::ConfigMap {
            for value in data.values_mut() {
                *value = json!(ByteString(value.as_str().unwrap_or_default().as_bytes().to_vec()));
            }
        }
        data
    }
}

/// The fields that make a Secret one of an App's, except for the labels by which the controller finds it.
pub(super) fn secret_of(app: &Value, label: &str) -> Value {
    json!({"metadata": {"labels": {label: "true"}, "ownerReferences": [APP.reference(app)]}, "immutable": true})
}
