//! The Release: an immutable version of an App, and the progress of its deployment.

use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::app::{AppType, StoreLocation, Template};
use crate::{impl_resource, is_default, names};

/// The size of the volume of an application that has a database but no `volume` setting.
pub(crate) const VOLUME_DEFAULT: &str = "1Gi";

/// A version of an App: an image and the settings that its pods depend on. Only the App controller writes releases.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Release {
    /// The standard object metadata.
    #[schemars(skip)]
    pub metadata: ObjectMeta,
    /// What was released. It is immutable.
    pub spec: ReleaseSpec,
    /// The progress and the outcome.
    pub status: ReleaseStatus,
}

impl_resource!(Release, "apps.coracle.dev", "v1alpha1", "releases", NamespaceResourceScope);

/// What a release consists of.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct ReleaseSpec {
    /// The name of the App.
    pub app: String,
    /// The number of the release. The first is 1.
    pub number: u32,
    /// The fields of the App's spec that belong to a release, as they were requested.
    pub template: Template,
    /// The image. It has a digest, unless it is built in or only a node can resolve its tag.
    pub image: String,
    /// What the image declares.
    #[serde(skip_serializing_if = "is_default")]
    pub traits: ImageTraits,
    /// The Secret with a copy of the variables from the template's Secrets and ConfigMaps.
    #[serde(skip_serializing_if = "is_default")]
    pub variables_copy: Option<String>,
    /// The Secret with a copy of only the template's ConfigMaps, if it also has Secrets. A rollback reuses it.
    #[serde(skip_serializing_if = "is_default")]
    pub config_maps_copy: Option<String>,
    /// The Secret with a copy of the template's runtime configuration.
    #[serde(skip_serializing_if = "is_default")]
    pub runtime_config_copy: Option<String>,
    /// The kind of change that started the release.
    pub description: String,
    /// The user who made that change.
    #[serde(skip_serializing_if = "is_default")]
    pub author: String,
}

/// What an image declares. Images outside the cluster's registry declare nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct ImageTraits {
    /// It has no HTTP handler, and cannot listen on a socket.
    #[serde(skip_serializing_if = "is_default")]
    pub cannot_serve: bool,
    /// It is a Spin application, whose components reach their data only through the host's interfaces.
    #[serde(skip_serializing_if = "is_default")]
    pub spin: bool,
    /// It has MQTT or cron triggers.
    #[serde(skip_serializing_if = "is_default")]
    pub triggers: bool,
    /// It uses a SQLite database.
    #[serde(skip_serializing_if = "is_default")]
    pub sqlite: bool,
}

/// The progress of a release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct ReleaseStatus {
    /// Pending, Stopping (the previous pods), ReleaseCommand, Trial, RollingOut, Serving, Retired, Failed or Superseded.
    pub phase: Phase,
    /// How its pods replace the previous ones: Surge, ReplaceOne or Recreate.
    #[serde(skip_serializing_if = "is_default")]
    pub strategy: Strategy,
    /// Why it failed, as a reason code.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: Option<String>,
    /// Why it failed, for people.
    #[serde(skip_serializing_if = "is_default")]
    pub message: Option<String>,
    /// The image with the digest that the trial pod's node resolved, if the spec has none.
    #[serde(skip_serializing_if = "is_default")]
    pub image: Option<String>,
    /// How many of its trial pods were evicted or lost.
    #[serde(skip_serializing_if = "is_default")]
    pub interruptions: u32,
    /// The number of nodes on which it failed.
    #[serde(skip_serializing_if = "is_default")]
    pub failed_nodes: u32,
    /// When it started to serve.
    #[serde(skip_serializing_if = "is_default")]
    pub served_at: Option<Timestamp>,
}

/// The stage that a release has reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Phase {
    /// It waits for its image to be compiled, or for the application to be started.
    #[default]
    Pending,
    /// Pods of the previous release are stopping, to free their volume or their resources.
    Stopping,
    /// Its release command is running.
    ReleaseCommand,
    /// It runs in one pod that receives no traffic.
    Trial,
    /// Its pods are replacing those of the previous release.
    RollingOut,
    /// It is the latest release that became healthy.
    Serving,
    /// It served until a later release replaced it.
    Retired,
    /// It did not become healthy.
    Failed,
    /// A later release was created before it finished.
    Superseded,
}

