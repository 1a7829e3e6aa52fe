//! Classifies an image from its manifest and configuration, before any layer is fetched. Registries hold
//! WebAssembly in these formats:
//!
//! | form | recognized by |
//! |---|---|
//! | CNCF artifact | configuration `application/vnd.wasm.config.v0+json`, one layer `application/wasm` |
//! | runwasi | layers `application/vnd.bytecodealliance.wasm.component.layer.v0+wasm` |
//! | wasm-to-oci, ORAS | layer `application/vnd.wasm.content.layer.v1+wasm` |
//! | wasmCloud before 1.0 | layer `application/vnd.module.wasm.content.layer.v1+wasm` |
//! | OCI and Docker images | tar layers that contain `.wasm` files |
//! | Spin | a locked application as a layer or the configuration; see `pull::assemble::spin` |
//!
//! An ordinary image declares its platform: `wasi/wasm`, `wasip1/wasm`, `wasm32`. Many `FROM scratch` images
//! declare `linux/…` anyway; they are accepted and searched if their configuration mentions wasm. This module
//! does no I/O.

use oci_spec::image::{Arch, Descriptor, ImageConfiguration, ImageIndex, ImageManifest, Platform};

use crate::oci::{annotation, parse_config};

/// Why an image is pulled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub enum Purpose {
    /// To run one of its programs.
    Run,
    /// For its files, on any platform: an image volume.
    Files,
}

/// The content type of a layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LayerKind {
    /// A raw module or component.
    Module,
    /// Files, in a tar that may be compressed.
    Files,
}

/// An image that cannot run here.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum FormatError {
    /// The image is for a native platform.
    #[error(
        "unsupported image platform {0}: this node runs WebAssembly only; build and push an image for \
         wasm32-wasip1 or wasm32-wasip2"
    )]
    NativePlatform(String),
    /// The index lists no image.
    #[error("the image index is empty")]
    EmptyIndex,
    /// Another kind of artifact, such as a Helm chart.
    #[error("the image has no WebAssembly or tar layers; found: {0}")]
    NoProgram(String),
}

impl FormatError {
    pub(crate) fn native_platform(config: &ImageConfiguration) -> Self {
        Self::NativePlatform(format!("{}/{}", config.os(), config.architecture()))
    }
}

/// The usable layers of an image.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ImageFormat<'a> {
    /// Lowest first, each with its index in the manifest.
    pub(crate) layers: Vec<(usize, &'a Descriptor, LayerKind)>,
}

impl<'a> ImageFormat<'a> {
    /// Classifies an image's layers. Additional layers of unknown types (documentation, signatures) are
    /// ignored.
    ///
    /// # Errors
    /// See [`FormatError`].
    pub(crate) fn of(
        manifest: &'a ImageManifest,
        config: &[u8],
        purpose: Purpose,
    ) -> Result<Self, FormatError> {
        let known = manifest.layers().iter().enumerate();
        let layers: Vec<_> = known
            .filter_map(|(position, layer)| Some((position, layer, layer_kind(layer.media_type().as_ref())?)))
            .collect();
        if layers.is_empty() {
            let types: Vec<&str> =
                manifest.layers().iter().map(|layer| layer.media_type().as_ref()).collect();
            return Err(FormatError::NoProgram(if types.is_empty() {
                "none".into()
            } else {
                types.join(", ")
            }));
        }
        let has_module = layers.iter().any(|(.., layer)| *layer == LayerKind::Module);
        let parsed = parse_config(config);
        let runs = purpose == Purpose::Run;
        if runs && !has_module && is_native(&parsed) && !mentions_wasm(config) {
            return Err(FormatError::native_platform(&parsed));
        }
        Ok(Self { layers })
    }
}

/// Selects the manifest of an index that best suits WebAssembly.
///
/// # Errors
/// If the index is empty. With only native platforms, one of them is returned: it may contain WebAssembly.
pub(crate) fn select_manifest(index: &ImageIndex) -> Result<&Descriptor, FormatError> {
    let offered = index.manifests().iter().filter(|entry| !is_attestation(entry));
    offered.min_by_key(|entry| rank(entry.platform().as_ref())).ok_or(FormatError::EmptyIndex)
}

/// Ranks a platform. Lower is better, and the first wins a tie.
fn rank(platform: Option<&Platform>) -> u32 {
    let Some(platform) = platform else { return 2 };
    let os = platform.os().to_string();
    match (platform.architecture().to_string().starts_with("wasm"), os.starts_with("wasi")) {
        _ if os.is_empty() => 2,
        (true, true) => 0,
        (true, false) | (false, true) => 1,
        // Prefer the host's architecture, which mixed images are built and tested for.
        (false, false) if os == "linux" && *platform.architecture() == Arch::default() => 3,
        (false, false) if os == "linux" => 4,
        (false, false) => 5,
    }
}

/// Whether the entry is a BuildKit attestation rather than an image.
fn is_attestation(entry: &Descriptor) -> bool {
    annotation(entry, "vnd.docker.reference.type").is_some()
        || entry.platform().as_ref().is_some_and(|platform| platform.os().to_string() == "unknown")
}

