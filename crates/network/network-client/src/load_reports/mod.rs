//! Load reports, which carry the concurrency of Services from a node to the scale-to-zero controller.
//!
//! A [`Reporter`] writes the peak concurrency of its active [`Gauge`]s to a Lease: at once when one becomes active or
//! its load doubles, otherwise at most once a second. While none is active it has no timer and writes nothing.
//! The format is in [`lease`].
//!
//! State owned: the active gauges and what was last written. It never makes a request wait.

pub mod lease;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Weak};
use std::time::Duration;

use coracle_client::{Api, ObjectKey};
use coracle_objects::well_known::load_report_prefix;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use self::lease::{LOAD, REPORT_NAMESPACE, REPORT_TTL, REPORTER, encode_load};

/// The window over which a peak is taken.
const WINDOW: Duration = Duration::from_secs(1);
/// An unchanged report is renewed after this long, a third of its time to live.
const RENEW_PERIOD: Duration = Duration::from_secs(REPORT_TTL.as_secs() / 3);
/// The interval between reports is at least this plus [`INTERVAL_PER_SERVICE`] for each Service in the last
/// one. That bounds the bytes a node writes per second.
const INTERVAL_MIN: Duration = Duration::from_millis(2);
const INTERVAL_PER_SERVICE: Duration = Duration::from_micros(50);
/// Delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// A write that times out is retried.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Reports the load that one component of one node sees, for as long as a clone of it lives.
#[derive(Debug, Clone)]
pub struct Reporter {
    shared: Arc<Shared>,
    _task: Arc<AbortOnDropHandle<()>>,
}

/// Counts requests to one Service. Clones count together, and the reporter adds up gauges of the same Service.
#[derive(Clone)]
pub struct Gauge(Arc<Counter>);

/// A request that counts as load until this is dropped.
#[derive(Debug)]
#[must_use = "the request counts as in flight until this guard is dropped"]
pub struct InFlight(Gauge);

/// A request that counts toward its endpoint until this is dropped.
#[derive(Debug)]
#[must_use = "the endpoint counts as busy until this guard is dropped"]
pub struct BusyEndpoint(Arc<Shared>, IpAddr);

#[derive(Debug, Default)]
struct Shared {
    active: Mutex<Vec<Gauge>>,
    /// Requests in flight by endpoint. Idle endpoints have no entry.
    endpoints: Mutex<BTreeMap<IpAddr, u32>>,
    /// Requests a report before the window ends.
    urgent: Notify,
    /// Whether writing the last report failed.
    is_failing: AtomicBool,
}

struct Counter {
    service: ObjectKey,
    reporter: Weak<Shared>,
    current: AtomicU32,
    /// Peak concurrency in the current window.
    peak: AtomicU32,
    /// Peak concurrency in the previous window.
    last_peak: AtomicU32,
    /// A concurrency above it is reported at once.
    threshold: AtomicU32,
    /// Whether it is in [`Shared::active`].
    is_active: AtomicBool,
}

impl Reporter {
    /// A reporter for `component`, such as `kube-proxy`, which must be a DNS label. Must be called inside a tokio runtime.
    #[must_use]
    pub fn new(client: kube::Client, component: &str, node: &str) -> Self {
        let shared = Arc::new(Shared::default());
        let writer = Writer {
            leases: Api::namespaced(client, REPORT_NAMESPACE),
            component: component.to_owned(),
            name: load_report_prefix(component, node),
            written: Vec::new(),
        };
        let task = tokio::spawn(writer.run(Arc::clone(&shared)));
        Self { shared, _task: Arc::new(AbortOnDropHandle::new(task)) }
    }

    /// Whether writing the last report failed. Meanwhile this node's traffic wakes no workload.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.shared.is_failing.load(SeqCst)
    }

    /// Counts a request toward an endpoint, so that a scale-down removes other pods first. The count is sent with the
    /// reports of gauges.
    pub fn track_endpoint(&self, address: IpAddr) -> BusyEndpoint {
        *self.shared.endpoints.lock().entry(address).or_default() += 1;
        BusyEndpoint(Arc::clone(&self.shared), address)
    }

    /// A new gauge for a Service. The reporter does not hold it while it is idle.
    #[must_use]
    pub fn gauge(&self, service: ObjectKey) -> Gauge {
        Gauge(Arc::new(Counter {
            service,
            reporter: Arc::downgrade(&self.shared),
            current: AtomicU32::new(0),
            peak: AtomicU32::new(0),
            last_peak: AtomicU32::new(0),
            threshold: AtomicU32::new(0),
            is_active: AtomicBool::new(false),
        }))
    }
}