/// How the pods of a release replace those of the previous one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Strategy {
    /// New pods start before old ones stop.
    #[default]
    Surge,
    /// One old pod stops before each new one starts, because both do not fit.
    ReplaceOne,
    /// All old pods stop first, because two releases must not share the volume.
    Recreate,
}

impl Phase {
    /// Whether the release has no outcome yet.
    #[must_use]
    pub fn is_in_progress(self) -> bool {
        matches!(self, Self::Pending | Self::Stopping | Self::ReleaseCommand | Self::Trial | Self::RollingOut)
    }
}

impl ImageTraits {
    /// The type of an application with this image and these settings.
    #[must_use]
    pub fn app_type(self, template: &Template) -> AppType {
        let inferred = if self.cannot_serve { AppType::Worker } else { AppType::Service };
        template.type_.unwrap_or(inferred)
    }
}

impl Release {
    /// The image that its pods run.
    #[must_use]
    pub fn image(&self) -> &str {
        self.status.image.as_deref().unwrap_or(&self.spec.image)
    }

    /// Its type, specified or inferred.
    #[must_use]
    pub fn app_type(&self) -> AppType {
        self.spec.traits.app_type(&self.spec.template)
    }

    /// Whether it serves or has served.
    #[must_use]
    pub fn has_served(&self) -> bool {
        self.status.served_at.is_some()
    }

    /// Whether it belongs to the App with this UID.
    #[must_use]
    pub fn belongs_to(&self, app_uid: &str) -> bool {
        object::is_controlled_by(&self.metadata, app_uid)
    }

    /// The size of the application's own volume, if this release mounts it.
    #[must_use]
    pub fn volume_size(&self) -> Option<&str> {
        let template = &self.spec.template;
        if template.names_storage() {
            return template.volume.as_deref();
        }
        (template.has_database() || self.spec.traits.sqlite).then_some(VOLUME_DEFAULT)
    }

    /// The PersistentVolumeClaim that is mounted at `/data`.
    #[must_use]
    pub fn data_claim(&self) -> Option<String> {
        let own = self.volume_size().map(|_| names::claim(&self.spec.app));
        own.or_else(|| self.spec.template.volume_claim.clone())
    }

    /// Whether anything is mounted at `/data`.
    #[must_use]
    pub fn has_data_volume(&self) -> bool {
        self.volume_size().is_some() || self.spec.template.names_storage()
    }

    /// Whether no other release may use its volume at the same time. A database alone does not require that, because
    /// the host coordinates access to it.
    #[must_use]
    pub fn has_exclusive_volume(&self) -> bool {
        let template = &self.spec.template;
        template.names_storage() && !template.shared_volume && !self.spec.traits.spin
    }

    /// Whether its replicas write to their node's disk outside a claim, and so must stay on that node.
    #[must_use]
    pub fn has_node_local_data(&self) -> bool {
        let template = &self.spec.template;
        let is_local = template.key_value_store == Some(StoreLocation::Node) || template.host_path.is_some();
        is_local && !template.is_per_node()
    }

    /// The template with which an App returns to this release's image and variables.
    #[must_use]
    pub fn rollback_template(&self) -> Template {
        Template {
            image: self.image().to_owned(),
            from_release: Some(self.spec.number),
            restore_secrets: false,
            ..self.spec.template.clone()
        }
    }

    /// The Secret with the values that its ConfigMaps had, and no others.
    #[must_use]
    pub fn config_maps_copy(&self) -> Option<&str> {
        match self.spec.template.secrets.is_empty() {
            true => self.spec.variables_copy.as_deref(),
            false => self.spec.config_maps_copy.as_deref(),
        }
    }

    /// The names of the Secrets that its pods or a rollback to it use.
    pub fn secret_names(&self) -> impl Iterator<Item = &str> {
        let spec = &self.spec;
        let names = [
            &spec.variables_copy,
            &spec.config_maps_copy,
            &spec.runtime_config_copy,
            &spec.template.secret_variables,
        ];
        names.into_iter().filter_map(|name| name.as_deref())
    }
}
