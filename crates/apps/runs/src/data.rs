//! The files and the long output of runs. The cluster's registry stores them as one blob, which it replicates to the
//! other servers. The artifact has the tag of an upload, so the App controller deletes it once no Run refers to it.

use std::ops::Range;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_apps_types::runner::DATA_REPOSITORY;
use coracle_apps_types::{RunData, names};
use coracle_cri::runs::CHUNK_BYTES_MAX;
use coracle_util::image::{CLUSTER_REGISTRY, Digest, Hasher, Reference};
use coracle_util::spool::Spool;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, RANGE};
use http::{Request, request};
use serde_json::{Value, json};

use crate::requests::{Handler, user};

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
/// The configuration of an artifact that has none.
const EMPTY: (&str, &[u8]) = ("application/vnd.oci.empty.v1+json", b"{}");
/// The registry keeps an image that nothing refers to for ten seconds after a push.
const RENEWAL_PERIOD: Duration = Duration::from_secs(2);
/// The most bytes of an error response that are read.
const ERROR_BYTES_MAX: usize = 16 << 10;

/// Bytes that end with an error if they are incomplete.
pub type ByteStream = BoxStream<'static, Result<Bytes, Status>>;

/// Bytes on this server: the concatenation of some spools.
#[derive(Debug, Clone)]
pub(crate) struct Data(Vec<Spool>);

/// The cluster's registry.
pub(crate) struct Registry(Handler);

impl From<Vec<Spool>> for Data {
    fn from(spools: Vec<Spool>) -> Self {
        Self(spools)
    }
}

impl Data {
    pub(crate) fn len(&self) -> u64 {
        self.0.iter().map(Spool::len).sum()
    }

    pub(crate) fn read(&self, range: Range<u64>) -> ByteStream {
        let chunks = stream::try_unfold((self.clone(), range), |(data, range)| async move {
            let chunk = data.read_chunk(range.clone()).await?;
            let rest = range.start + chunk.len() as u64..range.end;
            Ok((!chunk.is_empty()).then_some((chunk, (data, rest))))
        });
        chunks.boxed()
    }

    async fn read_chunk(&self, range: Range<u64>) -> Result<Bytes, Status> {
        let count = range.end.saturating_sub(range.start).min(CHUNK_BYTES_MAX as u64) as usize;
        let mut offset = range.start;
        for spool in &self.0 {
            if offset < spool.len() {
                let chunk = spool.read_at(offset, count).await;
                return chunk
                    .map_err(|error| Status::internal(format_args!("failed to read a buffer: {error}")));
            }
            offset -= spool.len();
        }
        Ok(Bytes::new())
    }
}

impl Registry {
    pub(crate) fn new(handler: Handler) -> Self {
        Self(handler)
    }

