//! Parses OCI and Docker schema 2 manifests, indexes and configurations into the types of `oci-spec`.
//!
//! This is untrusted input, so sizes are bounded and digests validated. `oci-spec` rejects documents that
//! omit required fields, as the configurations of WebAssembly artifacts do. Such documents are normalized:
//! missing fields get defaults, and unused fields are dropped.

use std::collections::HashMap;

use oci_spec::image::{
    Config, Descriptor, ImageConfiguration, ImageIndex, ImageManifest, MediaType, Platform,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::Digest;

/// Maximum size of a manifest, index or configuration, in bytes, as in other registries and runtimes. Larger
/// documents are rejected.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a document that is normalized, because a JSON tree takes far more memory than its text.
/// Larger documents must conform to the specification. This covers every manifest in the cluster registry.
const NORMALIZED_BYTES_MAX: usize = 1 << 20;
/// Maximum layers per image (Docker's limit is 127). Images with more are rejected.
const LAYERS_MAX: usize = 128;
/// Maximum layers of a Spin application, which has one per static file up to this number. More are rejected.
const SPIN_LAYERS_MAX: usize = 500;
/// Maximum manifests per index. Indexes with more are rejected.
const MANIFESTS_MAX: usize = 1024;

/// Media types of what is fetched and written.
pub mod media {
    /// An image's manifest.
    pub const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
    /// Manifests of one image for several platforms.
    pub const INDEX: &str = "application/vnd.oci.image.index.v1+json";
    /// Docker's equivalent of [`MANIFEST`].
    pub const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
    /// Docker's equivalent of [`INDEX`].
    pub const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
    /// The configuration of a WebAssembly artifact (CNCF's TAG Runtime, "Wasm OCI Artifact").
    pub const WASM_CONFIG: &str = "application/vnd.wasm.config.v0+json";
    /// A layer that is a module or component itself.
    pub const WASM: &str = "application/wasm";
    /// A layer of files.
    pub const FILES: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
    /// An image's configuration.
    pub const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
    /// The locked application of a Spin artifact.
    pub const SPIN_APPLICATION: &str = "application/vnd.fermyon.spin.application.v1+config";
    /// A component of a Spin artifact.
    pub const SPIN_MODULE: &str = "application/vnd.wasm.content.layer.v1+wasm";
    /// An archive of a Spin artifact's static files.
    pub const SPIN_ARCHIVE: &str = "application/vnd.wasm.content.bundle.v1.tar+gzip";
    /// All manifest media types, for the `Accept` header.
    pub const MANIFESTS: [&str; 4] = [MANIFEST, INDEX, DOCKER_MANIFEST, DOCKER_LIST];
}

/// An invalid or unsupported manifest.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// It is not JSON, or something is missing or of the wrong type.
    #[error("invalid image manifest: {0}")]
    Malformed(String),
    /// Docker's first format, which names no configuration.
    #[error("unsupported image manifest format \"schema 1\"; push the image again with a current tool")]
    SchemaOne,
    /// It could be read as an image or as an index, so other tools might interpret it differently.
    #[error("ambiguous image manifest: found fields of both an image and an index")]
    Ambiguous,
    /// It has too many layers or manifests.
    #[error("the image manifest lists {count} {what}, exceeding the limit of {max}")]
    TooMany {
        /// What was counted.
        what: &'static str,
        /// The actual count.
        count: usize,
        /// The limit.
        max: usize,
    },
}

/// What a reference resolves to in a registry: a manifest or an index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Document {
    /// One image.
    Image(Box<ImageManifest>),
    /// The same image for several platforms.
    Index(Box<ImageIndex>),
}

