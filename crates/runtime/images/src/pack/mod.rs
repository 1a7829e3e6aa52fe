//! Builds the image of an application: a module with its files, a static site, or a Spin application.
//!
//! A client chooses files with a [`Selector`] and collects them in a [`Bundle`], from which it or the server builds an
//! [`AppImage`]. The same names and contents give the same digest. Each module is a separate layer, so that unchanged
//! code is neither stored nor compiled again. The [`embedded`] layers of a module become layers of the image as they are.

mod bundle;
mod componentize;
mod error;
mod files;
mod gzip;
mod layers;
mod select;
mod sensitive;
mod spin;
mod upload;

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use coracle_spin::manifest::FILE_NAME;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::oci::media;
use crate::pull::{Progress, Puller, assemble, references_to_store};
use crate::push::{ModuleArtifact, OciImage, PushError};
use crate::registry::http::Payload;
use crate::store::check_load;
use crate::{Credentials, Digest, ImageInfo, LoadError, builtin, embedded, module_bytes_max};
use crate::{PROJECT_DIRECTORY, PROJECT_MARKER};
pub use bundle::{Bundle, ImageSettings};
use bundle::{METADATA_DIR, MODULE, gzip, normalize, to_tar};
pub use error::PackError;
pub use select::Selector;
pub use sensitive::check_files;
pub(crate) use upload::Pack;
pub use upload::UploadError;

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
    /// The relative paths of the files in the tar layer, and of the directories and SQL files in embedded layers.
    names: Vec<String>,
}

/// What an [`AppImage`] runs.
#[derive(Debug)]
pub enum AppKind {
    /// This module without its embedded layers, and its digest. It has not been validated.
    Module(Digest, Bytes),
    /// The built-in static server.
    Site,
    /// A Spin application.
    Spin(SpinSummary),
}

/// What a Spin application needs from its deployment.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct SpinSummary {
    /// Whether a component uses SQLite.
    pub has_databases: bool,
    /// Whether it has MQTT or cron triggers.
    pub has_event_triggers: bool,
    /// Whether it serves HTTP.
    pub has_routes: bool,
}

impl AppImage {
    /// Packages a module, or an archive of up to [`module_bytes_max`] bytes after decompression. Memory and time are not
    /// bounded, so a server calls [`Self::from_upload`] instead.
    ///
    /// # Errors
    /// See [`PackError`].
    pub fn from_body(body: Bytes) -> Result<Self, PackError> {
        if !Bundle::is_archive(&body) {
            return Self::of_module(body, BTreeMap::new(), ImageSettings::default());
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
            let layers = layers.into_iter().map(hashed).collect();
            let summary = SpinSummary {
                has_databases: app.components.iter().any(|component| !component.databases.is_empty()),
                has_event_triggers: !app.events.is_empty(),
                has_routes: !app.router.routes().is_empty(),
            };
            return Self::new(AppKind::Spin(summary), &run, layers, Vec::new(), files);
        }
        let top: Vec<String> = files.keys().filter(|name| !name.contains('/')).cloned().collect();
        let modules: Vec<&str> =
            top.iter().map(String::as_str).filter(|name| name.ends_with(".wasm")).collect();
        if is_marked || (modules.is_empty() && Bundle::is_site(&top)) {
            return Self::of_site(files);
        }
        let name = if let [only] = modules[..] { only } else { MODULE };
        let module = files.remove(name).ok_or(PackError::NoApplication)?;
        Self::of_module(module, files, bundle.settings)
    }

