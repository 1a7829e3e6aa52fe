//! `kind build node-image`. Nodes have no image, so this only records which Kubernetes version a name stands for.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use coracle_api::Version;
use coracle_hint::WithHint as _;
use coracle_util::durable;

/// Records that `image` has the Kubernetes release that `source` names.
pub(super) fn build(source: Option<&str>, image: &str) -> Result<()> {
    let source = source.unwrap_or_default();
    let version: Version = source
        .parse()
        .with_context(|| format!("unsupported Kubernetes source {source:?}"))
        .hint("Coracle emulates releases, so specify one, as in `kind build node-image v1.34.0`")?;

    let mut built = read()?;
    built.insert(image.to_owned(), version.to_string());
    let path = file()?;
    std::fs::create_dir_all(path.parent().unwrap_or(&path))?;
    durable::write(&path, serde_json::to_vec(&built)?)
        .with_context(|| format!("failed to write {}", path.display()))
}

/// Returns the published image that has the same release as `image`, if that was built.
pub(super) fn published_equivalent(image: &str) -> Result<Option<String>> {
    Ok(read()?.get(image).map(|version| format!("kindest/node:v{version}.0")))
}

/// The versions by image name.
fn read() -> Result<BTreeMap<String, String>> {
    let path = file()?;
    let built = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeMap::new()),
        Err(error) => Err(anyhow::Error::from(error)),
        Ok(text) => serde_json::from_slice(&text).map_err(Into::into),
    };
    built.with_context(|| format!("failed to read {}", path.display()))
}

fn file() -> Result<PathBuf> {
    Ok(coracle_named_clusters::named::state_dir()?.join("node-images.json"))
}
