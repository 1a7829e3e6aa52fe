//! Reads the logs of pods and the logs that nodes retain. A failure becomes a note, so that it hides no other log.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_objects::well_known::FAKE_NODE;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt as _};
use http::Request;
use jiff::Timestamp;
use serde_json::Value;
use tokio::time::timeout;

use super::lines::{Line, Log, Parser};
use crate::caller::{Caller, Client};
use crate::id::AppId;

/// How long a node may take to respond, and to send more of a log that is not followed.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// The part of a log to read.
#[derive(Clone, Copy)]
pub(super) struct Range {
    pub(super) since: Option<Timestamp>,
    pub(super) tail_lines: Option<usize>,
}

impl Range {
    fn query(self) -> String {
        let since = self.since.map(|time| format!("&sinceTime={time:.0}")).unwrap_or_default();
        let tail = self.tail_lines.map(|count| format!("&tailLines={count}")).unwrap_or_default();
        format!("timestamps=true{since}{tail}")
    }
}

/// Opens the logs of one application for one caller. No request is sent until a log is polled.
pub(super) struct Sources {
    caller: Caller,
    pub(super) privileged: Client,
    pub(super) id: AppId,
    /// The name under which kubelets retain the logs.
    pub(super) group: String,
}

impl Sources {
    pub(super) fn new(caller: &Caller, id: &AppId, group: &str) -> Self {
        Self {
            caller: caller.clone(),
            privileged: caller.privileged(),
            id: id.clone(),
            group: group.to_owned(),
        }
    }

    /// 403 unless the caller may get `apps/log`, change the App, or read the log of this pod or of all pods in the
    /// namespace.
    pub(super) async fn authorize(&self, pod: Option<&str>) -> Result<(), Status> {
        let Err(denial) = self.caller.may_use("get", "apps/log", &self.id).await else { return Ok(()) };
        let pod_logs = self.caller.server.authorize("get", ("", "pods/log"), &self.id.namespace, pod);
        if pod_logs.await.is_ok() || self.caller.may_change(&self.id).await.is_ok() {
            return Ok(());
        }
        Err(denial)
    }

    /// A pod's log. `flag` is `follow` or `previous`.
    pub(super) fn pod(
        self: &Arc<Self>,
        pod: &str,
        node: &str,
        range: Range,
        flag: Option<&'static str>,
    ) -> Log {
        let AppId { namespace, name } = &self.id;
        let query = range.query();
        let extra = flag.map(|flag| format!("&{flag}=true")).unwrap_or_default();
        let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}/log?container={name}&{query}{extra}");
        let this = Arc::clone(self);
        let node = node.to_owned();
        let name = pod.to_owned();
        let opening = async move {
            // A client that follows the logs may have lost its permission since.
            this.authorize(Some(&name)).await?;
            this.online_node(&node).await?;
            match this.privileged.open(Request::get(path), Body::empty()).await {
                // The container has not started yet, or its log is now a retained one.
                Err(status) if matches!(status.code, 400 | 404) && flag != Some("previous") => {
                    Ok(Body::empty())
                }
                opened => opened,
            }
        };
        let patience = if flag == Some("follow") { Duration::MAX } else { NODE_TIMEOUT };
        let subject = pod.to_owned();
        let note = move |error: String| Line::note(&subject, &format!("failed to read the log: {error}"));
        read(opening.boxed(), Parser::new(Some(pod.to_owned())), patience, note)
    }

    /// The recent lines of the current and deleted pods of a node, or of one of them.
    pub(super) fn retained(self: &Arc<Self>, node: &str, pod: Option<&str>, range: Range) -> Log {
        let AppId { namespace, name } = &self.id;
        let group = &self.group;
        let query = range.query();
        let filter = pod.map(|pod| format!("&pod={pod}")).unwrap_or_default();
        let path =
            format!("/api/v1/nodes/{node}/proxy/retainedLogs/{namespace}/{group}/{name}?{query}{filter}");
        let subject = name.clone();
        let failure = format!("failed to read the retained logs of node {node}");
        let this = Arc::clone(self);
        let node = node.to_owned();
        let pod = pod.map(str::to_owned);
        let opening = async move {
            // A client that follows the logs may have lost its permission since.
            if pod.is_some() {
                this.authorize(pod.as_deref()).await?;
            }
            match this.online_node(&node).await? {
                Some(node) if node["metadata"]["labels"][FAKE_NODE] != "true" => {
                    this.privileged.open(Request::get(path), Body::empty()).await
                }
                _ => Ok(Body::empty()),
            }
        };
        let note = move |error: String| Line::note(&subject, &format!("{failure}: {error}"));
        read(opening.boxed(), Parser::new(None), NODE_TIMEOUT, note)
    }

    /// Reads a Node; `None` if it was deleted. Fails if the node is known to be offline.
    async fn online_node(&self, name: &str) -> Result<Option<Value>, Status> {
        let node = self.privileged.read::<Value>(&format!("/api/v1/nodes/{name}")).await?;
        let Some(node) = node else { return Ok(None) };
        let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        if conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "Unknown") {
            return Err(Status::service_unavailable("the node is offline"));
        }
        Ok(Some(node))
    }
}

/// Parses a response, waiting up to `patience` for each chunk. `note` describes a failure.
fn read(
    opening: BoxFuture<'static, Result<Body, Status>>,
    parser: Parser,
    patience: Duration,
    note: impl Fn(String) -> Line + Send + 'static,
) -> Log {
    const TIMED_OUT: &str = "timed out waiting for the node";
    let lines = async move {
        let body = match timeout(NODE_TIMEOUT, opening).await {
            Ok(Ok(body)) => body.into_data_stream(),
            Ok(Err(status)) => return stream::iter([Err(status.message)]).boxed(),
            Err(_) => return stream::iter([Err(TIMED_OUT.to_owned())]).boxed(),
        };
        let lines = stream::unfold(Some((body, parser, Bytes::new())), move |state| async move {
            let (mut body, mut parser, mut chunk) = state?;
            loop {
                if let Some(line) = parser.next_line(&mut chunk) {
                    return Some((Ok(line), Some((body, parser, chunk))));
                }
                chunk = match timeout(patience, body.next()).await {
                    Ok(Some(Ok(chunk))) => chunk,
                    Ok(None) => return Some((Ok(parser.take_line()?), None)),
                    Ok(Some(Err(error))) => return Some((Err(error.to_string()), None)),
                    Err(_) => return Some((Err(TIMED_OUT.to_owned()), None)),
                };
            }
        });
        lines.boxed()
    };
    lines.flatten_stream().map(move |line: Result<Line, String>| line.unwrap_or_else(&note)).boxed()
}