impl Document {
    /// Parses a manifest or index.
    ///
    /// # Errors
    /// See [`ManifestError`].
    pub fn parse(body: &[u8]) -> Result<Self, ManifestError> {
        /// The fields that distinguish a manifest from an index.
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Outline {
            schema_version: u32,
            #[serde(default)]
            media_type: Option<String>,
            config: Option<serde::de::IgnoredAny>,
            layers: Option<serde::de::IgnoredAny>,
            manifests: Option<serde::de::IgnoredAny>,
        }
        let outline: Outline = serde_json::from_slice(body).map_err(malformed)?;
        if outline.schema_version == 1 {
            return Err(ManifestError::SchemaOne);
        }
        // Other tools go by either the media type or the fields, so both must agree (CVE-2021-41190).
        let declares_index =
            outline.media_type.as_deref().map(|name| matches!(name, media::INDEX | media::DOCKER_LIST));
        let is_index = outline.manifests.is_some();
        let is_image = outline.config.is_some() || outline.layers.is_some();
        if is_index && is_image || declares_index.is_some_and(|declared| declared != is_index) {
            return Err(ManifestError::Ambiguous);
        }
        let document = if is_index {
            let index: Box<ImageIndex> = parse_lenient(body)?;
            check_count("manifests", index.manifests().len(), MANIFESTS_MAX)?;
            Self::Index(index)
        } else {
            let manifest: Box<ImageManifest> = parse_lenient(body)?;
            let max = if spin_application(&manifest).is_some() { SPIN_LAYERS_MAX } else { LAYERS_MAX };
            check_count("layers", manifest.layers().len(), max)?;
            Self::Image(manifest)
        };
        document.references()?;
        Ok(document)
    }

    /// The digests of an image's configuration and layers, or of an index's manifests.
    ///
    /// # Errors
    /// If a digest is not SHA-256. [`Document::parse`] rejects such documents.
    pub fn references(&self) -> Result<Vec<Digest>, ManifestError> {
        match self {
            Self::Image(manifest) => blobs(manifest).map(digest_of).collect(),
            Self::Index(index) => index.manifests().iter().map(digest_of).collect(),
        }
    }

    /// The media type that the document declares, if any.
    #[must_use]
    pub fn media_type(&self) -> Option<&str> {
        let declared = match self {
            Self::Image(manifest) => manifest.media_type(),
            Self::Index(index) => index.media_type(),
        };
        declared.as_ref().map(MediaType::as_ref).filter(|name| !name.is_empty())
    }
}

/// Parses an image configuration. An artifact's configuration can be anything, so invalid input yields an
/// empty configuration.
pub(crate) fn parse_config(body: &[u8]) -> ImageConfiguration {
    let UsedConfig { os, architecture, config, rootfs } = serde_json::from_slice(body).unwrap_or_default();
    let mut parsed = ImageConfiguration::default();
    parsed.set_os(os.as_deref().unwrap_or_default().into());
    parsed.set_architecture(architecture.as_deref().unwrap_or_default().into());
    parsed.rootfs_mut().set_diff_ids(rootfs.and_then(|rootfs| rootfs.diff_ids).unwrap_or_default());
    parsed.set_config(config.map(|used| {
        let mut run = Config::default();
        run.set_user(used.user).set_env(used.env).set_entrypoint(used.entrypoint).set_cmd(used.cmd);
        run.set_working_dir(used.working_dir).set_labels(used.labels);
        run
    }));
    parsed
}

