//! Waits for a release. It continues whether or not the client waits, so a failed wait can be repeated.

use std::time::Duration;

use anyhow::{Result, anyhow};
use coracle_api::status::{Cause, Status};
use coracle_apps_api::reason::ROLLOUT_TIMEOUT;
use coracle_apps_types::reason::NODE_OFFLINE;
use tokio::time::Instant;

use crate::commands::connection::status_of;
use crate::terminal;

/// How long a server may take to respond, in addition to any requested wait.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the first requests wait, between which progress is printed.
const FIRST_WAITS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(3)];
/// How long later requests wait. This is long enough for the server to give up on a rollout that is stuck.
const WAIT: Duration = Duration::from_secs(15);
/// The pause before a request is repeated because the server is unavailable.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Repeats a waiting request, and prints the progress. `get` receives the parameters `wait` and `timeout`.
pub(super) async fn until_finished<T>(
    timeout: Duration,
    mut get: impl AsyncFnMut(String) -> Result<T>,
) -> Result<T> {
    let started_at = Instant::now();
    let mut waits = FIRST_WAITS.into_iter();
    let mut reported = String::new();
    loop {
        let wait = waits.next().unwrap_or(WAIT).min(timeout.saturating_sub(started_at.elapsed()));
        let parameters = format!("wait=true&timeout={}ms", wait.as_millis() + 1);
        let error = match tokio::time::timeout(wait + RESPONSE_TIMEOUT, get(parameters)).await {
            Ok(Ok(finished)) => return Ok(finished),
            Ok(Err(error)) => error,
            Err(_) => anyhow!("no response from the API server"),
        };
        let status = status_of(&error);
        let is_final = status.is_some_and(|status| status.code < 500 && status.code != 429);
        if is_final || started_at.elapsed() >= timeout {
            return Err(error);
        }

        let cause = status.and_then(progress);
        let text = match cause {
            Some(cause) => cause.message.clone(),
            None => format!("{}; retrying", terminal::describe(&error).0),
        };
        if text != reported {
            terminal::note(&text);
            if status.is_some_and(waits_for_offline_nodes) {
                terminal::hint("offline nodes are updated when they reconnect, even if you stop waiting");
            }
            reported = text;
        }
        if cause.is_none() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Whether a wait has timed out because nodes are offline.
pub(super) fn waits_for_offline_nodes(status: &Status) -> bool {
    progress(status).is_some_and(|cause| cause.reason == NODE_OFFLINE)
}

/// What a request was waiting for when it timed out.
fn progress(status: &Status) -> Option<&Cause> {
    if status.reason != ROLLOUT_TIMEOUT {
        return None;
    }
    status.details.as_ref()?.causes.first()
}

#[cfg(test)]
mod tests {
    use coracle_apps_api::reason::ROLLOUT_FAILED;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waits_across_a_server_restart_until_the_timeout() {
        let status = |code, reason| anyhow::Error::new(Status::failure(code, reason, reason));
        let mut errors = [
            status(504, ROLLOUT_TIMEOUT),
            status(503, "ServiceUnavailable"),
            anyhow!("connection refused"),
            status(422, ROLLOUT_FAILED),
        ]
        .into_iter();
        let failed = until_finished::<()>(WAIT, async |_| Err(errors.next().unwrap())).await;
        assert_eq!(failed.unwrap_err().to_string(), ROLLOUT_FAILED);

        let unanswered = until_finished::<()>(WAIT, async |_| std::future::pending().await).await;
        assert_eq!(unanswered.unwrap_err().to_string(), "no response from the API server");
    }
}
