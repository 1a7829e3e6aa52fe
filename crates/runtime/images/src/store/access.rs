//! Decides which cached images a namespace may use, and which cached content a pull may reuse.
//!
//! Privacy is a property of names, not of content. A name that was pulled from `coracle.local/<namespace>/` is
//! visible only to that namespace, and an image is visible if one of its names is. The index is therefore all that
//! a decision needs, even offline. An image gains a name only from a source that can see it or supplies its bytes.
//!
//! The store knows namespaces only by name. Kubelets keep a recreated namespace from its predecessor's private images.

use std::collections::HashSet;

use super::{ImageInfo, Record, Store};
use crate::index::{Images, IndexedImage};
use crate::{CLUSTER_REGISTRY, Digest, Reference};

/// A pod named a repository of another namespace.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error(
    "images under {registry}/{owner}/ are private to namespace {owner:?}; push the image under \
     {registry}/{namespace}/, or without a prefix to share it with all namespaces",
    registry = CLUSTER_REGISTRY
)]
pub struct PrivateImage {
    owner: String,
    namespace: String,
}

impl Store {
    /// Checks that pods in `namespace` may pull `reference`. The result does not reveal whether it was pushed.
    ///
    /// # Errors
    /// If it has another namespace's prefix, and is neither built in nor loaded locally.
    pub fn check_pull(&self, reference: &str, namespace: &str) -> Result<(), PrivateImage> {
        let name = reference.parse::<Reference>().ok();
        match name.as_ref().and_then(Reference::owner) {
            Some(owner) if owner != namespace && self.resolve_local(reference).is_none() => {
                Err(PrivateImage { owner: owner.to_owned(), namespace: namespace.to_owned() })
            }
            _ => Ok(()),
        }
    }

    /// Like [`Store::resolve`], but without the images and names that are private to other namespaces.
    pub fn resolve_for(&self, reference: &str, namespace: &str) -> Option<ImageInfo> {
        self.check_pull(reference, namespace).ok()?;
        let loaded = self.loaded_images();
        let id = self.find(&loaded, reference)?.id;
        // Knowing a digest does not grant access to another repository, even of the same namespace.
        let pinned = reference.parse::<Reference>().ok().filter(|name| name.digest().is_some());
        let is_reachable = |name: &Reference, entry: &IndexedImage| {
            pinned.as_ref().is_none_or(|pinned| {
                is_visible(name, entry, None) || name.repository() == pinned.repository()
            })
        };
        let visible: Images = loaded
            .iter()
            .filter(|(name, entry)| entry.digest == id && is_visible(name, entry, Some(namespace)))
            .filter(|(name, entry)| is_reachable(name, entry))
            .map(|(name, entry)| (name.clone(), *entry))
            .collect();
        self.by_digest(&visible, id)
    }

    /// Whether `reference`, a name or an id, finds a cached image only for pods in one namespace.
    pub fn is_private(&self, reference: &str) -> bool {
        // No namespace has an empty name.
        self.resolve(reference).is_some() && self.resolve_for(reference, "").is_none()
    }

    /// Whether a pull of `name` may reuse a cached image. Any registry can claim to have any digest, so it must prove
    /// that it has all other content. A reusable blob does not count, because it can be a copy of a private manifest.
    pub(crate) fn may_reuse_image(&self, name: &Reference, id: &Digest) -> bool {
        let images = self.loaded_images();
        let mut visible = images.iter().filter(|(known, entry)| is_visible(known, entry, name.owner()));
        visible.any(|(_, entry)| entry.digest == *id && entry.has_record)
            && self.record(id).is_some_and(|record| is_shared_with(name, id, &record, &images))
    }

    /// Like [`Self::may_reuse_image`] for a blob. This reads the records of all images until one has it.
    pub(crate) fn may_reuse_blob(&self, name: &Reference, blob: &Digest) -> bool {
        let images = self.loaded_images();
        let visible = images.iter().filter(|(known, entry)| is_visible(known, entry, name.owner()));
        let mut seen = HashSet::new();
        visible.filter(|(_, entry)| seen.insert((entry.digest, entry.has_record))).any(|(_, entry)| {
            if !entry.has_record {
                return entry.digest == *blob;
            }
            self.record(&entry.digest).is_some_and(|record| {
                record.parts().any(|part| part == *blob)
                    && is_shared_with(name, &entry.digest, &record, &images)
            })
        })
    }
}

/// An image that needed credentials is shared only within its repository.
fn is_shared_with(name: &Reference, id: &Digest, record: &Record, images: &Images) -> bool {
    let is_in_repository = |(known, entry): (&Reference, &IndexedImage)| {
        entry.digest == *id && (known.domain(), known.path()) == (name.domain(), name.path())
    };
    !record.is_private || images.iter().any(is_in_repository)
}

/// Whether a name is visible to `namespace` or, without one, to all namespaces.
fn is_visible(name: &Reference, entry: &IndexedImage, namespace: Option<&str>) -> bool {
    entry.is_local || name.owner().is_none_or(|owner| Some(owner) == namespace)
}
