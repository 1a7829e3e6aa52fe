//! The names, labels and annotations of an application's objects.

use coracle_objects::object::{self, Labels};
pub use coracle_objects::well_known::APP_LABEL;
use k8s_openapi::Resource as _;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::app::App;

/// Where an application's volume is mounted.
pub const DATA_PATH: &str = "/data";
/// The key of the runtime configuration in its Secret.
pub const RUNTIME_CONFIG_KEY: &str = "runtime-config.toml";
/// Where the runtime configuration is mounted.
pub const RUNTIME_CONFIG_PATH: &str = "/runtime-config.toml";

/// Label with the application's name, which also selects its key-value stores.
pub const NAME_LABEL: &str = "app.kubernetes.io/name";
/// The label and value that mark the objects of all applications.
pub const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "coracle");
/// Label of pods and Jobs: the number of their release.
pub const RELEASE_LABEL: &str = "apps.coracle.dev/release";
/// Label with the application's name, by which its workload and its Service select pods. Other pods lack it.
pub const REPLICA_LABEL: &str = "apps.coracle.dev/replica-of";
/// Label of a Secret with secret variables, with the value `true`. Only such a Secret can be `secretVariables`.
pub const VARIABLES_LABEL: &str = "apps.coracle.dev/secret-variables";
/// Label of a Secret that has a release's copy of other objects, with the value `true`.
pub const COPY_LABEL: &str = "apps.coracle.dev/copy";
/// Annotation of a Release that is older than its object: when it was created.
pub const CREATED_AT: &str = "apps.coracle.dev/created-at";
/// Label of a preview that the REST API has created: the name of its original.
pub const PREVIEW_OF: &str = "apps.coracle.dev/preview-of";
const PREVIEW_SEPARATOR: &str = "--";
/// Annotation of an App, set by admission: the user who last changed a field that starts a release.
pub const AUTHOR: &str = "apps.coracle.dev/author";
/// Annotation of an image manifest, with the value `true`: its module cannot serve HTTP.
pub const CANNOT_SERVE: &str = "dev.coracle.cannot-serve";
/// The pod annotation that turns off MQTT and cron triggers, with the value `disabled`.
pub const TRIGGERS: &str = "runtime.coracle.dev/triggers";

/// The state of a PersistentVolume in a restore. Tenants cannot write PersistentVolumes, so the controller trusts it.
pub mod restore {
    /// The label with one of the following four values.
    pub const STATE: &str = "apps.coracle.dev/restore";
    /// The volume receives an archive. It is reserved for a claim UID that does not exist.
    pub const FILLING: &str = "filling";
    /// The volume is complete, and reserved for the next claim with the name.
    pub const SWITCHING: &str = "switching";
    /// The volume has the data from before a restore.
    pub const REPLACED: &str = "replaced";
    /// The volume is about to be deleted.
    pub const DISCARDED: &str = "discarded";
    /// The annotation with the UID of the App for which a volume is restored.
    pub const REQUESTED_BY: &str = "apps.coracle.dev/restore-for";
    /// The annotation with the time at which a volume was replaced.
    pub const REPLACED_AT: &str = "apps.coracle.dev/replaced-at";
}

/// The labels of all objects and pods of an application.
#[must_use]
pub fn labels(app: &str) -> Labels {
    let labels = [(APP_LABEL, app), (NAME_LABEL, app), MANAGED_BY];
    labels.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// The metadata of an object that belongs to an App, and is deleted with it.
#[must_use]
pub fn owned_metadata(app: &App, name: String) -> ObjectMeta {
    ObjectMeta {
        name: Some(name),
        namespace: app.metadata.namespace.clone(),
        labels: Some(labels(object::name(&app.metadata))),
        owner_references: Some(vec![object::controller_reference(app)]),
        ..ObjectMeta::default()
    }
}

/// Whether an App with the object's own name controls it. That App may have been deleted.
#[must_use]
pub fn is_from_app(metadata: &ObjectMeta) -> bool {
    object::controller_of(metadata).is_some_and(|owner| {
        owner.api_version == App::API_VERSION
            && owner.kind == App::KIND
            && owner.name == object::name(metadata)
    })
}

/// The number in an object's [`RELEASE_LABEL`].
#[must_use]
pub fn release_of(metadata: &ObjectMeta) -> Option<u32> {
    object::label(metadata, RELEASE_LABEL)?.parse().ok()
}

/// The name of a Release.
#[must_use]
pub fn release(app: &str, number: u32) -> String {
    format!("{app}-{number}")
}

/// The name of the pod in which a release is tried.
#[must_use]
pub fn trial_pod(app: &str, number: u32) -> String {
    format!("{app}-trial-{number}")
}

/// The name of an application's own PersistentVolumeClaim.
#[must_use]
pub fn claim(app: &str) -> String {
    format!("{app}-data")
}

/// The name of the Secret with the hash from `coracle app password set`. Like the data, it outlives the App.
#[must_use]
pub fn password(app: &str) -> String {
    format!("{app}.password")
}

/// The name of the Secret that records an App's access control for a later App with the same name and data.
#[must_use]
pub fn access_record(app: &str) -> String {
    format!("{app}.access")
}

/// The name of a preview of an application.
#[must_use]
pub fn preview(original: &str, suffix: &str) -> String {
    format!("{original}{PREVIEW_SEPARATOR}{suffix}")
}

/// The application that a name is a preview of, if any. Permissions on that application extend to the preview.
#[must_use]
pub fn original_of(name: &str) -> Option<&str> {
    name.split_once(PREVIEW_SEPARATOR).map(|(original, _)| original)
}

/// The start of the tag of an image that the REST API has stored.
pub const UPLOAD_TAG_PREFIX: &str = "upload-";

/// The tag of an uploaded image, given the digest of its manifest in hexadecimal.
#[must_use]
pub fn upload_tag(digest: &str) -> String {
    format!("{UPLOAD_TAG_PREFIX}{digest:.16}")
}
