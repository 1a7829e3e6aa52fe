//! Holds the first clients of a Service or a device while the node loads it; see [`ServiceUsage`].

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use tokio::sync::watch;

use super::Fabric;
use crate::dns;
use crate::usage::{ServiceRef, ServiceUsage};

/// How often a held client checks for endpoints. Clients are held only once per Service.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The prefix length of the pod ranges by which the node directory finds devices.
const DEVICE_PREFIX_LEN: u8 = 24;

impl Fabric {
    /// Starts recording which Services are used. Only the first call has an effect.
    pub fn track_usage(&self, usage: Arc<ServiceUsage>) {
        self.inner.usage.get_or_init(|| usage);
    }

    /// Subscribes to the generation of the routes.
    #[must_use]
    pub fn route_changes(&self) -> watch::Receiver<u64> {
        self.inner.syncs.subscribe()
    }

    /// Whether each port of a Service with a cluster IP has a ready endpoint on this node.
    #[must_use]
    pub fn has_local_endpoints(&self, namespace: &str, name: &str) -> bool {
        self.routes().has_local_endpoints(namespace, name)
    }

    /// Records a use of a Service. While its endpoints are loading, waits until `has_endpoints`, unless too many
    /// clients are held already.
    pub async fn use_service(&self, namespace: &str, name: &str, has_endpoints: impl Fn() -> bool) {
        self.hold_while(move || self.record_use(namespace, name) && !has_endpoints()).await;
    }

    /// Waits while `is_loading`, unless too many clients are held already.
    pub(super) async fn hold_while(&self, is_loading: impl Fn() -> bool) {
        while is_loading() {
            let Ok(_permit) = self.inner.held_connections.try_acquire() else { return };
            // The caller may not be on a Tokio runtime. Boxed, since few clients get here.
            let _ = Box::pin(self.timeout(POLL_INTERVAL, std::future::pending::<()>())).await;
        }
    }

    /// Records a use of a Service, and returns whether its endpoints are loading.
    pub(super) fn record_use(&self, namespace: &str, name: &str) -> bool {
        self.inner.usage.get().is_some_and(|usage| usage.record(namespace, name, Instant::now()))
    }

    /// Requests the Service of an unknown cluster IP, and returns whether it is loading.
    pub(super) fn request_address(&self, address: IpAddr) -> bool {
        self.inner.usage.get().is_some_and(|usage| {
            usage.range.contains(&address)
                && !self.routes().is_service_ip(&address)
                && usage.request(ServiceRef::Address(address), Instant::now())
        })
    }

    /// Records a use of the node that has a pod address, and returns whether its route is loading.
    pub(super) fn request_node(&self, address: IpAddr) -> bool {
        let Some(usage) = self.inner.usage.get() else { return false };
        if !self.is_in_cluster_pod_range(address) || self.pod_cidr_contains(address) {
            return false;
        }
        let Ok(range) = IpNet::new(address, DEVICE_PREFIX_LEN) else { return false };
        let is_device = self.routes().node_by_pod_ip(&address).map(|node| node.is_device);
        if is_device == Some(false) {
            return false;
        }
        usage.record_node(range.trunc().to_string(), Instant::now()) && is_device.is_none()
    }

    /// Records that another node has opened a stream.
    pub(super) fn record_peer(&self, name: &str) {
        if let Some(usage) = self.inner.usage.get()
            && self.routes().node(name).is_none_or(|node| node.is_device)
        {
            usage.record_node(name.to_owned(), Instant::now());
        }
    }

    /// Records a use of the Services that a DNS name leads to, and returns whether the last is loading. Even the
    /// lookup of a cluster IP waits for endpoints, because a datagram that follows it cannot.
    pub(super) fn record_lookup(&self, name: &str) -> bool {
        let Some(usage) = self.inner.usage.get() else { return false };
        let routes = self.routes();
        let names = &routes.names;
        let mut is_loading = false;
        let aliases = names.resolve(name).aliases;
        for name in std::iter::once(name).chain(aliases.iter().map(String::as_str)) {
            is_loading = match names.service_of(name) {
                Some((namespace, service)) if names.has_service(&namespace, &service) => {
                    self.record_use(&namespace, &service) && !names.has_endpoints(&namespace, &service)
                }
                Some(key) => usage.request(ServiceRef::Name(key), Instant::now()),
                None => false,
            };
        }
        is_loading
    }

    /// Like [`Self::record_lookup`], for a DNS message.
    pub(super) fn record_query(&self, message: &[u8]) -> bool {
        self.inner.usage.get().is_some()
            && dns::queried_name(message).is_some_and(|name| self.record_lookup(&name))
    }
}
