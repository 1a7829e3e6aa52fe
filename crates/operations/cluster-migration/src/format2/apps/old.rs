//! An application as it was stored before Apps: a Deployment, a Service and an Ingress with one name.
//!
//! The Deployment has the options and the number of the release that was last applied to it. It owns one ConfigMap for
//! each release, the copies of their Secrets and ConfigMaps, and the CronJobs.

use coracle_api::meta;
use coracle_apps_types::{StoreLocation, Template, names};
use coracle_objects::well_known::RETAIN_LOGS_AS;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;

use super::objects::{APP, CONFIG_MAP, CRON_JOB, DEPLOYMENT, Kind, Objects, SECRET, is_controlled_by, label};

/// The value of [`names::MANAGED_BY`] on its objects.
pub(super) const MANAGER: &str = "coracle-run";
/// Annotations of the Deployment.
pub(super) const OPTIONS: &str = "apps.coracle.dev/options";
pub(super) const APPLIED_RELEASE: &str = "apps.coracle.dev/release";
/// Annotation of a record: its [`Outcome`].
pub(super) const OUTCOME: &str = "apps.coracle.dev/outcome";
pub(super) const RECORD_KEY: &str = "release.json";

/// An application whose conversion is not complete.
pub(super) struct OldApp<'a> {
    pub(super) objects: &'a Objects,
    pub(super) name: &'a str,
    pub(super) deployment: &'a Value,
    /// The App with its name, which a user may have created too.
    pub(super) app: Option<&'a Value>,
    /// Those of the applied release.
    pub(super) options: Options,
    /// Oldest first.
    pub(super) records: Vec<Record>,
}

/// Everything about an application except its name and image.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Options {
    pub(super) host: Vec<String>,
    pub(super) replicas: Option<u16>,
    pub(super) scale_to_zero: Option<String>,
    pub(super) issuer: Option<String>,
    pub(super) schedule: Vec<String>,
    port: Option<u16>,
    env: Vec<String>,
    secret: Vec<String>,
    config_map: Vec<String>,
    arg: Vec<String>,
    cpu: Option<String>,
    memory: Option<String>,
    requests_per_instance: Option<u32>,
    health_path: Option<String>,
    health_timeout: Option<String>,
    volume: Option<String>,
    sqlite: Option<String>,
    migrations: Option<String>,
    key_value_store: Option<String>,
    spa: bool,
}

/// A release.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    pub(super) number: u32,
    pub(super) spec: Spec,
    pub(super) description: String,
    pub(super) author: String,
    pub(super) created_at: Timestamp,
    /// `None` while it was being deployed.
    #[serde(skip)]
    pub(super) outcome: Option<Outcome>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Spec {
    pub(super) image: String,
    pub(super) options: Options,
    pub(super) default_hosts: Vec<String>,
    pub(super) is_event_only: bool,
    /// Later ones take precedence.
    pub(super) sources: Vec<Source>,
}

/// A Secret or ConfigMap whose keys become environment variables.
#[derive(Clone, PartialEq, Deserialize)]
pub(super) struct Source {
    pub(super) kind: SourceKind,
    pub(super) name: String,
    /// The object that it is a copy of, or its own name. `None` for secret variables.
    pub(super) original: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
pub(super) enum SourceKind {
    ConfigMap,
    Secret,
}

#[derive(Deserialize)]
#[serde(tag = "result")]
pub(super) enum Outcome {
    Served { at: Timestamp, image: String },
    Failed { message: String },
    Superseded,
}

/// The applications of a namespace.
pub(super) fn applications(objects: &Objects) -> Vec<OldApp<'_>> {
    let deployments = objects.all(DEPLOYMENT).iter().filter(|deployment| is_old(deployment));
    deployments.map(|deployment| OldApp::new(objects, deployment)).collect()
}

/// Whether an object has the label of old applications, and is not being deleted.
pub(super) fn is_old(object: &Value) -> bool {
    label(object, names::MANAGED_BY.0) == Some(MANAGER) && !meta::is_deleting(object)
}

/// The name of the Secret with the secret variables that were set before the first release.
pub(super) fn staged(app: &str) -> String {
    format!("{app}-staged-secrets")
}

impl<'a> OldApp<'a> {
    fn new(objects: &'a Objects, deployment: &'a Value) -> Self {
        let name = meta::name(deployment);
        let options = meta::annotation(deployment, OPTIONS).and_then(|text| serde_json::from_str(text).ok());
        let mut records: Vec<_> =
            objects.controlled_by(CONFIG_MAP, deployment).into_iter().filter_map(Record::decode).collect();
        records.sort_by_key(|record| record.number);

        let app = objects.get(APP, name);
        Self { objects, name, deployment, app, options: options.unwrap_or_default(), records }
    }

