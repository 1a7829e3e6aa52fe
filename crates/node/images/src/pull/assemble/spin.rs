//! Assembles a Spin application, as `spin registry push` publishes it.
//!
//! The locked application is a layer or, in older artifacts, the configuration. It refers to modules and static
//! files by digest. A file's content is inline, a layer, or a member of an archive layer. Coracle adds an ordinary
//! layer for SQL migrations.

use std::collections::HashSet;
use std::io::Read as _;
use std::path::Path;

use coracle_spin::{AppError, ComponentLayout, Content};
use oci_spec::image::{Descriptor, MediaType};

use super::{Assembly, inspect_layer};
use crate::embedded::LayerError;
use crate::oci::{DOCUMENT_BYTES_MAX, media};
use crate::pull::PullError;
use crate::store::Module;
use crate::unpack::{self, DigestUnpacker, Limits, Unpacker};
use crate::{Digest, DiskError, InvalidDigest};

impl Assembly<'_> {
    /// Returns one module per component, and writes the static files to `root` if there are any.
    pub(super) fn spin_contents(
        &self,
        locked: &Descriptor,
        root: &Path,
    ) -> Result<(Vec<Module>, Option<Unpacker>), PullError> {
        let components = self.read_components(locked)?;
        let mut modules = Vec::new();
        let mut checked = HashSet::new();
        for component in &components {
            let (layer, path) = self.find_layer(&component.digest).ok_or_else(|| {
                AppError::Malformed(format!("no layer contains the source of component {:?}", component.id))
            })?;
            let digest = parse_digest(&component.digest)?;
            if checked.insert(digest) && inspect_layer(layer, path)?.has_layers {
                return Err(LayerError::Unsupported.into());
            }
            modules.push(Module { path: component.id.clone(), digest });
        }
        let has_files = components.iter().any(|component| !component.files.is_empty())
            || self.manifest.layers().iter().any(|layer| *layer.media_type() == MediaType::ImageLayerGzip);
        let unpacker = if has_files { Some(self.unpack_files(&components, root)?) } else { None };
        Ok((modules, unpacker))
    }

    fn read_components(&self, locked: &Descriptor) -> Result<Vec<ComponentLayout>, PullError> {
        let Some((_, path)) = self.find_layer(locked.digest().as_ref()) else {
            return Ok(ComponentLayout::list(self.config)?);
        };
        let mut json = Vec::new();
        let max = DOCUMENT_BYTES_MAX as u64;
        unpack::open(path)?.take(max + 1).read_to_end(&mut json).map_err(DiskError::new("read", path))?;
        if json.len() > DOCUMENT_BYTES_MAX {
            return Err(PullError::TooLarge { what: "configuration", bytes: locked.size(), max });
        }
        Ok(ComponentLayout::list(&json)?)
    }

    fn unpack_files(&self, components: &[ComponentLayout], root: &Path) -> Result<Unpacker, PullError> {
        let mut files = DigestUnpacker::new(self.scratch.join("contents"), Limits::default())?;
        for (layer, path) in self.manifest.layers().iter().zip(self.paths) {
            let media_type: &str = layer.media_type().as_ref();
            if media_type == media::SPIN_ARCHIVE {
                files.add_archive(unpack::open(path)?)?;
            } else if media_type == media::FILES {
                files.apply_layer(unpack::open(path)?)?;
            }
        }
        for component in components {
            for (name, content) in &component.files {
                let digest = match content {
                    Content::Inline(bytes) => files.add(bytes.as_slice())?,
                    Content::Digest(text) => {
                        let digest = parse_digest(text)?;
                        if !files.contains(&digest)
                            && let Some((_, path)) = self.find_layer(text)
                        {
                            files.add(unpack::open(path)?)?;
                        }
                        digest
                    }
                };
                files.place(&format!("{}/{name}", component.files_dir), &digest)?;
            }
        }
        Ok(files.write(root)?)
    }

    /// Finds a layer and its blob. Only this image's layers are searched, so an application cannot name the
    /// content of another image.
    fn find_layer(&self, digest: &str) -> Option<(&Descriptor, &Path)> {
        let layers = self.manifest.layers();
        let index = layers.iter().position(|layer| {
            let own: &str = layer.digest().as_ref();
            own == digest
        })?;
        Some((&layers[index], self.paths[index].as_path()))
    }
}

fn parse_digest(text: &str) -> Result<Digest, AppError> {
    text.parse().map_err(|error: InvalidDigest| AppError::Malformed(error.to_string()))
}
