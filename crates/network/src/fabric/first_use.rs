//! Holds the first clients of a Service while the node loads its endpoints; see [`ServiceUsage`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Fabric;
use crate::dns;
use crate::usage::{ServiceKey, ServiceUsage};

/// How often a held client checks for endpoints. Clients are held only once per Service.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Fabric {
    /// Starts recording which Services are used. Only the first call has an effect.
    pub fn track_usage(&self, usage: Arc<ServiceUsage>) {
        self.inner.usage.get_or_init(|| usage);
    }

    /// Records a use of a Service. While its endpoints are loading, waits until `has_endpoints`, unless too many
    /// clients are held already.
    pub async fn use_service(&self, namespace: &str, name: &str, has_endpoints: impl Fn() -> bool) {
        while self.record_use(namespace, name) && !has_endpoints() {
            let Ok(_permit) = self.inner.held_connections.try_acquire() else { return };
            // The caller may not be on a Tokio runtime. Boxed, since few clients get here.
            let _ = Box::pin(self.timeout(POLL_INTERVAL, std::future::pending::<()>())).await;
        }
    }

    /// Records a use of a Service, and returns whether its endpoints are loading.
    pub(super) fn record_use(&self, namespace: &str, name: &str) -> bool {
        self.inner.usage.get().is_some_and(|usage| usage.record(namespace, name, Instant::now()))
    }

    /// Records a use of the Service that has a DNS name, and returns it if its endpoints are loading.
    pub(super) fn record_lookup(&self, name: &str) -> Option<ServiceKey> {
        self.inner.usage.get()?;
        self.routes().names.service_of(name).filter(|(namespace, name)| self.record_use(namespace, name))
    }

    /// Like [`Self::record_lookup`], for a DNS message.
    pub(super) fn record_query(&self, message: &[u8]) -> Option<ServiceKey> {
        self.inner.usage.get()?;
        self.record_lookup(&dns::queried_name(message)?)
    }

    /// Holds a lookup. Even that of a cluster IP waits, because a datagram that follows it cannot.
    pub(super) async fn hold_lookup(&self, (namespace, name): ServiceKey) {
        self.use_service(&namespace, &name, || self.routes().names.has_endpoints(&namespace, &name)).await;
    }
}
