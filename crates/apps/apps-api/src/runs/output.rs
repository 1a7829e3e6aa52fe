//! Reads a run's output from its container log, or connects a client to its streams.
//!
//! The log format preserves every byte of each stream. If the node has rotated the log, the output is reported as
//! unavailable, and never returned with a part missing.

use std::convert::Infallible;
use std::future::ready;
use std::time::Duration;

use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_objects::object;
use coracle_objects::pod::node_name;
use futures::FutureExt as _;
use futures::stream::{self, BoxStream, StreamExt as _};
use http::header::{CONNECTION, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE};
use http::request::Parts;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Limited};
use hyper::upgrade::OnUpgrade;
use k8s_openapi::api::core::v1::Pod;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::state::has_started;
use super::{Observed, Run, RunState, Runs};
use crate::caller::named_path;
use crate::invalid::conflict;

/// The most bytes of each stream in a description of a run. The rest can be read from the stream's own path.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// How long a node may take to send that much.
const NODE_TIMEOUT: Duration = Duration::from_secs(15);

/// The output of a run, or a part of it. Each stream is either text or base64.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Output {
    /// Up to 1 MiB of standard output, if it is valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stdout: Option<String>,
    /// The same in base64, if it is not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stdout_base64: Option<String>,
    /// Up to 1 MiB of standard error, if it is valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stderr: Option<String>,
    /// The same in base64, if it is not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stderr_base64: Option<String>,
    /// Whether a stream is longer than what these fields hold.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// Why the output could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output_error: Option<String>,
}

/// One of a run's output streams, by the name that the kubelet uses.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Stream {
    Stdout,
    Stderr,
}

impl Output {
    fn set(&mut self, stream: Stream, bytes: &[u8]) {
        let (text, encoded) = match stream {
            Stream::Stdout => (&mut self.stdout, &mut self.stdout_base64),
            Stream::Stderr => (&mut self.stderr, &mut self.stderr_base64),
        };
        match std::str::from_utf8(bytes) {
            Ok(valid) => *text = Some(valid.to_owned()),
            Err(_) => *encoded = Some(STANDARD.encode(bytes)),
        }
    }

    /// Keeps the start of a stream that may be too long. Text remains text.
    fn set_start(&mut self, stream: Stream, mut bytes: &[u8]) {
        if bytes.len() > OUTPUT_BYTES_MAX {
            self.truncated = true;
            bytes = &bytes[..OUTPUT_BYTES_MAX];
            if let Err(error) = std::str::from_utf8(bytes)
                && error.error_len().is_none()
            {
                bytes = &bytes[..error.valid_up_to()];
            }
        }
        self.set(stream, bytes);
    }
}

impl Observed {
    fn is_attached(&self) -> bool {
        self.container().is_some_and(|container| container.stdin == Some(true))
    }
}

impl Runs {
    /// Adds the output so far to a run. A failure to read it does not hide the run's result.
    pub(crate) async fn describe(&self, observed: &Observed) -> Run {
        let mut run = observed.run.clone();
        if !run.has_started() || observed.is_attached() {
            return run;
        }

        let read = async |stream: Stream| {
            let body =
                self.open_stream(observed, stream, &format!("limitBytes={}", OUTPUT_BYTES_MAX + 1)).await?;
            let collected = Limited::new(body, OUTPUT_BYTES_MAX + 1).collect().await;
            Ok(collected.map_err(|error| Status::service_unavailable(error.to_string()))?.to_bytes())
        };
        let both = futures::future::try_join(read(Stream::Stdout), read(Stream::Stderr));
        match tokio::time::timeout(NODE_TIMEOUT, both).await {
            Ok(Ok((stdout, stderr))) => {
                run.output.set_start(Stream::Stdout, &stdout);
                run.output.set_start(Stream::Stderr, &stderr);
            }
            Ok(Err(Status { message, .. })) => run.output.output_error = Some(message),
            Err(_) => run.output.output_error = Some("timed out waiting for the node".to_owned()),
        }
        run
    }

    /// Opens one stream. With `follows`, the body ends when the attempt does.
    pub(crate) async fn stream(
        &self,
        observed: &Observed,
        stream: Stream,
        follows: bool,
    ) -> Result<Body, Status> {
        if observed.is_attached() {
            return Err(conflict(format!("the output of run {} went only to its client", observed.run.name)));
        }
        if follows && !observed.run.has_started() {
            return Err(conflict(format!("run {} has not started yet", observed.run.name)));
        }
        self.open_stream(observed, stream, &format!("follow={follows}")).await
    }

