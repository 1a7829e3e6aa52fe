//! Cluster IPs and node ports of Services.
//!
//! Each allocated IP and port has a claim key in the store, created (only if absent) and deleted in its
//! Service's transaction. It therefore has one owner across all servers. In-memory sets mirror the claims
//! and supply candidates. A write reserves in memory first, so concurrent writes on one server rarely
//! conflict, and a [`Reservation`] dropped without a commit is rolled back.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_api::meta::text;
use coracle_api::status::Status;
use coracle_store::{EventKind, KeyRange, Kv, Op, PutRequest, RangeRequest, WatchMessage, WatchRequest};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use crate::registry::allocate::Bitmap;
use crate::registry::strategy::{Reservation, Strategy};
use crate::registry::{Config, Registry, StartError};
use crate::storage::{Codec as _, KeyScope, ObjectKey, OnCorrupt, StorageError, Transaction};

mod addresses;
mod ranges;
mod reserve;

pub(super) use addresses::IpAddressStrategy;
pub(crate) use ranges::ip_family;
pub use ranges::{InvalidServiceRanges, ServiceRanges};

/// The prefix of claim keys, followed by `address/<ip>` or `port/<port>`. The value is the owner's key.
const CLAIMS: &str = "/coracle/claims/";
/// The delay before reopening a failed watch of the claims.
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum claims per transaction at startup.
const CLAIMS_PER_TXN: usize = 100;

struct Allocated {
    /// Not a bitmap, since an IPv6 range can be of any size.
    addresses: BTreeSet<IpAddr>,
    ports: Bitmap,
}

impl Allocated {
    fn empty(ports: &RangeInclusive<u16>) -> Self {
        let count = usize::from(ports.end().saturating_sub(*ports.start())) + 1;
        Self { addresses: BTreeSet::new(), ports: Bitmap::new(count) }
    }
}

/// The cluster IP and node port allocators.
#[derive(Clone)]
pub(super) struct Allocators(Arc<Shared>);

struct Shared {
    ranges: ServiceRanges,
    ports: RangeInclusive<u16>,
    taken: Mutex<Allocated>,
}

pub(super) struct ServiceStrategy {
    allocators: Allocators,
}

impl ServiceStrategy {
    pub(super) fn new(config: &Config) -> Self {
        Self { allocators: Allocators::new(config.service_ranges, config.node_ports.clone()) }
    }

    fn of(registry: &Registry) -> &Self {
        registry.0.kinds.strategy_of_type()
    }
}

impl Strategy for ServiceStrategy {
    fn start<'a>(
        &'a self,
        registry: &'a Registry,
        shutdown: CancellationToken,
    ) -> BoxFuture<'a, Result<(), StartError>> {
        Box::pin(start_service_allocators(registry, &self.allocators, shutdown))
    }

    fn may_conflict(&self) -> bool {
        true
    }

    fn reserve<'a>(
        &'a self,
        _: &'a Registry,
        old: Option<&'a Value>,
        new: Option<&'a mut Value>,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<Option<Box<dyn Reservation>>, Status>> {
        Box::pin(async move {
            let allocators = &self.allocators;
            let reservation: Box<dyn Reservation> = match (old, new) {
                (old, Some(new)) => Box::new(allocators.reserve(new, old, dry_run)?),
                (Some(old), None) => allocators.free(allocators.allocation_of(old)),
                (None, None) => return Ok(None),
            };
            Ok(Some(reservation))
        })
    }

    fn release_corrupt<'a>(
        &'a self,
        registry: &'a Registry,
        key: &'a ObjectKey,
        transaction: &'a mut Transaction,
    ) -> BoxFuture<'a, Result<Option<Box<dyn Reservation>>, Status>> {
        Box::pin(async move {
            let claimed = Allocation::claimed_by(&*registry.0.storage.kv, key).await?;
            for address in &claimed.addresses {
                transaction.add_delete(addresses::key_of(*address).bytes());
            }
            Ok(Some(self.allocators.free(claimed)))
        })
    }

    fn extend_transaction(
        &self,
        registry: &Registry,
        old: Option<&Value>,
        new: Option<&Value>,
        transaction: &mut Transaction,
    ) -> Result<(), Status> {
        addresses::add_ip_address_writes(registry, &self.allocators, old, new, transaction)
    }
}

/// What a write has reserved, and what it frees when it succeeds.
#[must_use]
pub(super) struct ServiceReservation {
    allocators: Allocators,
    taken: Allocation,
    freed: Allocation,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Allocation {
    addresses: BTreeSet<IpAddr>,
    ports: BTreeSet<u16>,
}

impl Reservation for ServiceReservation {
    fn add_to(&self, transaction: &mut Transaction, owner: &Bytes) {
        for claim in self.taken.claims() {
            transaction.add_put_if_absent(claim, owner.clone());
        }
        for claim in self.freed.claims() {
            transaction.add_delete(claim);
        }
    }

