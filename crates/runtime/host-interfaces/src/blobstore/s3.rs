//! Blobs in an S3 bucket, under the keys `PREFIX/COLLECTION/OBJECT`.
//!
//! A collection exists if it has objects or a marker in `PREFIX/.containers`. Credentials come only from the
//! configuration: the host's environment and instance metadata are never consulted.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use std::{io, mem};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{
    GetOptions, GetRange, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload, RetryConfig,
};
use serde::Deserialize;

use super::store::{
    Chunks, Error, NAMES_PER_PAGE, ObjectId, ObjectInfo, Pages, Result, Store, Writer, decode_name,
    encode_name, staging_name,
};
use super::transport::Transport;
use crate::Container;

/// The size of each part of an upload but the last, in bytes. It is the smallest that S3 accepts.
const PART_BYTES: usize = 5 << 20;
/// How often a failed request is repeated, if that is safe.
const RETRIES_MAX: usize = 2;
/// A request is not repeated once this much time has passed.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the cleanup of a discarded upload may take. After that, its parts remain in the bucket.
const ABORT_TIMEOUT: Duration = Duration::from_secs(30);
/// The directory of empty objects that record when each collection was created.
const MARKER_DIRECTORY: &str = ".containers";
/// Starts the key of an object whose name is not a valid path, such as `/a` or `a/../b`. The encoded name follows.
const ESCAPE: &str = "%%";

/// The settings of `type = "s3"`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct S3Config {
    bucket: String,
    /// The default is Amazon S3.
    endpoint: Option<String>,
    region: Option<String>,
    #[serde(default)]
    prefix: String,
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
}

#[derive(Clone)]
pub(super) struct S3Store {
    bucket: AmazonS3,
    /// Empty, or a path with a trailing slash.
    prefix: Arc<str>,
}

impl S3Store {
    pub(super) fn new(container: Arc<dyn Container>, config: &S3Config) -> Result<Self> {
        let retry =
            RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() };
        let mut builder = AmazonS3Builder::new()
            .with_http_connector(Transport(container))
            .with_allow_http(true)
            .with_retry(retry)
            // object_store panics if a bulk response names a key that was not requested.
            .with_disable_bulk_delete(true)
            .with_bucket_name(&config.bucket)
            .with_access_key_id(&config.access_key_id)
            .with_secret_access_key(&config.secret_access_key);
        if let Some(endpoint) = &config.endpoint {
            // Errors quote the URL.
            if endpoint.contains('@')
                || !(endpoint.starts_with("http://") || endpoint.starts_with("https://"))
            {
                return Err(Error::Invalid("invalid blob_store.endpoint: expected http[s]://HOST[:PORT]"));
            }
            builder = builder.with_endpoint(endpoint);
        }
        if let Some(region) = &config.region {
            builder = builder.with_region(region);
        }
        if let Some(token) = &config.session_token {
            builder = builder.with_token(token);
        }
        let prefix = parse_path(&config.prefix)?;
        let prefix = if prefix.is_root() { String::new() } else { format!("{prefix}/") };
        Ok(Self { bucket: builder.build()?, prefix: prefix.into() })
    }

    /// The start of the keys of a collection's objects.
    fn directory(&self, collection: &str) -> String {
        format!("{}{}/", self.prefix, encode_name(collection))
    }

    fn marker(&self, collection: &str) -> Result<Path> {
        parse_path(&format!("{}{MARKER_DIRECTORY}/{}", self.prefix, encode_name(collection)))
    }

    fn key(&self, collection: &str, name: &str) -> Result<Path> {
        let directory = self.directory(collection);
        if !name.starts_with(ESCAPE) && Path::parse(name).is_ok_and(|path| path.as_ref() == name) {
            parse_path(&format!("{directory}{name}"))
        } else {
            parse_path(&format!("{directory}{ESCAPE}{}", encode_name(name)))
        }
    }

    fn path(&self, id: &ObjectId) -> Result<Path> {
        self.key(&id.collection, &id.name)
    }

    async fn head(&self, path: &Path) -> Result<Option<ObjectMeta>> {
        match self.bucket.head(path).await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            found => Ok(Some(found?)),
        }
    }

    /// Fetches the page that `options` selects, and returns it with the options for the next one.
    async fn next_page(
        self,
        directory: String,
        options: Option<PaginatedListOptions>,
    ) -> Result<Option<(Vec<String>, Option<PaginatedListOptions>)>> {
        let Some(options) = options else { return Ok(None) };
        let page = self.bucket.list_paginated(Some(&directory), options).await?;
        let names = page.result.objects.iter().filter_map(|object| {
            let key = object.location.as_ref().strip_prefix(&directory)?;
            key.strip_prefix(ESCAPE).map_or_else(|| Some(key.to_owned()), decode_name)
        });
        let names = names.collect();
        Ok(Some((names, page.page_token.map(|token| list_options(NAMES_PER_PAGE, Some(token))))))
    }
}

#[async_trait]
impl Store for S3Store {
    async fn create_collection(&self, name: &str) -> Result<()> {
        let marker = self.marker(name)?;
        if self.head(&marker).await?.is_none() {
            self.bucket.put(&marker, PutPayload::default()).await?;
        }
        Ok(())
    }

    /// The time is 0 for a collection that another tool created.
    async fn collection_created_at(&self, name: &str) -> Result<Option<u64>> {
        let marker = self.marker(name)?;
        let directory = self.directory(name);
        if let Some(marker) = self.head(&marker).await? {
            return Ok(Some(modified(&marker)));
        }
        // Unlike HEAD, this fails if the bucket is missing.
        let page = self.bucket.list_paginated(Some(&directory), list_options(1, None)).await?;
        Ok((!page.result.objects.is_empty()).then_some(0))
    }

