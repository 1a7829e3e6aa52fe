//! Distributes releases through the cluster's registry, which nodes reach the same way as the API. Downloads
//! are untrusted; the caller verifies them.

use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use coracle_images::{Digest, media};
use coracle_upgrade_types::SignedRelease;
use coracle_util::backoff::Backoff;
use coracle_util::durable;
use futures::future::BoxFuture;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION, RANGE};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use kube::client::Body;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;

use crate::disk;
use crate::release::{self, CHECKSUMS_BYTES_MAX, FILE_BYTES_MAX, Tarball};

/// The repository; every node may read it.
pub const REPOSITORY: &str = "kube-system/coracle-releases";
/// Upload chunk size, small enough to finish within the client's timeout on a slow link.
const CHUNK_BYTES: u64 = 1 << 20;
/// A download that stalls this long is resumed from its current offset.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Initial and maximum backoff after an interrupted download.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(60));
/// Maximum size of an error response body.
const ERROR_BYTES_MAX: usize = 4096;

/// An error that retrying cannot fix.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct PermanentError(String);

/// The disk space that a release needs, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sizes {
    pub(crate) tarball: u64,
    pub(crate) unpacked: u64,
}

/// Checks the release in `dir`, except for its signature, and pushes it to the cluster's registry. Returns its version
/// and what identifies it in an Upgrade.
///
/// # Errors
/// If the release is incomplete or corrupt, or the push fails.
pub fn publish<'a>(
    client: &'a kube::Client,
    dir: &'a Path,
) -> BoxFuture<'a, Result<(String, SignedRelease)>> {
    Box::pin(async move {
        let (checksums, signature) = release::read_release(dir)?;
        let mut tarballs = release::parse_tarballs(&checksums);
        tarballs.retain(|one| dir.join(&one.name).is_file());
        let first =
            tarballs.first().with_context(|| format!("no release tarball found in {}", dir.display()))?;
        tarballs.iter().try_for_each(|one| release::check_digest(one, &dir.join(&one.name)))?;

        push(client, dir, &checksums, &tarballs).await.context("failed to push the release")?;
        Ok((
            first.version.clone(),
            SignedRelease { checksums: Digest::of(&checksums).to_string(), signature },
        ))
    })
}

/// Pushes a release's checksum file and the given tarballs from `dir`. The previous release is untagged
/// and eventually garbage-collected.
async fn push(client: &kube::Client, dir: &Path, checksums: &[u8], tarballs: &[Tarball]) -> Result<()> {
    let descriptor = |digest: Digest, size: u64| json!({"mediaType": "application/octet-stream", "digest": digest, "size": size});
    push_blob(client, Digest::of(checksums), checksums).await?;
    let mut layers = Vec::new();
    for tarball in tarballs {
        let file = std::fs::File::open(dir.join(&tarball.name))?;
        layers.push(descriptor(tarball.digest, file.metadata()?.len()));
        push_blob(client, tarball.digest, file).await.with_context(|| tarball.name.clone())?;
    }
    let config = descriptor(Digest::of(checksums), checksums.len() as u64);
    let manifest =
        json!({"schemaVersion": 2, "mediaType": media::MANIFEST, "config": config, "layers": layers});
    let request =
        Request::put(format!("/v2/{REPOSITORY}/manifests/latest")).header(CONTENT_TYPE, media::MANIFEST);
    send(client, request, serde_json::to_vec(&manifest)?).await.map(drop)
}

async fn push_blob(client: &kube::Client, digest: Digest, mut source: impl std::io::Read) -> Result<()> {
    if send(client, Request::head(blob_path(digest)), Vec::new()).await.is_ok() {
        return Ok(());
    }
    let started = send(client, Request::post(format!("/v2/{REPOSITORY}/blobs/uploads/")), Vec::new()).await?;
    let upload =
        started.headers().get(LOCATION).context("registry response has no upload location")?.to_str()?;
    loop {
        let mut chunk = Vec::new();
        if source.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)? == 0 {
            return send(client, Request::put(format!("{upload}?digest={digest}")), chunk).await.map(drop);
        }
        send(client, Request::builder().method(Method::PATCH).uri(upload), chunk).await?;
    }
}

