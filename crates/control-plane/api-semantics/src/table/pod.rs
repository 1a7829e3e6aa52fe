//! Pod cells: ready containers, status and restarts.

use coracle_api::{meta, time};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::age::{age, human_duration};
use super::projection::{Field, whole};
use super::workload::or_none;
use crate::view::{at, flag, has, int, list, text};

/// The fields that this file reads, plus `resourceVersion` for a single-pod Table.
pub(super) const FIELDS: &[Field] = &[
    Field(
        "metadata",
        &[whole("name"), whole("resourceVersion"), whole("creationTimestamp"), whole("deletionTimestamp")],
    ),
    Field(
        "spec",
        &[
            Field("containers", CONTAINER),
            Field("initContainers", CONTAINER),
            whole("nodeName"),
            whole("readinessGates"),
        ],
    ),
    Field(
        "status",
        &[
            whole("phase"),
            whole("reason"),
            whole("podIPs"),
            whole("nominatedNodeName"),
            Field("conditions", &[whole("type"), whole("status"), whole("reason")]),
            Field("containerStatuses", CONTAINER_STATUS),
            Field("initContainerStatuses", CONTAINER_STATUS),
        ],
    ),
];
const CONTAINER: &[Field] = &[whole("name"), whole("restartPolicy")];
const CONTAINER_STATUS: &[Field] = &[
    whole("name"),
    whole("ready"),
    whole("started"),
    whole("restartCount"),
    whole("state"),
    whole("lastState"),
];

/// What the containers' statuses add up to.
struct Summary {
    reason: String,
    ready: usize,
    restarts: i64,
    last_restart: Option<Timestamp>,
}

/// Name, Ready, Status, Restarts, Age, IP, Node, Nominated Node, Readiness Gates.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let summary = summarize(object);
    let sidecars = list(object, "spec.initContainers").iter().filter(|c| is_sidecar(c)).count();
    let total = list(object, "spec.containers").len() + sidecars;
    let restarts = match summary.last_restart {
        Some(last) if summary.restarts > 0 => {
            format!("{} ({} ago)", summary.restarts, human_duration(now.as_second() - last.as_second()))
        }
        _ => summary.restarts.to_string(),
    };
    vec![
        json!(meta::name(object)),
        json!(format!("{}/{total}", summary.ready)),
        json!(summary.reason),
        json!(restarts),
        json!(age(object, now)),
        json!(or_none(list(object, "status.podIPs").first().map_or("", |ip| text(ip, "ip")))),
        json!(or_none(text(object, "spec.nodeName"))),
        json!(or_none(text(object, "status.nominatedNodeName"))),
        json!(gates(object)),
    ]
}

/// The `Completed` row condition of a finished pod, by which clients can hide the row.
pub(super) fn row_condition(object: &Value) -> Option<Value> {
    let phase = text(object, "status.phase");
    let message = match phase {
        "Succeeded" => "The pod has completed successfully.",
        "Failed" => "The pod failed.",
        _ => return None,
    };
    Some(json!({"type": "Completed", "status": "True", "reason": phase, "message": message}))
}

fn is_sidecar(container: &Value) -> bool {
    text(container, "restartPolicy") == "Always"
}

fn condition<'a>(object: &'a Value, ty: &str) -> &'a Value {
    static NONE: Value = Value::Null;
    list(object, "status.conditions").iter().find(|c| text(c, "type") == ty).unwrap_or(&NONE)
}

fn gates(object: &Value) -> String {
    let gates = list(object, "spec.readinessGates");
    if gates.is_empty() {
        return "<none>".to_owned();
    }
    let is_true = |gate: &&Value| text(condition(object, text(gate, "conditionType")), "status") == "True";
    format!("{}/{}", gates.iter().filter(is_true).count(), gates.len())
}

