//! Blobs in a directory of the container: a subdirectory for each collection, and a file for each object.
//!
//! An object is written to a staging file, synchronized, and renamed into place. Readers keep the file that they opened.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use bytes::Bytes;
use coracle_util::budget::Resource;
use futures::{StreamExt, TryStreamExt, stream};

use super::store::{
    Chunks, Error, NAMES_PER_PAGE, ObjectId, ObjectInfo, Pages, Result, STAGING_DIRECTORY, Store, Writer,
    decode_name, encode_name, staging_name,
};
use crate::Container;
use crate::files::{File, FileNames, Files};

/// The bytes that are read in one step.
const READ_BYTES: u64 = 64 << 10;
/// Staging files that have not changed for this long were left by a crash. They are deleted when a store is opened.
const STAGING_AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Clone)]
pub(super) struct DirectoryStore {
    container: Arc<dyn Container>,
    files: Arc<dyn Files>,
    /// An absolute path without a trailing slash. The directory is created by the first write.
    root: Arc<str>,
}

impl DirectoryStore {
    pub(super) async fn open(container: Arc<dyn Container>, path: &str) -> Result<Self> {
        if !path.starts_with('/') {
            return Err(Error::Invalid("invalid blob_store.path: expected an absolute path"));
        }
        let store = Self { files: container.files()?, container, root: path.trim_end_matches('/').into() };
        let staging = format!("{}/{STAGING_DIRECTORY}", store.root);
        // This fails on a new or read-only volume, which is still usable.
        let _ = store.run(move |files| remove_stale_files(files, &staging)).await;
        Ok(store)
    }

    async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&dyn Files) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let files = Arc::clone(&self.files);
        self.container.blocking(move || operation(&*files)).await?
    }

    fn directory(&self, collection: &str) -> String {
        format!("{}/{}", self.root, encode_name(collection))
    }

    fn path(&self, id: &ObjectId) -> String {
        format!("{}/{}", self.directory(&id.collection), encode_name(&id.name))
    }

    fn into_pages(self, names: FileNames) -> Pages {
        stream::try_unfold(names, move |names| self.clone().next_page(names)).boxed()
    }

    async fn next_page(self, mut names: FileNames) -> Result<Option<(Vec<String>, FileNames)>> {
        let next = self.run(move |_| {
            let page = names.by_ref().take(NAMES_PER_PAGE).collect::<io::Result<Vec<_>>>()?;
            Ok((!page.is_empty())
                .then(|| (page.iter().filter_map(|name| decode_name(name)).collect(), names)))
        });
        Ok(next.await?)
    }

    async fn next_chunk(
        self,
        file: Arc<dyn File>,
        left: Range<u64>,
    ) -> io::Result<Option<(Bytes, Range<u64>)>> {
        if left.is_empty() {
            return Ok(None);
        }
        self.run(move |_| {
            let mut buffer = vec![0; READ_BYTES.min(left.end - left.start) as usize];
            let count = file.read_at(&mut buffer, left.start)?;
            if count == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            buffer.truncate(count);
            Ok(Some((Bytes::from(buffer), left.start + count as u64..left.end)))
        })
        .await
    }
}

#[async_trait]
impl Store for DirectoryStore {
    async fn create_collection(&self, name: &str) -> Result<()> {
        let path = self.directory(name);
        Ok(self.run(move |files| create_directories(files, &path)).await?)
    }

    /// File systems do not report creation times consistently, so this is the time of the last change.
    async fn collection_created_at(&self, name: &str) -> Result<Option<u64>> {
        let path = self.directory(name);
        let found = self.run(move |files| optional(files.metadata(&path))).await?;
        Ok(found.filter(|found| found.is_directory).map(|found| found.modified))
    }

    async fn remove_collection(&self, name: &str) -> Result<()> {
        let path = self.directory(name);
        let removed = self.run(move |files| {
            optional(files.remove_directory(&path))?;
            files.sync_directory(parent(&path))
        });
        Ok(removed.await?)
    }

    async fn list(&self, collection: &str) -> Result<Pages> {
        let store = self.clone();
        let path = self.directory(collection);
        let names = self.run(move |files| optional(files.list(&path))).await?;
        let names = names.ok_or_else(|| Error::NoSuchCollection(collection.to_owned()))?;
        Ok(store.into_pages(names))
    }

    async fn info(&self, id: &ObjectId) -> Result<Option<ObjectInfo>> {
        let path = self.path(id);
        let found = self.run(move |files| optional(files.metadata(&path))).await?;
        let file = found.filter(|found| !found.is_directory);
        Ok(file.map(|file| ObjectInfo { size: file.size, created_at: file.modified }))
    }