    pub(super) fn pod_template(&self) -> &'a Value {
        &self.deployment["spec"]["template"]
    }

    /// Whether the App has all of its Releases.
    pub(super) fn is_recorded(&self) -> bool {
        let log_group = meta::annotation(self.pod_template(), RETAIN_LOGS_AS);
        self.app.is_some_and(|app| log_group == Some(meta::uid(app)))
    }

    /// Whether the App controls the Deployment.
    pub(super) fn is_adopted(&self) -> bool {
        self.app.is_some_and(|app| is_controlled_by(self.deployment, app))
    }

    /// Whether no release has passed its trial, so that the Deployment has never had pods.
    pub(super) fn is_untried(&self) -> bool {
        meta::annotation(self.deployment, APPLIED_RELEASE) == Some("0")
    }

    /// The release that the Deployment has. It differs from the serving one after an interrupted deployment.
    pub(super) fn applied(&self) -> Option<&Record> {
        let number: u32 = meta::annotation(self.deployment, APPLIED_RELEASE)?.parse().ok()?;
        self.records.iter().find(|record| record.number == number)
    }

    pub(super) fn serving(&self) -> Option<&Record> {
        self.records.iter().rfind(|record| record.has_served())
    }

    /// The name of the one certificate for all hosts.
    pub(super) fn certificate(&self) -> String {
        format!("{}-tls", self.name)
    }

    /// Those from `kubectl apply` have no owner.
    pub(super) fn cron_jobs(&self) -> Vec<&'a Value> {
        let is_own = |job: &&Value| is_old(job) && label(job, names::NAME_LABEL) == Some(self.name);
        self.objects.all(CRON_JOB).iter().filter(is_own).collect()
    }

    /// A record can name any object, so a copy counts only if it has the application's label.
    pub(super) fn source(&self, source: &Source) -> Option<&'a Value> {
        let object = self.objects.get(source.kind.kind(), &source.name)?;
        (!source.is_copy() || label(object, names::NAME_LABEL) == Some(self.name)).then_some(object)
    }
}

impl Options {
    pub(super) fn template(&self, image: &str) -> Template {
        let variables = self.env.iter().filter_map(|variable| variable.split_once('='));
        Template {
            image: image.to_owned(),
            port: self.port,
            env: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            secrets: self.secret.clone(),
            config_maps: self.config_map.clone(),
            args: self.arg.clone(),
            cpu: self.cpu.clone(),
            memory: self.memory.clone(),
            requests_per_instance: self.requests_per_instance,
            health_path: self.health_path.clone(),
            health_timeout: self.health_timeout.clone(),
            volume: self.volume.clone(),
            sqlite: self.sqlite.clone(),
            migrations: self.migrations.clone(),
            key_value_store: self.key_value_store.as_deref().and_then(store_location),
            spa: self.spa,
            ..Template::default()
        }
    }
}

pub(super) fn store_location(text: &str) -> Option<StoreLocation> {
    match text {
        "cluster" => Some(StoreLocation::Cluster),
        "node" => Some(StoreLocation::Node),
        _ => None,
    }
}

impl Record {
    /// `None` if the ConfigMap is not a record.
    fn decode(object: &Value) -> Option<Self> {
        label(object, APPLIED_RELEASE)?;
        let mut record: Self = serde_json::from_str(object["data"][RECORD_KEY].as_str()?).ok()?;
        record.outcome = meta::annotation(object, OUTCOME).and_then(|text| serde_json::from_str(text).ok());
        // Only a node could resolve the tags of other registries.
        if let Some(Outcome::Served { image, .. }) = &record.outcome {
            record.spec.image.clone_from(image);
        }
        Some(record)
    }

    pub(super) fn has_served(&self) -> bool {
        matches!(self.outcome, Some(Outcome::Served { .. }))
    }

    pub(super) fn template(&self) -> Template {
        self.spec.options.template(&self.spec.image)
    }
}

impl Source {
    pub(super) fn is_copy(&self) -> bool {
        self.original.as_ref() != Some(&self.name)
    }
}

impl SourceKind {
    pub(super) fn kind(self) -> Kind {
        match self {
            Self::ConfigMap => CONFIG_MAP,
            Self::Secret => SECRET,
        }
    }
}
