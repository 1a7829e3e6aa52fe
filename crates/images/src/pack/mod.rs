//! Builds the image of an application: a module with its files, a static site, or a Spin application.
//!
//! A client chooses files with a [`Selector`] and collects them in a [`Bundle`], from which it or the server builds an
//! [`AppImage`]. The same names and contents give the same digest. Each module is a separate layer, so that unchanged
//! code is neither stored nor compiled again.

mod bundle;
mod componentize;
mod error;
mod files;
mod select;
mod spin;

use std::collections::BTreeMap;

use bytes::Bytes;
use coracle_spin::App;
use coracle_spin::manifest::FILE_NAME;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use crate::oci::media;
use crate::pull::{Progress, Puller};
use crate::push::{ModuleArtifact, OciImage, PushError};
use crate::registry::http::Payload;
use crate::{Credentials, Digest, module_bytes_max, samples};
pub use bundle::Bundle;
use bundle::{METADATA_DIR, MODULE, gzip, normalize, to_tar};
pub use error::PackError;
pub use select::Selector;

/// The label that makes the image configuration unique, since some runtimes identify images by it.
const LOCKED_APP_LABEL: &str = "com.fermyon.spin.lockedAppDigest";
/// The document root of the static server.
const SITE_DIR: &str = "usr/share/nginx/html";

/// An application packaged as an OCI image.
#[derive(Debug)]
pub struct AppImage {
    /// What the image runs.
    pub kind: AppKind,
    /// The manifest's text, of type [`media::MANIFEST`].
    pub manifest: Bytes,
    /// The configuration and the layers.
    pub blobs: Vec<(Digest, Bytes)>,
    /// The relative paths of the files in the tar layer.
    names: Vec<String>,
}

/// What an [`AppImage`] runs.
#[derive(Debug)]
pub enum AppKind {
    /// This module, which has not been validated.
    Module(Bytes),
    /// The built-in static server.
    Site,
    /// A Spin application.
    Spin(Box<App>),
}

impl AppImage {
    /// Packages an untrusted module, or an archive of up to [`module_bytes_max`] bytes after decompression.
    ///
    /// # Errors
    /// See [`PackError`].
    pub fn from_body(body: Bytes) -> Result<Self, PackError> {
        if !Bundle::is_archive(&body) {
            return Self::of_module(body, BTreeMap::new());
        }
        let bundle = Bundle::from_archive(&body, module_bytes_max() as u64)?;
        drop(body);
        Self::from_bundle(bundle)
    }

    /// Packages a bundle. Does no I/O.
    ///
    /// # Errors
    /// See [`PackError`].
    pub fn from_bundle(bundle: Bundle) -> Result<Self, PackError> {
        let is_marked = bundle.files.contains_key(Bundle::SITE_MARKER);
        let manifest = bundle.files.get(FILE_NAME).filter(|_| !is_marked);
        let packed = manifest.map(|text| spin::pack(&bundle, text)).transpose()?;
        let mut files = bundle.files;
        files.retain(|name, _| !name.starts_with(METADATA_DIR));
        if let Some(spin::Packed { app, digest, layers }) = packed {
            // Components see only the files that the manifest lists, so the other files are useless, except migrations.
            files.retain(|name, _| name.ends_with(".sql"));
            let run = json!({"Labels": {LOCKED_APP_LABEL: digest}});
            return Self::new(AppKind::Spin(Box::new(app)), &run, layers, files);
        }
        let top: Vec<String> = files.keys().filter(|name| !name.contains('/')).cloned().collect();
        let modules: Vec<&str> =
            top.iter().map(String::as_str).filter(|name| name.ends_with(".wasm")).collect();
        if is_marked || (modules.is_empty() && Bundle::is_site(&top)) {
            return Self::of_site(files);
        }
        let name = if let [only] = modules[..] { only } else { MODULE };
        let module = files.remove(name).ok_or(PackError::NoApplication)?;
        Self::of_module(module, files)
    }