    async fn remove_collection(&self, name: &str) -> Result<()> {
        let marker = self.marker(name)?;
        Ok(self.bucket.delete(&marker).await?)
    }

    async fn list(&self, collection: &str) -> Result<Pages> {
        let store = self.clone();
        let directory = self.directory(collection);
        let first = Some(list_options(NAMES_PER_PAGE, None));
        Ok(stream::try_unfold(first, move |options| store.clone().next_page(directory.clone(), options))
            .boxed())
    }

    async fn info(&self, id: &ObjectId) -> Result<Option<ObjectInfo>> {
        let path = self.path(id)?;
        Ok(self
            .head(&path)
            .await?
            .map(|object| ObjectInfo { size: object.size, created_at: modified(&object) }))
    }

    async fn read(&self, id: &ObjectId, range: Range<u64>) -> Result<(u64, Chunks)> {
        let path = self.path(id)?;
        let start = range.start;
        // Servers parse offsets as signed integers.
        let range =
            if i64::try_from(range.end).is_ok() { GetRange::Bounded(range) } else { GetRange::Offset(start) };
        let options = GetOptions { range: Some(range), ..GetOptions::default() };
        let error = match self.bucket.get_opts(&path, options).await {
            Ok(found) => {
                let size = found.range.end.saturating_sub(found.range.start);
                return Ok((size, found.into_stream().map(|chunk| chunk.map_err(io::Error::other)).boxed()));
            }
            Err(object_store::Error::NotFound { .. }) => return Err(id.missing()),
            Err(error) => error,
        };
        // S3 rejects a range that starts at or after the end, and thus any range of an empty object.
        match self.head(&path).await {
            Ok(Some(object)) if object.size <= start => Ok((0, stream::empty().boxed())),
            _ => Err(error.into()),
        }
    }

    fn writer(&self) -> Box<dyn Writer> {
        Box::new(S3Writer { store: self.clone(), part: Vec::new(), part_bytes: 0, multipart: None })
    }

    async fn delete(&self, collection: &str, names: &[String]) -> Result<()> {
        let mut paths = Vec::<object_store::Result<Path>>::new();
        for name in names {
            paths.push(Ok(self.key(collection, name)?));
        }
        let mut results = self.bucket.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            result?;
        }
        Ok(())
    }

    async fn copy(&self, from: &ObjectId, to: &ObjectId) -> Result<()> {
        let from = self.path(from)?;
        let to = self.path(to)?;
        Ok(self.bucket.copy(&from, &to).await?)
    }

    async fn rename(&self, from: &ObjectId, to: &ObjectId) -> Result<()> {
        let from = self.path(from)?;
        let to = self.path(to)?;
        Ok(self.bucket.rename(&from, &to).await?)
    }
}

/// Sends a small object in one request, and a larger one in parts of equal size, which some services require.
struct S3Writer {
    store: S3Store,
    /// The content that has not been sent.
    part: Vec<Bytes>,
    part_bytes: usize,
    /// The unfinished upload and its key, which is a staging key if the destination was unknown when it began.
    multipart: Option<(Box<dyn MultipartUpload>, Path)>,
}

impl S3Writer {
    async fn send_part(&mut self, destination: Option<&ObjectId>) -> Result<()> {
        let multipart = match self.multipart.take() {
            Some(multipart) => multipart,
            None => {
                let path = match destination {
                    Some(destination) => self.store.path(destination)?,
                    None => parse_path(&format!("{}{}", self.store.prefix, staging_name()))?,
                };
                let upload = self.store.bucket.put_multipart(&path).await?;
                (upload, path)
            }
        };
        let part = self.take_part();
        Ok(self.multipart.insert(multipart).0.put_part(part).await?)
    }

    fn take_part(&mut self) -> PutPayload {
        self.part_bytes = 0;
        mem::take(&mut self.part).into_iter().collect()
    }
}

#[async_trait]
impl Writer for S3Writer {
    async fn write(&mut self, mut bytes: Bytes, destination: Option<&ObjectId>) -> Result<()> {
        while !bytes.is_empty() {
            if self.part_bytes == PART_BYTES {
                self.send_part(destination).await?;
            }
            let piece = bytes.split_to(bytes.len().min(PART_BYTES - self.part_bytes));
            self.part_bytes += piece.len();
            self.part.push(piece);
        }
        Ok(())
    }

    async fn commit(&mut self, destination: &ObjectId) -> Result<()> {
        let path = self.store.path(destination)?;
        let part = self.take_part();
        let Some((upload, uploaded)) = &mut self.multipart else {
            self.store.bucket.put(&path, part).await?;
            return Ok(());
        };
        upload.put_part(part).await?;
        upload.complete().await?;
        let uploaded = uploaded.clone();
        self.multipart = None;
        if uploaded == path {
            return Ok(());
        }
        let copied = self.store.bucket.copy(&uploaded, &path).await;
        // The outcome of the write does not depend on this.
        let _ = self.store.bucket.delete(&uploaded).await;
        Ok(copied?)
    }
}

impl Drop for S3Writer {
    fn drop(&mut self) {
        if let (Some((mut upload, _)), Ok(runtime)) =
            (self.multipart.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(async move { tokio::time::timeout(ABORT_TIMEOUT, upload.abort()).await.is_ok() });
        }
    }
}

fn parse_path(key: &str) -> Result<Path> {
    Ok(Path::parse(key).map_err(object_store::Error::from)?)
}

fn list_options(count: usize, page_token: Option<String>) -> PaginatedListOptions {
    PaginatedListOptions { max_keys: Some(count), page_token, ..PaginatedListOptions::default() }
}

fn modified(object: &ObjectMeta) -> u64 {
    object.last_modified.timestamp().try_into().unwrap_or_default()
}
