//! API Priority and Fairness: which requests run, which wait, and which are rejected.
//!
//! `coracle_plan::flow` classifies requests into priority levels and flows. This module holds each level's
//! seats ([`queue`]) and watches the `FlowSchema` and `PriorityLevelConfiguration` objects. Nothing is
//! limited until those are loaded, when only the server's own startup makes requests.

mod queue;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use coracle_api::status::Status;
use coracle_plan::flow::{Classifier, GROUP, Level};
use coracle_plan::rbac::Attributes;
use futures::{FutureExt, StreamExt};
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use crate::loopback::{self, ResourcePath};
use crate::registry::{Frames, Registry};

pub(crate) use queue::Seat;
use queue::{PriorityLevelQueue, QueueFull};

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
}

#[derive(Default)]
struct Table {
    classifier: Classifier,
    /// The limited levels.
    queues: HashMap<String, Arc<PriorityLevelQueue>>,
    /// By the name of the `FlowSchema`.
    classifications: HashMap<String, Classification>,
}

impl FlowControl {
    pub(crate) fn new(seats: usize, wait_max: Duration) -> Self {
        Self { table: Arc::default(), seats, wait_max }
    }

    /// Acquires a seat at the request's priority level, queueing if necessary. `None` if no limit applies.
    /// Sets `classification` even if the request is rejected.
    ///
    /// # Errors
    /// 429 when the queue is full or the wait too long.
    pub(crate) async fn acquire_seat(
        &self,
        attributes: &Attributes<'_>,
        classification: &mut Option<Classification>,
    ) -> Result<Option<Seat>, Status> {
        let (level_queue, flow) = {
            let table = self.table.load();
            let Some(flow) = table.classifier.classify(attributes) else { return Ok(None) };
            *classification = table.classifications.get(flow.schema).cloned();
            let Some(level_queue) = table.queues.get(flow.level) else { return Ok(None) };
            (level_queue.clone(), flow.hash)
        };
        let seat = match level_queue.request_seat(flow) {
            Ok(queue::SeatOrWait::Seat(seat)) => Some(seat),
            Ok(queue::SeatOrWait::Wait(waiter)) => {
                tokio::time::timeout(self.wait_max, waiter).await.ok().and_then(Result::ok)
            }
            Err(QueueFull) => None,
        };
        let rejected =
            || Status::too_many_requests("Too many requests, please try again later.", RETRY_AFTER_S);
        seat.map(Some).ok_or_else(rejected)
    }

    /// The number of seats of each limited priority level.
    pub(crate) fn nominal_seats(&self) -> Vec<(String, usize)> {
        let table = self.table.load();
        let limited = table.classifier.levels().iter().filter_map(|(name, level)| match level {
            Level::Limited { seats, .. } => Some((name.clone(), *seats)),
            Level::Exempt => None,
        });
        limited.collect()
    }

    /// Spawns a task that watches the configuration objects until `shutdown`.
    pub(crate) fn start(&self, registry: &Registry, shutdown: &CancellationToken) {
        // If `--runtime-config` disables them, nothing is limited.
        if !KINDS.iter().all(|plural| ResourcePath::v1(GROUP, plural).is_served(registry)) {
            return;
        }
        let (flow, registry, shutdown) = (self.clone(), registry.clone(), shutdown.clone());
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
        let uid = |object: &Value| HeaderValue::from_str(object["metadata"]["uid"].as_str()?).ok();
        let classifications = schemas.iter().filter_map(|(name, schema)| {
            let level = levels.get(schema["spec"]["priorityLevelConfiguration"]["name"].as_str()?)?;
            Some((name.clone(), Classification { schema: uid(schema)?, level: uid(level)? }))
        });
        let classifications = classifications.collect();
        let before = self.table.load();
        let queues = classifier.levels().iter().filter_map(|(name, level)| {
            let Level::Limited { seats, queuing } = *level else { return None };
            let level_queue = before.queues.get(name).cloned().unwrap_or_default();
            level_queue.set_limits(seats, queuing);
            Some((name.clone(), level_queue))
        });
        let queues = queues.collect();
        self.table.store(Arc::new(Table { classifier, queues, classifications }));
    }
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
