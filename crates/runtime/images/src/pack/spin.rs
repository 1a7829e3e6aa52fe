//! Packs a Spin application into the layers that `spin registry push` publishes: one per module, an archive with all
//! static files, and the locked application.
//!
//! Only a client downloads and converts modules, in [`Bundle::of_spin`]. It stores each component's module and files
//! under [`resolved_path`]. For a component that has none there, the manifest's paths are looked up in the bundle.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use coracle_spin::manifest::{Digests, FILE_NAME, Inputs, Mount, Source};
use coracle_spin::{App, Manifest};
use futures::future::BoxFuture;
use http::{HeaderMap, Method, Uri};
use serde_json::json;

use super::bundle::{Bundle, METADATA_DIR, gzip, invalid_path, normalize, to_tar};
use super::select::Selector;
use super::{PackError, check_files, componentize, files};
use crate::embedded::LayerError;
use crate::oci::{DOCUMENT_BYTES_MAX, media};
use crate::registry::hosts::{TlsSettings, UrlSource};
use crate::registry::http::{HttpClient, Payload};
use crate::{Digest, DiskError, ModuleInfo, module_bytes_max};

/// How long the download of a component's source may take before it fails.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum size of a manifest in bytes, which takes far more memory when parsed. Larger ones are rejected.
const MANIFEST_BYTES_MAX: usize = 256 << 10;

impl Bundle {
    /// Reads the Spin application whose manifest is at `path`, without the files that `exclude` matches in
    /// `.gitignore` syntax. Downloads the sources that are URLs, but builds nothing. Blocks while it reads files.
    ///
    /// A sensitive file must be in `listed`, as for [`check_files`], or the manifest must name the file itself.
    ///
    /// # Errors
    /// See [`PackError`].
    pub fn of_spin<'a>(
        path: &'a Path,
        exclude: &'a [String],
        listed: &'a [PathBuf],
    ) -> BoxFuture<'a, Result<Self, PackError>> {
        Box::pin(read(path, exclude, listed))
    }
}

async fn read(path: &Path, exclude: &[String], listed: &[PathBuf]) -> Result<Bundle, PackError> {
    let text = coracle_util::text::read(path).map_err(DiskError::new("read", path))?;
    let manifest = Manifest::parse(&text)?;
    let selector = Selector::new(path.parent().unwrap_or(path), exclude)?;
    let mut bundle = Bundle::default();
    let mut cost = 0;
    bundle.insert(FILE_NAME, text.into())?;
    for inputs in &manifest.components {
        let module = match &inputs.source {
            Source::Path(source) => {
                let path = selector.base().join(source);
                if !exists(&path)? {
                    return Err(PackError::NotBuilt(path, "build the application first".into()));
                }
                bundle.read_file(&path)?
            }
            Source::Url { url, digest } => {
                let module = download(url, digest).await;
                module.map_err(|problem| PackError::Download { url: url.clone(), problem })?
            }
        };
        let module = componentize::componentize(module)
            .map_err(|problem| PackError::Componentize { component: inputs.id.clone(), problem })?;
        let dir = resolved_path(inputs);
        bundle.insert(&format!("{dir}.wasm"), module)?;
        let found = files::find(inputs, &mut cost, |name| {
            let path = selector.base().join(name);
            exists(&path)?.then(|| selector.all(&path)).transpose()
        })?;
        let mut listed = listed.to_vec();
        for Mount::Pattern(source) | Mount::Placement { source, .. } in &inputs.files {
            listed.extend(selector.base().join(source).canonicalize().ok().filter(|path| path.is_file()));
        }
        check_files(&found, &listed)?;
        bundle.add_files(found.into_iter().map(|(name, path)| (format!("{dir}/{name}"), path)).collect())?;
    }
    bundle.warnings = selector.into_warnings();
    Ok(bundle)
}

