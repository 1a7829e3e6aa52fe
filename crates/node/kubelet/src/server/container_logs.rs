//! `GET /containerLogs/{namespace}/{pod}/{container}` and `GET /retainedLogs/{namespace}/{group}/{container}`.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use coracle_util::fair::{Quota, Turns};
use coracle_util::io::guarded;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::Host;
use crate::convert::log_path;
use crate::logs::{LogOptions, LogSource, Stream, copy, retained, rotation};
use crate::plan::backoff::add_seconds;
use crate::plan::{ContainerPhase, ContainerRecord, containers};
use crate::pods::{ObservedPod, PodEntry};

/// Maximum chunks buffered for one reader.
const CHUNKS_MAX: usize = 4;

/// Reads of retained logs take turns, since they exclude each other anyway.
static RETAINED_READS: LazyLock<Turns> = LazyLock::new(|| Turns::new(1, 1));
/// The bytes of retained logs that are being sent. A namespace gets up to half, and 429 beyond that.
static RETAINED_BYTES: LazyLock<Quota> = LazyLock::new(|| Quota::new(32 << 20));

/// Streams a container's log.
pub(super) async fn serve(
    State(host): State<Arc<Host>>,
    Path((namespace, pod, container)): Path<(String, String, String)>,
    Query(query): Query<HashMap<String, String>>,
) -> Response {
    let options = match options(&query, Timestamp::now()) {
        Ok(options) => options,
        Err(error) => return (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response(),
    };
    let Some(entry) = host.pods.find(&namespace, &pod) else {
        if let Some(mirror) = host.mirrors.component_pod(&namespace, &pod) {
            return component_log(&mirror, &container, &options).into_response();
        }
        let text = format!("pod \"{namespace}/{pod}\" not found\n");
        return (StatusCode::NOT_FOUND, text).into_response();
    };
    let observed = entry.observed();
    let record = match select_container(&observed, &pod, &container, is_true(query.get("previous"))) {
        Ok(record) => record,
        Err((code, text)) => return (code, text).into_response(),
    };
    let path = entry.id.log_dir(&host.config.log_dir).join(log_path(&record.name, record.attempt));
    if options.stream.is_some() {
        match rotation::last_rotated(&path).await {
            Ok(None) => {}
            Ok(Some(_)) => return (StatusCode::GONE, "the start of the log was rotated\n").into_response(),
            Err(error) => return (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
        }
    }
    let (sink, chunks) = mpsc::channel(CHUNKS_MAX);
    let running = is_running(entry, record.id.clone());
    tokio::spawn(copy(LogSource { path, running }, options, sink));
    let body = Body::from_stream(ReceiverStream::new(chunks));
    ([(header::CONTENT_TYPE, "text/plain")], body).into_response()
}

/// Sends the retained logs of a group of pods, or of the one that the parameter `pod` names.
pub(super) async fn serve_retained(
    State(host): State<Arc<Host>>,
    Path((namespace, name, container)): Path<(String, String, String)>,
    Query(query): Query<HashMap<String, String>>,
) -> Response {
    let options = match options(&query, Timestamp::now()) {
        Ok(options) => options,
        Err(error) => return (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response(),
    };
    let turn = RETAINED_READS.wait(&namespace).await;
    let read = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        let group = retained::Group { namespace: &namespace, name: &name, container: &container };
        retained::read(&host.config.log_dir, &group, query.get("pod").map(String::as_str), &options)
            .map(|text| RETAINED_BYTES.try_take(&namespace, text.len()).map(|share| guarded(text, share)))
    });
    match read.await.unwrap_or_else(|error| Err(error.into())) {
        Ok(Some(text)) => ([(header::CONTENT_TYPE, "text/plain")], text).into_response(),
        Ok(None) => (StatusCode::TOO_MANY_REQUESTS, "too many log requests in flight\n").into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

/// The log of a built-in component's mirror pod: one line, which refers to the real log.
fn component_log(mirror: &Pod, container: &str, options: &LogOptions) -> Vec<u8> {
    let time = mirror.metadata.creation_timestamp.as_ref().map(|time| time.0).unwrap_or_default();
    if options.tail_lines == Some(0) || options.since.is_some_and(|since| time < since) {
        return Vec::new();
    }
    let prefix = if options.timestamps { format!("{time:.9} ") } else { String::new() };
    let line = format!("{prefix}{container} runs inside the Coracle process; see the log of that process\n");
    let limit = options.limit_bytes.and_then(|limit| usize::try_from(limit).ok());
    line.bytes().take(limit.unwrap_or(usize::MAX)).collect()
}

fn is_running(entry: Arc<PodEntry>, id: String) -> impl Fn() -> bool + Send + 'static {
    move || {
        let observed = entry.observed();
        observed.containers.iter().any(|c| c.id == id && c.state == ContainerPhase::Running)
    }
}

/// Selects the current or previous instance of the container.
fn select_container<'a>(
    observed: &'a ObservedPod,
    pod: &str,
    container: &str,
    previous: bool,
) -> Result<&'a ContainerRecord, (StatusCode, String)> {
    if !has_container(observed, container) {
        let text = format!("container \"{container}\" is not valid for pod \"{pod}\"\n");
        return Err((StatusCode::BAD_REQUEST, text));
    }
    let records = started_attempts(observed, container);
    match (records.get(usize::from(previous)), previous) {
        (Some(record), _) => Ok(*record),
        (None, true) => {
            let text = format!("previous terminated container \"{container}\" in pod \"{pod}\" not found\n");
            Err((StatusCode::BAD_REQUEST, text))
        }
        (None, false) => {
            let reason = waiting_reason(observed, container);
            let text = format!("container \"{container}\" in pod \"{pod}\" is waiting to start: {reason}\n");
            Err((StatusCode::BAD_REQUEST, text))
        }
    }
}

