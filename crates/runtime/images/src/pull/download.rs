//! Downloads one file, as plain bytes or as [`delta`] segments, and verifies its size and digest.
//!
//! The partial file always holds decoded bytes, and is all the state that resuming needs. Only a lack of progress times
//! out.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use coracle_util::backoff::Backoff;
use coracle_util::disk_reserve::Unreserved;
use coracle_util::durable;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http::header::{CONTENT_RANGE, RANGE};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _};
use zstd::stream::raw::{Decoder, Operation as _};

use super::{Progress, PullError};
use crate::delta::{self, Content};
use crate::store::DiskAccount;
use crate::{Digest, DiskError, Hasher, RegistryError, SpaceError, Usage};

/// How long a download may stall before it is resumed with a new request.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Consecutive attempts without progress before a download fails.
const ATTEMPTS_MAX: u32 = 5;
/// The retry delay doubles with each such attempt.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);
/// How often a partial file is synced, which bounds what a power cut loses.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// Bytes that are decoded or hashed at a time.
const CHUNK_BYTES: usize = 128 << 10;

/// The expected content of a download.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Blob {
    /// Its digest.
    pub digest: Digest,
    /// Its size in bytes.
    pub size: u64,
}

/// A successful response from a [`Source`].
pub type SourceResponse = Response<BoxStream<'static, io::Result<Bytes>>>;

/// The URL of a download.
pub trait Source: Sync {
    /// The server's name, for messages.
    fn host(&self) -> String;

    /// Sends a GET request with additional headers.
    fn get(&self, headers: HeaderMap) -> BoxFuture<'_, Result<SourceResponse, RegistryError>>;
}

/// A download in progress.
pub(super) struct Download<'a> {
    source: &'a dyn Source,
    blob: Blob,
    path: &'a Path,
    progress: &'a Progress,
    /// Without one, the download must only leave the disk's reserve.
    account: Option<Arc<DiskAccount>>,
    file: tokio::fs::File,
    hasher: Hasher,
    received: u64,
    synced_at: Instant,
}

