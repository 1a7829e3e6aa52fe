//! The load of Services that scale to zero: how many connections each has, open or waiting.
//!
//! A connection costs a few atomic operations. Only Services with load are on the list that a [`LoadWatch`] samples,
//! and it has no timer while that list is empty.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Weak};
use std::time::Duration;

use coracle_cri::network::v1::{Load, ServiceLoad};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The window over which a peak is taken.
const WINDOW: Duration = Duration::from_millis(500);

/// A node's counters that currently have load.
#[derive(Debug, Default)]
pub(crate) struct Loads {
    active: Mutex<Vec<Arc<LoadCounter>>>,
    /// Requests a sample before the window ends.
    urgent: Notify,
    /// Ends the watch when it is replaced.
    watch: Mutex<Option<DropGuard>>,
}

/// The connections of one Service. It outlives routing snapshots.
#[derive(Debug)]
pub(crate) struct LoadCounter {
    namespace: String,
    name: String,
    loads: Weak<Loads>,
    connections: AtomicU32,
    /// The peak number of connections in the current window.
    peak: AtomicU32,
    /// The previous window's peak.
    last_peak: AtomicU32,
    /// More connections than this are reported at once.
    threshold: AtomicU32,
    /// Whether it is in [`Loads::active`].
    is_active: AtomicBool,
    /// Connections waiting for an endpoint.
    held: AtomicU32,
}

/// Counts one connection until dropped.
#[derive(Debug)]
pub(crate) struct ConnectionGuard(Arc<LoadCounter>);

/// Counts one connection as waiting for an endpoint until dropped.
pub(crate) struct WaiterGuard<'a>(&'a AtomicU32);

/// Watches the load of a node's Services.
#[derive(Debug)]
pub struct LoadWatch {
    loads: Arc<Loads>,
    ended: CancellationToken,
    window_end: Instant,
    last: Load,
}

impl Loads {
    pub(crate) fn counter(self: &Arc<Self>, namespace: &str, name: &str) -> Arc<LoadCounter> {
        Arc::new(LoadCounter {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            loads: Arc::downgrade(self),
            connections: AtomicU32::new(0),
            peak: AtomicU32::new(0),
            last_peak: AtomicU32::new(0),
            threshold: AtomicU32::new(0),
            is_active: AtomicBool::new(false),
            held: AtomicU32::new(0),
        })
    }

    /// Starts a watch that lasts until `stop` or the next watch. There can be only one, because sampling
    /// resets the peaks.
    pub(crate) fn watch(self: &Arc<Self>, stop: &CancellationToken) -> LoadWatch {
        let ended = stop.child_token();
        *self.watch.lock() = Some(ended.clone().drop_guard());
        LoadWatch { loads: Arc::clone(self), ended, window_end: Instant::now(), last: Load::default() }
    }

    fn sample(&self, ends_window: bool) -> Load {
        let mut services = Vec::new();
        self.active.lock().retain(|counter| {
            let Some(connections) = counter.sample(ends_window) else { return false };
            let namespace = counter.namespace.clone();
            let name = counter.name.clone();
            services.push(ServiceLoad { namespace, name, connections });
            true
        });
        Load { services }
    }
}

impl LoadCounter {
    pub(crate) fn track_connection(self: &Arc<Self>) -> ConnectionGuard {
        let connections = self.connections.fetch_add(1, SeqCst).saturating_add(1);
        self.peak.fetch_max(connections, SeqCst);
        let is_urgent = !self.is_active.load(SeqCst) || connections > self.threshold.load(SeqCst);
        if is_urgent && let Some(loads) = self.loads.upgrade() {
            // One wake-up is enough until the next sample.
            self.threshold.store(u32::MAX, SeqCst);
            if !self.is_active.swap(true, SeqCst) {
                loads.active.lock().push(Arc::clone(self));
            }
            loads.urgent.notify_one();
        }
        ConnectionGuard(Arc::clone(self))
    }

    /// The peak over the previous and current windows. `None` removes the counter from the active list.
    fn sample(&self, ends_window: bool) -> Option<u32> {
        let peak = if ends_window { self.peak.swap(0, SeqCst) } else { self.peak.load(SeqCst) };
        let connections = self.connections.load(SeqCst);
        self.peak.fetch_max(connections, SeqCst);
        if ends_window {
            self.last_peak.store(peak.max(connections), SeqCst);
        }
        let peak = peak.max(connections).max(self.last_peak.load(SeqCst));
        if peak > 0 || !ends_window {
            self.threshold.store(peak.max(1).saturating_mul(2), SeqCst);
            return Some(peak.max(1));
        }
        self.is_active.store(false, SeqCst);
        // A concurrent new connection may still have seen the counter as active.
        let has_raced = self.peak.load(SeqCst) > 0 && !self.is_active.swap(true, SeqCst);
        has_raced.then_some(1)
    }
}

impl ConnectionGuard {
    /// Marks the connection as waiting; `None` if the Service already has `held_max` waiting.
    pub(crate) fn try_mark_waiting(&self, held_max: u32) -> Option<WaiterGuard<'_>> {
        let held = WaiterGuard(&self.0.held);
        (held.0.fetch_add(1, SeqCst) < held_max).then_some(held)
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, SeqCst);
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl LoadWatch {
    /// Waits for the load, initially empty, to change. It is reported immediately when a Service gets its
    /// first connection or its load doubles, otherwise twice a second. Returns `None` once the watch has
    /// ended. Cancel safe.
    pub async fn next(&mut self) -> Option<Load> {
        while !self.ended.is_cancelled() {
            let ends_window = Instant::now() >= self.window_end;
            if ends_window {
                self.window_end = Instant::now() + WINDOW;
            }
            let load = self.loads.sample(ends_window);
            if load != self.last {
                self.last = load.clone();
                return Some(load);
            }
            let urgent = self.ended.run_until_cancelled(self.loads.urgent.notified());
            if load.services.is_empty() {
                urgent.await;
            } else {
                // Sample again when notified or when the window ends.
                let _ = timeout_at(self.window_end, urgent).await;
            }
        }
        None
    }
}
