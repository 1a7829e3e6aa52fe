//! Manifests, indexes and configurations of the OCI image specification 1.1 and Docker schema 2, which differ
//! only in their media types.
//!
//! This is untrusted input. Sizes are bounded and values validated; unneeded fields are ignored, and harmless
//! oddities are tolerated.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Digest;

/// Maximum size of a manifest, index or configuration, in bytes, as in other registries and runtimes. Larger
/// documents are rejected.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 4 << 20;
/// Maximum layers per image (Docker's limit is 127). Images with more are rejected.
const LAYERS_MAX: usize = 128;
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

/// An OCI content descriptor: a reference to one blob.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    /// The blob's media type.
    #[serde(default)]
    pub media_type: String,
    /// The SHA-256 of its bytes.
    pub digest: Digest,
    /// Its size in bytes.
    pub size: u64,
    /// The image's platform, in an index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<Platform>,
    /// Arbitrary metadata.
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// An image's operating system and architecture.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Platform {
    /// `wasi`, `wasip1`, `linux`…
    #[serde(default)]
    pub os: String,
    /// `wasm`, `amd64`…
    #[serde(default)]
    pub architecture: String,
}

impl std::fmt::Display for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)
    }
}

/// An image's manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// Always 2.
    pub schema_version: u32,
    /// The OCI or Docker media type; may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub media_type: String,
    /// The configuration.
    pub config: Descriptor,
    /// The layers, lowest first.
    #[serde(default, deserialize_with = "or_default")]
    pub layers: Vec<Descriptor>,
    /// Arbitrary metadata.
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// Manifests of one image for several platforms.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImageIndex {
    /// Always 2.
    pub schema_version: u32,
    /// The OCI or Docker media type; may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub media_type: String,
    /// The manifests.
    #[serde(default, deserialize_with = "or_default")]
    pub manifests: Vec<Descriptor>,
}

/// What a reference resolves to in a registry: a manifest or an index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Document {
    /// One image.
    Image(Manifest),
    /// The same image for several platforms.
    Index(ImageIndex),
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
        let malformed = |error: serde_json::Error| ManifestError::Malformed(error.to_string());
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
        if is_index {
            let index: ImageIndex = serde_json::from_slice(body).map_err(malformed)?;
            check_count("manifests", index.manifests.len(), MANIFESTS_MAX)?;
            return Ok(Self::Index(index));
        }
        let manifest: Manifest = serde_json::from_slice(body).map_err(malformed)?;
        check_count("layers", manifest.layers.len(), LAYERS_MAX)?;
        Ok(Self::Image(manifest))
    }
}

fn check_count(what: &'static str, count: usize, max: usize) -> Result<(), ManifestError> {
    if count > max { Err(ManifestError::TooMany { what, count, max }) } else { Ok(()) }
}

impl Manifest {
    /// The configuration and the layers.
    pub fn blobs(&self) -> impl Iterator<Item = &Descriptor> {
        std::iter::once(&self.config).chain(&self.layers)
    }

    /// The declared media type, defaulting to OCI's.
    #[must_use]
    pub fn media_type(&self) -> &str {
        if self.media_type.is_empty() { media::MANIFEST } else { &self.media_type }
    }
}

/// The configuration of an image: for which platform it is and how its program starts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageConfig {
    /// The image's platform.
    #[serde(flatten)]
    pub platform: Platform,
    /// How its program starts.
    #[serde(default, deserialize_with = "or_default")]
    pub config: RunConfig,
    /// The digests of the unpacked layers.
    #[serde(default, deserialize_with = "or_default")]
    pub rootfs: RootFs,
    /// How the image was made.
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<HistoryStep>,
}

/// One step of making an image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryStep {
    /// The command.
    #[serde(default, deserialize_with = "or_default")]
    pub created_by: String,
}

/// See [`ImageConfig::rootfs`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootFs {
    /// SHA-256 of each layer's tar, lowest first.
    #[serde(default, deserialize_with = "or_default")]
    pub diff_ids: Vec<String>,
}

/// How the program of an image starts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RunConfig {
    /// The user, and perhaps `:` and the group, that programs run as where the container names none. Names are
    /// those of the image's own `/etc/passwd` and `/etc/group`.
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// `NAME=value` each.
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub env: Vec<String>,
    /// The program and its first arguments.
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub entrypoint: Vec<String>,
    /// Default arguments, used if the container specifies none.
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub cmd: Vec<String>,
    /// The working directory.
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "String::is_empty")]
    pub working_dir: String,
    /// Arbitrary metadata.
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

impl ImageConfig {
    /// Reads an image's configuration.
    ///
    /// # Errors
    /// When it is not JSON, or something in it has the wrong type.
    pub fn parse(body: &[u8]) -> Result<Self, ManifestError> {
        serde_json::from_slice(body).map_err(|error| ManifestError::Malformed(error.to_string()))
    }
}

/// Deserializes `null` as the default, since Go encodes nil slices and maps that way.
fn or_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn blob() -> serde_json::Value {
        json!({"mediaType": "x", "digest": Digest::of(b""), "size": 0})
    }

    fn parse(value: &serde_json::Value) -> Result<Document, ManifestError> {
        Document::parse(value.to_string().as_bytes())
    }

    #[test]
    fn distinguishes_images_from_indexes() {
        let image = json!({"schemaVersion": 2, "config": blob(), "layers": [blob()], "annotations": null});
        assert!(matches!(parse(&image), Ok(Document::Image(m)) if m.layers.len() == 1));
        let index = json!({"schemaVersion": 2, "mediaType": media::DOCKER_LIST, "manifests": [blob()]});
        assert!(matches!(parse(&index), Ok(Document::Index(i)) if i.manifests.len() == 1));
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
        let config = ImageConfig::parse(text).unwrap();
        assert_eq!(config.platform.to_string(), "wasip1/wasm");
        assert_eq!(config.config.entrypoint, ["/app.wasm"]);
        assert_eq!(config.config.user, "65532");
        assert_eq!(ImageConfig::parse(b"{}").unwrap(), ImageConfig::default());
    }
}