/// The fields of a configuration that Coracle uses. All are optional, and other fields take no memory.
#[derive(Default, Deserialize)]
struct UsedConfig {
    os: Option<String>,
    architecture: Option<String>,
    config: Option<UsedRunConfig>,
    rootfs: Option<UsedRootFs>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UsedRunConfig {
    user: Option<String>,
    env: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    working_dir: Option<String>,
    labels: Option<HashMap<String, String>>,
}

#[derive(Deserialize)]
struct UsedRootFs {
    diff_ids: Option<Vec<String>>,
}

/// The platform that a configuration declares.
pub(crate) fn platform_of(config: &ImageConfiguration) -> Platform {
    let mut platform = Platform::default();
    platform.set_os(config.os().clone()).set_architecture(config.architecture().clone());
    platform
}

/// The platform of an image that declares none. `Platform::default` is the host's platform.
pub(crate) fn unspecified_platform() -> Platform {
    let mut platform = Platform::default();
    platform.set_os("".into()).set_architecture("".into());
    platform
}

/// The configuration and layers of an image.
pub(crate) fn blobs(manifest: &ImageManifest) -> impl Iterator<Item = &Descriptor> {
    std::iter::once(manifest.config()).chain(manifest.layers())
}

/// The blob that holds the locked application, if the image is a Spin artifact.
#[must_use]
pub fn spin_application(manifest: &ImageManifest) -> Option<&Descriptor> {
    blobs(manifest).find(|blob| {
        let media_type: &str = blob.media_type().as_ref();
        media_type == media::SPIN_APPLICATION
    })
}

/// Describes content of `bytes` bytes.
pub(crate) fn describe(media_type: &str, bytes: usize, digest: Digest) -> Descriptor {
    let digest: oci_spec::image::Digest =
        digest.to_string().try_into().expect("every SHA-256 is a valid OCI digest");
    Descriptor::new(media_type.into(), bytes as u64, digest)
}

/// A descriptor's digest. Only SHA-256 is supported.
pub(crate) fn digest_of(descriptor: &Descriptor) -> Result<Digest, ManifestError> {
    descriptor.digest().as_ref().parse().map_err(malformed)
}

/// The value of a descriptor's annotation.
pub(crate) fn annotation<'a>(descriptor: &'a Descriptor, key: &str) -> Option<&'a str> {
    descriptor.annotations().as_ref()?.get(key).map(String::as_str)
}

/// Parses `body`, normalizing it if it does not conform to the specification.
fn parse_lenient<T: DeserializeOwned>(body: &[u8]) -> Result<T, ManifestError> {
    let parsed = match serde_json::from_slice(body) {
        Err(_) if body.len() <= NORMALIZED_BYTES_MAX => {
            serde_json::from_slice(body).and_then(|value| serde_json::from_value(normalize_document(&value)))
        }
        parsed => parsed,
    };
    parsed.map_err(malformed)
}

fn normalize_document(document: &Value) -> Value {
    let mut normalized = select(document, &["schemaVersion", "mediaType"], &Value::Null);
    normalized["config"] = normalize_descriptor(&document["config"]);
    for key in ["layers", "manifests"] {
        normalized[key] = match &document[key] {
            // Go encodes a nil slice as `null`.
            Value::Null => json!([]),
            // One entry beyond the limit is enough for the document to be rejected.
            Value::Array(entries) => {
                entries.iter().take(MANIFESTS_MAX + 1).map(normalize_descriptor).collect()
            }
            invalid => invalid.clone(),
        };
    }
    normalized
}

fn normalize_descriptor(descriptor: &Value) -> Value {
    let mut normalized = select(descriptor, &["digest", "size", "annotations"], &Value::Null);
    normalized["mediaType"] = descriptor["mediaType"].as_str().unwrap_or_default().into();
    if !descriptor["platform"].is_null() {
        normalized["platform"] = select(&descriptor["platform"], &["os", "architecture"], &json!(""));
    }
    normalized
}

/// Copies `keys` into a new object, using `default` for missing and null values.
fn select(object: &Value, keys: &[&str], default: &Value) -> Value {
    keys.iter()
        .map(|&key| (key, if object[key].is_null() { default } else { &object[key] }.clone()))
        .collect()
}

fn malformed(error: impl std::fmt::Display) -> ManifestError {
    ManifestError::Malformed(error.to_string())
}

