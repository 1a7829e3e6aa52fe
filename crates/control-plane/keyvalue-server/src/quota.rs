//! The limits that keep applications from starving the control plane.
//!
//! Each server limits the rates of reads and writes, and the requests in flight. One namespace gets up to half of each.
//! A request over a limit gets 429, and the node retries it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_hint::Message;
use http::StatusCode;
use parking_lot::Mutex;

use super::Failure;
use super::batch::ENTRY_BYTES;

/// The datastore retains overwritten values for five to ten minutes. A server may write the size quota once in
/// this period, which bounds that history.
const WRITE_PERIOD: Duration = Duration::from_secs(512);
/// How far writes may get ahead of their rate: 16 MiB per namespace with the default quota.
const WRITE_BURST: Duration = Duration::from_secs(64);
/// The rate of all requests and responses, in bytes per second.
const TRAFFIC_RATE: u64 = 160 << 20;
const TRAFFIC_BURST: Duration = Duration::from_millis(250);
/// What a request counts as besides its body and response, in bytes. It limits a namespace to 20,000 per second.
const REQUEST_BYTES: u64 = 4 << 10;
/// The total size of the requests and responses in flight, in bytes.
const IN_FLIGHT_BYTES_MAX: u64 = 64 << 20;
/// Idle namespaces are forgotten once this many are tracked.
const NAMESPACES_RETAINED: usize = 1024;

pub(crate) struct Quotas {
    bytes_max: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    server: Load,
    namespaces: HashMap<String, Load>,
}

#[derive(Default)]
struct Load {
    in_flight: u64,
    traffic: Rate,
    writes: Rate,
}

/// When the bytes counted so far will have been paid for (the generic cell rate algorithm).
#[derive(Default)]
struct Rate(Option<Instant>);

/// Counts a request until it is dropped.
pub(crate) struct InFlight {
    quotas: Arc<Quotas>,
    namespace: String,
    bytes: u64,
}

impl Quotas {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, state: Mutex::default() }
    }

    /// The size of all stores, in bytes.
    pub(crate) fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// The size of one namespace's stores, in bytes.
    pub(crate) fn namespace_bytes_max(&self) -> u64 {
        self.bytes_max / 4
    }

    /// Admits a request whose body has `bytes`.
    pub(crate) fn admit(self: &Arc<Self>, namespace: &str, bytes: usize) -> Result<InFlight, Failure> {
        let mut request = InFlight { quotas: Arc::clone(self), namespace: namespace.to_owned(), bytes: 0 };
        request.grow(REQUEST_BYTES + bytes as u64, true)?;
        Ok(request)
    }

    /// Counts work of the datastore as `bytes` of traffic, which delays the namespace's later requests. It does not
    /// count for the server, where one large scan would delay other namespaces too.
    pub(crate) fn charge_work(&self, namespace: &str, bytes: u64) {
        let now = Instant::now();
        let mut state = self.state.lock();
        let [_, (load, weight)] = state.loads(namespace, now);
        load.traffic.add(Duration::from_secs_f64(bytes as f64 / TRAFFIC_RATE as f64) * weight, now);
    }

    /// Counts a write whose key and value have `bytes`.
    pub(crate) fn charge_write(&self, namespace: &str, bytes: usize, now: Instant) -> Result<(), Failure> {
        // The write also replaces the application's usage, and both keys have a prefix.
        let share = (4 * ENTRY_BYTES + bytes as u64) as f64 / self.bytes_max.max(1) as f64;
        let cost = WRITE_PERIOD.mul_f64(share.min(1.0));
        let mut state = self.state.lock();
        let mut loads = state.loads(namespace, now);
        if loads.iter().any(|(load, _)| load.writes.ahead(now) > WRITE_BURST) {
            return Err(exceeded("write rate"));
        }
        loads.iter_mut().for_each(|(load, weight)| load.writes.add(cost * *weight, now));
        Ok(())
    }
}

