//! Endpoint selection for connections to Services. A connection to a scale-to-zero Service counts as load,
//! and is held until a sync provides an endpoint that accepts it.
//!
//! Held connections are limited per Service and per node; further ones are refused immediately.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::SemaphorePermit;
use tokio::time::Instant;

use super::Fabric;
use crate::error::Error;
use crate::load::{ConnectionGuard, WaiterGuard};
use crate::routes::Routes;
use crate::service::{Origin, PortId, PortRoute};

/// Maximum held connections per node: half the node ports' connection limit, so that other Services stay
/// reachable.
pub(super) const HELD_MAX: usize = 2048;
/// Maximum held connections per Service on one node.
const SERVICE_HELD_MAX: u32 = 1024;
/// How long refused connections are retried. A pod without a readiness probe is an endpoint before it
/// listens, and a terminated pod remains one until the next sync.
const RETRY_WINDOW: Duration = Duration::from_secs(2);
/// The retry delay is a quarter of the elapsed time, but at least this.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(2);

/// A connection to a port of a Service.
#[derive(Clone, Copy)]
pub(super) struct ServiceConnection {
    pub(super) origin: Origin,
    pub(super) client: IpAddr,
    /// The address that the client dialed.
    pub(super) to: SocketAddr,
}

/// Picks the endpoints that one connection tries.
pub(super) struct EndpointPicker<'a, F> {
    fabric: &'a Fabric,
    call: ServiceConnection,
    /// Finds the Service port in a snapshot.
    find: F,
    /// The guard that counts the connection as load, and the deadline for holding it.
    activation: Option<(ConnectionGuard, Instant)>,
    /// When endpoints became available; starts the retry window.
    trying_since: Option<Instant>,
    /// Set if the node is still loading the endpoints of this port.
    loading: Option<Box<PortId>>,
}

impl<'a, F: Fn(&Routes) -> Option<&Arc<PortRoute>>> EndpointPicker<'a, F> {
    /// A client that the port does not admit is refused immediately and not counted as load.
    pub(super) fn new(fabric: &'a Fabric, route: &PortRoute, call: ServiceConnection, find: F) -> Self {
        let activation = route.activation.as_ref().filter(|_| route.admits(call.client));
        let activation = activation
            .map(|activation| (activation.load.track_connection(), Instant::now() + activation.timeout));
        let is_loading =
            route.admits(call.client) && fabric.record_use(&route.id.namespace, &route.id.service);
        let loading = is_loading.then(|| Box::new(route.id.clone()));
        Self { fabric, call, find, activation, trying_since: None, loading }
    }

    /// The endpoint to try next.
    ///
    /// # Errors
    /// [`Error::ConnectionRefused`] if there is no endpoint, or none appears in time.
    pub(super) async fn pick(&mut self) -> Result<SocketAddr, Error> {
        if let Some(id) = self.loading.take() {
            self.fabric.use_service(&id.namespace, &id.service, || self.pick_now().is_some()).await;
        }
        let refused = Error::ConnectionRefused(self.call.to);
        let endpoint = match self.pick_now() {
            Some(endpoint) => endpoint,
            None => {
                self.trying_since = None;
                // Boxed, since few connections take this path.
                Box::pin(self.await_endpoint()).await.ok_or(refused)?
            }
        };
        if self.activation.is_some() {
            self.trying_since.get_or_insert_with(Instant::now);
        }
        Ok(endpoint)
    }

    /// Waits before the next attempt, or returns `error` if there should be no retry.
    pub(super) async fn back_off(&self, error: Error) -> Result<(), Error> {
        let (Some((_, deadline)), Some(since)) = (&self.activation, self.trying_since) else {
            return Err(error);
        };
        let is_transient = matches!(
            error,
            Error::ConnectionRefused(_) | Error::DeniedByPolicy(_) | Error::Unreachable { .. }
        );
        let is_in_time = Instant::now() < (since + RETRY_WINDOW).min(*deadline);
        let Some(_permits) = self.hold().filter(|_| is_transient && is_in_time) else { return Err(error) };
        let delay = (since.elapsed() / 4).max(RETRY_DELAY_MIN);
        // Retry after the delay or the next sync, whichever comes first.
        let _ = self.fabric.timeout(delay, self.fabric.inner.syncs.subscribe().changed()).await;
        Ok(())
    }

    /// Returns the guard that counts the connection as load until dropped.
    pub(super) fn into_load_guard(self) -> Option<ConnectionGuard> {
        self.activation.map(|(load, _)| load)
    }

    fn pick_now(&self) -> Option<SocketAddr> {
        let routes = self.fabric.inner.routes.load();
        (self.find)(&routes)?.pick(self.call.origin, self.call.client, std::time::Instant::now())
    }

    async fn await_endpoint(&self) -> Option<SocketAddr> {
        let (_, deadline) = self.activation.as_ref()?;
        let _permits = self.hold()?;
        let mut syncs = self.fabric.inner.syncs.subscribe();
        loop {
            // Check after subscribing, so that no sync is missed.
            if let Some(endpoint) = self.pick_now() {
                return Some(endpoint);
            }
            // The Service may have been deleted, or may no longer scale to zero.
            (self.find)(&self.fabric.routes())?.activation.as_ref()?;
            let remaining = deadline.saturating_duration_since(Instant::now());
            let synced = self.fabric.inner.stop.run_until_cancelled(syncs.changed());
            self.fabric.timeout(remaining, synced).await.ok()??.ok()?;
        }
    }

    fn hold(&self) -> Option<(WaiterGuard<'_>, SemaphorePermit<'_>)> {
        let waiter = self.activation.as_ref()?.0.try_mark_waiting(SERVICE_HELD_MAX)?;
        Some((waiter, self.fabric.inner.held_connections.try_acquire().ok()?))
    }
}
