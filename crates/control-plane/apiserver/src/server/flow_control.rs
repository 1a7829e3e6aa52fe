//! API Priority and Fairness: which requests run, which wait, and which are rejected.
//!
//! `plan` classifies requests into priority levels and flows. This module holds each level's
//! seats ([`queue`]) and watches the `FlowSchema` and `PriorityLevelConfiguration` objects. Nothing is
//! limited until those are loaded, when only the server's own startup makes requests.

mod metrics;
pub(crate) mod plan;
mod queue;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use coracle_api::status::Status;
use coracle_authorization::rbac::Attributes;
use futures::{FutureExt, StreamExt};
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

pub(crate) use self::metrics::FlowMetrics;
use self::metrics::{FlowSeries, QueueSeries};
use self::plan::{Classifier, GROUP, Level};
use self::queue::{PriorityLevelQueue, QueueFull};
use crate::loopback::{self, ResourcePath};
use crate::metrics::Observed;
use crate::registry::{Frames, Registry};

/// The `Retry-After` of a rejected request.
const RETRY_AFTER_S: u32 = 1;
/// The delay before reopening closed watches.
const REWATCH_DELAY: Duration = Duration::from_millis(100);
/// The watched resources.
const KINDS: [&str; 2] = ["flowschemas", "prioritylevelconfigurations"];

/// The response headers that identify a request's `FlowSchema` and priority level.
const SCHEMA_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const LEVEL_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// How a request was classified. It holds UIDs, since the client may not be allowed to know the names.
#[derive(Clone)]
pub(crate) struct Classification {
    schema: HeaderValue,
    level: HeaderValue,
}

impl Classification {
    pub(crate) fn add_headers(self, headers: &mut HeaderMap) {
        headers.insert(SCHEMA_UID, self.schema);
        headers.insert(LEVEL_UID, self.level);
    }
}

/// Limits request concurrency; cheap to clone.
#[derive(Clone)]
pub(crate) struct FlowControl {
    table: Arc<ArcSwap<Table>>,
    /// The server's total number of seats.
    seats: usize,
    /// How long a request may wait for one. Beyond it: 429.
    wait_max: Duration,
    metrics: FlowMetrics,
}

#[derive(Default)]
struct Table {
    classifier: Classifier,
    /// The limited levels.
    queues: HashMap<String, Arc<PriorityLevelQueue>>,
    /// By the name of the `FlowSchema`.
    schemas: HashMap<String, Arc<Schema>>,
}

/// What the requests of one `FlowSchema` need.
struct Schema {
    classification: Option<Classification>,
    series: FlowSeries,
    /// `None` if its priority level is exempt.
    queue: Option<(Arc<PriorityLevelQueue>, QueueSeries)>,
}

/// Held while a request executes.
pub(crate) struct Seat {
    schema: Arc<Schema>,
    held: Option<queue::Seat>,
}

impl Seat {
    /// Whether it counts against the limit of a priority level.
    pub(crate) fn is_limited(&self) -> bool {
        self.held.is_some()
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.schema.series.finish();
    }
}

impl FlowControl {
    pub(crate) fn new(seats: usize, wait_max: Duration) -> Self {
        Self { table: Arc::default(), seats, wait_max, metrics: FlowMetrics::default() }
    }

    pub(crate) fn metrics(&self) -> &FlowMetrics {
        &self.metrics
    }

    /// Acquires a seat at the request's priority level, queueing if necessary. `None` if no schema matches.
    /// Sets `classification` even if the request is rejected.
    ///
    /// # Errors
    /// 429 when the queue is full or the wait too long.
    pub(crate) async fn acquire_seat(
        &self,
        attributes: &Attributes<'_>,
        classification: &mut Option<Classification>,
    ) -> Result<Option<Seat>, Status> {
        let (schema, flow) = {
            let table = self.table.load();
            let Some(flow) = table.classifier.classify(attributes) else { return Ok(None) };
            let Some(schema) = table.schemas.get(flow.schema) else { return Ok(None) };
            (schema.clone(), flow.hash)
        };
        classification.clone_from(&schema.classification);
        let rejected =
            || Status::too_many_requests("Too many requests, please try again later.", RETRY_AFTER_S);
        let held = match &schema.queue {
            Some((level, series)) => {
                Some(self.wait_for_seat(level, series, flow).await.ok_or_else(rejected)?)
            }
            None => None,
        };
        schema.series.start();
        Ok(Some(Seat { schema, held }))
    }

