//! Connections to Services: one endpoint is picked and tried. Where the Service scales to zero the connection counts as
//! load, and is held until a sync brings an endpoint that takes it.
//!
//! What is held is bounded for each Service and for the node; connections beyond that are refused at once.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::SemaphorePermit;
use tokio::time::Instant;

use super::Fabric;
use crate::error::Error;
use crate::load::{ConnectionGuard, WaiterGuard};
use crate::routes::Routes;
use crate::service::{Origin, PortRoute};

/// Connections that a node holds: half of those that its node ports carry, so that other Services stay reachable.
pub(super) const HELD_MAX: usize = 2048;
/// Connections that a node holds for one Service.
const SERVICE_HELD_MAX: u32 = 1024;
/// For how long endpoints that refuse are tried again. A pod without a readiness probe is an endpoint before it listens,
/// and one that has ended is until the next sync.
const RETRY_WINDOW: Duration = Duration::from_secs(2);
/// The pause before such a try is a quarter of the time that has passed, and at least this.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(2);

/// A connection to a port of a Service.
#[derive(Clone, Copy)]
pub(super) struct ServiceCall {
    pub(super) origin: Origin,
    pub(super) client: IpAddr,
    /// What the client has dialled.
    pub(super) to: SocketAddr,
}

/// Picks the endpoints that one connection tries.
pub(super) struct EndpointPicker<'a, F> {
    fabric: &'a Fabric,
    call: ServiceCall,
    /// Finds the Service port in a snapshot.
    find: F,
    /// The connection as load, and until when it may be held.
    activation: Option<(ConnectionGuard, Instant)>,
    /// Since when there have been endpoints to try.
    trying_since: Option<Instant>,
}

impl<'a, F: Fn(&Routes) -> Option<&Arc<PortRoute>>> EndpointPicker<'a, F> {
    /// A client that the port does not admit is no load, and is refused at once.
    pub(super) fn new(fabric: &'a Fabric, route: &PortRoute, call: ServiceCall, find: F) -> Self {
        let activation = route.activation.as_ref().filter(|_| route.admits(call.client));
        let activation = activation.map(|it| (it.load.track_connection(), Instant::now() + it.timeout));
        Self { fabric, call, find, activation, trying_since: None }
    }

    /// The endpoint to try next.
    ///
    /// # Errors
    /// [`Error::ConnectionRefused`] where there is none, or none has come in time.
    pub(super) async fn pick(&mut self) -> Result<SocketAddr, Error> {
        let refused = Error::ConnectionRefused(self.call.to);
        let endpoint = match self.pick_now() {
            Some(endpoint) => endpoint,
            None => {
                self.trying_since = None;
                // Boxed, since few connections come here.
                Box::pin(self.await_endpoint()).await.ok_or(refused)?
            }
        };
        if self.activation.is_some() {
            self.trying_since.get_or_insert_with(Instant::now);
        }
        Ok(endpoint)
    }

    /// Pauses before another try after `error`, or gives the error back.
    pub(super) async fn back_off(&self, error: Error) -> Result<(), Error> {
        let (Some((_, deadline)), Some(since)) = (&self.activation, self.trying_since) else {
            return Err(error);
        };
        let is_transient = matches!(error, Error::ConnectionRefused(_) | Error::Unreachable { .. });
        let is_in_time = Instant::now() < (since + RETRY_WINDOW).min(*deadline);
        let Some(_permits) = self.hold().filter(|_| is_transient && is_in_time) else { return Err(error) };
        let delay = (since.elapsed() / 4).max(RETRY_DELAY_MIN);
        // Either ends the pause.
        let _ = self.fabric.timeout(delay, self.fabric.inner.syncs.subscribe().changed()).await;
        Ok(())
    }

    /// What counts the connection as load for as long as it is kept.
    pub(super) fn into_load(self) -> Option<ConnectionGuard> {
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
            // After the subscription, so that no sync is missed.
            if let Some(endpoint) = self.pick_now() {
                return Some(endpoint);
            }
            // The Service may be gone, or no longer scale to zero.
            (self.find)(&self.fabric.routes())?.activation.as_ref()?;
            let remaining = deadline.saturating_duration_since(Instant::now());
            let synced = self.fabric.inner.stop.run_until_cancelled(syncs.changed());
            self.fabric.timeout(remaining, synced).await.ok()??.ok()?;
        }
    }

    fn hold(&self) -> Option<(WaiterGuard<'_>, SemaphorePermit<'_>)> {
        let waiter = self.activation.as_ref()?.0.hold(SERVICE_HELD_MAX)?;
        Some((waiter, self.fabric.inner.held_connections.try_acquire().ok()?))
    }
}
