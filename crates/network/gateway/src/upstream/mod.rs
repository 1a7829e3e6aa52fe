//! Upstreams: the Service ports that routes forward to. Their endpoints are updated per Service,
//! independently of the routing table, so a pod that becomes Ready is used immediately however many routes
//! there are.

mod endpoints;
mod pool;
mod tls;
mod verdicts;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwap;
use coracle_client::ObjectKey;
use coracle_network_client::load_reports::{Gauge, InFlight, Reporter};
use coracle_routing::gateway::table::ServicePort;
use tokio::sync::{Notify, Semaphore};

pub(crate) use self::endpoints::{Endpoint, Endpoints, Failures, InUse};
pub(crate) use self::pool::{Pool, PoolKey, Sender};
pub(crate) use self::verdicts::Verdicts;
use crate::certificates::Certificates;
use crate::io::BoxIo;
use crate::network::{ConnectError, Network};

/// Maximum send attempts to a session's endpoint, which may have closed several idle connections at once.
const STICKY_SENDS_MAX: usize = 3;

/// Requests that one node holds for one port while a pod starts; further ones get 503.
const WAITING_MAX: usize = 10_000;

/// Responses of one port that are copied into the cache at once; further ones are only forwarded. A stalled client holds
/// a response's full size, and must not take the capacity of other Services.
const FILLS_MAX: usize = 2;

/// One Service port with one set of protocol and TLS settings.
#[derive(Debug)]
pub(crate) struct Upstream {
    pub(crate) port: ServicePort,
    /// Unique within this process.
    id: u64,
    endpoints: ArcSwap<Endpoints>,
    /// Whether a response has asked to be cached. Until then, requests skip the cache.
    pub(crate) uses_cache: AtomicBool,
    /// Limits the responses that are being copied into the cache.
    pub(crate) fills: Arc<Semaphore>,
    changed: Notify,
    /// Notified when a request ends, if requests wait for a pod with a free slot.
    pub(crate) released: Arc<Notify>,
    cursor: AtomicUsize,
    tls: tls::Connector,
    /// The load gauge of a scale-to-zero Service, created on its first request.
    gauge: OnceLock<Gauge>,
    /// Limits the requests that wait for a pod.
    pub(crate) waiting: Semaphore,
}

/// All upstreams that rules still hold.
#[derive(Debug, Default)]
pub(crate) struct Upstreams {
    by_service: HashMap<ObjectKey, Vec<Weak<Upstream>>>,
}

/// The inputs to session affinity.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AffinityKey {
    pub(crate) client: IpAddr,
    /// [`Endpoint::id`] of its session.
    pub(crate) session: Option<u64>,
}

impl Upstreams {
    /// The upstream of a port; a new one gets its first endpoints from `endpoints`.
    pub(crate) fn get(&mut self, port: &ServicePort, endpoints: impl FnOnce() -> Endpoints) -> Arc<Upstream> {
        let known = self.by_service.entry(ObjectKey::new(&*port.namespace, &*port.name)).or_default();
        if let Some(found) = known.iter().filter_map(Weak::upgrade).find(|upstream| upstream.port == *port) {
            return found;
        }
        let upstream = Arc::new(Upstream {
            port: port.clone(),
            id: next_id(),
            endpoints: ArcSwap::from_pointee(Endpoints { version: next_id(), ..endpoints() }),
            uses_cache: AtomicBool::new(false),
            fills: Arc::new(Semaphore::new(FILLS_MAX)),
            changed: Notify::new(),
            released: Arc::default(),
            // So that the nodes do not all begin with the same endpoint.
            cursor: AtomicUsize::new(rand::random::<u16>().into()),
            tls: tls::Connector::default(),
            gauge: OnceLock::new(),
            waiting: Semaphore::new(WAITING_MAX),
        });
        known.push(Arc::downgrade(&upstream));
        upstream
    }