    /// The digest of the manifest.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of(&self.manifest)
    }

    /// Whether there are files below `path`, which is absolute or relative to the project's directory.
    #[must_use]
    pub fn has_directory(&self, path: &str) -> bool {
        self.names_below(path).next().is_some()
    }

    /// Whether the directory `path` has SQL files in its subdirectories, but none of its own.
    #[must_use]
    pub fn has_only_nested_sql(&self, path: &str) -> bool {
        let files: Vec<_> = self.names_below(path).filter(|name| name.ends_with(".sql")).collect();
        !files.is_empty() && files.iter().all(|name| name.contains('/'))
    }

    /// The names below a directory, relative to it.
    fn names_below(&self, path: &str) -> impl Iterator<Item = &str> {
        let path = Path::new(project_directory(&self.names)).join(path);
        let path = normalize(&path.to_string_lossy());
        let prefix = if path.is_empty() { path } else { format!("{path}/") };
        self.names.iter().filter_map(move |name| name.strip_prefix(prefix.as_str()))
    }

    /// By default, the files are in the root, because wasi-libc resolves relative paths there, whatever the working directory.
    fn of_module(
        module: Bytes,
        mut files: BTreeMap<String, Bytes>,
        settings: ImageSettings,
    ) -> Result<Self, PackError> {
        let (module, embedded) = embedded::split(module)?;
        if files.is_empty() && embedded.is_empty() && settings == ImageSettings::default() {
            let ModuleArtifact { manifest, blobs } = ModuleArtifact::of(module.clone());
            let kind = AppKind::Module(blobs[1].0, module);
            return Ok(Self { kind, manifest, blobs: blobs.into(), names: Vec::new() });
        }
        let ImageSettings { mut entrypoint, user, working_dir, writable_dir, labels } = settings;
        // The entry point names no file, so it selects the module's layer even if some files are modules too.
        if entrypoint.is_empty() {
            entrypoint.push(format!("/{MODULE}"));
        }
        let mut run = json!({"Entrypoint": entrypoint, "WorkingDir": working_dir.as_deref().unwrap_or("/")});
        if let Some(user) = user {
            run["User"] = user.into();
        }
        if !labels.is_empty() {
            run["Labels"] = json!(labels);
        }
        files.extend(writable_dir.map(|dir| (format!("{}/", normalize(&dir)), Bytes::new())));
        let digest = Digest::of(&module);
        Self::new(
            AppKind::Module(digest, module.clone()),
            &run,
            vec![(media::WASM, digest, module)],
            embedded,
            files,
        )
    }

    fn of_site(mut files: BTreeMap<String, Bytes>) -> Result<Self, PackError> {
        files.remove("coracle.toml");
        let server = builtin::ALL.iter().filter(|image| image.name == "nginx");
        let layers = server.map(|image| hashed((media::WASM, image.module.read()))).collect();
        let files =
            files.into_iter().map(|(name, content)| (format!("{SITE_DIR}/{name}"), content)).collect();
        Self::new(AppKind::Site, &json!({"Entrypoint": ["nginx", "--site"]}), layers, Vec::new(), files)
    }

    fn new(
        kind: AppKind,
        run: &Value,
        mut blobs: Vec<Blob<'_>>,
        embedded: Vec<Bytes>,
        files: BTreeMap<String, Bytes>,
    ) -> Result<Self, PackError> {
        let mut names = Vec::new();
        let mut diff_ids = Vec::new();
        let mut total = layers::Size::default();
        for layer in embedded {
            let digest = Digest::of(&layer);
            let summary = layers::summarize(&layer, &mut total, module_bytes_max() as u64)?;
            names.extend(summary.names);
            diff_ids.push(summary.diff_id);
            blobs.push((media::FILES, digest, layer));
        }

        let directory = project_directory(&names);
        let in_image =
            |(name, content)| (format!("{directory}/{name}").trim_start_matches('/').to_owned(), content);
        let files: BTreeMap<_, _> = files.into_iter().map(in_image).collect();
        names.extend(files.keys().cloned());
        if !files.is_empty() {
            let tar = to_tar(files)?;
            diff_ids.push(Digest::of(&tar));
            blobs.push(hashed((media::FILES, gzip(&tar)?.into())));
        }
        let config = json!({
            "architecture": "wasm",
            "os": "wasip1",
            "rootfs": {"type": "layers", "diff_ids": diff_ids},
            "config": run,
        });
        let (manifest, blobs) = describe(hashed((media::CONFIG, config.to_string().into())), blobs);
        Ok(Self { kind, manifest, blobs, names })
    }
}

impl Puller {
    /// Like [`Store::load`](crate::Store::load), but a module with embedded layers becomes an image with those files.
    ///
    /// # Errors
    /// See [`LoadError`].
    pub fn load_module(&self, wasm: Bytes, reference: &str) -> Result<ImageInfo, LoadError> {
        let (module, layers) =
            embedded::split(wasm.clone()).map_err(|error| LoadError::Layers(error.into()))?;
        if layers.is_empty() {
            return self.store().load(&module, reference);
        }
        let name = check_load(&module, reference)?;
        let app = AppImage::of_module(wasm, BTreeMap::new(), ImageSettings::default())
            .map_err(|error| LoadError::Layers(error.into()))?;
        let names = references_to_store(&name, app.digest(), app.digest());
        assemble::load(self.store(), &app.manifest, &app.blobs, names)
            .map_err(|error| LoadError::Layers(error.into()))
    }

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

/// A media type, a digest and the content.
type Blob<'a> = (&'a str, Digest, Bytes);

/// Where the project is in an image whose embedded layers have these directories.
fn project_directory(names: &[String]) -> &'static str {
    let marker = Path::new(PROJECT_MARKER.trim_start_matches('/'));
    let is_marked = names.iter().any(|name| Some(Path::new(name)) == marker.parent());
    if is_marked { PROJECT_DIRECTORY } else { "/" }
}

fn hashed((media_type, content): (&str, Bytes)) -> Blob<'_> {
    (media_type, Digest::of(&content), content)
}

/// Returns the manifest and the blobs for a configuration and layers.
fn describe(config: Blob<'_>, layers: Vec<Blob<'_>>) -> (Bytes, Vec<(Digest, Bytes)>) {
    let mut blobs = Vec::new();
    let mut descriptors: Vec<Value> = Vec::new();
    for (media_type, digest, blob) in std::iter::once(config).chain(layers) {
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
