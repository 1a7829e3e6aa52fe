//! Assembles the modules and files of an image that is not a Spin application.
//!
//! Other tools push a module with its [`embedded`] layers. Those of the entry point are unpacked below the image's own
//! layers. Any other module may be only data, such as a download on a static site, so it is left unchanged.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use oci_spec::image::{ANNOTATION_TITLE, ImageConfiguration};

use super::{Assembly, inspect_layer};
use crate::form::{FormatError, ImageFormat, LayerKind, Purpose};
use crate::oci::{self, digest_of};
use crate::program::{PATH_DEFAULT, resolve_command};
use crate::pull::PullError;
use crate::store::Module;
use crate::unpack::{Limits, UnpackError, Unpacker};
use crate::{Digest, DiskError, embedded};

impl Assembly<'_> {
    /// Returns the image's modules, and writes its files to `root` if it has any.
    pub(super) fn contents(
        &self,
        config: &ImageConfiguration,
        root: &Path,
        staged: &mut Vec<(Digest, PathBuf)>,
    ) -> Result<(Vec<Module>, Option<Unpacker>), PullError> {
        // `sources` are the files of the modules that may have embedded layers.
        let mut modules = Vec::new();
        let mut sources = Vec::new();
        let mut files = Vec::new();
        for (index, layer, kind) in ImageFormat::of(self.manifest, self.config, self.purpose)?.layers {
            match kind {
                LayerKind::Module => {
                    let digest = digest_of(layer)?;
                    let path = &self.paths[index];
                    if inspect_layer(layer, path)?.has_layers {
                        sources.push((digest, path.clone()));
                    }
                    let title = oci::annotation(layer, ANNOTATION_TITLE).unwrap_or_default();
                    modules.push(Module { path: title.to_owned(), digest });
                }
                LayerKind::Files => files.push(index),
            }
        }
        let mut unpacker = self.unpack(&[], &files, config)?;
        for found in unpacker.modules() {
            sources.push((found.digest, found.content));
            modules.push(Module { path: found.path, digest: found.digest });
        }
        if modules.is_empty() && self.purpose == Purpose::Run {
            let os = config.os().to_string();
            let is_native = !os.is_empty() && !os.starts_with("wasi");
            return Err(if is_native {
                FormatError::native_platform(config).into()
            } else {
                PullError::NoModule
            });
        }

        let entry_point = entry_point(&modules, config);
        let mut has_root = !files.is_empty();
        if let Some((whole, path)) = sources.iter().find(|(digest, _)| Some(*digest) == entry_point) {
            let (code, layers) =
                embedded::split(std::fs::read(path).map_err(DiskError::new("read", path))?.into())?;
            if !layers.is_empty() {
                let digest = Digest::of(&code);
                let path = self.scratch.join("module");
                std::fs::write(&path, code).map_err(DiskError::new("write", &path))?;
                staged.push((digest, path));
                modules
                    .iter_mut()
                    .filter(|module| module.digest == *whole)
                    .for_each(|module| module.digest = digest);
                // Both use the same scratch directory.
                drop(unpacker);
                unpacker = self.unpack(&layers, &files, config)?;
                has_root = true;
            }
        }
        if has_root {
            let needed: HashSet<Digest> = modules.iter().map(|module| module.digest).collect();
            let found = unpacker.write(root)?.into_iter().filter(|module| needed.contains(&module.digest));
            staged.extend(found.map(|module| (module.digest, module.content)));
        }
        Ok((modules, has_root.then_some(unpacker)))
    }

    fn unpack(
        &self,
        embedded: &[Bytes],
        layers: &[usize],
        config: &ImageConfiguration,
    ) -> Result<Unpacker, PullError> {
        let mut unpacker = Unpacker::new(self.scratch.join("contents"), Limits::default())?;
        if let Some(previous) = &self.previous {
            unpacker.reuse_files_of(previous.path());
        }
        for layer in embedded {
            unpacker.apply_layer(&layer[..])?;
        }
        for (order, index) in layers.iter().enumerate() {
            let path = &self.paths[*index];
            let tar = unpacker.apply_layer(crate::unpack::open(path)?)?;
            // Verify the diff id only if the configuration lists exactly one per tar layer.
            let diff_id = config.rootfs().diff_ids().get(order);
            if let Some(diff_id) = diff_id.filter(|_| config.rootfs().diff_ids().len() == layers.len())
                && *diff_id != tar.to_string()
            {
                let problem = format!("diff ID mismatch: expected {diff_id}, got {tar}");
                return Err(UnpackError::Archive(problem).into());
            }
        }
        Ok(unpacker)
    }
}

/// The module that a container runs by default.
fn entry_point(modules: &[Module], config: &ImageConfiguration) -> Option<Digest> {
    let run = config.config().clone().unwrap_or_default();
    let command = run.entrypoint().iter().chain(run.cmd()).flatten().find(|word| !word.is_empty());
    let path = run.env().iter().flatten().find_map(|pair| pair.strip_prefix("PATH=")).unwrap_or(PATH_DEFAULT);
    let working_dir = run.working_dir().as_deref().unwrap_or_default();
    let named = command.and_then(|command| resolve_command(modules, command, path, working_dir).ok());
    named.or(modules.first()).map(|module| module.digest)
}