    /// The digest of the manifest.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of(&self.manifest)
    }

    /// Whether there are files below `path`, which is absolute or relative to the image's root.
    #[must_use]
    pub fn has_directory(&self, path: &str) -> bool {
        let path = normalize(path);
        let prefix = if path.is_empty() { path } else { format!("{path}/") };
        self.names.iter().any(|name| name.starts_with(&prefix))
    }

    /// The approximate size in memory, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.blobs.iter().map(|(_, blob)| blob.len()).chain(self.names.iter().map(String::len)).sum()
    }

    /// Puts the files in the root, because wasi-libc resolves relative paths there, whatever the working directory.
    fn of_module(module: Bytes, files: BTreeMap<String, Bytes>) -> Result<Self, PackError> {
        let kind = AppKind::Module(module.clone());
        if files.is_empty() {
            let ModuleArtifact { manifest, blobs } = ModuleArtifact::of(module);
            return Ok(Self { kind, manifest, blobs: blobs.into(), names: Vec::new() });
        }
        // The entry point names no file, so it selects the module's layer even if some files are modules too.
        let run = json!({"Entrypoint": [format!("/{MODULE}")], "WorkingDir": "/"});
        Self::new(kind, &run, vec![(media::WASM, module)], files)
    }

    fn of_site(mut files: BTreeMap<String, Bytes>) -> Result<Self, PackError> {
        files.remove("coracle.toml");
        let server = samples::ALL.iter().filter(|sample| sample.name == "nginx");
        let layers = server.map(|sample| (media::WASM, Bytes::from_static(sample.module))).collect();
        let files =
            files.into_iter().map(|(name, content)| (format!("{SITE_DIR}/{name}"), content)).collect();
        Self::new(AppKind::Site, &json!({"Entrypoint": ["nginx", "--site"]}), layers, files)
    }

    fn new(
        kind: AppKind,
        run: &Value,
        mut layers: Vec<(&str, Bytes)>,
        files: BTreeMap<String, Bytes>,
    ) -> Result<Self, PackError> {
        let (names, mut diff_ids) = (files.keys().cloned().collect(), Vec::new());
        if !files.is_empty() {
            let tar = to_tar(files)?;
            diff_ids.push(Digest::of(&tar));
            layers.push((media::FILES, gzip(&tar)?.into()));
        }
        let config = json!({
            "architecture": "wasm",
            "os": "wasip1",
            "rootfs": {"type": "layers", "diff_ids": diff_ids},
            "config": run,
        });
        let (manifest, blobs) = describe((media::CONFIG, Bytes::from(config.to_string())), layers);
        Ok(Self { kind, manifest, blobs, names })
    }
}

impl Puller {
    /// Pushes an application, and returns its manifest digest.
    ///
    /// # Errors
    /// See [`PushError`].
    pub fn push_app<'a>(
        &'a self,
        app: AppImage,
        target: &'a str,
        credentials: &'a Credentials,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Digest, PushError>> {
        let image = OciImage {
            digest: app.digest(),
            media_type: media::MANIFEST.to_owned(),
            manifest: app.manifest,
            blobs: app.blobs.into_iter().map(|(digest, blob)| (digest, Payload::Bytes(blob))).collect(),
        };
        Box::pin(self.push_image(image, target, credentials, progress))
    }
}

/// Returns the manifest and the blobs for a configuration and layers, each with its media type.
fn describe(config: (&str, Bytes), layers: Vec<(&str, Bytes)>) -> (Bytes, Vec<(Digest, Bytes)>) {
    let mut blobs = Vec::new();
    let mut descriptors: Vec<Value> = Vec::new();
    for (media_type, blob) in std::iter::once(config).chain(layers) {
        let digest = Digest::of(&blob);
        descriptors.push(json!({"mediaType": media_type, "digest": digest, "size": blob.len()}));
        blobs.push((digest, blob));
    }
    let config = descriptors.remove(0);
    let manifest =
        json!({"schemaVersion": 2, "mediaType": media::MANIFEST, "config": config, "layers": descriptors});
    (Bytes::from(manifest.to_string()), blobs)
}

#[cfg(test)]
mod tests;