fn summarize(object: &Value) -> Summary {
    let phase = text(object, "status.phase");
    let reported = text(object, "status.reason");
    let mut summary = Summary {
        reason: if reported.is_empty() { phase.to_owned() } else { reported.to_owned() },
        ready: 0,
        restarts: 0,
        last_restart: None,
    };
    if text(condition(object, "PodScheduled"), "reason") == "SchedulingGated" {
        summary.reason = "SchedulingGated".to_owned();
    }
    let (initializing, sidecars) = init_containers(object, &mut summary);
    if !initializing || text(condition(object, "Initialized"), "status") == "True" {
        // Once the pod is running, only restarts of sidecars and regular containers count.
        (summary.restarts, summary.last_restart) = sidecars;
        main_containers(object, &mut summary);
    }
    // On an autonomous node, a rollback matters more than how the containers exited.
    if reported == "UpdateFailed" {
        reported.clone_into(&mut summary.reason);
    }
    if meta::is_deleting(object) {
        if reported == "NodeLost" {
            summary.reason = "Unknown".to_owned();
        } else if !matches!(phase, "Succeeded" | "Failed") {
            summary.reason = "Terminating".to_owned();
        }
    }
    summary
}

/// Adds the init containers to `summary`. Returns whether the pod is still initializing, and the sidecars'
/// restart count and last restart time.
fn init_containers(object: &Value, summary: &mut Summary) -> (bool, (i64, Option<Timestamp>)) {
    let specs = list(object, "spec.initContainers");
    let mut sidecar_restarts = 0;
    let mut sidecar_last = None;
    for (i, status) in list(object, "status.initContainerStatuses").iter().enumerate() {
        let sidecar = specs.iter().any(|s| is_sidecar(s) && text(s, "name") == text(status, "name"));
        let restarts = int(status, "restartCount").unwrap_or_default();
        summary.restarts += restarts;
        summary.last_restart = summary.last_restart.max(last_restart(status));
        if sidecar {
            sidecar_restarts += restarts;
            sidecar_last = sidecar_last.max(last_restart(status));
        }
        let terminated = at(status, "state.terminated");
        if !terminated.is_null() && int(terminated, "exitCode") == Some(0) {
            continue;
        }
        if sidecar && flag(status, "started") {
            summary.ready += usize::from(flag(status, "ready"));
            continue;
        }
        let waiting = text(status, "state.waiting.reason");
        summary.reason = if !terminated.is_null() {
            format!("Init:{}", termination_reason(terminated))
        } else if !waiting.is_empty() && waiting != "PodInitializing" {
            format!("Init:{waiting}")
        } else {
            format!("Init:{i}/{}", specs.len())
        };
        return (true, (sidecar_restarts, sidecar_last));
    }
    (false, (sidecar_restarts, sidecar_last))
}

fn main_containers(object: &Value, summary: &mut Summary) {
    let mut running = false;
    let mut failed = None;
    for status in list(object, "status.containerStatuses").iter().rev() {
        summary.restarts += int(status, "restartCount").unwrap_or_default();
        summary.last_restart = summary.last_restart.max(last_restart(status));
        let waiting = text(status, "state.waiting.reason");
        let terminated = at(status, "state.terminated");
        if !waiting.is_empty() {
            summary.reason = waiting.to_owned();
        } else if !terminated.is_null() {
            summary.reason = termination_reason(terminated);
            if int(terminated, "exitCode").unwrap_or_default() != 0 {
                failed = Some(summary.reason.clone());
            }
        } else if flag(status, "ready") && has(status, "state.running") {
            running = true;
            summary.ready += 1;
        }
    }
    if summary.reason == "Completed" {
        // One completed container does not make the pod `Completed`.
        if running && text(condition(object, "Ready"), "status") == "True" {
            summary.reason = "Running".to_owned();
        } else if let Some(failed) = failed {
            summary.reason = failed;
        } else if running {
            summary.reason = "NotReady".to_owned();
        }
    }
}

fn termination_reason(terminated: &Value) -> String {
    let reason = text(terminated, "reason");
    match int(terminated, "signal").unwrap_or_default() {
        _ if !reason.is_empty() => reason.to_owned(),
        0 => format!("ExitCode:{}", int(terminated, "exitCode").unwrap_or_default()),
        signal => format!("Signal:{signal}"),
    }
}

fn last_restart(status: &Value) -> Option<Timestamp> {
    time::parse(text(status, "lastState.terminated.finishedAt"))
}