    /// Streams a run as lines of JSON: the run as it is now, the pieces of its output, and the finished run. The last
    /// line has the field `error` instead if that fails.
    pub(crate) fn events(self, run: &Run, limit: Duration) -> Body {
        let name = run.name.clone();
        let first = stream::iter([json!({"run": run})]);
        let rest = async move {
            let output = match self.follow_both(&name, limit).await {
                Ok(output) => output,
                Err(status) => return stream::iter([Err(status)]).boxed(),
            };
            let result =
                async move { Ok(json!({"run": self.wait(&name, limit, Run::is_finished).await?.run})) };
            output.map(|piece| piece.map(|piece| json!(piece))).chain(result.into_stream()).boxed()
        };
        let rest = rest.flatten_stream().scan(false, |has_failed, event| {
            if *has_failed {
                return ready(None);
            }
            *has_failed = event.is_err();
            ready(Some(event.unwrap_or_else(|status| json!({"error": status}))))
        });
        Body::from_stream(
            first.chain(rest).map(|event| Ok::<_, Infallible>(Bytes::from(format!("{event}\n")))),
        )
    }

    /// Passes a WebSocket request on to the run's container. Only the user who started the run can attach to it.
    pub(crate) async fn attach(&self, name: &str, parts: &Parts) -> Result<Response<Body>, Status> {
        let observed = self.observe(name).await?;
        let upgrade = parts.extensions.get::<OnUpgrade>().cloned();
        let upgrade =
            upgrade.ok_or_else(|| Status::bad_request("expected a WebSocket request over HTTP/1.1"))?;
        if observed.run.created_by.as_ref() != Some(&self.caller.server.user().name) {
            return Err(Status::failure(403, "Forbidden", format!("run {name} was started by another user")));
        }
        let is_waiting = observed.is_attached() && observed.run.state == RunState::Running;
        let (true, Some(pod), Some(container)) = (is_waiting, &observed.pod, observed.container()) else {
            return Err(conflict(format!("run {name} is not waiting for a client to attach")));
        };

        let tty = container.tty == Some(true);
        let pod_path = named_path::<Pod>(&self.id, object::name(&pod.metadata));
        let streams =
            format!("container={}&stdin=true&stdout=true&stderr={}&tty={tty}", container.name, !tty);
        let mut request = Request::get(format!("{pod_path}/attach?{streams}")).extension(upgrade);
        for name in [CONNECTION, UPGRADE, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION] {
            for value in parts.headers.get_all(&name) {
                request = request.header(&name, value);
            }
        }
        self.privileged.exchange(request, Body::empty()).await
    }

    async fn follow_both(
        &self,
        name: &str,
        limit: Duration,
    ) -> Result<BoxStream<'static, Result<Output, Status>>, Status> {
        let observed = self.wait(name, limit, Run::has_started).await?;
        let mut streams = Vec::new();
        for stream in [Stream::Stdout, Stream::Stderr] {
            let chunks = self.stream(&observed, stream, true).await?.into_data_stream();
            streams.push(chunks.map(move |chunk| {
                let chunk = chunk.map_err(|error| {
                    Status::service_unavailable(format!("failed to read the output: {error}"))
                })?;
                let mut piece = Output::default();
                piece.set(stream, &chunk);
                Ok(piece)
            }));
        }
        Ok(stream::select_all(streams).boxed())
    }

    /// The API server does not split the streams of a log, so this asks the kubelet.
    async fn open_stream(&self, observed: &Observed, stream: Stream, query: &str) -> Result<Body, Status> {
        let gone = |cause: &str| {
            Status::gone(format!("the output of run {} is unavailable: {cause}", observed.run.name))
        };
        let (pod, container) = match (&observed.pod, observed.container()) {
            (Some(pod), Some(container)) if has_started(pod) => (pod, &container.name),
            (None, _) if observed.run.exit_code.is_some() => return Err(gone("its pod was deleted")),
            _ => return Ok(Body::empty()),
        };

        let node = node_name(pod).unwrap_or_default();
        let log = format!("{}/{}/{container}", self.id.namespace, object::name(&pod.metadata));
        let path = format!("/api/v1/nodes/{node}/proxy/containerLogs/{log}?stream={stream:?}&{query}");
        match self.privileged.open(Request::get(path), Body::empty()).await {
            Err(status) if status.code == 410 => Err(gone("it exceeds the size of the node's log files")),
            Err(status) if status.code < 500 => Err(gone(&status.message)),
            opened => opened,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_text_remains_text() {
        let mut output = Output::default();
        output.set_start(Stream::Stdout, format!("a{}", "é".repeat(OUTPUT_BYTES_MAX / 2)).as_bytes());
        output.set_start(Stream::Stderr, b"\xff");
        assert_eq!(output.stdout.map(|text| text.len()), Some(OUTPUT_BYTES_MAX - 1));
        assert_eq!(output.stderr_base64.as_deref(), Some("/w=="));
        assert!(output.truncated);
    }
}
