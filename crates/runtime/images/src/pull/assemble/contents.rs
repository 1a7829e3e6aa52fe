//! Assembles the modules and files of an image that is not a Spin application.
//!
//! Other tools push a module with its [`embedded`] layers. Those of the entry point are unpacked below the image's own
//! layers. Any other module may be only data, such as a download on a static site, so it is left unchanged.

use bytes::Bytes;
use coracle_confinement::job::Failure;
use oci_spec::image::{ANNOTATION_TITLE, ImageConfiguration};

use super::job::Source;
use crate::form::{ImageFormat, LayerKind, Purpose};
use crate::oci::{self, digest_of};
use crate::program::{PATH_DEFAULT, resolve_command};
use crate::store::Module;
use crate::unpack::{Limits, UnpackError, Unpacker};
use crate::{Digest, embedded};

/// The mode of a module without its embedded layers.
const MODULE_MODE: u32 = 0o600;

impl Source<'_> {
    /// Returns the image's modules, and sends its files if it has any.
    pub(super) fn contents(&self) -> Result<Vec<Module>, Failure> {
        let config = oci::parse_config(&self.config);
        let mut modules = Vec::new();
        // The modules that may have embedded layers, each with its index for `read_layer`.
        let mut sources = Vec::new();
        let mut files = Vec::new();
        for (index, layer, kind) in ImageFormat::of(&self.manifest, &self.config, self.purpose)?.layers {
            match kind {
                LayerKind::Module => {
                    let digest = digest_of(layer)?;
                    if self.inspect_layer(index)?.has_layers {
                        sources.push((digest, index));
                    }
                    let title = oci::annotation(layer, ANNOTATION_TITLE).unwrap_or_default();
                    modules.push(Module { path: title.to_owned(), digest });
                }
                LayerKind::Files => files.push(index),
            }
        }

        let mut unpacker = Unpacker::new(self.parent, Limits::default());
        self.apply_layers(&mut unpacker, &[], &files, &config)?;
        for found in unpacker.modules() {
            sources.push((found.digest, self.manifest.layers().len() + found.content));
            modules.push(Module { path: found.path, digest: found.digest });
        }
        // The node rejects such an image.
        if modules.is_empty() && self.purpose == Purpose::Run {
            return Ok(modules);
        }

        let entry_point = entry_point(&modules, &config);
        let mut has_root = !files.is_empty();
        if let Some((whole, index)) = sources.iter().find(|(digest, _)| Some(*digest) == entry_point) {
            let (code, layers) = embedded::split(self.read_layer(*index)?.into())?;
            if !layers.is_empty() {
                let digest = Digest::of(&code);
                for module in modules.iter_mut().filter(|module| module.digest == *whole) {
                    module.digest = digest;
                }
                unpacker.restart()?;
                unpacker.stage_content(&mut &code[..], b"", MODULE_MODE)?;
                self.apply_layers(&mut unpacker, &layers, &files, &config)?;
                has_root = true;
            }
        }
        if has_root {
            unpacker.send_tree()?;
        }
        Ok(modules)
    }

    fn apply_layers(
        &self,
        unpacker: &mut Unpacker<'_>,
        embedded: &[Bytes],
        layers: &[usize],
        config: &ImageConfiguration,
    ) -> Result<(), UnpackError> {
        for layer in embedded {
            unpacker.apply_layer(&layer[..])?;
        }
        for (order, index) in layers.iter().enumerate() {
            let tar = unpacker.apply_layer(self.open_layer(*index))?;
            // Verify the diff id only if the configuration lists exactly one per tar layer.
            let diff_id = config.rootfs().diff_ids().get(order);
            if let Some(diff_id) = diff_id.filter(|_| config.rootfs().diff_ids().len() == layers.len())
                && *diff_id != tar.to_string()
            {
                return Err(UnpackError::Archive(format!("diff ID mismatch: expected {diff_id}, got {tar}")));
            }
        }
        Ok(())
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