    /// Pushes data, unless it is empty. A Run must refer to it within ten seconds.
    pub(crate) async fn store(&self, namespace: &str, data: &Data) -> Result<Option<RunData>, Status> {
        let size = data.len();
        if size == 0 {
            return Ok(None);
        }
        let mut hasher = Hasher::default();
        let mut chunks = data.read(0..size);
        while let Some(chunk) = chunks.try_next().await? {
            hasher.update(&chunk);
        }
        let blob = hasher.finish();

        let repository = format!("{namespace}/{DATA_REPOSITORY}");
        let (config_type, config) = EMPTY;
        let config_digest = Digest::of(config);
        let content = Body::from_stream(data.read(0..size).map_err(|status| status.message));
        self.push_blob(&repository, &blob, size, content).await?;
        self.push_blob(&repository, &config_digest, config.len() as u64, config.into()).await?;

        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": {"mediaType": config_type, "digest": config_digest.to_string(), "size": config.len()},
            "layers": [{"mediaType": "application/octet-stream", "digest": blob.to_string(), "size": size}],
        });
        let manifest = manifest.to_string();
        let digest = Digest::of(manifest.as_bytes());
        let tag = names::upload_tag(&digest.to_hex());
        let request =
            Request::put(format!("/v2/{repository}/manifests/{tag}")).header(CONTENT_TYPE, MANIFEST);
        let _response = self.send(request, manifest.into()).await?;

        let image = format!("{CLUSTER_REGISTRY}/{repository}@{digest}");
        Ok(Some(RunData { image, blob: blob.to_string(), size }))
    }

    /// Keeps an uploaded image from being collected, by pushing its manifest again and again. Returns only if that fails.
    pub(crate) async fn retain(&self, image: Option<&str>) -> Status {
        let image = image.and_then(|image| image.parse::<Reference>().ok());
        let Some((image, Some(digest))) = image.as_ref().map(|image| (image, image.digest())) else {
            return std::future::pending().await;
        };
        let path = format!("/v2/{}/manifests/{}", image.path(), names::upload_tag(&digest.to_hex()));
        loop {
            tokio::time::sleep(RENEWAL_PERIOD).await;
            let renewal = async {
                let manifest = self.send(Request::get(&path), Body::empty()).await?;
                self.send(Request::put(&path).header(CONTENT_TYPE, MANIFEST), manifest).await
            };
            if let Err(status) = renewal.await {
                return status;
            }
        }
    }

    /// Opens a range of stored data; 404 if the registry no longer has it.
    pub(crate) async fn read(
        &self,
        namespace: &str,
        data: &RunData,
        range: Range<u64>,
    ) -> Result<ByteStream, Status> {
        if range.is_empty() {
            return Ok(stream::empty().boxed());
        }
        let request = Request::get(format!("/v2/{namespace}/{DATA_REPOSITORY}/blobs/{}", data.blob))
            .header(RANGE, format!("bytes={}-{}", range.start, range.end - 1));
        let chunks = self.send(request, Body::empty()).await?.into_data_stream();
        let failed =
            |error| Status::service_unavailable(format!("failed to read from the registry: {error}"));
        Ok(chunks.map_err(failed).boxed())
    }

    async fn push_blob(
        &self,
        repository: &str,
        digest: &Digest,
        size: u64,
        content: Body,
    ) -> Result<(), Status> {
        // If the repository has the blob, the registry does not read the body.
        let path =
            format!("/v2/{repository}/blobs/uploads/?digest={digest}&mount={digest}&from={repository}");
        self.send(Request::post(path).header(CONTENT_LENGTH, size), content).await.map(drop)
    }

    async fn send(&self, request: request::Builder, body: Body) -> Result<Body, Status> {
        let Ok(response) = (self.0)(request.extension(user()).body(body).map_err(Status::internal)?).await;
        let code = response.status();
        if code.is_success() {
            return Ok(response.into_body());
        }

        let body = axum::body::to_bytes(response.into_body(), ERROR_BYTES_MAX).await.unwrap_or_default();
        let error: Value = serde_json::from_slice(&body).unwrap_or_default();
        let reason = code.canonical_reason().unwrap_or_default();
        let message = error["errors"][0]["message"].as_str().or(error["message"].as_str()).unwrap_or(reason);
        Err(Status::failure(
            code.as_u16(),
            &reason.replace(' ', ""),
            format!("the cluster's registry failed: {message}"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[tokio::test]
    async fn every_range_of_the_concatenation_can_be_read() {
        let mut spools = Vec::new();
        for text in ["abc", "", "de"] {
            let spool = Spool::new(Path::new("unused").into());
            spool.append(text.into()).await.unwrap();
            spools.push(spool);
        }
        let data = Data::from(spools);
        for start in 0..=5 {
            for end in start..=5 {
                let chunks: Vec<Bytes> = data.read(start..end).try_collect().await.unwrap();
                assert_eq!(chunks.concat(), b"abcde"[start as usize..end as usize]);
            }
        }
    }
}
