//! Reads a run's output from its container log, and stores it as the Run controller would.

use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result};
use coracle_apps_types::runner::DATA_REPOSITORY;
use coracle_apps_types::{RunData, RunOutput, RunStream, names};
use coracle_images::{CLUSTER_REGISTRY, Digest, media};
use futures::AsyncReadExt as _;
use http::Request;
use http::header::CONTENT_TYPE;
use k8s_openapi::ByteString;
use serde_json::json;

/// The most bytes of both streams that a Run itself should hold. Longer output goes to the registry.
const SHORT_BYTES_MAX: usize = 16 << 10;
/// The bytes of each stream that a Run holds if the registry cannot be used. The rest is reported as truncated.
const INLINE_BYTES_MAX: usize = 512 << 10;
/// The bytes of each stream that are read, which exceeds the default size of a log. The rest is reported as truncated.
const STREAM_BYTES_MAX: usize = 16 << 20;
/// How long a node may take to send both streams.
const NODE_TIMEOUT: Duration = Duration::from_secs(30);
/// The media type and the content of the configuration of an artifact that has none.
const EMPTY_TYPE: &str = "application/vnd.oci.empty.v1+json";
const EMPTY: &[u8] = b"{}";

/// The output of a run. A stream that is longer than [`STREAM_BYTES_MAX`] is incomplete.
pub(super) struct Streams {
    pub(super) stdout: Vec<u8>,
    pub(super) stderr: Vec<u8>,
}

/// Why a log could not be read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReadError {
    /// The node has deleted its beginning. Only this cause is permanent.
    Rotated,
    Timeout,
    Other(String),
}

/// Reads both streams of the log at an API path.
pub(super) async fn read(client: &kube::Client, path: &str) -> Result<Streams, ReadError> {
    let both =
        futures::future::try_join(read_stream(client, path, "Stdout"), read_stream(client, path, "Stderr"));
    let (stdout, stderr) =
        tokio::time::timeout(NODE_TIMEOUT, both).await.map_err(|_| ReadError::Timeout)??;
    Ok(Streams { stdout, stderr })
}

/// The output of a run whose log is unavailable.
pub(super) fn lost(cause: impl fmt::Display) -> RunOutput {
    RunOutput { error: Some(format!("the output is unavailable: {cause}")), ..RunOutput::default() }
}

impl Streams {
    pub(super) fn is_short(&self) -> bool {
        self.stdout.len() + self.stderr.len() <= SHORT_BYTES_MAX
    }

    /// The output with the bytes in it.
    pub(super) fn inline(&self) -> RunOutput {
        let inline = |bytes: &[u8]| {
            let (start, stream) = limit(bytes, INLINE_BYTES_MAX);
            RunStream { content: ByteString(start.to_vec()), ..stream }
        };
        RunOutput { stdout: inline(&self.stdout), stderr: inline(&self.stderr), ..RunOutput::default() }
    }

    /// Pushes the bytes to the cluster's registry, and returns the output that refers to them.
    pub(super) async fn push(&self, client: &kube::Client, namespace: &str) -> Result<RunOutput> {
        let (stdout_bytes, stdout) = limit(&self.stdout, STREAM_BYTES_MAX);
        let (stderr_bytes, stderr) = limit(&self.stderr, STREAM_BYTES_MAX);
        let size = stdout.size + stderr.size;

        let repository = format!("{namespace}/{DATA_REPOSITORY}");
        let blob = push_blob(client, &repository, [stdout_bytes, stderr_bytes].concat()).await?;
        let config = push_blob(client, &repository, EMPTY.to_vec()).await?;
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": media::MANIFEST,
            "config": {"mediaType": EMPTY_TYPE, "digest": config, "size": EMPTY.len()},
            "layers": [{"mediaType": "application/octet-stream", "digest": blob, "size": size}],
        });
        let manifest = manifest.to_string().into_bytes();
        let digest = Digest::of(&manifest);
        let path = format!("/v2/{repository}/manifests/{}", names::upload_tag(&digest.to_hex()));
        let request = Request::put(path).header(CONTENT_TYPE, media::MANIFEST).body(manifest)?;
        coracle_client::send(client, request).await.context("failed to push the manifest")?;

        let data = RunData { image: format!("{CLUSTER_REGISTRY}/{repository}@{digest}"), blob, size };
        Ok(RunOutput { stdout, stderr, data: Some(data), ..RunOutput::default() })
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Rotated => "it exceeds the size of the node's log files",
            Self::Timeout => "timed out waiting for the node",
            Self::Other(cause) => cause.as_str(),
        })
    }
}

async fn read_stream(client: &kube::Client, path: &str, stream: &str) -> Result<Vec<u8>, ReadError> {
    let bytes_max = STREAM_BYTES_MAX as u64 + 1;
    let request = Request::get(format!("{path}?stream={stream}&limitBytes={bytes_max}")).body(Vec::new());
    let request = request.map_err(|error| ReadError::Other(error.to_string()))?;
    let body = match client.request_stream(request).await {
        Ok(body) => body,
        Err(kube::Error::Api(status)) if status.code == 410 => return Err(ReadError::Rotated),
        Err(error) => return Err(ReadError::Other(coracle_client::api_message(&error))),
    };

    let mut limited = Box::pin(body).take(bytes_max);
    let mut bytes = Vec::new();
    limited.read_to_end(&mut bytes).await.map_err(|error| ReadError::Other(error.to_string()))?;
    Ok(bytes)
}

/// Returns the blob's digest.
async fn push_blob(client: &kube::Client, repository: &str, bytes: Vec<u8>) -> Result<String> {
    let digest = Digest::of(&bytes).to_string();
    let request = Request::post(format!("/v2/{repository}/blobs/uploads/?digest={digest}")).body(bytes)?;
    coracle_client::send(client, request).await.context("failed to push a blob")?;
    Ok(digest)
}

/// The start of a stream, and its description without the content.
fn limit(bytes: &[u8], bytes_max: usize) -> (&[u8], RunStream) {
    let start = &bytes[..bytes.len().min(bytes_max)];
    (
        start,
        RunStream { size: start.len() as u64, truncated: bytes.len() > bytes_max, ..RunStream::default() },
    )
}
