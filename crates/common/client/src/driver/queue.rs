//! A de-duplicating work queue with delays and back-off, like client-go's `workqueue`.
//!
//! A key added while it is being processed is processed again afterward, and never by two workers at once.
//! The queue is bounded by the number of distinct keys.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use coracle_metrics::{Component, Exposition, Registration, Registry, Source};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::metrics::{QueueMetrics, QueueSeries};

/// Back-off after a key's first failure; doubles with each consecutive one (as client-go's default rate
/// limiter).
pub const BACKOFF_MIN: Duration = Duration::from_millis(5);
/// Maximum back-off, unless a controller sets a shorter one.
pub const BACKOFF_MAX: Duration = Duration::from_secs(1000);

/// A delayed key's deadline, with a sequence number to break ties.
type Due = (Instant, u64);

struct State<K> {
    ready: VecDeque<K>,
    /// Keys that are in `ready`, or must be requeued when they are done, with the time they were added.
    dirty: HashMap<K, Instant>,
    /// Keys that a worker has taken, with the time it took them.
    processing: HashMap<K, Instant>,
    delayed: BTreeMap<Due, K>,
    due: HashMap<K, Due>,
    failures: HashMap<K, u32>,
    sequence: u64,
    closed: bool,
    metrics: Option<QueueSeries>,
}

struct Shared<K> {
    state: Mutex<State<K>>,
    wake: Notify,
}

/// A handle on the queue. Cheap to clone.
pub struct Queue<K> {
    shared: Arc<Shared<K>>,
}

impl<K> Clone for Queue<K> {
    fn clone(&self) -> Self {
        Queue { shared: Arc::clone(&self.shared) }
    }
}

impl<K: Clone + Eq + Hash> Default for Queue<K> {
    fn default() -> Self {
        Queue::new()
    }
}

impl<K: Clone + Eq + Hash> Queue<K> {
    /// An empty queue.
    #[must_use]
    pub fn new() -> Self {
        let state = State {
            ready: VecDeque::new(),
            dirty: HashMap::new(),
            processing: HashMap::new(),
            delayed: BTreeMap::new(),
            due: HashMap::new(),
            failures: HashMap::new(),
            sequence: 0,
            closed: false,
            metrics: None,
        };
        Queue { shared: Arc::new(Shared { state: Mutex::new(state), wake: Notify::new() }) }
    }

    /// Reports the `workqueue_*` metrics under `name`, as part of the controller manager.
    pub fn register_metrics(&self, name: &str, registry: &Registry) -> Registration
    where
        K: Send + 'static,
    {
        let metrics = QueueMetrics::default();
        let series = metrics.series(name);
        let mut state = self.shared.state.lock();
        series.adds.add(state.dirty.len());
        state.metrics = Some(series);
        drop(state);
        registry.register(Component::ControllerManager, QueueSource { queue: self.clone(), metrics })
    }

    /// Enqueues a key.
    pub fn add(&self, key: K) {
        let mut state = self.shared.state.lock();
        let depth = state.ready.len();
        state.add(key, Instant::now());
        // A key that is already queued or being processed gives an idle worker nothing to do.
        let became_ready = state.ready.len() > depth;
        drop(state);
        if became_ready {
            self.shared.wake.notify_one();
        }
    }

    /// Enqueues a key after `delay`, which counts as a retry. If it is already delayed, the earlier deadline
    /// wins.
    pub fn add_after(&self, key: K, delay: Duration) {
        if delay.is_zero() {
            self.add(key);
            return;
        }
        if let Some(metrics) = &self.shared.state.lock().metrics {
            metrics.retries.inc();
        }
        self.add_batched(key, delay);
    }

    /// As [`Self::add_after`], but not a retry: all calls within `delay` of the first enqueue the key once.
    pub fn add_batched(&self, key: K, delay: Duration) {
        let mut state = self.shared.state.lock();
        let at = Instant::now() + delay;
        if let Some(&existing) = state.due.get(&key) {
            if existing.0 <= at {
                return;
            }
            state.delayed.remove(&existing);
        }
        state.sequence += 1;
        let due = (at, state.sequence);
        state.due.insert(key.clone(), due);
        state.delayed.insert(due, key);
        drop(state);
        self.shared.wake.notify_one();
    }