    pub(crate) fn for_service(&self, service: &ObjectKey) -> impl Iterator<Item = Arc<Upstream>> {
        self.by_service.get(service).into_iter().flatten().filter_map(Weak::upgrade)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Arc<Upstream>> {
        self.by_service.values().flatten().filter_map(Weak::upgrade)
    }

    /// Removes upstreams that no rule references any more.
    pub(crate) fn prune(&mut self) {
        self.by_service.retain(|_, all| {
            all.retain(|upstream| upstream.strong_count() > 0);
            !all.is_empty()
        });
    }
}

impl Upstream {
    pub(crate) fn endpoints(&self) -> Arc<Endpoints> {
        self.endpoints.load_full()
    }

    /// Records a use of the Service, and waits if the node has yet to load its endpoints.
    pub(crate) async fn load_endpoints(&self, network: &Network) {
        // Without a namespace, the name is a host.
        if !self.port.namespace.is_empty() {
            let has_endpoints = || !self.endpoints.load().usable.is_empty();
            network.use_service(&self.port.namespace, &self.port.name, has_endpoints).await;
        }
    }

    /// Counts a request as load, which wakes the Service and keeps it awake; `None` where it does not scale to zero, or
    /// ignores such requests.
    pub(crate) fn track_request(
        &self,
        reporter: &Reporter,
        path: &str,
        user_agent: &str,
    ) -> Option<InFlight> {
        self.endpoints
            .load()
            .activation
            .as_ref()
            .filter(|activation| !activation.ignores(path, user_agent))?;
        Some(
            self.gauge
                .get_or_init(|| reporter.gauge(ObjectKey::new(&*self.port.namespace, &*self.port.name)))
                .begin_request(),
        )
    }

    /// Replaces the endpoints. Those that remain keep their ejection state.
    pub(crate) fn set_endpoints(&self, mut endpoints: Endpoints) {
        endpoints.version = next_id();
        endpoints.inherit_health(&self.endpoints.load());
        self.endpoints.store(Arc::new(endpoints));
        self.changed.notify_waiters();
    }

    /// Completes at the first change of the endpoints after this call.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> {
        self.changed.notified()
    }

    /// Picks an endpoint by session affinity, or else by load. An ejected one is chosen only as a last
    /// resort.
    pub(crate) fn pick(
        &self,
        endpoints: &Endpoints,
        affinity: AffinityKey,
        failures: &Failures,
    ) -> Option<Arc<Endpoint>> {
        let cursor = || self.cursor.fetch_add(1, Ordering::Relaxed);
        let is_sticky = affinity.session.is_some() || endpoints.has_client_affinity;
        let is_first = failures.refused.is_empty() && failures.broken.is_empty();
        let usual = (is_first || (is_sticky && failures.broken.len() < STICKY_SENDS_MAX))
            .then(|| endpoints.pick(affinity, cursor))
            .flatten();
        let usual = usual.filter(|endpoint| !failures.has_refused(endpoint));
        usual.or_else(|| endpoints.pick_for_retry(failures, cursor())).cloned()
    }

    /// The pool key for an endpoint. With TLS, it changes whenever the certificates do.
    pub(crate) fn pool_key(&self, endpoint: &Endpoint, certificates: &Certificates) -> PoolKey {
        let certificates = if self.port.tls.is_some() { certificates.generation() } else { 0 };
        PoolKey { upstream: self.id, endpoint: endpoint.id, certificates }
    }

    /// Connects to an endpoint on behalf of `client`, with TLS if the port uses it.
    pub(crate) async fn connect(
        &self,
        endpoint: &Endpoint,
        client: IpAddr,
        is_http: bool,
        network: &Network,
        certificates: &Certificates,
    ) -> Result<BoxIo, ConnectError> {
        let io = network.connect(&endpoint.host, endpoint.port, client, is_http).await?;
        match &self.port.tls {
            Some(tls) => Ok(self.tls.connect(io, tls, self.port.is_http2, certificates).await?),
            None => Ok(io),
        }
    }
}

/// Returns a number that is unique within this process.
pub(crate) fn next_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}