impl Gauge {
    /// Counts a request.
    pub fn begin_request(&self) -> InFlight {
        self.observe(self.0.current.fetch_add(1, SeqCst).saturating_add(1));
        InFlight(self.clone())
    }

    /// Sets a concurrency that was counted elsewhere. It holds until the next call, so the last one must set zero.
    /// Not for a gauge on which [`Self::begin_request`] is called.
    pub fn set(&self, concurrency: u32) {
        self.0.current.store(concurrency, SeqCst);
        if concurrency > 0 {
            self.observe(concurrency);
        }
    }

    fn observe(&self, concurrency: u32) {
        let counter = &*self.0;
        if concurrency > counter.peak.load(SeqCst) {
            counter.peak.fetch_max(concurrency, SeqCst);
        }
        if counter.is_active.load(SeqCst) && concurrency <= counter.threshold.load(SeqCst) {
            return;
        }
        let Some(shared) = counter.reporter.upgrade() else { return };
        // One wake-up is enough until the next sample.
        counter.threshold.store(u32::MAX, SeqCst);
        if !counter.is_active.swap(true, SeqCst) {
            shared.active.lock().push(self.clone());
        }
        shared.urgent.notify_one();
    }

    /// The peak over the last full window and the current one. `None` means idle: remove it from the active
    /// list.
    fn sample(&self, ends_window: bool) -> Option<u32> {
        let counter = &*self.0;
        let peak = if ends_window { counter.peak.swap(0, SeqCst) } else { counter.peak.load(SeqCst) };
        let current = counter.current.load(SeqCst);
        counter.peak.fetch_max(current, SeqCst);
        if ends_window {
            counter.last_peak.store(peak.max(current), SeqCst);
        }
        let peak = peak.max(current).max(counter.last_peak.load(SeqCst));
        if peak > 0 || !ends_window {
            counter.threshold.store(peak.max(1).saturating_mul(2), SeqCst);
            return Some(peak.max(1));
        }
        counter.is_active.store(false, SeqCst);
        // A request that began just now may still have found the gauge active.
        let has_raced = counter.peak.load(SeqCst) > 0 && !counter.is_active.swap(true, SeqCst);
        has_raced.then_some(1)
    }
}

impl fmt::Debug for Gauge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Gauge({})", self.0.service)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.0.current.fetch_sub(1, SeqCst);
    }
}

impl Drop for BusyEndpoint {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.0.endpoints.lock().entry(self.1) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

impl Shared {
    /// The load by `namespace/name` or address.
    fn sample(&self, ends_window: bool) -> BTreeMap<String, u32> {
        let mut load = BTreeMap::<String, u32>::new();
        self.active.lock().retain(|gauge| {
            let Some(peak) = gauge.sample(ends_window) else { return false };
            let sum = load.entry(gauge.0.service.to_string()).or_default();
            *sum = sum.saturating_add(peak);
            true
        });
        if !load.is_empty() {
            load.extend(self.endpoints.lock().iter().map(|(address, count)| (address.to_string(), *count)));
        }
        load
    }
}

/// The task of a reporter.
struct Writer {
    leases: Api<Lease>,
    component: String,
    /// Name prefix of its Leases.
    name: String,
    /// Each Lease's last written content, and when it was written.
    written: Vec<(String, Instant)>,
}

impl Writer {
    async fn run(mut self, shared: Arc<Shared>) {
        loop {
            shared.urgent.notified().await;
            self.report_until_idle(&shared).await;
        }
    }

    async fn report_until_idle(&mut self, shared: &Shared) {
        let mut window_end = Instant::now() + WINDOW;
        loop {
            let ends_window = Instant::now() >= window_end;
            if ends_window {
                window_end = Instant::now() + WINDOW;
            }
            let load = shared.sample(ends_window);
            let written = self.write(&encode_load(&load)).await;
            let was_failing = shared.is_failing.swap(written.is_err(), SeqCst);
            if let Err(error) = written {
                if !was_failing {
                    tracing::warn!(%error, "failed to report load; traffic on this node cannot scale workloads up from zero");
                }
                sleep(RETRY_DELAY).await;
                // The last report expires automatically.
                if !load.is_empty() {
                    continue;
                }
            }
            if load.is_empty() {
                self.written.clear();
                return;
            }
            sleep(INTERVAL_MIN + INTERVAL_PER_SERVICE * u32::try_from(load.len()).unwrap_or(u32::MAX)).await;
            // Continue on either the timeout or the notification.
            let _ = timeout_at(window_end, shared.urgent.notified()).await;
        }
    }

