//! Finds the earlier versions that a download can be a [delta](crate::delta) from. They always come from the same
//! repository. A poor choice costs only bytes.

use std::collections::BTreeSet;

use oci_spec::image::{Descriptor, ImageManifest};

use super::Store;
use crate::delta::{BASES_MAX, Content};
use crate::oci::{self, Document, digest_of};
use crate::{CLUSTER_REGISTRY, CompilationTarget, Digest, Reference};

impl Store {
    /// The manifests of the newest images in the repository of `name`.
    pub(crate) fn recent_manifests(&self, name: &Reference) -> Vec<ImageManifest> {
        let read = |id| match Document::parse(&std::fs::read(self.existing_blob_path(&id)?).ok()?).ok()? {
            Document::Image(manifest) => Some(ImageManifest::clone(&manifest)),
            Document::Index(_) => None,
        };
        self.versions(name).filter_map(read).take(BASES_MAX).collect()
    }

    /// The bases for a blob of `new`: from each earlier image, the replaced blob of that type that is closest in size.
    pub(crate) fn blob_bases(
        &self,
        earlier: &[ImageManifest],
        new: &ImageManifest,
        blob: &Descriptor,
    ) -> Vec<Content> {
        let base = |old| {
            let is_kept =
                |descriptor: &Descriptor| oci::blobs(new).any(|kept| kept.digest() == descriptor.digest());
            let similar = oci::blobs(old).filter(|descriptor| descriptor.media_type() == blob.media_type());
            let digest =
                digest_of(similar.min_by_key(|descriptor| {
                    (is_kept(descriptor), descriptor.size().abs_diff(blob.size()))
                })?)
                .ok()?;
            Content::open(digest, &self.existing_blob_path(&digest)?, 0).ok()
        };
        earlier.iter().filter_map(base).collect()
    }

    /// The cached code of earlier versions of a module.
    pub(crate) fn code_bases(&self, module: &Digest, target: &CompilationTarget) -> Vec<Content> {
        let Some((name, path)) = self.uses_of(module).into_iter().next() else { return Vec::new() };
        let base = |id| {
            let old = self.record(&id)?.modules.into_iter().min_by_key(|old| old.path != path)?;
            self.code_cache().content(&old.digest, target).ok()
        };
        self.versions(&name).filter_map(base).take(BASES_MAX).collect()
    }

    /// The path of a repository in the cluster registry that a module was pulled from.
    pub fn cluster_repository_of(&self, module: &Digest) -> Option<String> {
        let (name, _) =
            self.uses_of(module).into_iter().find(|(name, _)| name.domain() == CLUSTER_REGISTRY)?;
        Some(name.path().to_owned())
    }

    /// The images that contain a module, and its path in each.
    fn uses_of(&self, module: &Digest) -> Vec<(Reference, String)> {
        let images = self.loaded_images();
        let uses = images.iter().filter_map(|(name, image)| {
            let found = self
                .record(&image.digest)?
                .modules
                .into_iter()
                .find(|candidate| candidate.digest == *module)?;
            Some((name.clone(), found.path))
        });
        uses.collect()
    }

    /// The ids of the images in the repository of `name`, most recently pulled first.
    fn versions(&self, name: &Reference) -> impl Iterator<Item = Digest> {
        let images = self.loaded_images();
        let related = images.iter().filter(|(known, image)| {
            image.has_record && (known.domain(), known.path()) == (name.domain(), name.path())
        });
        let pulled_at = |id| self.existing_blob_path(id)?.metadata().ok()?.modified().ok();
        let sorted: BTreeSet<_> =
            related.map(|(_, image)| (pulled_at(&image.digest), image.digest)).collect();
        sorted.into_iter().rev().map(|(_, id)| id)
    }
}