impl State {
    /// The loads of the server and of a namespace, each with the weight that costs have in it.
    fn loads(&mut self, namespace: &str, now: Instant) -> [(&mut Load, u32); 2] {
        if self.namespaces.len() >= NAMESPACES_RETAINED && !self.namespaces.contains_key(namespace) {
            self.namespaces.retain(|_, load| load.in_flight > 0 || !load.writes.ahead(now).is_zero());
        }
        [(&mut self.server, 1), (self.namespaces.entry(namespace.to_owned()).or_default(), 2)]
    }
}

impl Rate {
    fn ahead(&self, now: Instant) -> Duration {
        self.0.map_or(Duration::ZERO, |due| due.saturating_duration_since(now))
    }

    fn add(&mut self, cost: Duration, now: Instant) {
        self.0 = Some(now + self.ahead(now) + cost);
    }
}

impl InFlight {
    /// Counts the response too.
    pub(crate) fn add_response(&mut self, bytes: usize) -> Result<(), Failure> {
        self.grow(bytes as u64, false)
    }

    fn grow(&mut self, bytes: u64, is_new: bool) -> Result<(), Failure> {
        let now = Instant::now();
        let mut state = self.quotas.state.lock();
        let mut loads = state.loads(&self.namespace, now);
        if is_new && loads.iter().any(|(load, _)| load.traffic.ahead(now) > TRAFFIC_BURST) {
            return Err(exceeded("request rate"));
        }
        let cost = Duration::from_secs_f64(bytes as f64 / TRAFFIC_RATE as f64);
        loads.iter_mut().for_each(|(load, weight)| load.traffic.add(cost * *weight, now));
        if loads
            .iter()
            .any(|(load, weight)| (load.in_flight + bytes) * u64::from(*weight) > IN_FLIGHT_BYTES_MAX)
        {
            return Err(exceeded("concurrency"));
        }
        loads.iter_mut().for_each(|(load, _)| load.in_flight += bytes);
        self.bytes += bytes;
        Ok(())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        for (load, _) in self.quotas.state.lock().loads(&self.namespace, Instant::now()) {
            load.in_flight -= self.bytes;
        }
    }
}

fn exceeded(limit: &str) -> Failure {
    let message = Message::new(format!("the key-value store has reached its {limit} quota"));
    (StatusCode::TOO_MANY_REQUESTS, message.hint("use Redis for this store").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Key-value data in the store; Key-value isolation
    #[test]
    fn namespace_gets_half_of_the_write_rate() {
        let quotas = Quotas::new(256 << 20);
        let start = Instant::now();
        let megabytes = |namespace, seconds| {
            let now = start + Duration::from_secs(seconds);
            (0..100).take_while(|_| quotas.charge_write(namespace, 1 << 20, now).is_ok()).count()
        };
        assert_eq!([megabytes("a", 0), megabytes("b", 0), megabytes("c", 0)], [16, 16, 0]);
        assert_eq!(megabytes("a", 40), 10);
    }

    #[test]
    fn expensive_work_delays_only_its_namespace() {
        let quotas = Arc::new(Quotas::new(0));
        quotas.charge_work("a", 1000 * TRAFFIC_RATE);
        assert_eq!([quotas.admit("a", 0).is_ok(), quotas.admit("b", 0).is_ok()], [false, true]);
    }

    // Threat model: Key-value isolation
    #[test]
    fn namespace_gets_half_of_the_memory() {
        let quotas = Arc::new(Quotas::new(0));
        let mut request = quotas.admit("a", 0).unwrap();
        let mut other = quotas.admit("b", 0).unwrap();
        request.add_response(31 << 20).unwrap();
        assert_eq!(request.add_response(1 << 20).unwrap_err().0, 429);
        other.add_response(31 << 20).unwrap();
        drop((request, other));
        assert_eq!(quotas.state.lock().server.in_flight, 0);
    }
}