/// Whether the spec has a regular, init or ephemeral container of this name.
fn has_container(observed: &ObservedPod, container: &str) -> bool {
    observed.pod.spec.as_ref().is_some_and(|spec| {
        let mut all = containers(spec);
        let mut ephemeral = spec.ephemeral_containers.iter().flatten();
        all.any(|(_, c)| c.name == container) || ephemeral.any(|c| c.name == container)
    })
}

/// The attempts of a container that were started, newest first.
fn started_attempts<'a>(observed: &'a ObservedPod, container: &str) -> Vec<&'a ContainerRecord> {
    let mut records: Vec<&ContainerRecord> = observed
        .containers
        .iter()
        .filter(|c| c.name == container && c.state != ContainerPhase::Created)
        .collect();
    records.sort_by_key(|c| std::cmp::Reverse((c.attempt, c.created_at)));
    records
}

/// Why a container has not started yet, worded as upstream.
fn waiting_reason(observed: &ObservedPod, container: &str) -> String {
    let status = observed.pod.status.as_ref();
    let all = status.into_iter().flat_map(|s| {
        let init = s.init_container_statuses.iter().flatten();
        let ephemeral = s.ephemeral_container_statuses.iter().flatten();
        init.chain(s.container_statuses.iter().flatten()).chain(ephemeral)
    });
    let mut waiting = all
        .filter(|s| s.name == container)
        .filter_map(|s| s.state.as_ref()?.waiting.as_ref()?.reason.clone());
    let reason = waiting.next().unwrap_or_else(|| "ContainerCreating".to_owned());
    match reason.as_str() {
        "ErrImagePull" => "image can't be pulled".to_owned(),
        "ImagePullBackOff" => "trying and failing to pull image".to_owned(),
        _ => reason,
    }
}

/// An invalid query parameter.
#[derive(Debug, thiserror::Error)]
#[error("invalid {name}: {value:?}")]
struct InvalidParameter {
    name: &'static str,
    value: String,
}

fn options(query: &HashMap<String, String>, now: Timestamp) -> Result<LogOptions, InvalidParameter> {
    let number = |name: &'static str| match query.get(name).filter(|text| !text.is_empty()) {
        None => Ok(None),
        Some(text) => {
            text.parse::<u64>().map(Some).map_err(|_| InvalidParameter { name, value: text.clone() })
        }
    };
    let since_time = match query.get("sinceTime").filter(|text| !text.is_empty()) {
        None => None,
        Some(text) => {
            let parsed = coracle_api::time::parse(text);
            Some(parsed.ok_or_else(|| InvalidParameter { name: "sinceTime", value: text.clone() })?)
        }
    };
    let since_seconds =
        number("sinceSeconds")?.map(|seconds| add_seconds(now, -i64::try_from(seconds).unwrap_or(i64::MAX)));
    let stream = match query.get("stream").map(String::as_str) {
        None | Some("All") => None,
        Some("Stdout") => Some(Stream::Stdout),
        Some("Stderr") => Some(Stream::Stderr),
        Some(other) => return Err(InvalidParameter { name: "stream", value: other.to_owned() }),
    };
    Ok(LogOptions {
        stream,
        follow: is_true(query.get("follow")),
        tail_lines: number("tailLines")?,
        limit_bytes: number("limitBytes")?,
        since: since_seconds.or(since_time),
        timestamps: is_true(query.get("timestamps")),
    })
}

fn is_true(text: Option<&String>) -> bool {
    matches!(text.map(String::as_str), Some("true" | "1" | "True" | "t"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_log_query() {
        let now = Timestamp::from_second(1000).unwrap();
        let parse = |pairs: &[(&str, &str)]| {
            let query = pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
            options(&query, now)
        };
        let all = parse(&[("follow", "true"), ("tailLines", "5"), ("sinceSeconds", "10")]).unwrap();
        assert!(all.follow && !all.timestamps);
        assert_eq!(all.tail_lines, Some(5));
        assert_eq!(all.since, Some(Timestamp::from_second(990).unwrap()));
        assert!(parse(&[("tailLines", "-1")]).is_err());
        assert!(parse(&[("sinceTime", "yesterday")]).is_err());
    }
}