    /// Returns `None` if the request is rejected.
    async fn wait_for_seat(
        &self,
        level: &Arc<PriorityLevelQueue>,
        series: &QueueSeries,
        flow: u64,
    ) -> Option<queue::Seat> {
        let (seat, waited) = match level.request_seat(flow) {
            Ok(queue::SeatOrWait::Seat(seat)) => (Some(seat), Duration::ZERO),
            Ok(queue::SeatOrWait::Wait(waiter)) => {
                let _queued = series.queued.clone().track();
                let queued_at = Instant::now();
                let seat = tokio::time::timeout(self.wait_max, waiter).await.ok().and_then(Result::ok);
                let waited = queued_at.elapsed();
                Observed::add_wait(waited);
                (seat, waited)
            }
            Err(QueueFull) => {
                series.rejected_at_once.inc();
                return None;
            }
        };
        if seat.is_some() {
            series.wait_until_seated.observe(waited);
        } else {
            series.timed_out.inc();
            series.wait_until_rejected.observe(waited);
        }
        seat
    }

    /// Spawns a task that watches the configuration objects until `shutdown`.
    pub(crate) fn start(&self, registry: &Registry, shutdown: &CancellationToken) {
        // If `--runtime-config` disables them, nothing is limited.
        if !KINDS.iter().all(|plural| ResourcePath::v1(GROUP, plural).is_served(registry)) {
            return;
        }
        let flow = self.clone();
        let registry = registry.clone();
        let shutdown = shutdown.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = flow.run(&registry) => {}
            }
        });
    }

    async fn run(&self, registry: &Registry) {
        loop {
            let watches = KINDS.map(|plural| loopback::watch(registry, ResourcePath::v1(GROUP, plural)));
            match futures::future::try_join_all(watches).await {
                Ok(frames) => self.consume(frames).await,
                Err(status) => tracing::warn!(%status, "failed to watch FlowSchemas"),
            }
            tokio::time::sleep(REWATCH_DELAY).await;
        }
    }

    /// Applies changes until a watch ends.
    async fn consume(&self, frames: Vec<Frames>) {
        let mut objects = [HashMap::new(), HashMap::new()];
        let ended = |frames: Frames, kind: usize| {
            frames.map(move |frame| (kind, Some(frame))).chain(futures::stream::iter([(kind, None)]))
        };
        let both = frames.into_iter().enumerate().map(|(kind, frames)| ended(frames, kind).boxed());
        let mut events = futures::stream::select_all(both);
        while let Some((kind, frame)) = events.next().await {
            let mut next = Some((kind, frame));
            // Drain all ready frames before rebuilding the table.
            while let Some((kind, frame)) = next {
                let Some(frame) = frame else { return };
                if !apply_events(&mut objects[kind], &frame) {
                    return;
                }
                next = events.next().now_or_never().flatten();
            }
            self.rebuild(&objects[0], &objects[1]);
        }
    }

    fn rebuild(&self, schemas: &HashMap<String, Value>, levels: &HashMap<String, Value>) {
        let classifier = Classifier::new(schemas.values(), levels.values(), self.seats);
        let before = self.table.load();
        let queues = classifier.levels().iter().filter_map(|(name, level)| {
            let Level::Limited { seats, queuing } = *level else { return None };
            let level_queue = before.queues.get(name).cloned().unwrap_or_default();
            level_queue.set_limits(seats, queuing);
            self.metrics.nominal_seats.with([name]).set(seats);
            Some((name.clone(), level_queue))
        });
        let queues: HashMap<_, _> = queues.collect();
        let uid = |object: &Value| HeaderValue::from_str(object["metadata"]["uid"].as_str()?).ok();
        let entries = schemas.iter().filter_map(|(name, schema)| {
            let level = level_of(schema)?;
            let uids = uid(schema).zip(uid(levels.get(level)?));
            let queue = match classifier.levels().get(level)? {
                Level::Limited { queuing, .. } => Some((
                    queues.get(level)?.clone(),
                    self.metrics.queue_series(name, level, queuing.queues > 0),
                )),
                Level::Exempt => None,
            };
            let classification = uids.map(|(schema, level)| Classification { schema, level });
            let series = self.metrics.flow_series(name, level);
            Some((name.clone(), Arc::new(Schema { classification, series, queue })))
        });
        let entries: HashMap<_, _> = entries.collect();
        self.metrics.nominal_seats.retain(|[level]| queues.contains_key(level));
        self.metrics.retain(|schema, level| {
            entries.contains_key(schema) && schemas.get(schema).and_then(level_of) == Some(level)
        });
        self.table.store(Arc::new(Table { classifier, queues, schemas: entries }));
    }
}

