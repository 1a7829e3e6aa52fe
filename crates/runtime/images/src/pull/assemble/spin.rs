//! Assembles a Spin application, as `spin registry push` publishes it.
//!
//! The locked application is a layer or, in older artifacts, the configuration. It refers to modules and static
//! files by digest. A file's content is inline, a layer, or a member of an archive layer. Coracle adds an ordinary
//! layer for SQL migrations.

use std::collections::HashSet;
use std::io::Read as _;

use coracle_confinement::job::Failure;
use coracle_spin::{AppError, ComponentLayout, Content};
use oci_spec::image::{Descriptor, MediaType};

use super::job::Source;
use crate::embedded::LayerError;
use crate::oci::{DOCUMENT_BYTES_MAX, media};
use crate::pull::PullError;
use crate::store::Module;
use crate::unpack::{DigestUnpacker, Limits};
use crate::{Digest, InvalidDigest};

impl Source<'_> {
    /// Returns one module per component, and sends the static files if there are any.
    pub(super) fn spin_contents(&self, locked: &Descriptor) -> Result<Vec<Module>, Failure> {
        let components = self.read_components(locked)?;
        let mut modules = Vec::new();
        let mut checked = HashSet::new();
        for component in &components {
            let index = self.find_layer(&component.digest).ok_or_else(|| {
                AppError::Malformed(format!("no layer contains the source of component {:?}", component.id))
            })?;
            let digest = parse_digest(&component.digest)?;
            if checked.insert(digest) && self.inspect_layer(index)?.has_layers {
                return Err(LayerError::Unsupported.into());
            }
            modules.push(Module { path: component.id.clone(), digest });
        }
        let has_files = components.iter().any(|component| !component.files.is_empty())
            || self.manifest.layers().iter().any(|layer| *layer.media_type() == MediaType::ImageLayerGzip);
        if has_files {
            self.unpack_files(&components)?;
        }
        Ok(modules)
    }

    fn read_components(&self, locked: &Descriptor) -> Result<Vec<ComponentLayout>, Failure> {
        let Some(index) = self.find_layer(locked.digest().as_ref()) else {
            return Ok(ComponentLayout::list(&self.config)?);
        };
        let mut json = Vec::new();
        let max = DOCUMENT_BYTES_MAX as u64;
        self.open_layer(index).take(max + 1).read_to_end(&mut json)?;
        if json.len() > DOCUMENT_BYTES_MAX {
            return Err(PullError::TooLarge { what: "configuration", bytes: locked.size(), max }.into());
        }
        Ok(ComponentLayout::list(&json)?)
    }

    fn unpack_files(&self, components: &[ComponentLayout]) -> Result<(), Failure> {
        let mut files = DigestUnpacker::new(self.parent, Limits::default());
        for (index, layer) in self.manifest.layers().iter().enumerate() {
            let media_type: &str = layer.media_type().as_ref();
            if media_type == media::SPIN_ARCHIVE {
                files.add_archive(self.open_layer(index))?;
            } else if media_type == media::FILES {
                files.apply_layer(self.open_layer(index))?;
            }
        }
        for component in components {
            for (name, content) in &component.files {
                let digest = match content {
                    Content::Inline(bytes) => files.add(bytes.as_slice())?,
                    Content::Digest(text) => {
                        let digest = parse_digest(text)?;
                        if !files.contains(&digest)
                            && let Some(index) = self.find_layer(text)
                        {
                            files.add(self.open_layer(index))?;
                        }
                        digest
                    }
                };
                files.place(&format!("{}/{name}", component.files_dir), &digest)?;
            }
        }
        Ok(files.send_tree()?)
    }

    /// Finds a layer's index. Only this image's layers are searched, so an application cannot name the
    /// content of another image.
    fn find_layer(&self, digest: &str) -> Option<usize> {
        self.manifest.layers().iter().position(|layer| {
            let own: &str = layer.digest().as_ref();
            own == digest
        })
    }
}

fn parse_digest(text: &str) -> Result<Digest, AppError> {
    text.parse().map_err(|error: InvalidDigest| AppError::Malformed(error.to_string()))
}
