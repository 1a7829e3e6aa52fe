//! Rate and concurrency limits per Ingress and client. Rates behave like nginx's `limit_req` with `nodelay`: a
//! request passes unless the client is more than its burst ahead of the rate, and rejected requests do not count.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_routing::gateway::table::{RateLimits, RuleSource};
use coracle_util::lru::{self, LruCache};
use http::StatusCode;
use parking_lot::Mutex;

use super::client_key;
use crate::refusal::Refusal;

/// A client's rates are remembered until this many other pairs of an Ingress and a client have sent requests,
/// which takes about 10 MB. After that, it starts again with a full burst.
const CLIENTS_MAX: usize = 100_000;

/// A keyed hash of an Ingress and a client. Hashing the rates too makes a changed limit apply immediately.
type Key = u64;

/// The limits of all Ingresses.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    hasher: RandomState,
    epoch: Instant,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    /// When the client is no longer ahead of each rate, in nanoseconds since the epoch.
    due: LruCache<Key, [u64; 2]>,
    /// Has entries only while requests are in flight.
    in_flight: HashMap<Key, u32>,
}

/// Counts against a client's concurrent requests until it is dropped.
#[derive(Debug)]
pub(crate) struct RequestSlot(Arc<Mutex<State>>, Key);

impl Default for RateLimiter {
    fn default() -> Self {
        let state = State { due: lru::new(CLIENTS_MAX), in_flight: HashMap::new() };
        Self { hasher: RandomState::new(), epoch: Instant::now(), state: Arc::new(Mutex::new(state)) }
    }
}

impl RateLimiter {
    /// Counts a request, or rejects it with 503 as ingress-nginx does. Returns a slot if concurrency is limited.
    pub(crate) fn admit(
        &self,
        source: &RuleSource,
        limits: &RateLimits,
        client: IpAddr,
        now: Instant,
    ) -> Result<Option<RequestSlot>, Refusal> {
        if limits.exempt.contains(client) {
            return Ok(None);
        }
        let exceeded = |message: &'static str| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, message);
        let key = self.hasher.hash_one((source, client_key(client)));
        let mut state = self.state.lock();
        if limits.concurrent > 0 && state.in_flight.get(&key).is_some_and(|count| *count >= limits.concurrent)
        {
            return Err(exceeded("too many concurrent requests from this address"));
        }
        if limits.per_second > 0 || limits.per_minute > 0 {
            let key =
                self.hasher.hash_one((key, limits.per_second, limits.per_minute, limits.burst_multiplier));
            let now = nanoseconds(now.saturating_duration_since(self.epoch));
            let due = advance(state.due.get(&key).copied().unwrap_or_default(), limits, now);
            state.due.insert(key, due.ok_or_else(|| exceeded("request rate limit exceeded"))?);
        }
        Ok((limits.concurrent > 0).then(|| {
            *state.in_flight.entry(key).or_default() += 1;
            RequestSlot(Arc::clone(&self.state), key)
        }))
    }
}

impl Drop for RequestSlot {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.0.lock().in_flight.entry(self.1) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// The due times after one more request; `None` if it exceeds a rate (the generic cell rate algorithm).
fn advance([second, minute]: [u64; 2], limits: &RateLimits, now: u64) -> Option<[u64; 2]> {
    let next = |due: u64, requests: u32, period_s| {
        let period = nanoseconds(Duration::from_secs(period_s));
        let Some(interval) = period.checked_div(requests.into()) else { return Some(0) };
        let burst = period.saturating_mul(limits.burst_multiplier.into());
        (due.saturating_sub(now) <= burst).then(|| due.max(now).saturating_add(interval))
    };
    Some([next(second, limits.per_second, 1)?, next(minute, limits.per_minute, 60)?])
}

fn nanoseconds(time: Duration) -> u64 {
    time.as_nanos().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_a_burst_and_then_the_rate() {
        let limiter = RateLimiter::default();
        let limits =
            RateLimits { per_second: 3, per_minute: 10, burst_multiplier: 2, ..RateLimits::default() };
        for (ingress, client, second, expected) in [
            ("a", "192.0.2.1", 0, 7),
            ("a", "::ffff:192.0.2.1", 0, 0),
            ("a", "192.0.2.2", 0, 7),
            ("b", "192.0.2.1", 0, 7),
            ("a", "2001:db8::1", 0, 7),
            ("a", "2001:db8::2", 0, 0),
            ("a", "192.0.2.1", 1, 3),
            ("a", "192.0.2.1", 4, 7),
            ("a", "192.0.2.1", 7, 5),
        ] {
            let source = RuleSource { name: ingress.into(), ..RuleSource::default() };
            let now = limiter.epoch + Duration::from_secs(second);
            let admitted =
                (0..50).filter(|_| limiter.admit(&source, &limits, client.parse().unwrap(), now).is_ok());
            assert_eq!(admitted.count(), expected, "{ingress} {client} {second}");
        }
    }

    #[test]
    fn finished_requests_leave_no_state() {
        let limiter = RateLimiter::default();
        let limits = RateLimits { concurrent: 2, ..RateLimits::default() };
        let admit = || limiter.admit(&RuleSource::default(), &limits, [192, 0, 2, 1].into(), limiter.epoch);
        let slots = [admit().unwrap(), admit().unwrap()];
        assert!(admit().is_err());
        drop(slots);
        assert!(limiter.state.lock().in_flight.is_empty());
    }
}
