//! The images that a user has built, which belong to no cluster.
//!
//! They are in a [`Store`] with its own code cache, so removing one never deletes a cluster's compiled code. A process
//! that changes the store locks it exclusively, so a rebuild cannot delete an image during a push or an export.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::path::Path;

use crate::pull::assemble;
use crate::store::NewImage;
use crate::{AppImage, DiskError, ImageInfo, OpenError, PullError, Reference, RemoveError, Store, disk};

/// Beyond this many images, those that were built or tagged least recently are removed.
const IMAGES_MAX: usize = 16;

/// A locked store of built images.
#[derive(Debug)]
pub struct BuiltImages {
    store: Store,
    _lock: File,
}

impl BuiltImages {
    /// Opens or creates the store in `dir` for reading. Blocks while it is being changed.
    ///
    /// # Errors
    /// As [`Store::open`].
    pub fn read(dir: &Path) -> Result<Self, OpenError> {
        Self::open(dir, File::lock_shared)
    }

    /// Opens or creates the store in `dir` for changes. Blocks while it is in use.
    ///
    /// # Errors
    /// As [`Store::open`].
    pub fn write(dir: &Path) -> Result<Self, OpenError> {
        let built = Self::open(dir, File::lock)?;
        // Anything in there is from an interrupted build.
        let ingest = built.store.ingest_dir()?;
        fs::remove_dir_all(&ingest).map_err(DiskError::new("remove", &ingest))?;
        built.store.remove_orphans()?;
        Ok(built)
    }

    fn open(dir: &Path, lock: fn(&File) -> std::io::Result<()>) -> Result<Self, OpenError> {
        disk::create_dir(dir)?;
        let path = dir.join("users.lock");
        let file = File::options().read(true).append(true).create(true).open(&path);
        let file = file.map_err(DiskError::new("open", &path))?;
        lock(&file).map_err(DiskError::new("lock", &path))?;
        Ok(Self { store: Store::open(Some(dir))?, _lock: file })
    }

    /// The images.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Stores an image. An earlier image that loses its last tag is deleted.
    ///
    /// # Errors
    /// If the image is invalid, or the store cannot be written.
    pub fn add(&self, app: &AppImage, tags: Vec<Reference>) -> Result<ImageInfo, PullError> {
        assemble::load(&self.store, &app.manifest, &app.blobs, tags)
    }

    /// Adds a tag to a stored image.
    ///
    /// # Errors
    /// If the image is incomplete, or the store cannot be written.
    pub fn tag(&self, image: &ImageInfo, tag: Reference) -> Result<(), PullError> {
        let id = image.id;
        let size = image.size;
        let names = vec![tag];
        let record = self.store.record(&id).ok_or(PullError::Removed)?;
        self.store.commit(NewImage {
            id,
            record,
            size,
            names,
            is_local: true,
            staged: Vec::new(),
            root: None,
        })?;
        Ok(())
    }

    /// Removes the oldest images beyond the limit, except `kept`. Returns their tags.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn evict(&self, kept: &ImageInfo) -> Result<Vec<String>, RemoveError> {
        let mut images = self.store.list();
        images.sort_by_cached_key(|image| (image.id != kept.id, Reverse(self.store.committed_at(&image.id))));
        let mut tags = Vec::new();
        for image in images.into_iter().skip(IMAGES_MAX) {
            self.store.remove(&image.id.to_string())?;
            tags.extend(image.repo_tags);
        }
        Ok(tags)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{Bundle, PATH_DEFAULT};

    #[test]
    fn next_change_removes_what_an_interrupted_one_left() {
        let dir = tempfile::tempdir().unwrap();
        let app = AppImage::from_body(Bytes::from_static(b"\0asm\x01\0\0\0")).unwrap();
        let image = BuiltImages::write(dir.path()).unwrap().add(&app, vec!["a".parse().unwrap()]).unwrap();
        let [blob, record, root] =
            ["blobs/sha256/0", "images/0.json", "roots/0"].map(|name| dir.path().join(name));
        fs::write(&blob, "").unwrap();
        fs::write(&record, "").unwrap();
        fs::create_dir(&root).unwrap();

        let built = BuiltImages::write(dir.path()).unwrap();
        assert!(!blob.exists() && !record.exists() && !root.exists());
        // Tagging requires the record and every blob.
        built.tag(&image, "b".parse().unwrap()).unwrap();
    }

    #[test]
    fn rebuilds_replace_images_and_the_oldest_is_evicted() {
        let dir = tempfile::tempdir().unwrap();
        let built = BuiltImages::write(dir.path()).unwrap();
        let add = |entrypoint: &str, tag: &str| {
            let mut bundle = Bundle::of_module(Bytes::from_static(b"\0asm\x01\0\0\0")).unwrap();
            bundle.settings.entrypoint = vec![entrypoint.to_owned()];
            built.add(&AppImage::from_bundle(bundle).unwrap(), vec![tag.parse().unwrap()]).unwrap()
        };
        add("/old", "a");
        let mut newest = add("/new", "a");
        assert_eq!(built.store().list().len(), 1);
        let image = built.store().image(&newest).unwrap();
        assert_eq!(image.run.entrypoint(), &Some(vec!["/new".to_owned()]));
        assert!(image.resolve_command("/manager", PATH_DEFAULT, "/").is_ok());

        built.tag(&newest, "b".parse().unwrap()).unwrap();
        let record = dir.path().join(format!("images/{}.json", newest.id.to_hex()));
        File::open(record).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        for index in 0..IMAGES_MAX {
            newest = add(&format!("/{index}"), &format!("c:{index}"));
        }
        assert_eq!(
            built.evict(&newest).unwrap(),
            ["docker.io/library/a:latest", "docker.io/library/b:latest"]
        );
        assert_eq!(built.store().list().len(), IMAGES_MAX);
    }
}