    fn refresh<'a>(&'a self, kv: &'a dyn Kv) -> BoxFuture<'a, Result<(), StorageError>> {
        Box::pin(async move { self.allocators.refresh(kv).await.map(drop) })
    }

    fn commit(mut self: Box<Self>) {
        self.taken = Allocation::default();
        let freed = std::mem::take(&mut self.freed);
        self.allocators.release(&freed);
    }
}

impl Allocation {
    /// The keys of the claims.
    fn claims(&self) -> impl Iterator<Item = Bytes> {
        let addresses = self.addresses.iter().map(|address| format!("{CLAIMS}address/{address}"));
        addresses.chain(self.ports.iter().map(|port| format!("{CLAIMS}port/{port}"))).map(Bytes::from)
    }

    /// Reads the IPs and ports that the object at `owner` has claimed.
    async fn claimed_by(kv: &dyn Kv, owner: &ObjectKey) -> Result<Self, StorageError> {
        let claims = kv.range(RangeRequest::new(KeyRange::prefix(CLAIMS))).await?.kvs;
        let mut all = Self::default();
        for claim in claims.iter().filter(|claim| claim.value == owner.bytes()) {
            let one = Self::from_claim_key(&claim.key);
            all.addresses.extend(one.addresses);
            all.ports.extend(one.ports);
        }
        Ok(all)
    }

    /// Parses a claim key.
    fn from_claim_key(key: &[u8]) -> Self {
        let mut allocation = Self::default();
        let claim = std::str::from_utf8(key).ok().and_then(|key| key.strip_prefix(CLAIMS)?.split_once('/'));
        match claim {
            Some(("address", address)) => allocation.addresses.extend(address.parse::<IpAddr>()),
            Some(("port", port)) => allocation.ports.extend(port.parse::<u16>()),
            _ => {}
        }
        allocation
    }
}

impl Drop for ServiceReservation {
    fn drop(&mut self) {
        self.allocators.release(&self.taken);
    }
}

impl Allocators {
    /// Creates allocators with everything free.
    pub(super) fn new(ranges: ServiceRanges, ports: RangeInclusive<u16>) -> Self {
        let taken = Mutex::new(Allocated::empty(&ports));
        Self(Arc::new(Shared { ranges, ports, taken }))
    }

    /// Marks IPs and ports as allocated.
    fn mark_allocated(&self, allocation: &Allocation) {
        self.mark_in(&mut self.0.taken.lock(), allocation);
    }

    fn mark_in(&self, taken: &mut Allocated, allocation: &Allocation) {
        taken.addresses.extend(&allocation.addresses);
        for index in allocation.ports.iter().filter_map(|port| self.port_index(*port)) {
            taken.ports.take(index);
        }
    }

    /// Rebuilds the allocators from `claims`, since deletions may have been missed. In-flight reservations are
    /// lost too, which at worst causes a conflict in the store, the source of truth.
    fn replace(&self, claims: &BTreeSet<Bytes>) {
        let mut taken = Allocated::empty(&self.0.ports);
        for claim in claims {
            self.mark_in(&mut taken, &Allocation::from_claim_key(claim));
        }
        *self.0.taken.lock() = taken;
    }

    /// Reloads all claims from the store and returns their keys.
    ///
    /// # Errors
    /// The store's error, if the read fails.
    pub(super) async fn refresh(&self, kv: &dyn Kv) -> Result<BTreeSet<Bytes>, StorageError> {
        let request = RangeRequest { keys_only: true, ..RangeRequest::new(KeyRange::prefix(CLAIMS)) };
        let claims: BTreeSet<Bytes> = kv.range(request).await?.kvs.into_iter().map(|kv| kv.key).collect();
        self.replace(&claims);
        Ok(claims)
    }

    /// Keeps the allocators in sync with all servers' claims until `shutdown`.
    pub(super) async fn watch_claims(self, kv: Arc<dyn Kv>, shutdown: CancellationToken) {
        let watching = async {
            loop {
                // The store can close after this task has checked for shutdown.
                if let Err(error) = self.watch_once(&*kv).await
                    && !matches!(error, StorageError::Store(coracle_store::Error::Closed))
                {
                    tracing::warn!(%error, "failed to watch cluster IP and node port allocations, retrying");
                }
                tokio::time::sleep(WATCH_RETRY_DELAY).await;
            }
        };
        tokio::select! {
            biased;
            () = shutdown.cancelled() => {}
            () = watching => {}
        }
    }

    async fn watch_once(&self, kv: &dyn Kv) -> Result<(), StorageError> {
        let mut changes = kv.watch(WatchRequest::new(KeyRange::prefix(CLAIMS))).await?;
        self.refresh(kv).await?;
        while let Some(message) = changes.recv().await {
            let WatchMessage::Events { events, .. } = message? else { continue };
            for event in events {
                let allocation = Allocation::from_claim_key(&event.kv.key);
                match event.kind {
                    EventKind::Put => self.mark_allocated(&allocation),
                    EventKind::Delete => self.release(&allocation),
                }
            }
        }
        Ok(())
    }