fn check_count(what: &'static str, count: usize, max: usize) -> Result<(), ManifestError> {
    if count > max { Err(ManifestError::TooMany { what, count, max }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blob() -> serde_json::Value {
        json!({"mediaType": "x", "digest": Digest::of(b""), "size": 0})
    }

    fn parse(value: &serde_json::Value) -> Result<Document, ManifestError> {
        Document::parse(value.to_string().as_bytes())
    }

    #[test]
    fn distinguishes_images_from_indexes() {
        let image = json!({"schemaVersion": 2, "config": blob(), "layers": [blob()], "annotations": null});
        assert!(matches!(parse(&image), Ok(Document::Image(m)) if m.layers().len() == 1));
        let index = json!({"schemaVersion": 2, "mediaType": media::DOCKER_LIST, "manifests": [blob()]});
        assert!(matches!(parse(&index), Ok(Document::Index(i)) if i.manifests().len() == 1));
    }

    #[test]
    fn rejects_invalid_manifests() {
        let both = json!({"schemaVersion": 2, "config": blob(), "manifests": []});
        assert!(matches!(parse(&both), Err(ManifestError::Ambiguous)));
        let other = json!({"schemaVersion": 2, "mediaType": media::INDEX, "config": blob()});
        assert!(matches!(parse(&other), Err(ManifestError::Ambiguous)));
        assert!(matches!(parse(&json!({"schemaVersion": 1})), Err(ManifestError::SchemaOne)));
        let many = json!({"schemaVersion": 2, "config": blob(), "layers": vec![blob(); 129]});
        assert!(matches!(parse(&many), Err(ManifestError::TooMany { count: 129, .. })));
        let short = json!({"schemaVersion": 2, "config": {"digest": "sha256:00", "size": 1}});
        assert!(matches!(parse(&short), Err(ManifestError::Malformed(_))));
        assert!(matches!(Document::parse(b"<html>"), Err(ManifestError::Malformed(_))));
    }

    #[test]
    fn parses_docker_image_config() {
        let text = br#"{"architecture":"wasm","os":"wasip1","config":{"Entrypoint":["/app.wasm"],"Cmd":null,
            "Env":["A=1"],"User":"65532"},"rootfs":{"type":"layers","diff_ids":["sha256:x"]}}"#;
        let config = parse_config(text);
        assert_eq!(json!(platform_of(&config)), json!({"os": "wasip1", "architecture": "wasm"}));
        assert_eq!(
            json!(config.config()),
            json!({"Entrypoint": ["/app.wasm"], "Env": ["A=1"], "User": "65532"})
        );
    }

    #[test]
    fn large_config_retains_only_used_fields() {
        let history = vec![json!({"comment": "x".repeat(NORMALIZED_BYTES_MAX)})];
        for rootfs in [json!({"type": "layers", "diff_ids": []}), json!({})] {
            let text = json!({"os": "wasi", "architecture": "wasm", "config": {"User": "1"}, "rootfs": rootfs, "history": history});
            let config = json!(parse_config(text.to_string().as_bytes()));
            assert_eq!(config["config"], json!({"User": "1"}));
            assert!(config["history"][0].is_null());
        }
    }

    #[test]
    fn accepts_nonconforming_documents() {
        let digest = Digest::of(b"");
        let entry = json!({"digest": digest, "size": 0, "platform": {"os": "wasi"}, "urls": 1});
        for document in [
            json!({"schemaVersion": 2, "config": entry, "layers": null, "subject": {}}),
            json!({"schemaVersion": 2, "manifests": [entry]}),
        ] {
            assert_eq!(parse(&document).unwrap().references().unwrap(), [digest], "{document}");
        }
        let config = parse_config(br#"{"os":"wasip2","created":0,"config":{"User":"1","Volumes":["/v"]}}"#);
        assert_eq!(json!(platform_of(&config)), json!({"os": "wasip2", "architecture": ""}));
        assert_eq!(json!(config.config()), json!({"User": "1"}));
        for empty in ["{}", "", "[1]"] {
            assert_eq!(platform_of(&parse_config(empty.as_bytes())), unspecified_platform());
        }
    }

    #[test]
    fn rejects_unsupported_digest_algorithm() {
        let entry = json!({"mediaType": "x", "digest": format!("sha512:{:0128}", 0), "size": 0});
        let index = json!({"schemaVersion": 2, "manifests": [entry]});
        assert!(matches!(parse(&index), Err(ManifestError::Malformed(_))));
    }

    #[test]
    fn stored_record_format_is_stable() {
        let stored = json!({
            "mediaType": media::MANIFEST, "blobs": [], "modules": [], "hasRoot": false,
            "platform": {"os": "", "architecture": "wasm32"},
            "run": {"User": "1", "Cmd": ["a"], "WorkingDir": "/", "Labels": {"a": "b"}},
        });
        assert_eq!(json!(crate::store::Record::deserialize(&stored).unwrap()), stored);
    }
}
