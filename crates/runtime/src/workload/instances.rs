//! Instances that have answered a request and wait for the next, where a container's settings want that.
//! One that waits for long ends, so that a container without requests costs no memory.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use wasmtime::Store;
use wasmtime_wasi_http::p2::bindings::Proxy;

use crate::guest::Guest;

/// How long an instance waits for a request.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A component at work.
pub(super) struct Instance {
    pub(super) store: Store<Guest>,
    pub(super) proxy: Proxy,
    /// Requests that it has answered.
    requests_served: u32,
}

impl Instance {
    pub(super) fn new(store: Store<Guest>, proxy: Proxy) -> Self {
        Self { store, proxy, requests_served: 0 }
    }
}

/// The instances of one container that wait.
#[derive(Default)]
pub(super) struct IdlePool(Mutex<PoolState>);

#[derive(Default)]
struct PoolState {
    /// In the order in which they came.
    instances: Vec<(Instant, Instance)>,
    /// Whether somebody calls [`Idle::expire`] from time to time.
    has_reaper: bool,
}

impl IdlePool {
    /// The one that has waited for the shortest time: the others may end the sooner.
    pub(super) fn take(&self) -> Option<Instance> {
        self.0.lock().instances.pop().map(|(_, instance)| instance)
    }

    /// Keeps an instance that has answered a request, unless it has answered `requests_max`. Tells whether
    /// somebody must begin to call [`Idle::expire`].
    pub(super) fn put(&self, mut instance: Instance, requests_max: u32) -> bool {
        instance.requests_served += 1;
        if instance.requests_served >= requests_max {
            return false;
        }
        let mut idle = self.0.lock();
        idle.instances.push((Instant::now(), instance));
        !std::mem::replace(&mut idle.has_reaper, true)
    }

    /// Ends those that have waited for long; tells whether to call it again.
    pub(super) fn expire(&self) -> bool {
        let now = Instant::now();
        let mut idle = self.0.lock();
        let count = idle.instances.partition_point(|(since, _)| now.duration_since(*since) >= IDLE_TIMEOUT);
        let expired: Vec<_> = idle.instances.drain(..count).collect();
        idle.has_reaper = !idle.instances.is_empty();
        let has_more = idle.has_reaper;
        drop(idle);
        drop(expired);
        has_more
    }
}
