//! Container logs on fake nodes. A fake node has no kubelet API, so the log is derived from the pod's status:
//! each run of a container has one line, dated at its start. Errors are worded like the kubelet's.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api::{meta, time};
use coracle_objects::well_known::FAKE_NODE;
use futures::{StreamExt as _, future, stream};
use jiff::Timestamp;
use serde_json::Value;

use crate::loopback::{self, ResourcePath};
use crate::registry::Registry;
use crate::request::Query;

const LINE: &str = "This container is simulated by a fake node. Its image did not run.\n";
/// How often a followed log checks whether its container has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Whether a Node is simulated.
pub(super) fn is_fake(node: &Value) -> bool {
    meta::labels(node).and_then(|labels| labels.get(FAKE_NODE)).is_some_and(|value| value == "true")
}

/// The log of a container. If it is followed, the stream ends when the container exits.
///
/// # Errors
/// 400 if the container has not started, or has no previous run.
pub(super) fn stream(
    registry: &Registry,
    pod: Value,
    container: String,
    query: &Query,
) -> Result<Body, Status> {
    let text = text(&pod, &container, query, Timestamp::now())?;
    if query.flag("follow") != Some(true) || query.flag("previous") == Some(true) {
        return Ok(Body::from(text));
    }
    let exit = stream::once(wait_for_exit(registry.clone(), pod, container));
    let chunks = stream::once(future::ready(Bytes::from(text))).chain(exit.map(|()| Bytes::new()));
    Ok(Body::from_stream(chunks.map(Ok::<_, Infallible>)))
}

/// Applies the log options to the container's one line.
fn text(pod: &Value, container: &str, query: &Query, now: Timestamp) -> Result<String, Status> {
    let run = select_run(pod, container, query.flag("previous") == Some(true))?;
    let started_at = time::parse(meta::text(run, "startedAt")).unwrap_or(now);
    let is_too_old =
        query.non_empty("sinceTime").and_then(time::parse).is_some_and(|since| started_at < since)
            || query
                .integer("sinceSeconds")?
                .is_some_and(|age_s| now.as_second() - started_at.as_second() > age_s);
    if is_too_old || query.integer("tailLines")? == Some(0) {
        return Ok(String::new());
    }
    let mut text = match query.flag("timestamps") {
        Some(true) => format!("{started_at:.9} {LINE}"),
        _ => LINE.to_owned(),
    };
    // The text is ASCII, so every length is a character boundary.
    text.truncate(query.integer("limitBytes")?.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX));
    Ok(text)
}

/// The state of the container's current or previous run.
fn select_run<'a>(pod: &'a Value, container: &str, previous: bool) -> Result<&'a Value, Status> {
    let state = |pointer: &str| container_status(pod, container)?.pointer(pointer);
    let last = state("/lastState/terminated");
    let name = meta::name(pod);
    if previous {
        let message = format!("previous terminated container {container:?} in pod {name:?} not found");
        return last.ok_or_else(|| Status::bad_request(message));
    }
    state("/state/running").or(state("/state/terminated")).or(last).ok_or_else(|| {
        let reason = state("/state/waiting/reason").and_then(Value::as_str).unwrap_or("ContainerCreating");
        Status::bad_request(format!("container {container:?} in pod {name:?} is waiting to start: {reason}"))
    })
}

/// Returns when the run that is current in `pod` has ended, or the pod can no longer be read.
async fn wait_for_exit(registry: Registry, pod: Value, container: String) {
    let running_id = |pod: &Value| {
        let status = container_status(pod, &container)?;
        status.pointer("/state/running").and(status.get("containerID")).cloned()
    };
    let Some(id) = running_id(&pod) else { return };
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let path = ResourcePath::core("pods").in_namespace(meta::namespace(&pod)).named(meta::name(&pod));
        if !loopback::get(&registry, path).await.is_ok_and(|now| running_id(&now).as_ref() == Some(&id)) {
            return;
        }
    }
}

fn container_status<'a>(pod: &'a Value, container: &str) -> Option<&'a Value> {
    let lists = ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"].into_iter();
    let mut all = lists.filter_map(|list| pod.get("status")?.get(list)?.as_array()).flatten();
    all.find(|status| meta::text(status, "name") == container)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn applies_log_options() {
        let run = json!({"startedAt": "1970-01-01T00:01:00Z"});
        let pod = json!({"metadata": {"name": "p"}, "status": {"containerStatuses": [
            {"name": "up", "state": {"running": run}},
            {"name": "crashed", "state": {"waiting": {}}, "lastState": {"terminated": run}},
            {"name": "new", "state": {"waiting": {"reason": "PodInitializing"}}},
        ]}});
        let stamped = format!("1970-01-01T00:01:00.000000000Z {LINE}");
        for (container, query, expected) in [
            ("up", "", Ok(LINE)),
            ("up", "timestamps=true", Ok(stamped.as_str())),
            ("up", "tailLines=0", Ok("")),
            ("up", "limitBytes=4", Ok("This")),
            ("up", "sinceSeconds=40", Ok(LINE)),
            ("up", "sinceSeconds=39", Ok("")),
            ("up", "sinceTime=1970-01-01T00:01:01Z", Ok("")),
            ("up", "previous=true", Err(r#"previous terminated container "up" in pod "p" not found"#)),
            ("crashed", "", Ok(LINE)),
            ("crashed", "previous=true", Ok(LINE)),
            ("new", "", Err(r#"container "new" in pod "p" is waiting to start: PodInitializing"#)),
        ] {
            let found = text(&pod, container, &Query::parse(query), Timestamp::from_second(100).unwrap());
            assert_eq!(found.as_deref().map_err(|status| &*status.message), expected, "{container} {query}");
        }
    }
}