/// A packed application.
pub(super) struct Packed {
    pub(super) app: App,
    /// The digest of the locked application.
    pub(super) digest: Digest,
    /// Each with its media type.
    pub(super) layers: Vec<(&'static str, Bytes)>,
}

/// Packs an untrusted bundle whose manifest is `text`. Does no I/O.
pub(super) fn pack(bundle: &Bundle, text: &[u8]) -> Result<Packed, PackError> {
    if text.len() > MANIFEST_BYTES_MAX {
        return Err(PackError::TooLarge { what: FILE_NAME, max: MANIFEST_BYTES_MAX as u64 });
    }
    let text = coracle_util::text::decode(text).map_err(DiskError::new("read", Path::new(FILE_NAME)))?;
    let manifest = Manifest::parse(&text)?;
    let mut modules = BTreeMap::new();
    let mut contents = BTreeMap::new();
    let mut digests = BTreeMap::new();
    // Components can use a file many times, so the limits of a bundle also apply to the uses.
    let mut uses = Bundle::default();
    let mut cost = 0;
    for inputs in &manifest.components {
        let (module, files) = component(bundle, inputs, &mut cost)?;
        uses.insert(&inputs.id, module.clone())?;
        let info = ModuleInfo::of(&module)
            .map_err(|problem| PackError::NotWasm { component: inputs.id.clone(), problem })?;
        if info.facts.has_layers {
            return Err(LayerError::Unsupported.into());
        }
        modules.insert(info.digest, module);
        let mut own = Digests { source: info.digest.to_string(), files: BTreeMap::new() };
        for (name, content) in files {
            uses.insert(&format!("{}/{name}", inputs.id), content.clone())?;
            // Readers identify the archive's members by content.
            let digest = Digest::of(&content);
            contents.insert(digest.to_hex(), content);
            own.files.insert(name, digest.to_string());
        }
        digests.insert(inputs.id.clone(), own);
    }
    let locked = Bytes::from(json!(manifest.lock(&digests)).to_string());
    if locked.len() > DOCUMENT_BYTES_MAX {
        return Err(PackError::TooLarge { what: "list of files", max: DOCUMENT_BYTES_MAX as u64 });
    }
    let app = App::from_json(&locked)?;
    let digest = Digest::of(&locked);
    let mut layers: Vec<(&str, Bytes)> =
        modules.into_values().map(|module| (media::SPIN_MODULE, module)).collect();
    if !contents.is_empty() {
        layers.push((media::SPIN_ARCHIVE, gzip(&to_tar(contents)?)?.into()));
    }
    layers.push((media::SPIN_APPLICATION, locked));
    Ok(Packed { app, digest, layers })
}

/// Returns a component's module, and its files by their paths in the guest.
fn component(
    bundle: &Bundle,
    inputs: &Inputs,
    cost: &mut usize,
) -> Result<(Bytes, BTreeMap<String, Bytes>), PackError> {
    let list = |path: &str| -> BTreeMap<String, Bytes> {
        let itself = bundle.files.get(path).map(|content| ("", content));
        bundle.below(path).chain(itself).map(|(name, content)| (name.to_owned(), content.clone())).collect()
    };
    let dir = resolved_path(inputs);
    if let Some(module) = bundle.files.get(&format!("{dir}.wasm")) {
        return Ok((module.clone(), list(&dir)));
    }
    let hint = "create the archive with `coracle build --output app.tar`";
    let unresolved = || PackError::Unresolved(inputs.id.clone(), hint.into());
    let Source::Path(path) = &inputs.source else { return Err(unresolved()) };
    let module =
        bundle.files.get(&normalize(path)).ok_or_else(|| invalid_path(path, "not in the archive"))?;
    if wasmparser::Parser::is_core_wasm(module) {
        return Err(unresolved());
    }
    Ok((
        module.clone(),
        files::find(inputs, cost, |path| Ok(Some(list(path)).filter(|files| !files.is_empty())))?,
    ))
}

/// The directory of a component's files in a bundle. Its module has the same name with `.wasm`.
fn resolved_path(inputs: &Inputs) -> String {
    format!("{METADATA_DIR}components/{}", inputs.id)
}

fn exists(path: &Path) -> Result<bool, DiskError> {
    path.try_exists().map_err(DiskError::new("read", path))
}

async fn download(url: &str, expected: &str) -> Result<Bytes, String> {
    let uri = url.parse::<Uri>().map_err(|error| error.to_string())?;
    let client = HttpClient::new(&TlsSettings::default())?;
    let no_headers = |_: &Uri| Ok(HeaderMap::new());
    let (_, response) =
        client.send(UrlSource::Configuration, &Method::GET, &uri, &no_headers, &Payload::Empty).await?;
    if !response.status().is_success() {
        return Err(format!("the server returned {}", response.status()));
    }
    let body = coracle_dialer::http_client::read_body(response.into_body(), module_bytes_max());
    let module = coracle_dialer::http_client::timeout(DOWNLOAD_TIMEOUT, body)
        .await
        .map_err(|error| error.to_string())?;
    let found = Digest::of(&module).to_string();
    if found == expected { Ok(module) } else { Err(format!("expected {expected}, got {found}")) }
}
