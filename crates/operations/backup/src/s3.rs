//! Blocking access to S3-compatible storage through `object_store` and the shared HTTP client.

use std::fmt;
use std::io::{self, Read};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use coracle_dialer::Dialer;
use futures::TryStreamExt as _;
use futures::stream::BoxStream;
use http_body_util::BodyExt as _;
use jiff::Timestamp;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use object_store::path::Path;
use object_store::{ClientOptions, MultipartUpload, ObjectStore as _, ObjectStoreExt as _};
use tokio::runtime::Handle;
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::location::StoredArchive;

/// The size of an upload's parts, one of which is in memory. S3 allows 10,000 parts, so 156 GiB in total.
const PART_BYTES: usize = 16 << 20;
/// How long a request may take until its response headers arrive. Allows a part to be sent at 220 kbit/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

/// An object, or a prefix of objects, in a bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct S3Path {
    bucket: String,
    path: Path,
}

impl fmt::Display for S3Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.bucket, self.path)
    }
}

impl S3Path {
    /// Parses `BUCKET` or `BUCKET/PATH`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (bucket, path) = text.split_once('/').unwrap_or((text, ""));
        let is_valid =
            !bucket.is_empty() && bucket.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c));
        is_valid.then_some(Self { bucket: bucket.to_owned(), path: Path::parse(path).ok()? })
    }

    pub(crate) fn join(&self, name: &str) -> Self {
        Self { bucket: self.bucket.clone(), path: self.path.clone().join(name) }
    }

    pub(crate) fn open(&self) -> io::Result<(Box<dyn Read>, u64)> {
        let bucket = self.bucket()?;
        let object = block_on(bucket.get(&self.path))?;
        let size = object.meta.size;
        Ok((Box::new(SyncIoBridge::new(StreamReader::new(object.into_stream().map_err(to_io)))), size))
    }

    pub(crate) async fn stream(&self) -> io::Result<BoxStream<'static, io::Result<Bytes>>> {
        let bucket = self.bucket()?;
        let object = bucket.get(&self.path).await.map_err(to_io)?;
        Ok(Box::pin(object.into_stream().map_err(to_io)))
    }

    pub(crate) fn directories(&self) -> io::Result<Vec<String>> {
        let prefixes = block_on(self.bucket()?.list_with_delimiter(Some(&self.path)))?.common_prefixes;
        Ok(prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    pub(crate) fn list(&self) -> io::Result<Vec<StoredArchive>> {
        let objects = block_on(self.bucket()?.list_with_delimiter(Some(&self.path)))?.objects;
        let archives = objects.iter().map(|object| StoredArchive {
            name: object.location.filename().unwrap_or_default().to_owned(),
            bytes: object.size,
            modified: Timestamp::from_second(object.last_modified.timestamp()).unwrap_or_default(),
        });
        Ok(archives.collect())
    }

    pub(crate) fn remove(&self) -> io::Result<()> {
        block_on(self.bucket()?.delete(&self.path))
    }

    pub(crate) fn create(&self) -> io::Result<Upload> {
        let parts = block_on(self.bucket()?.put_multipart(&self.path))?;
        Ok(Upload { parts, part: Vec::new(), is_complete: false })
    }

    fn bucket(&self) -> io::Result<AmazonS3> {
        let tls = coracle_pki::tls::system_client().map_err(io::Error::other)?;
        let builder = AmazonS3Builder::from_env()
            .with_bucket_name(&self.bucket)
            .with_http_connector(Transport(coracle_dialer::http_client::Client::new(Dialer::default(), tls)))
            // Archives are encrypted and requests are signed, so an `http://` endpoint exposes no secret.
            .with_allow_http(true);
        builder.build().map_err(to_io)
    }
}

/// A multipart upload. Dropping it before [`Upload::commit`] deletes the uploaded parts.
pub(crate) struct Upload {
    parts: Box<dyn MultipartUpload>,
    part: Vec<u8>,
    is_complete: bool,
}

impl Upload {
    pub(crate) fn append(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        // Some services require parts of equal size.
        while !bytes.is_empty() {
            if self.part.len() == PART_BYTES {
                self.send_part()?;
            }
            let (head, rest) = bytes.split_at(bytes.len().min(PART_BYTES - self.part.len()));
            self.part.extend_from_slice(head);
            bytes = rest;
        }
        Ok(())
    }

    pub(crate) fn commit(mut self) -> io::Result<()> {
        self.send_part()?;
        block_on(self.parts.complete())?;
        self.is_complete = true;
        Ok(())
    }

    fn send_part(&mut self) -> io::Result<()> {
        block_on(self.parts.put_part(std::mem::take(&mut self.part).into()))
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if !self.is_complete
            && let Err(error) = block_on(self.parts.abort())
        {
            tracing::warn!(%error, "failed to abort incomplete backup upload");
        }
    }
}

fn block_on<T>(request: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
    Handle::current().block_on(request).map_err(to_io)
}

/// Uses only the message, which already includes the causes. The kind is not `Other`, which stands for a malformed
/// archive.
fn to_io(error: object_store::Error) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, error.to_string())
}

#[derive(Debug, Clone)]
struct Transport(coracle_dialer::http_client::Client);

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let request = request.map(|body| body.map_err(io::Error::other).boxed_unsync());
        let response = coracle_dialer::http_client::timeout(REQUEST_TIMEOUT, self.0.send(request)).await;
        let response = response.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        let interrupted = |error| HttpError::new(HttpErrorKind::Interrupted, error);
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(interrupted))))
    }
}
