//! What a toolchain produces: a module, and the layers of files that it needs at run time.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_images::{Bundle, embedded};
use coracle_util::durable;
use walkdir::WalkDir;
use wasm_encoder::{CustomSection, Section as _};

/// A module and its files, without those of the project.
pub(crate) struct Artifact {
    /// Nodes compile each distinct module, so an interpreter must not depend on the application.
    pub(crate) module: PathBuf,
    /// Files from [`write_layer`], lowest first.
    pub(crate) layers: Vec<PathBuf>,
}

impl Artifact {
    /// Returns the module with the layers embedded in it.
    pub(crate) fn read(&self) -> Result<Vec<u8>> {
        let mut module = read(&self.module)?;
        for layer in &self.layers {
            embed(&mut module, &read(layer)?);
        }
        Ok(module)
    }
}

/// Atomically writes a layer with the files below `root`, which stands for `/`. It depends only on their names and
/// contents. Symbolic links are followed, and empty directories are left out.
pub(crate) fn write_layer(root: &Path, output: &Path) -> Result<()> {
    let write = || -> Result<()> {
        let mut files = BTreeMap::new();
        for entry in WalkDir::new(root).follow_links(true) {
            let entry = entry?;
            if entry.file_type().is_file() {
                let name = entry.path().strip_prefix(root)?.to_string_lossy().into_owned();
                files.insert(name, entry.into_path());
            }
        }
        Ok(durable::write(output, Bundle::layer(files)?)?)
    };
    write().with_context(|| format!("failed to archive {}", root.display()))
}

/// Appends a layer to a module or component.
pub(crate) fn embed(module: &mut Vec<u8>, layer: &[u8]) {
    CustomSection { name: embedded::LAYER_SECTION.into(), data: layer.into() }.append_to(module);
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).with_context(|| format!("failed to read {}", path.display()))
}