/// The name of a `FlowSchema`'s priority level.
fn level_of(schema: &Value) -> Option<&str> {
    schema["spec"]["priorityLevelConfiguration"]["name"].as_str()
}

#[derive(Deserialize)]
struct Event {
    #[serde(rename = "type")]
    kind: String,
    object: Value,
}

/// Applies a frame's events; `false` if the watch has failed.
fn apply_events(objects: &mut HashMap<String, Value>, frame: &[u8]) -> bool {
    for event in serde_json::Deserializer::from_slice(frame).into_iter::<Event>() {
        let Ok(event) = event else { return false };
        let name = coracle_api::meta::name(&event.object).to_owned();
        match event.kind.as_str() {
            "ADDED" | "MODIFIED" => drop(objects.insert(name, event.object)),
            "DELETED" => drop(objects.remove(&name)),
            "BOOKMARK" => {}
            _ => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use coracle_authorization::rbac::Target;
    use coracle_metrics::Exposition;
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn records_dispatched_and_rejected_requests_until_the_schema_is_deleted() {
        let queuing = json!({"queues": 1, "handSize": 1, "queueLengthLimit": 1});
        let limited =
            json!({"nominalConcurrencyShares": 1, "limitResponse": {"type": "Queue", "queuing": queuing}});
        let level = json!({"metadata": {"name": "l"}, "spec": {"type": "Limited", "limited": limited}});
        let rule = json!({
            "subjects": [{"kind": "User", "user": {"name": "ann"}}],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
        });
        let spec =
            json!({"matchingPrecedence": 1, "priorityLevelConfiguration": {"name": "l"}, "rules": [rule]});
        let schema = json!({"metadata": {"name": "s"}, "spec": spec});
        let flow = FlowControl::new(1, Duration::from_secs(2));
        flow.rebuild(&HashMap::from([("s".to_owned(), schema)]), &HashMap::from([("l".to_owned(), level)]));

        let attributes =
            Attributes { user: "ann", groups: &[], verb: "get", target: Target::Path("/version") };
        let acquire = async || flow.acquire_seat(&attributes, &mut None).await;
        let _seat = acquire().await.unwrap().unwrap();
        let (queued, overflowed) = futures::future::join(acquire(), acquire()).await;
        assert!(queued.is_err() && overflowed.is_err());
        let text = Exposition::of(flow.metrics()).encode();
        for line in [
            "dispatched_requests_total{LABELS} 1",
            "current_executing_requests{LABELS} 1",
            "current_inqueue_requests{LABELS} 0",
            "rejected_requests_total{LABELS,reason=\"queue-full\"} 1",
            "rejected_requests_total{LABELS,reason=\"time-out\"} 1",
            "request_wait_duration_seconds_count{execute=\"false\",LABELS} 1",
        ] {
            let line = line.replace("LABELS", "flow_schema=\"s\",priority_level=\"l\"");
            assert!(text.contains(&format!("\napiserver_flowcontrol_{line}\n")), "{line}\n{text}");
        }
        flow.rebuild(&HashMap::new(), &HashMap::new());
        assert_eq!(Exposition::of(flow.metrics()).encode(), "");
    }
}
