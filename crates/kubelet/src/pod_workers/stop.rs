//! Stops containers, in their order and with their grace and `preStop` hooks.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use coracle_client::events::Type;
use coracle_plan::kubelet::Stop;
use futures::future::join_all;
use tokio_util::sync::CancellationToken;

use super::PodWorkers;
use super::refresh::refresh_container;
use super::worker::PodState;
use crate::cri::CallError;
use crate::hooks;
use crate::pods::PodEntry;

/// The shortest grace that a container gets if it gets any, in seconds, also after a `preStop` hook or the wait for
/// others has used it up (the kubelet's figure).
const GRACE_MIN_S: i64 = 2;

/// Stops containers together, each when those that it is to outlive have ended.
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
    // A hook runs once, also where a stop is begun again with another grace.
    let fresh: Vec<bool> = stops.iter().map(|stop| state.stopping.insert(stop.id.clone())).collect();
    let view: &PodState = state;
    let ended: HashMap<&str, CancellationToken> =
        stops.iter().map(|stop| (stop.id.as_str(), CancellationToken::new())).collect();
    let results = join_all(stops.iter().zip(fresh).map(async |(stop, fresh)| {
        let started_at = Instant::now();
        if fresh {
            run_pre_stop(workers, entry, view, stop).await;
        }
        let others = stop.after.iter().filter_map(|id| ended.get(id.as_str()));
        let predecessors = join_all(others.map(CancellationToken::cancelled));
        // Without grace left nobody waits for anybody.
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
        refresh_container(workers, state, &stop.id, None).await?;
    }
    match results.into_iter().find_map(Result::err) {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

fn grace(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or_default())
}

/// The seconds that are left of a grace which began at `begun`. Who had any has some left.
fn grace_left_s(grace_s: i64, started_at: Instant) -> i64 {
    let spent_s = i64::try_from(started_at.elapsed().as_secs()).unwrap_or(i64::MAX);
    if grace_s <= 0 { 0 } else { grace_s.saturating_sub(spent_s).max(GRACE_MIN_S) }
}

/// Runs the container's `preStop` hook, if it has one and there is time for it.
async fn run_pre_stop(workers: &PodWorkers, entry: &PodEntry, state: &PodState, stop: &Stop) {
    let container = state.container(&stop.container);
    let hook = container.and_then(|c| Some((c, c.lifecycle.as_ref()?.pre_stop.as_ref()?)));
    let Some((container, hook)) = hook.filter(|_| stop.grace_s > 0) else { return };
    let ip = state.ip_of(&stop.id);
    if let Err(why) =
        hooks::run(&workers.runtime, &stop.id, container, ip.as_deref(), hook, grace(stop.grace_s)).await
    {
        // As with postStart, events do not tell.
        tracing::warn!(pod = %entry.id.name, container = %stop.container, %why, "a preStop hook failed");
        let path = state.field_path(&stop.container);
        workers.events.pod_event(&entry.id, path, Type::Warning, "FailedPreStopHook", "PreStopHook failed");
    }
}
