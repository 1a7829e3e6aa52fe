//! `/volumes/<name>`: a `local-path` volume as an archive, which `GET` saves and `PUT` restores.
//! `GET /volumes/<name>/digest` tells whether that archive has changed, without transferring it.
//! `POST /volumes/<name>/sql` runs a command on one of its SQLite databases.

use std::collections::HashMap;
use std::io::{self, BufWriter, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use coracle_util::disk_reserve::Unreserved;
use futures::StreamExt as _;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use super::Host;
use super::databases::{self, DatabaseError};
use crate::cri::CallError;
use crate::volumes::databases::Databases;
use crate::volumes::{archive, local_path_dir, namespace_bytes};

/// The size of a chunk, and how many chunks are buffered for a slow link.
const CHUNK_BYTES: usize = 64 << 10;
const CHUNKS_MAX: usize = 4;
/// How long an archive may stall before its thread gives up.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// How much of a rejected archive is discarded. A client that is still sending would miss the response.
const DISCARDED_BYTES_MAX: u64 = 1 << 30;
/// Tenths of the free disk that a restored volume may take.
const FREE_TENTHS_MAX: u64 = 9;

/// Serializes restores, since each relies on the free disk space. Shared by the nodes of one process.
static RESTORING: Mutex<()> = Mutex::const_new(());

type Rejection = (StatusCode, String);

pub(super) async fn save(
    State(host): State<Arc<Host>>,
    Path(name): Path<String>,
) -> Result<Response, Rejection> {
    let directory = directory(&host, &name)?;
    // Other errors abort the response below.
    if matches!(directory.try_exists(), Ok(false)) {
        let message = format!("failed to save volume: directory {} is missing\n", directory.display());
        return Err((StatusCode::NOT_FOUND, message));
    }
    let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
    spawn_blocking(move || {
        let mut to = BufWriter::with_capacity(CHUNK_BYTES, BodyWriter(Some(sender.clone())));
        if let Err(error) = with_databases(&host, &name, |copier| archive::save(&directory, copier, &mut to))
        {
            tracing::warn!(name, %error, "failed to archive volume");
            // Abort the response, so that the client cannot mistake a partial archive for a complete one.
            to.get_mut().0 = None;
            let _ = Handle::current().block_on(sender.send_timeout(Err(error), STALL_TIMEOUT));
        }
    });
    Ok(([(header::CONTENT_TYPE, "application/gzip")], Body::from_stream(ReceiverStream::new(chunks)))
        .into_response())
}

/// Responds with the SHA-256 digest of the uncompressed archive.
pub(super) async fn digest(
    State(host): State<Arc<Host>>,
    Path(name): Path<String>,
) -> Result<String, Rejection> {
    let directory = directory(&host, &name)?;
    let computed =
        spawn_blocking(move || with_databases(&host, &name, |copier| archive::digest(&directory, copier)));
    let digest = computed.await.unwrap_or_else(|error| Err(io::Error::other(error)));
    digest.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("failed to read volume: {error}\n")))
}