    /// Enqueues a key after its back-off: [`BACKOFF_MIN`], doubled per consecutive failure up to
    /// `backoff_max`.
    pub fn add_rate_limited(&self, key: K, backoff_max: Duration) {
        let delay = {
            let mut state = self.shared.state.lock();
            let failures = state.failures.entry(key.clone()).or_insert(0);
            let delay = backoff(*failures).min(backoff_max);
            *failures = failures.saturating_add(1);
            delay
        };
        self.add_after(key, delay);
    }

    /// After a clock jump, enqueues all delayed keys, and those being processed, which may be about to be
    /// delayed.
    pub fn flush_delayed(&self) {
        let mut state = self.shared.state.lock();
        let keys: Vec<K> = state.delayed.values().chain(state.processing.keys()).cloned().collect();
        let now = Instant::now();
        keys.into_iter().for_each(|key| state.add(key, now));
        drop(state);
        self.shared.wake.notify_one();
    }

    /// Resets a key's back-off.
    pub fn forget(&self, key: &K) {
        self.shared.state.lock().failures.remove(key);
    }

    /// Waits for a key and marks it as being processed; [`Self::done`] must follow. `None` once the queue is
    /// closed.
    pub async fn next(&self) -> Option<K> {
        loop {
            let woken = self.shared.wake.notified();
            let due = {
                let mut state = self.shared.state.lock();
                if state.closed {
                    return None;
                }
                let now = Instant::now();
                state.release_due(now);
                if let Some(key) = state.take(now) {
                    let more = !state.ready.is_empty();
                    drop(state);
                    if more {
                        self.shared.wake.notify_one();
                    }
                    return Some(key);
                }
                state.delayed.first_key_value().map(|((at, _), _)| *at)
            };
            match due {
                None => woken.await,
                Some(at) => tokio::select! {
                    () = woken => {}
                    () = tokio::time::sleep_until(at) => {}
                },
            }
        }
    }

    /// Marks a key as processed, and requeues it if it was added meanwhile.
    pub fn done(&self, key: &K) {
        let mut state = self.shared.state.lock();
        if let Some(since) = state.processing.remove(key)
            && let Some(metrics) = &state.metrics
        {
            metrics.work_duration.observe(since.elapsed());
        }
        let requeue = state.dirty.contains_key(key);
        if requeue {
            state.ready.push_back(key.clone());
        }
        drop(state);
        if requeue {
            self.shared.wake.notify_one();
        }
    }

    /// Closes the queue: [`Self::next`] returns `None` from now on.
    pub fn close(&self) {
        self.shared.state.lock().closed = true;
        self.shared.wake.notify_waiters();
        self.shared.wake.notify_one();
    }

    /// The number of keys ready to be processed.
    #[must_use]
    pub fn depth(&self) -> usize {
        self.shared.state.lock().ready.len()
    }
}

impl<K: Clone + Eq + Hash> State<K> {
    fn add(&mut self, key: K, at: Instant) {
        let Entry::Vacant(entry) = self.dirty.entry(key) else { return };
        if !self.processing.contains_key(entry.key()) {
            self.ready.push_back(entry.key().clone());
        }
        entry.insert(at);
        if let Some(metrics) = &self.metrics {
            metrics.adds.inc();
        }
    }

    fn take(&mut self, now: Instant) -> Option<K> {
        let key = self.ready.pop_front()?;
        if let (Some(since), Some(metrics)) = (self.dirty.remove(&key), &self.metrics) {
            metrics.queue_duration.observe(now - since);
        }
        self.processing.insert(key.clone(), now);
        Some(key)
    }

    fn release_due(&mut self, now: Instant) {
        while let Some(entry) = self.delayed.first_entry() {
            if entry.key().0 > now {
                break;
            }
            let ((due, _), key) = entry.remove_entry();
            self.due.remove(&key);
            self.add(key, due);
        }
    }
}

/// Computes a queue's gauges on scrape, so that an idle queue needs no timer.
struct QueueSource<K> {
    queue: Queue<K>,
    metrics: QueueMetrics,
}