impl<'a> Download<'a> {
    /// Prepares to append to a possibly partial file.
    pub(super) async fn resume(
        source: &'a dyn Source,
        blob: Blob,
        (path, file): (&'a Path, File),
        progress: &'a Progress,
    ) -> Result<Self, PullError> {
        let (file, hasher, received) =
            blocking(move || hash_partial(file)).await.map_err(DiskError::new("read", path))?;
        progress.add_done(received);
        Ok(Self {
            source,
            blob,
            path,
            progress,
            account: None,
            file: file.into(),
            hasher,
            received,
            synced_at: Instant::now(),
        })
    }

    /// Charges the rest of the download to `account`. Fails at once if it would not fit.
    pub(super) async fn charge_to(&mut self, account: &Arc<DiskAccount>) -> Result<(), SpaceError> {
        self.account = Some(Arc::clone(account));
        let account = Arc::clone(account);
        let rest = Usage::of_bytes(self.blob.size.saturating_sub(self.received));
        self.off_thread(move || account.charge(Usage::of_file(0)).and_then(|()| account.make_room(rest)))
            .await
    }

    /// Completes and verifies the file. Requests plain bytes if `bases` is `None`.
    pub(super) async fn run(&mut self, bases: Option<&[Content]>) -> Result<(), PullError> {
        let uses_local_data = self.received > 0 || bases.is_some_and(|bases| !bases.is_empty());
        match self.complete(bases).await {
            Err(error @ PullError::Corrupt { .. }) if uses_local_data => {
                tracing::info!(%error, "restarting download because the partial file or the base may be corrupt");
                self.clear().await?;
                self.complete(bases.map(|bases| &bases[..0])).await
            }
            outcome => outcome,
        }
    }

    async fn complete(&mut self, bases: Option<&[Content]>) -> Result<(), PullError> {
        let mut attempts = 0;
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        let mut failed_at = self.received;
        while self.received < self.blob.size {
            let failed = match self.request(bases).await {
                Ok(()) => continue,
                Err(PullError::Registry(error)) if error.is_transient() => error,
                Err(error) => return Err(error),
            };
            if self.received > failed_at {
                attempts = 0;
                failed_at = self.received;
                backoff.reset();
                self.sync().await?;
            }
            attempts += 1;
            if attempts >= ATTEMPTS_MAX {
                return Err(failed.into());
            }
            tracing::debug!(digest = %self.blob.digest, have = self.received, error = %failed, "resuming blob download");
            backoff.sleep().await;
        }
        let found = self.hasher.clone().finish();
        if self.received > self.blob.size || found != self.blob.digest {
            return Err(self.corrupt(found.to_string()));
        }
        Ok(())
    }

    /// Makes one request: for the rest of a segment if there is a list of bases, and otherwise for all remaining bytes.
    pub(super) async fn request(&mut self, bases: Option<&[Content]>) -> Result<(), PullError> {
        let offset = self.received;
        let mut end = self.blob.size;
        let mut headers = HeaderMap::new();
        let value = |text: String| HeaderValue::try_from(text).map_err(|error| self.interrupted(error));
        if let Some(bases) = bases {
            end = delta::segment_end(offset, end);
            headers.insert(RANGE, value(format!("bytes={offset}-{}", end - 1))?);
            headers.insert(delta::HEADER, value(delta::header_value(bases))?);
        } else if offset > 0 {
            headers.insert(RANGE, value(format!("bytes={offset}-"))?);
        }
        let response = self.source.get(headers).await?;
        if let Some((bases, chosen)) = bases.zip(response.headers().get(delta::HEADER)) {
            let base = bases.iter().find(|base| chosen == base.name.to_string().as_str()).cloned();
            let window = blocking(move || base.map(|base| base.window(offset)).transpose()).await;
            let window = window.map_err(|error| self.undecodable(&error))?.unwrap_or_default();
            let decoder = delta::decoder(&window).map_err(|error| self.undecodable(&error))?;
            self.receive(response, Some(decoder)).await?;
        } else {
            if offset > 0 && !starts_at(&response, offset) {
                self.clear().await?;
            }
            self.receive(response, None).await?;
        }
        if self.received < end {
            return Err(self.interrupted("unexpected end of blob: the download is incomplete"));
        }
        Ok(self.file.flush().await.map_err(DiskError::new("write", self.path))?)
    }

    async fn receive(
        &mut self,
        response: SourceResponse,
        mut decoder: Option<Decoder<'_>>,
    ) -> Result<(), PullError> {
        let mut body = response.into_body();
        loop {
            let next = tokio::time::timeout(STALL_TIMEOUT, body.next()).await;
            let Some(data) = next.map_err(|_| self.interrupted("download stalled"))? else { return Ok(()) };
            let data = data.map_err(|error| self.interrupted(error))?;
            match &mut decoder {
                Some(decoder) => self.decode(decoder, &data).await?,
                None => self.append(&data).await?,
            }
        }
    }

    async fn decode(&mut self, decoder: &mut Decoder<'_>, mut data: &[u8]) -> Result<(), PullError> {
        let mut output = vec![0; CHUNK_BYTES];
        loop {
            let status =
                decoder.run_on_buffers(data, &mut output).map_err(|error| self.undecodable(&error))?;
            data = &data[status.bytes_read..];
            self.append(&output[..status.bytes_written]).await?;
            if data.is_empty() && status.bytes_written < output.len() {
                return Ok(());
            }
        }
    }

    async fn append(&mut self, data: &[u8]) -> Result<(), PullError> {
        self.received += data.len() as u64;
        if self.received > self.blob.size {
            return Err(PullError::TooLarge { what: "blobs", bytes: self.received, max: self.blob.size });
        }
        self.charge(Usage::of_bytes(data.len() as u64)).await?;
        self.hasher.update(data);
        self.file.write_all(data).await.map_err(DiskError::new("write", self.path))?;
        self.progress.add_done(data.len() as u64);
        if !data.is_empty() && self.synced_at.elapsed() >= SYNC_INTERVAL {
            self.sync().await?;
        }
        Ok(())
    }

    async fn charge(&self, more: Usage) -> Result<(), SpaceError> {
        match self.account.clone() {
            Some(account) if account.try_charge(more) => Ok(()),
            Some(account) => self.off_thread(move || account.charge(more)).await,
            None => {
                let free = Unreserved::of(self.file.as_fd()).map_err(DiskError::new("measure", self.path))?;
                Usage::default().check_share(None, more, free)
            }
        }
    }

    async fn off_thread(
        &self,
        accounting: impl FnOnce() -> Result<(), SpaceError> + Send + 'static,
    ) -> Result<(), SpaceError> {
        blocking(move || Ok(accounting())).await.map_err(DiskError::new("measure", self.path))?
    }

    async fn sync(&mut self) -> Result<(), DiskError> {
        self.file.flush().await.map_err(DiskError::new("write", self.path))?;
        let path = self.path.to_owned();
        let sync = move || [&path, durable::parent(&path)].into_iter().try_for_each(durable::sync_path);
        blocking(sync).await.map_err(DiskError::new("sync", self.path))?;
        self.synced_at = Instant::now();
        Ok(())
    }

    async fn clear(&mut self) -> Result<(), DiskError> {
        self.progress.subtract_done(self.received);
        self.received = 0;
        self.hasher = Hasher::default();
        self.file.set_len(0).await.map_err(DiskError::new("write", self.path))?;
        self.file.rewind().await.map(drop).map_err(DiskError::new("write", self.path))
    }

    fn interrupted(&self, reason: impl ToString) -> PullError {
        RegistryError::Unreachable { host: self.source.host(), reason: reason.to_string() }.into()
    }

    fn undecodable(&self, error: &io::Error) -> PullError {
        self.corrupt(format!("a delta that cannot be applied: {error}"))
    }

    fn corrupt(&self, found: String) -> PullError {
        PullError::Corrupt { from: self.source.host(), expected: self.blob.digest.to_string(), found }
    }
}

/// Whether a server has honored a range.
fn starts_at(response: &SourceResponse, offset: u64) -> bool {
    let range = response.headers().get(CONTENT_RANGE).and_then(|range| range.to_str().ok());
    response.status() == StatusCode::PARTIAL_CONTENT
        && range.is_none_or(|range| range.trim_start_matches("bytes ").starts_with(&format!("{offset}-")))
}

/// Hashes a partial file to resume from; also returns its length.
fn hash_partial(mut file: File) -> io::Result<(File, Hasher, u64)> {
    let mut hasher = Hasher::default();
    let mut length = 0;
    let mut chunk = vec![0; CHUNK_BYTES];
    while let read @ 1.. = file.read(&mut chunk)? {
        hasher.update(&chunk[..read]);
        length += read as u64;
    }
    Ok((file, hasher, length))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

#[cfg(test)]
mod tests;