/// Runs a blocking operation that needs copies of the databases in the volume `name`.
fn with_databases<T>(host: &Arc<Host>, name: &str, operation: impl FnOnce(&Databases<'_>) -> T) -> T {
    let back_up = |path: &std::path::Path, copy: &std::path::Path| {
        Handle::current().block_on(databases::back_up(host, name, path, copy)).map_err(io::Error::other)
    };
    operation(&Databases { state_dir: &host.config.state_dir, back_up: &back_up })
}

/// Restores a volume. A non-empty one requires `overwrite`; `dryRun` checks only that, before the upload.
/// `maxBytes` limits the decompressed size. Such restores run concurrently, so each must have a separate volume.
/// With `namespace`, the volume must fit into that namespace's share of the disk.
pub(super) async fn restore(
    State(host): State<Arc<Host>>,
    Path(name): Path<String>,
    Query(query): Query<HashMap<String, String>>,
    body: Body,
) -> Result<StatusCode, Rejection> {
    let directory = directory(&host, &name)?;
    let limit = query.get("maxBytes").map(|text| text.parse::<u64>()).transpose();
    let limit = limit.map_err(|error| (StatusCode::BAD_REQUEST, format!("invalid maxBytes: {error}\n")))?;
    // A tenant's slow upload must not delay the restores of others.
    let is_exclusive = limit.is_none() && !query.contains_key("dryRun");
    let guard = if is_exclusive { Some(RESTORING.lock().await) } else { None };
    if query.get("overwrite").is_none_or(|value| value != "true") && !archive::is_empty(&directory) {
        return Err((StatusCode::CONFLICT, "the volume is not empty\n".to_owned()));
    }
    if query.contains_key("dryRun") {
        return Ok(StatusCode::NO_CONTENT);
    }
    let restored = spawn_blocking(move || {
        let bytes_max =
            Unreserved::at(&host.config.state_dir).map_or(0, |disk| disk.bytes) / 10 * FREE_TENTHS_MAX;
        let mut from = BodyReader { body: body.into_data_stream(), rest: Bytes::new() };
        let bytes_max = bytes_max.min(limit.unwrap_or(u64::MAX));
        let used = query.get("namespace").map(|namespace| namespace_bytes(&host.config, namespace));
        let result =
            used.transpose().and_then(|used| archive::restore(&directory, &mut from, bytes_max, used));
        drop(guard);
        if result.is_err() {
            let _ = io::copy(&mut from.take(DISCARDED_BYTES_MAX), &mut io::sink());
        }
        result
    });
    match restored.await.unwrap_or_else(|error| Err(io::Error::other(error))) {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(error) => Err((StatusCode::UNPROCESSABLE_ENTITY, format!("failed to restore volume: {error}\n"))),
    }
}

/// Runs a command of the applications API. The parameter `image` names the application's image.
pub(super) async fn sql(
    State(host): State<Arc<Host>>,
    Path(name): Path<String>,
    Query(query): Query<HashMap<String, String>>,
    body: String,
) -> Result<Response, Rejection> {
    directory(&host, &name)?;
    match databases::run_command(&host, &name, query.get("image").map(String::as_str), body).await {
        Ok(json) => Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response()),
        Err(error) => {
            let code = match error {
                DatabaseError::Runtime(CallError::Rpc {
                    code: Code::FailedPrecondition | Code::DataLoss,
                    ..
                }) => StatusCode::UNPROCESSABLE_ENTITY,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            Err((code, format!("failed to run the database command: {error}\n")))
        }
    }
}

fn directory(host: &Host, name: &str) -> Result<PathBuf, Rejection> {
    if name.starts_with('.') || name.contains(['/', '\0']) {
        return Err((StatusCode::BAD_REQUEST, format!("invalid volume name {name:?}\n")));
    }
    Ok(local_path_dir(&host.config).join(name))
}

/// A blocking writer into the response body.
struct BodyWriter(Option<mpsc::Sender<io::Result<Bytes>>>);

impl Write for BodyWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sender = self.0.as_ref().ok_or(io::ErrorKind::BrokenPipe)?;
        let sent =
            Handle::current().block_on(sender.send_timeout(Ok(Bytes::copy_from_slice(bytes)), STALL_TIMEOUT));
        if sent.is_err() {
            self.0 = None;
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A blocking reader of the request body.
struct BodyReader {
    body: BodyDataStream,
    rest: Bytes,
}

impl Read for BodyReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match Handle::current().block_on(tokio::time::timeout(STALL_TIMEOUT, self.body.next()))? {
                Some(chunk) => self.rest = chunk.map_err(io::Error::other)?,
                None => return Ok(0),
            }
        }
        let taken = self.rest.split_to(into.len().min(self.rest.len()));
        into[..taken.len()].copy_from_slice(&taken);
        Ok(taken.len())
    }
}
