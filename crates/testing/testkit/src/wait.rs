//! Polling helpers for tests.

use std::future::Future;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::Pod;

/// Long enough for all but the slowest machines.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// Polls `check` until it returns `Ok`, and returns that value.
///
/// # Errors
/// Fails after two minutes, reporting `what` and the last error from `check`.
pub async fn eventually<T, F, Fut>(what: &str, mut check: F) -> Result<T>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T>>,
{
    let started_at = Instant::now();
    loop {
        let checked_at = Instant::now();
        let error = match check().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        if started_at.elapsed() > TIMEOUT {
            bail!("waited {TIMEOUT:?} for {what}; last: {error:#}");
        }
        // A long wait, or an expensive check such as one that runs kubectl, must leave CPU time to the cluster.
        let pause = checked_at.elapsed().max(started_at.elapsed() / 10);
        tokio::time::sleep(pause.clamp(POLL_INTERVAL, POLL_INTERVAL_MAX)).await;
    }
}

/// Whether a pod's Ready condition is True.
#[must_use]
pub fn pod_is_ready(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    conditions.iter().any(|c| c.type_ == "Ready" && c.status == "True")
}
