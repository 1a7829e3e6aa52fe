//! A scripted kubelet, which writes the status of pods and runs nothing.
//!
//! The annotation `kubelet` selects what a pod does:
//!
//! | Value | Behavior |
//! |---|---|
//! | None or `ready` | Becomes ready |
//! | `unready` | Runs, and is not ready |
//! | `stuck` | Stays pending, as when its image is missing |
//! | `slow` | Becomes ready. Once deleted, keeps running until a step stops it |

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use anyhow::{Result, ensure};
use http::Method;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cluster::{JSON, STRATEGIC_PATCH};
use crate::scene::{Scene, condition, format_time, is_deleting, items, name_of, text};

/// The exit code after SIGTERM.
const TERMINATED: i32 = 143;
/// How long ago a pod reports that it exited or became unready. The backoff of a Job starts then, so a case does not wait for it.
const EXIT_AGE: SignedDuration = SignedDuration::from_hours(1);

/// What happens to the containers of a pod.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Transition {
    Ready,
    Unready,
    Stuck,
    Restart,
    Exit(i32),
}

/// Starts or removes a pod, if its state calls for that.
pub async fn sync(scene: &Scene<'_>, pod: &Value) -> Result<()> {
    if !pod["spec"]["nodeName"].is_string() {
        return Ok(());
    }
    let behavior = text(&pod["metadata"]["annotations"]["kubelet"]);
    if !is_deleting(pod) {
        if pod["status"]["startTime"].is_null() {
            let transition = match behavior {
                "unready" => Transition::Unready,
                "stuck" => Transition::Stuck,
                _ => Transition::Ready,
            };
            report(scene, pod, transition).await?;
        }
    } else if is_finished(pod) {
        if pod["metadata"]["deletionGracePeriodSeconds"] != 0 {
            let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": pod["metadata"]["uid"]}});
            scene.send(Method::DELETE, "Pod", name_of(pod), JSON, &options).await?;
        }
    } else if behavior != "slow" || pod["status"]["startTime"].is_null() {
        report(scene, pod, Transition::Exit(TERMINATED)).await?;
    }
    Ok(())
}

/// Writes the status of a pod, unless the pod has changed. The watch then delivers it again.
pub async fn report(scene: &Scene<'_>, pod: &Value, transition: Transition) -> Result<()> {
    let patch = json!({
        "metadata": {"resourceVersion": pod["metadata"]["resourceVersion"]},
        "status": status(pod, transition),
    });
    let path = format!("{}/status", name_of(pod));
    let response = scene.send(Method::PATCH, "Pod", &path, STRATEGIC_PATCH, &patch).await?;
    let is_stale = [404, 409].contains(&response.code);
    ensure!(response.is_success() || is_stale, "failed to update {path}: {}", response.body["message"]);
    Ok(())
}

pub fn is_finished(pod: &Value) -> bool {
    matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
}

pub fn is_ready(pod: &Value) -> bool {
    condition(pod, "Ready").is_some_and(|ready| ready["status"] == "True")
}

fn status(pod: &Value, transition: Transition) -> Value {
    let now = format_time(Timestamp::now());
    let long_ago = format_time(Timestamp::now() - EXIT_AGE);
    let (phase, state) = match transition {
        Transition::Stuck => ("Pending", json!({"waiting": {"reason": "ErrImagePull"}})),
        Transition::Exit(code) => {
            let phase = if code == 0 { "Succeeded" } else { "Failed" };
            (phase, json!({"terminated": {"exitCode": code, "finishedAt": long_ago}}))
        }
        _ => ("Running", json!({"running": {"startedAt": now}})),
    };
    let is_ready = matches!(transition, Transition::Ready | Transition::Restart);
    let restarts = pod["status"]["containerStatuses"][0]["restartCount"].as_i64().unwrap_or(0)
        + i64::from(matches!(transition, Transition::Restart));
    let containers = items(&pod["spec"]["containers"]).iter().map(|container| {
        json!({"name": container["name"], "ready": is_ready, "restartCount": restarts, "state": state})
    });

    let mut hasher = DefaultHasher::new();
    name_of(pod).hash(&mut hasher);
    let [high, low, ..] = hasher.finish().to_le_bytes();
    let address = format!("10.0.{high}.{low}");
    let (ready, ready_since) = if is_ready { ("True", &now) } else { ("False", &long_ago) };
    json!({
        "phase": phase,
        "startTime": pod["status"]["startTime"].as_str().unwrap_or(&now),
        "podIP": address,
        "podIPs": [{"ip": address}],
        "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": ready_since}],
        "containerStatuses": containers.collect::<Value>(),
    })
}