/// Downloads a release's checksum file.
pub(crate) async fn fetch_checksums(client: &kube::Client, digest: Digest) -> Result<Vec<u8>> {
    retry(|| async {
        let response = send(client, Request::get(blob_path(digest)), Vec::new()).await?;
        tokio::time::timeout(STALL_TIMEOUT, read(response.into_body(), CHECKSUMS_BYTES_MAX)).await?
    })
    .await
}

/// Measures a tarball without downloading it: a gzip file ends with the size of its content (RFC 1952, §2.3.1).
pub(crate) async fn measure(client: &kube::Client, digest: Digest) -> Result<Sizes> {
    let attempt = || async {
        let head = send(client, Request::head(blob_path(digest)), Vec::new()).await?;
        let length = head.headers().get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
        let tarball: u64 = length
            .filter(|length| (4..=FILE_BYTES_MAX).contains(length))
            .context(PermanentError("the release tarball has an invalid size".to_owned()))?;

        let request = Request::get(blob_path(digest)).header(RANGE, format!("bytes={}-", tarball - 4));
        let trailer = read(send(client, request, Vec::new()).await?.into_body(), 4).await?;
        let trailer = trailer.first_chunk().context("the response is incomplete")?;
        Ok(Sizes { tarball, unpacked: u32::from_le_bytes(*trailer).into() })
    };
    retry(|| async { tokio::time::timeout(STALL_TIMEOUT, attempt()).await? }).await
}

/// Downloads a blob to `file`, resuming a partial download. Stops when the disk no longer has space for `sizes`.
pub(crate) async fn fetch(client: &kube::Client, digest: Digest, sizes: Sizes, file: &Path) -> Result<()> {
    let permanent = || PermanentError(format!("failed to download {}", file.display()));
    let local = |error: std::io::Error| anyhow::Error::new(error).context(permanent());
    let check_space = |length: u64| {
        let required = sizes.tarball.saturating_sub(length) + sizes.unpacked;
        disk::check_space(durable::parent(file), required)
            .context(PermanentError("failed to download the release".to_owned()))
    };
    retry(|| async {
        let mut out =
            tokio::fs::OpenOptions::new().append(true).create(true).open(file).await.map_err(local)?;
        let mut length = out.metadata().await.map_err(local)?.len();
        check_space(length)?;
        let request = Request::get(blob_path(digest)).header(RANGE, format!("bytes={length}-"));
        let response = send(client, request, Vec::new()).await?;
        if response.status() == StatusCode::RANGE_NOT_SATISFIABLE {
            return Ok(());
        }
        let mut body = response.into_body();
        while let Some(frame) = tokio::time::timeout(STALL_TIMEOUT, body.frame()).await? {
            let Ok(chunk) = frame?.into_data() else { continue };
            check_space(length)?;
            length += chunk.len() as u64;
            ensure!(length <= sizes.tarball, PermanentError("the release tarball is too large".to_owned()));
            out.write_all(&chunk).await.map_err(local)?;
            // A retry resumes from the file's length.
            out.flush().await.map_err(local)?;
        }
        Ok(())
    })
    .await
}

/// Retries with backoff until success or a permanent error, since device links are unreliable.
async fn retry<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
    loop {
        match attempt().await {
            Err(error) if !error.is::<PermanentError>() => {
                tracing::warn!(error = format!("{error:#}"), "failed to download release; retrying");
            }
            outcome => return outcome,
        }
        backoff.sleep().await;
    }
}

async fn send(
    client: &kube::Client,
    request: http::request::Builder,
    body: Vec<u8>,
) -> Result<Response<Body>> {
    let response = client.send(request.body(Body::from(body))?).await?;
    let code = response.status();
    if code.is_success() || code == StatusCode::RANGE_NOT_SATISFIABLE {
        return Ok(response);
    }
    let text = read(response.into_body(), ERROR_BYTES_MAX).await.unwrap_or_default();
    let message = format!("registry returned {code}: {}", String::from_utf8_lossy(&text));
    if code.is_client_error() && code != StatusCode::TOO_MANY_REQUESTS {
        bail!(PermanentError(message));
    }
    bail!(message)
}

async fn read(body: Body, bytes_max: usize) -> Result<Vec<u8>> {
    let whole = Limited::new(body, bytes_max).collect().await.map_err(anyhow::Error::from_boxed)?;
    Ok(whole.to_bytes().to_vec())
}

fn blob_path(digest: Digest) -> String {
    format!("/v2/{REPOSITORY}/blobs/{digest}")
}
