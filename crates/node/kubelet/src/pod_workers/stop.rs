//! Stops containers in order, honoring grace periods and `preStop` hooks.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use coracle_client::events::Type;
use futures::future::join_all;
use tokio_util::sync::CancellationToken;

use super::PodWorkers;
use super::refresh::refresh_container;
use super::worker::PodState;
use crate::cri::{CallError, Runtime};
use crate::events::EventRecorder;
use crate::hooks;
use crate::plan::Stop;
use crate::pods::PodEntry;

/// Minimum of a non-zero grace period, even after a `preStop` hook or waiting for other containers has used
/// it up (as upstream).
const GRACE_MIN_S: i64 = 2;

/// Stops containers concurrently; each first waits for those in its `after` list.
pub(super) async fn stop_containers(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &mut PodState,
    stops: &[Stop],
) -> Result<(), CallError> {
    for stop in stops {
        let path = state.field_path(&stop.container);
        workers.events.pod_event(&entry.id, path, Type::Normal, "Killing", &stop.message);
    }
    if state.is_terminating() && stops.iter().any(|stop| stop.grace_s > 0) {
        super::delay(&workers.config).await;
    }
    // A hook runs only once, even if the stop is restarted with another grace period.
    let fresh: Vec<bool> = stops.iter().map(|stop| state.stopping.insert(stop.id.clone())).collect();
    let view: &PodState = state;
    let ended: HashMap<&str, CancellationToken> =
        stops.iter().map(|stop| (stop.id.as_str(), CancellationToken::new())).collect();
    let results = join_all(stops.iter().zip(fresh).map(async |(stop, fresh)| {
        let started_at = Instant::now();
        if fresh {
            run_pre_stop(&workers.runtime, &workers.events, entry, view, stop).await;
        }
        let others = stop.after.iter().filter_map(|id| ended.get(id.as_str()));
        let predecessors = join_all(others.map(CancellationToken::cancelled));
        // Wait for the others only while the grace period lasts.
        let _ = tokio::time::timeout(grace(stop.grace_s).saturating_sub(started_at.elapsed()), predecessors)
            .await;
        let stopped = workers.runtime.stop_container(&stop.id, grace_left_s(stop.grace_s, started_at)).await;
        if let Some(ended) = ended.get(stop.id.as_str()) {
            ended.cancel();
        }
        stopped
    }))
    .await;
    for stop in stops {
        refresh_container(&workers.config, &workers.runtime, state, &stop.id, None).await?;
    }
    match results.into_iter().find_map(Result::err) {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

fn grace(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or_default())
}

/// Seconds left of a grace period that began at `started_at`; at least the minimum unless it was zero.
fn grace_left_s(grace_s: i64, started_at: Instant) -> i64 {
    let spent_s = i64::try_from(started_at.elapsed().as_secs()).unwrap_or(i64::MAX);
    if grace_s <= 0 { 0 } else { grace_s.saturating_sub(spent_s).max(GRACE_MIN_S) }
}

/// Runs the container's `preStop` hook, if it has one and there is time for it.
async fn run_pre_stop(
    runtime: &Runtime,
    events: &EventRecorder,
    entry: &PodEntry,
    state: &PodState,
    stop: &Stop,
) {
    let container = state.container(&stop.container);
    let hook = container.and_then(|c| Some((c, c.lifecycle.as_ref()?.pre_stop.as_ref()?)));
    let Some((container, hook)) = hook.filter(|_| stop.grace_s > 0) else { return };
    let ip = state.ip_of(&stop.id);
    if let Err(why) = hooks::run(runtime, &stop.id, container, ip.as_deref(), hook, grace(stop.grace_s)).await
    {
        // As with `postStart`, the hook's output stays out of the event.
        tracing::warn!(pod = %entry.id.name, container = %stop.container, %why, "preStop hook failed");
        let path = state.field_path(&stop.container);
        events.pod_event(&entry.id, path, Type::Warning, "FailedPreStopHook", "PreStopHook failed");
    }
}