fn is_native(config: &ImageConfiguration) -> bool {
    let names_other = |name: &str, ours: &str| !name.is_empty() && !name.starts_with(ours);
    names_other(&config.os().to_string(), "wasi") && names_other(&config.architecture().to_string(), "wasm")
}

/// Whether the configuration mentions wasm anywhere: in the entry point, a build step or a label.
fn mentions_wasm(config: &[u8]) -> bool {
    config.windows(4).any(|word| word.eq_ignore_ascii_case(b"wasm"))
}

fn layer_kind(media_type: &str) -> Option<LayerKind> {
    let media_type = media_type.split(';').next().unwrap_or_default().trim();
    if media_type == crate::oci::media::WASM || media_type.ends_with("+wasm") {
        return Some(LayerKind::Module);
    }
    let archive = ["application/vnd.oci.image.layer.", "application/vnd.docker.image.rootfs."];
    archive.iter().any(|start| media_type.starts_with(start)).then_some(LayerKind::Files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Digest;
    use serde_json::{Value, from_value, json};

    fn descriptor(media_type: &str, platform: Option<(&str, &str)>) -> Value {
        let platform = platform.map(|(os, architecture)| json!({"os": os, "architecture": architecture}));
        json!({"mediaType": media_type, "digest": Digest::of(b""), "size": 1, "platform": platform})
    }

    fn manifest(layers: &[&str]) -> ImageManifest {
        let config = descriptor("application/vnd.oci.image.config.v1+json", None);
        let layers: Value = layers.iter().map(|layer| descriptor(layer, None)).collect();
        from_value(json!({"schemaVersion": 2, "config": config, "layers": layers})).unwrap()
    }

    #[test]
    fn detects_known_image_formats() {
        let linux = br#"{"os":"linux","architecture":"amd64"}"#;
        for (layer, kind) in [
            ("application/wasm", LayerKind::Module),
            ("application/vnd.bytecodealliance.wasm.component.layer.v0+wasm", LayerKind::Module),
            ("application/vnd.wasm.content.layer.v1+wasm", LayerKind::Module),
            ("application/vnd.module.wasm.content.layer.v1+wasm", LayerKind::Module),
        ] {
            let manifest = manifest(&["text/plain", layer]);
            let form = ImageFormat::of(&manifest, linux, Purpose::Run).unwrap();
            assert_eq!(form.layers, [(1, &manifest.layers()[1], kind)], "{layer}");
        }
        for layer in [
            "application/vnd.oci.image.layer.v1.tar",
            "application/vnd.oci.image.layer.v1.tar+gzip",
            "application/vnd.oci.image.layer.v1.tar+zstd",
            "application/vnd.docker.image.rootfs.diff.tar.gzip",
        ] {
            let manifest = manifest(&[layer]);
            for (config, taken) in [
                (&br#"{"os":"wasip1","architecture":"wasm"}"#[..], true),
                (br#"{"os":"wasi","architecture":"wasm32"}"#, true),
                (br#"{"os":"linux","architecture":"wasm32"}"#, true),
                (br#"{"os":"linux","architecture":"amd64","config":{"Cmd":["/app.wasm"]}}"#, true),
                (br#"{"os":"linux","architecture":"amd64","config":{"Cmd":["sh"]}}"#, false),
                (b"{}", true),
            ] {
                assert!(ImageFormat::of(&manifest, config, Purpose::Files).is_ok());
                let form = ImageFormat::of(&manifest, config, Purpose::Run);
                assert_eq!(form.is_ok(), taken, "{layer} {}", String::from_utf8_lossy(config));
            }
        }
        let chart = manifest(&["application/vnd.cncf.helm.chart.content.v1.tar+gzip"]);
        let refused = ImageFormat::of(&chart, b"{}", Purpose::Files);
        assert!(refused.unwrap_err().to_string().contains("helm"));
    }

    #[test]
    fn selects_best_manifest_from_index() {
        let index = |platforms: &[(&str, &str)]| -> ImageIndex {
            let entries =
                platforms.iter().enumerate().map(|(n, platform)| descriptor(&n.to_string(), Some(*platform)));
            from_value(json!({"schemaVersion": 2, "manifests": entries.collect::<Value>()})).unwrap()
        };
        let host = Arch::default().to_string();
        for (platforms, chosen) in [
            (&[("linux", "amd64"), ("wasi", "wasm")][..], "1"),
            (&[("unknown", "unknown"), ("linux", "s390x"), ("linux", host.as_str())], "2"),
            (&[("linux", "amd64"), ("wasip1", "wasm"), ("wasip2", "wasm")], "1"),
            (&[("windows", "amd64"), ("linux", "wasm32")], "1"),
        ] {
            assert_eq!(
                select_manifest(&index(platforms)).unwrap().media_type().as_ref(),
                chosen,
                "{platforms:?}"
            );
        }
        assert_eq!(select_manifest(&index(&[("unknown", "unknown")])), Err(FormatError::EmptyIndex));
    }
}