    async fn read(&self, id: &ObjectId, range: Range<u64>) -> Result<(u64, Chunks)> {
        let store = self.clone();
        let path = self.path(id);
        let opened =
            self.run(move |files| optional(files.open(&path).and_then(|file| Ok((file.size()?, file)))));
        let (size, file) = opened.await?.ok_or_else(|| id.missing())?;
        let file = Arc::<dyn File>::from(file);
        let range = range.start.min(size)..range.end.min(size);
        let length = range.end - range.start;
        Ok((
            length,
            stream::try_unfold(range, move |left| store.clone().next_chunk(Arc::clone(&file), left)).boxed(),
        ))
    }

    fn writer(&self) -> Box<dyn Writer> {
        Box::new(FileWriter { store: self.clone(), staged: None })
    }

    async fn delete(&self, collection: &str, names: &[String]) -> Result<()> {
        let directory = self.directory(collection);
        let names = names.to_vec();
        let deleted = self.run(move |files| {
            for name in names {
                optional(files.remove_file(&format!("{directory}/{}", encode_name(&name))))?;
            }
            optional(files.sync_directory(&directory)).map(drop)
        });
        Ok(deleted.await?)
    }

    async fn copy(&self, from: &ObjectId, to: &ObjectId) -> Result<()> {
        let _memory = self.container.budget().reserve(Resource::Memory, READ_BYTES)?;
        let (_, mut chunks) = self.read(from, 0..u64::MAX).await?;
        let mut writer = self.writer();
        while let Some(chunk) = chunks.try_next().await? {
            writer.write(chunk, Some(to)).await?;
        }
        writer.commit(to).await
    }

    async fn rename(&self, from: &ObjectId, to: &ObjectId) -> Result<()> {
        let from = self.path(from);
        let to = self.path(to);
        let renamed = self.run(move |files| {
            files.rename(&from, &to)?;
            files.sync_directory(parent(&to))?;
            files.sync_directory(parent(&from))
        });
        Ok(renamed.await?)
    }
}

struct FileWriter {
    store: DirectoryStore,
    /// `None` before the first write, and while a blocking thread has the file.
    staged: Option<StagedFile>,
}

impl FileWriter {
    /// Passes the staging file, which is created on first use, to a blocking thread.
    async fn with_file<T: Send + 'static>(
        &mut self,
        operation: impl FnOnce(StagedFile) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let staged = self.staged.take();
        let store = self.store.clone();
        self.store.run(move |_| operation(staged.map_or_else(|| StagedFile::create(&store), Ok)?)).await
    }
}

#[async_trait]
impl Writer for FileWriter {
    async fn write(&mut self, bytes: Bytes, _: Option<&ObjectId>) -> Result<()> {
        let staged = self
            .with_file(move |mut staged| {
                staged.file.write_at(&bytes, staged.size)?;
                staged.size += bytes.len() as u64;
                Ok(staged)
            })
            .await?;
        self.staged = Some(staged);
        Ok(())
    }

    async fn commit(&mut self, destination: &ObjectId) -> Result<()> {
        let path = self.store.path(destination);
        let committed = self.with_file(move |staged| {
            staged.file.sync()?;
            staged.files.rename(&staged.path, &path)?;
            staged.files.sync_directory(parent(&path))
        });
        Ok(committed.await?)
    }
}

impl Drop for FileWriter {
    fn drop(&mut self) {
        if let (Some(staged), Ok(runtime)) = (self.staged.take(), tokio::runtime::Handle::try_current()) {
            let container = Arc::clone(&self.store.container);
            runtime.spawn(async move { container.run_blocking(Box::new(move || drop(staged))).await });
        }
    }
}

/// A staging file. Dropping it deletes the file, unless it was renamed, and may block.
struct StagedFile {
    files: Arc<dyn Files>,
    path: String,
    file: Box<dyn File>,
    size: u64,
}

impl StagedFile {
    fn create(store: &DirectoryStore) -> io::Result<Self> {
        let files = Arc::clone(&store.files);
        let path = format!("{}/{}", store.root, staging_name());
        create_directories(&*files, parent(&path))?;
        Ok(Self { file: files.create(&path)?, files, path, size: 0 })
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        let _ = self.files.remove_file(&self.path);
    }
}

/// Durably creates a directory and its missing parents.
fn create_directories(files: &dyn Files, path: &str) -> io::Result<()> {
    if let Some(found) = optional(files.metadata(path))? {
        return if found.is_directory { Ok(()) } else { Err(ErrorKind::NotADirectory.into()) };
    }
    if !parent(path).is_empty() {
        create_directories(files, parent(path))?;
    }
    match files.create_directory(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => files.sync_directory(parent(path)),
    }
}

fn remove_stale_files(files: &dyn Files, directory: &str) -> io::Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let cutoff = now.saturating_sub(STAGING_AGE_MAX).as_secs();
    for name in files.list(directory)? {
        let path = format!("{directory}/{}", name?);
        if optional(files.metadata(&path))?.is_some_and(|file| file.modified < cutoff) {
            optional(files.remove_file(&path))?;
        }
    }
    Ok(())
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

/// Turns "not found", and no other error, into `None`.
fn optional<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