impl<K: Send + 'static> Source for QueueSource<K> {
    fn collect<'a>(&'a self, exposition: &'a mut Exposition) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let state = self.queue.shared.state.lock();
            let Some(series) = &state.metrics else { return };
            let running = || state.processing.values().map(Instant::elapsed);
            series.depth.set(state.dirty.len());
            series.unfinished_work.set(running().sum::<Duration>());
            series.longest_running.set(running().max().unwrap_or_default());
            exposition.add(&self.metrics);
        })
    }
}

fn backoff(failures: u32) -> Duration {
    let factor = 2u32.checked_pow(failures.min(30)).unwrap_or(u32::MAX);
    BACKOFF_MIN.saturating_mul(factor).min(BACKOFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_key_is_queued_once_and_again_if_added_during_work() {
        let queue = Queue::new();
        queue.add("a");
        queue.add("a");
        queue.add("b");
        assert_eq!(queue.depth(), 2);
        assert_eq!(queue.next().await, Some("a"));
        queue.add("a");
        assert_eq!(queue.next().await, Some("b"));
        assert_eq!(queue.depth(), 0);
        queue.done(&"a");
        assert_eq!(queue.next().await, Some("a"));
        queue.done(&"a");
        assert_eq!(queue.depth(), 0);
    }

    #[tokio::test]
    async fn only_a_ready_key_wakes_a_worker() {
        let queue = Queue::new();
        let is_notified = || futures::FutureExt::now_or_never(queue.shared.wake.notified()).is_some();
        queue.add("a");
        assert!(is_notified());
        queue.add("a");
        assert_eq!(queue.next().await, Some("a"));
        queue.add("a");
        assert!(!is_notified());
        queue.done(&"a");
        assert!(is_notified());
    }

    #[tokio::test(start_paused = true)]
    async fn shortest_delay_wins() {
        let queue = Queue::new();
        let start = Instant::now();
        queue.add_after("a", Duration::from_secs(10));
        queue.add_after("a", Duration::from_secs(1));
        queue.add_after("a", Duration::from_secs(5));
        assert_eq!(queue.next().await, Some("a"));
        assert_eq!(start.elapsed(), Duration::from_secs(1));
        queue.done(&"a");
        queue.close();
        assert_eq!(queue.next().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn controller_can_shorten_backoff() {
        let queue = Queue::new();
        let backoff_max = Duration::from_secs(1);
        let start = Instant::now();
        for _ in 0..30 {
            queue.add_rate_limited("a", backoff_max);
            assert_eq!(queue.next().await, Some("a"));
            queue.done(&"a");
        }
        assert!(start.elapsed() < backoff_max * 30);
    }

    #[tokio::test(start_paused = true)]
    async fn metrics_follow_keys_through_the_queue() {
        let queue = Queue::new();
        let registry = Registry::default();
        queue.add("a");
        let _registration = queue.register_metrics("q", &registry);
        ["a", "b", "c", "d"].into_iter().for_each(|key| queue.add(key));
        for _ in 0..3 {
            tokio::time::advance(Duration::from_secs(1)).await;
            queue.next().await;
        }
        tokio::time::advance(Duration::from_secs(1)).await;
        queue.add_rate_limited("a", BACKOFF_MAX);
        queue.add_batched("b", Duration::from_secs(1));
        queue.done(&"a");
        let text = registry.scrape(None).await.unwrap();
        for (name, value) in [
            ("depth", 1),
            ("adds_total", 4),
            ("retries_total", 1),
            ("queue_duration_seconds_sum", 6),
            ("work_duration_seconds_sum", 3),
            ("unfinished_work_seconds", 3),
            ("longest_running_processor_seconds", 2),
        ] {
            let series = format!("workqueue_{name}{{name=\"q\"}} ");
            let found = text.lines().find_map(|line| line.strip_prefix(&series)?.parse::<f64>().ok());
            assert_eq!(found, Some(f64::from(value)), "{name} in {text}");
        }
    }

    #[test]
    fn backoff_doubles_up_to_its_bound() {
        let steps: Vec<u128> = (0..4).map(|failures| backoff(failures).as_millis()).collect();
        assert_eq!(steps, [5, 10, 20, 40]);
        assert_eq!(backoff(18), BACKOFF_MAX);
        assert_eq!(backoff(u32::MAX), BACKOFF_MAX);
    }
}