    /// Writes the pages that have changed or are due, and empties Leases that are no longer needed.
    async fn write(&mut self, pages: &[String]) -> Result<(), String> {
        for index in 0..pages.len().max(self.written.len()) {
            let page = pages.get(index).map_or("", String::as_str);
            let is_current =
                |(text, since): &(String, Instant)| text == page && since.elapsed() < RENEW_PERIOD;
            if self.written.get(index).is_some_and(is_current) {
                continue;
            }
            self.apply(index, page).await?;
            let written = (page.to_owned(), Instant::now());
            match self.written.get_mut(index) {
                Some(before) => *before = written,
                None => self.written.push(written),
            }
        }
        self.written.truncate(pages.len());
        Ok(())
    }

    async fn apply(&self, index: usize, page: &str) -> Result<(), String> {
        let name = format!("{}-{index}", self.name);
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {"name": name, "labels": {REPORTER: self.component}, "annotations": {LOAD: page}},
            "spec": {"leaseDurationSeconds": REPORT_TTL.as_secs(), "renewTime": MicroTime(jiff::Timestamp::now())},
        });
        let params = PatchParams::apply(&self.component).force();
        let patch = Patch::Apply(lease);
        let response = timeout(WRITE_TIMEOUT, self.leases.patch(&name, &params, &patch)).await;
        response
            .map_err(|error| error.to_string())?
            .map(drop)
            .map_err(|error| coracle_client::api_message(&error))
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body_util::BodyExt as _;
    use kube::client::Body;
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    use super::*;

    /// A reporter, and the loads that it writes.
    fn reporter() -> (Reporter, UnboundedReceiver<String>) {
        let (sender, written) = unbounded_channel();
        let server = tower::service_fn(move |request: http::Request<Body>| {
            let sender = sender.clone();
            async move {
                let body = request.into_body().collect().await.unwrap().to_bytes();
                let lease: Lease = serde_json::from_slice(&body).unwrap();
                sender.send(lease.metadata.annotations.unwrap()[LOAD].clone()).unwrap();
                Ok::<_, Infallible>(http::Response::new(Body::from(body)))
            }
        });
        (Reporter::new(kube::Client::new(server, "default"), "test", "node"), written)
    }

    /// The next report and its delay in whole seconds.
    async fn next(written: &mut UnboundedReceiver<String>) -> Option<(String, u64)> {
        let started_at = Instant::now();
        let load = timeout(REPORT_TTL, written.recv()).await.ok()??;
        Some((load, (started_at.elapsed() + Duration::from_millis(100)).as_secs()))
    }

    #[tokio::test(start_paused = true)]
    async fn reports_new_load_and_spikes_immediately_and_nothing_when_idle() {
        let (reporter, mut written) = reporter();
        let gauge = reporter.gauge(ObjectKey::new("ns", "web"));
        assert_eq!(next(&mut written).await, None);
        let mut requests = vec![gauge.begin_request()];
        assert_eq!(next(&mut written).await, Some(("ns/web=1".into(), 0)));
        requests.extend((0..9).map(|_| gauge.begin_request()));
        assert_eq!(next(&mut written).await, Some(("ns/web=10".into(), 0)));
        requests.push(gauge.begin_request());
        assert_eq!(next(&mut written).await, Some(("ns/web=11".into(), 1)));
        assert_eq!(next(&mut written).await, Some(("ns/web=11".into(), RENEW_PERIOD.as_secs())));
        drop(requests);
        assert_eq!(next(&mut written).await, Some((String::new(), 2)));
        assert_eq!(next(&mut written).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn reports_endpoints_while_they_are_busy() {
        let (reporter, mut written) = reporter();
        let _request = reporter.gauge(ObjectKey::new("ns", "web")).begin_request();
        let endpoint = reporter.track_endpoint([10, 0, 0, 5].into());
        assert_eq!(next(&mut written).await, Some(("10.0.0.5=1,ns/web=1".into(), 0)));
        drop(endpoint);
        assert_eq!(next(&mut written).await, Some(("ns/web=1".into(), 1)));
    }

    #[tokio::test(start_paused = true)]
    async fn short_requests_count_and_gauges_of_a_service_add_up() {
        let (reporter, mut written) = reporter();
        drop(reporter.gauge(ObjectKey::new("ns", "web")).begin_request());
        reporter.gauge(ObjectKey::new("ns", "web")).set(4);
        assert_eq!(next(&mut written).await, Some(("ns/web=5".into(), 0)));
        assert_eq!(next(&mut written).await, Some(("ns/web=4".into(), 2)));
    }
}
