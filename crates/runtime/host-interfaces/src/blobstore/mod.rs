//! Blob storage in a directory or an S3 bucket.
//!
//! A container has one [`Store`], which is opened on first use. `wasi:blobstore` calls a collection of objects a
//! container; this module calls it a [`Collection`], since that word is taken.

mod directory;
mod download;
mod s3;
mod store;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod transport;
mod upload;
mod wasi;

use std::collections::VecDeque;
use std::sync::Arc;

use coracle_util::budget::{Reservation, Resource};
use futures::TryStreamExt;
use serde::Deserialize;
use tokio::sync::OnceCell;

use crate::Context;
use directory::DirectoryStore;
use download::Download;
use s3::{S3Config, S3Store};
use store::{Error, NAME_BYTES_MAX, NAMES_PER_PAGE, ObjectId, ObjectInfo, Pages, Result, Store, check_name};
pub(crate) use wasi::add_to_linker;
pub use wasi::never_finishes_blobs;

/// Without configuration, a volume at either path selects the directory [`DEFAULT_PATH`].
const DEFAULT_VOLUMES: [&str; 2] = ["/data", DEFAULT_PATH];
const DEFAULT_PATH: &str = "/data/blobs";
/// The memory of a collection's handle, in bytes.
const COLLECTION_BYTES: usize = NAME_BYTES_MAX + 256;
/// The memory of a name in a list besides its content, in bytes.
const NAME_OVERHEAD_BYTES: usize = 64;

/// The `[blob_store]` table.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
enum StoreConfig {
    FileSystem { path: String },
    S3(S3Config),
}

/// A container's store, once it is open.
#[derive(Default)]
struct Blobs(OnceCell<Arc<dyn Store>>);

async fn open_store(context: &Context) -> Result<Arc<dyn Store>> {
    context.state::<Blobs>().0.get_or_try_init(|| create_store(context)).await.cloned()
}

async fn create_store(context: &Context) -> Result<Arc<dyn Store>> {
    let container = Arc::clone(&context.container);
    let config = crate::config::entry(context.config().await?.blob_store.as_ref())?;
    let path = match &config {
        Some(StoreConfig::S3(config)) => return Ok(Arc::new(S3Store::new(container, config)?)),
        Some(StoreConfig::FileSystem { path }) => path.as_str(),
        None => {
            let files = container.files()?;
            if !DEFAULT_VOLUMES.iter().any(|path| files.is_mount_point(path)) {
                return Err(Error::NotConfigured);
            }
            DEFAULT_PATH
        }
    };
    Ok(Arc::new(DirectoryStore::open(container, path).await?))
}

/// A handle to a collection of objects.
pub struct Collection {
    store: Arc<dyn Store>,
    name: String,
    memory: Reservation,
}

impl Collection {
    /// Returns a handle without checking that the collection exists.
    async fn new(context: &Context, name: String) -> Result<Self> {
        check_name(&name)?;
        let memory = context.reserve(COLLECTION_BYTES)?;
        Ok(Self { store: open_store(context).await?, name, memory })
    }

    /// Opens a collection, and creates it if it is missing.
    async fn create(context: &Context, name: String) -> Result<Self> {
        let collection = Self::new(context, name).await?;
        collection.store.create_collection(&collection.name).await?;
        Ok(collection)
    }

    async fn open(context: &Context, name: String) -> Result<Self> {
        let collection = Self::new(context, name).await?;
        collection.created_at().await?;
        Ok(collection)
    }

    async fn exists(context: &Context, name: String) -> Result<bool> {
        let collection = Self::new(context, name).await?;
        Ok(collection.store.collection_created_at(&collection.name).await?.is_some())
    }

    /// Deletes a collection and its objects. Deleting a missing collection succeeds.
    async fn delete(context: &Context, name: String) -> Result<()> {
        let collection = Self::new(context, name).await?;
        match collection.clear().await {
            Err(Error::NoSuchCollection(_)) => Ok(()),
            Err(error) => Err(error),
            Ok(()) => collection.store.remove_collection(&collection.name).await,
        }
    }

    async fn created_at(&self) -> Result<u64> {
        let created_at = self.store.collection_created_at(&self.name).await?;
        created_at.ok_or_else(|| Error::NoSuchCollection(self.name.clone()))
    }

    fn object(&self, name: String) -> Result<ObjectId> {
        ObjectId::new(self.name.clone(), name)
    }

    async fn has_object(&self, name: String) -> Result<bool> {
        let id = self.object(name)?;
        Ok(self.store.info(&id).await?.is_some())
    }