    /// Returns a reservation that releases `freed` on commit.
    fn free(&self, freed: Allocation) -> Box<dyn Reservation> {
        Box::new(ServiceReservation { allocators: self.clone(), taken: Allocation::default(), freed })
    }

    /// Returns a reservation that releases `address` on commit.
    pub(super) fn release_on_commit(&self, address: IpAddr) -> Box<dyn Reservation> {
        self.free(Allocation { addresses: BTreeSet::from([address]), ports: BTreeSet::new() })
    }

    /// A Service's cluster IPs that are within the range.
    pub(super) fn addresses_of(&self, service: &Value) -> BTreeSet<IpAddr> {
        let mut addresses = self.allocation_of(service).addresses;
        addresses.retain(|address| self.0.ranges.is_allocatable(*address));
        addresses
    }

    /// The key of the claim to an address; `None` outside of the range.
    pub(super) fn claim_key(&self, address: IpAddr) -> Option<Bytes> {
        let allocation = Allocation { addresses: BTreeSet::from([address]), ports: BTreeSet::new() };
        allocation.claims().next().filter(|_| self.0.ranges.is_allocatable(address))
    }

    fn release(&self, allocation: &Allocation) {
        let mut taken = self.0.taken.lock();
        for address in &allocation.addresses {
            taken.addresses.remove(address);
        }
        for index in allocation.ports.iter().filter_map(|port| self.port_index(*port)) {
            taken.ports.release(index);
        }
    }

    fn port_index(&self, port: u16) -> Option<usize> {
        self.0.ports.contains(&port).then(|| usize::from(port - self.0.ports.start()))
    }

    fn allocation_of(&self, service: &Value) -> Allocation {
        let Some(spec) = service.get("spec") else { return Allocation::default() };
        let kind = text(spec, "type");
        let mut allocation = Allocation::default();
        if kind != "ExternalName" {
            let listed = spec.get("clusterIPs").and_then(Value::as_array).into_iter().flatten();
            let all = listed.filter_map(Value::as_str).chain(std::iter::once(text(spec, "clusterIP")));
            allocation.addresses = all.filter_map(|ip| ip.parse().ok()).collect();
        }
        // An `ExternalName` Service may list node ports that were never allocated.
        if matches!(kind, "LoadBalancer" | "NodePort") {
            allocation.ports = node_ports(spec);
            allocation.ports.extend(health_check_port(spec));
        }
        allocation
    }
}

fn node_ports(spec: &Value) -> BTreeSet<u16> {
    let ports = spec.get("ports").and_then(Value::as_array).into_iter().flatten();
    ports.filter_map(|port| number(port, "nodePort")).collect()
}

fn health_check_port(spec: &Value) -> Option<u16> {
    number(spec, "healthCheckNodePort")
}

fn number(object: &Value, name: &str) -> Option<u16> {
    let number = object.get(name).and_then(Value::as_u64).unwrap_or_default();
    u16::try_from(number).ok().filter(|number| *number != 0)
}

/// Loads the claims, backfills those of Services stored before claims existed, and starts watching them.
async fn start_service_allocators(
    registry: &Registry,
    allocators: &Allocators,
    shutdown: CancellationToken,
) -> Result<(), StartError> {
    let store_error = |source| StartError::Store { what: "cluster IP and node port allocations", source };
    let claimed = allocators.refresh(&*registry.0.storage.kv).await.map_err(store_error)?;
    let index = registry.resources();
    let Some(row) = index.find("", "v1", "services") else { return Ok(()) };
    let cache = registry.0.storage.caches.get_or_load(&row.stored).await;
    // A corrupt Service keeps its stored claims.
    let snapshot = cache.and_then(|cache| cache.snapshot(&KeyScope::All, None, OnCorrupt::Skip));
    let snapshot = snapshot.map_err(|source| StartError::Store { what: "Services", source })?;
    let mut missing: Vec<Op> = Vec::new();
    for object in snapshot.objects {
        let service = object.value().ok_or_else(|| StartError::Object {
            what: "Service",
            message: object.key_suffix().to_string(),
        })?;
        let allocation = allocators.allocation_of(&service);
        let owner = format!("{}{}", row.stored.prefix(), object.key_suffix());
        let unclaimed = allocation.claims().filter(|claim| !claimed.contains(claim));
        missing.extend(unclaimed.map(|claim| Op::Put(PutRequest::new(claim, owner.clone()))));
        allocators.mark_allocated(&allocation);
    }
    for writes in missing.chunks(CLAIMS_PER_TXN) {
        let request = coracle_store::TxnRequest { success: writes.to_vec(), ..Default::default() };
        registry.0.storage.kv.txn(request).await.map_err(|error| store_error(error.into()))?;
    }
    tokio::spawn(allocators.clone().watch_claims(registry.0.storage.kv.clone(), shutdown));
    Ok(())
}

#[cfg(test)]
mod tests;
