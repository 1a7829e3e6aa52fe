//! Reads a run's streams and files, or connects a client to its streams.
//!
//! A response never has a part missing without saying so: its JSON has a field for that, and raw bytes get 410 or end
//! with an error.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_apps_types::{Run as RunObject, RunState, RunStreams, runner};
use coracle_cri::runs::{ATTACH_COMMAND, STREAM_BYTES_MAX};
use coracle_hint::Message;
use coracle_objects::object;
use coracle_runs::{Part, Piece, Snapshot, Stream};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::header::{CONNECTION, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE};
use http::request::Parts;
use http::{Request, Response};
use hyper::upgrade::OnUpgrade;
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use super::description::OUTPUT_BYTES_MAX;
use super::{Output, Run, Runs};
use crate::caller::named_path;
use crate::invalid::conflict;

/// How long a node or the registry may take to send the output for a description.
const READ_TIMEOUT: Duration = Duration::from_secs(15);

impl Runs {
    /// Describes a run with its output so far. A failure to read that does not hide the run's result.
    pub(crate) async fn describe(&self, snapshot: &Snapshot) -> Run {
        let mut run = Run::with_file_names(&snapshot.run);
        let read = Box::pin(self.read_output(snapshot, &mut run.output));
        match tokio::time::timeout(READ_TIMEOUT, read).await {
            Ok(Ok(())) => {}
            Ok(Err(status)) => run.output.output_error = Some(status.message),
            Err(_) => run.output.output_error = Some("timed out reading the output".to_owned()),
        }
        run
    }

    /// Opens one stream. With `follows`, the body ends when the run does. Unless `is_partial`, it has to be complete.
    pub(crate) async fn stream(
        &self,
        run: Arc<RunObject>,
        stream: Stream,
        follows: bool,
        is_partial: bool,
    ) -> Result<Body, Status> {
        if run.spec.streams != RunStreams::Collected {
            return Err(conflict(format!(
                "the output of run {} went only to its client",
                object::name(&run.metadata)
            )));
        }
        let check = move |run: &RunObject| if is_partial { Ok(()) } else { check_complete(run, stream) };
        check(&run)?;
        if !follows {
            return self.open_part(run, Part::Stream(stream)).await;
        }

        let chunks = self.service.follow(run).await.try_filter_map(move |piece| {
            ready(match piece {
                Piece::Output(source, bytes) => Ok((source == stream).then_some(bytes)),
                Piece::Finished(run) => check(&run).map(|()| None),
            })
        });
        Ok(Body::from_stream(chunks.map_err(|status| status.message)))
    }

    /// Opens an output file; 404 if the run has none with that path.
    pub(crate) async fn file(&self, run: Arc<RunObject>, path: &str) -> Result<Body, Status> {
        let name = object::name(&run.metadata);
        if !run.is_finished() {
            return Err(conflict(format!("run {name} has not finished yet")));
        }
        let output = &run.status.output;
        match (output.files.iter().position(|file| file.path == path), &output.error) {
            (Some(index), _) => self.open_part(run, Part::File(index)).await,
            (None, Some(cause)) => Err(Status::gone(format!("run {name}: {cause}"))),
            (None, None) => {
                let cause = output.files_error.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default();
                Err(Status::failure(404, "NotFound", format!("run {name} has no file {path:?}{cause}")))
            }
        }
    }

    /// Streams a run as lines of JSON: the run as it is now, the pieces of its output, and the finished run. The last
    /// line has the field `error` instead if that fails.
    pub(crate) async fn events(&self, run: Arc<RunObject>) -> Body {
        let first = json!({"run": Run::summary(&run)});
        let rest = self.service.follow(run).await.map(|piece| match piece {
            Ok(Piece::Output(stream, bytes)) => {
                let mut output = Output::default();
                output.set(stream, &bytes);
                json!(output)
            }
            Ok(Piece::Finished(run)) => json!({"run": Run::with_file_names(&run)}),
            Err(status) => json!({"error": status}),
        });
        let lines = stream::iter([first]).chain(rest).map(|event| Bytes::from(format!("{event}\n")));
        Body::from_stream(lines.map(Ok::<_, Infallible>))
    }

    /// Passes a WebSocket request on to the run's attempt. Only the user who started the run can attach to it.
    pub(crate) async fn attach(&self, name: &str, parts: &Parts) -> Result<Response<Body>, Status> {
        let run = self.get(name).await?;
        let upgrade = parts.extensions.get::<OnUpgrade>().cloned();
        let upgrade =
            upgrade.ok_or_else(|| Status::bad_request("expected a WebSocket request over HTTP/1.1"))?;
        if !self.is_own(&run) {
            return Err(Status::failure(403, "Forbidden", format!("run {name} was started by another user")));
        }
        let is_waiting = run.spec.streams != RunStreams::Collected && run.status.state == RunState::Running;
        let (true, Some(attempt)) = (is_waiting, &run.status.attempt) else {
            return Err(conflict(format!("run {name} is not waiting for a client to attach")));
        };

        let tty = run.spec.streams == RunStreams::Terminal;
        let container = run.spec.app.as_deref().unwrap_or(runner::MODULE_CONTAINER);
        let command = format!("container={container}&command={ATTACH_COMMAND}&command={}", attempt.sequence);
        let streams = format!("stdin=true&stdout=true&stderr={}&tty={tty}", !tty);
        let pod_path = named_path::<Pod>(&self.id, &attempt.pod);
        let mut request = Request::get(format!("{pod_path}/exec?{command}&{streams}")).extension(upgrade);
        for name in [CONNECTION, UPGRADE, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION] {
            for value in parts.headers.get_all(&name) {
                request = request.header(&name, value);
            }
        }
        self.privileged.exchange(request, Body::empty()).await
    }

    async fn read_output(&self, snapshot: &Snapshot, output: &mut Output) -> Result<(), Status> {
        let run = &snapshot.run;
        if run.spec.streams == RunStreams::Collected && run.status.state != RunState::Pending {
            for stream in Stream::BOTH {
                output.set_start(stream, &self.read_start(snapshot, Part::Stream(stream)).await?);
            }
        }
        if !output.files.is_empty()
            && output.files.iter().map(|file| file.size).sum::<u64>() <= OUTPUT_BYTES_MAX as u64
        {
            output.set_contents(&self.read_start(snapshot, Part::Files).await?);
        }
        Ok(())
    }

    /// Reads one byte more than a description holds.
    async fn read_start(&self, snapshot: &Snapshot, part: Part) -> Result<Vec<u8>, Status> {
        let chunks = self.service.read(snapshot, part, OUTPUT_BYTES_MAX as u64 + 1).await?;
        Ok(chunks.try_collect::<Vec<Bytes>>().await?.concat())
    }

    async fn open_part(&self, run: Arc<RunObject>, part: Part) -> Result<Body, Status> {
        let chunks = self.service.read(&run.into(), part, u64::MAX).await?;
        Ok(Body::from_stream(chunks.map_err(|status| status.message)))
    }
}

/// 410 if a part of the stream is missing.
fn check_complete(run: &RunObject, stream: Stream) -> Result<(), Status> {
    let output = &run.status.output;
    let cause = match &output.error {
        Some(cause) => cause.clone(),
        None if stream.of(output).truncated => format!("the stream exceeds {} MiB", STREAM_BYTES_MAX >> 20),
        None => return Ok(()),
    };
    let message = Message::new(format!("run {}: {cause}", object::name(&run.metadata)));
    Err(Status::gone(message.hint("add partial=true to read the part that is stored").to_string()))
}