    async fn object_info(&self, name: String) -> Result<(ObjectId, ObjectInfo)> {
        let id = self.object(name)?;
        let info = self.store.info(&id).await?.ok_or_else(|| id.missing())?;
        Ok((id, info))
    }

    /// Starts to read the bytes from `first` through `last`, or to the end of the object if that comes first.
    async fn read(&self, name: String, first: u64, last: u64) -> Result<Download> {
        let id = self.object(name)?;
        if first > last {
            return Err(Error::Invalid("invalid range: the start is after the end"));
        }
        Download::start(&*self.store, &id, first..last.saturating_add(1), self.memory.budget()).await
    }

    async fn list(&self) -> Result<Listing> {
        let mut memory = self.reserve(COLLECTION_BYTES)?;
        let mut pages = self.store.list(&self.name).await?;
        // Some guests ignore errors of later calls, so the first page is fetched here.
        let page = pages.try_next().await?.unwrap_or_default();
        memory.grow(names_bytes(&page) as u64)?;
        Ok(Listing { pages: Some(pages), page: page.into(), failure: None, memory })
    }

    async fn delete_objects(&self, names: Vec<String>) -> Result<()> {
        let _memory = self.reserve(2 * names_bytes(&names))?;
        names.iter().try_for_each(|name| check_name(name))?;
        for page in names.chunks(NAMES_PER_PAGE) {
            self.store.delete(&self.name, page).await?;
        }
        Ok(())
    }

    async fn clear(&self) -> Result<()> {
        let mut pages = self.store.list(&self.name).await?;
        while let Some(names) = pages.try_next().await? {
            self.delete_objects(names).await?;
        }
        Ok(())
    }

    fn reserve(&self, bytes: usize) -> Result<Reservation> {
        Ok(self.memory.budget().reserve(Resource::Memory, bytes as u64)?)
    }
}

/// Copies an object into an existing collection, and deletes the original if `is_move`.
async fn transfer(context: &Context, from: ObjectId, to: ObjectId, is_move: bool) -> Result<()> {
    let store = Collection::open(context, to.collection.clone()).await?.store;
    store.info(&from).await?.ok_or_else(|| from.missing())?;
    match is_move {
        _ if from == to => Ok(()),
        true => store.rename(&from, &to).await,
        false => store.copy(&from, &to).await,
    }
}

/// The names of a collection's objects, fetched a page at a time.
pub struct Listing {
    /// `None` after the last page.
    pages: Option<Pages>,
    page: VecDeque<String>,
    /// Every call after a failure repeats it, so that a partial listing never looks complete.
    failure: Option<String>,
    memory: Reservation,
}

impl Listing {
    /// Returns up to `count` names, and whether they are the last.
    async fn read(&mut self, count: u64) -> Result<(Vec<String>, bool)> {
        let mut memory = self.memory.budget().empty(Resource::Memory);
        let mut names = Vec::new();
        let (_, is_done) = self
            .advance(count, |name| {
                memory.grow((name.len() + NAME_OVERHEAD_BYTES) as u64)?;
                names.push(name);
                Ok(())
            })
            .await?;
        Ok((names, is_done))
    }

    /// Passes up to `count` names to `visit`. Returns their number, and whether they are the last.
    async fn advance(&mut self, count: u64, visit: impl FnMut(String) -> Result<()>) -> Result<(u64, bool)> {
        if let Some(failure) = &self.failure {
            return Err(Error::Other(failure.clone()));
        }
        let result = self.try_advance(count, visit).await;
        result.inspect_err(|error| self.failure = Some(error.to_string()))
    }

    async fn try_advance(
        &mut self,
        count: u64,
        mut visit: impl FnMut(String) -> Result<()>,
    ) -> Result<(u64, bool)> {
        let mut visited = 0;
        loop {
            while visited < count
                && let Some(name) = self.page.pop_front()
            {
                visit(name)?;
                visited += 1;
            }
            let is_empty = self.page.is_empty();
            let Some(pages) = self.pages.as_mut().filter(|_| is_empty) else {
                return Ok((visited, is_empty));
            };
            match pages.try_next().await? {
                Some(page) => {
                    self.memory.resize((COLLECTION_BYTES + names_bytes(&page)) as u64)?;
                    self.page = page.into();
                }
                None => self.pages = None,
            }
        }
    }
}

fn names_bytes(names: &[String]) -> usize {
    names.iter().map(|name| name.len() + NAME_OVERHEAD_BYTES).sum()
}
