//! IPAddress objects: one per cluster IP, naming its owner.
//!
//! A Service's IPAddresses are written and deleted in the same transaction as the Service, so neither is ever
//! seen without the other. An IPAddress created by a client claims its address, so that no Service gets it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use coracle_api::meta;
use coracle_api::status::Status;
use coracle_api_semantics::kinds;
use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::{Allocation, Allocators, ServiceStrategy, ip_family};
use crate::registry::strategy::{Reservation, Strategy};
use crate::registry::{Registry, StartError, managed_fields, metadata};
use crate::request;
use crate::resources::InternalObject;
use crate::storage::key::prefix;
use crate::storage::{self, KeyScope, Object, ObjectKey, OnCorrupt, StorageError, Transaction};

const GROUP: &str = "networking.k8s.io";
const PLURAL: &str = "ipaddresses";
const FAMILY_LABEL: &str = "ipaddress.kubernetes.io/ip-family";
const MANAGER_LABEL: &str = "ipaddress.kubernetes.io/managed-by";
/// The `managed-by` label value on the IPAddresses of Services.
const MANAGER: &str = "ipallocator.k8s.io";

/// The storage key of an IPAddress.
pub(super) fn key_of(address: IpAddr) -> ObjectKey {
    ObjectKey::new(&prefix(GROUP, PLURAL), "", &address.to_string())
}

/// Whether an IPAddress's `parentRef` is this Service.
fn has_parent(object: &Value, service: &Value) -> bool {
    let parent = |field: &str| {
        object.pointer("/spec/parentRef").and_then(|parent| parent.get(field)).and_then(Value::as_str)
    };
    parent("resource") == Some("services")
        && parent("group").unwrap_or_default().is_empty()
        && parent("namespace") == Some(meta::namespace(service))
        && parent("name") == Some(meta::name(service))
}

/// Stateless: allocates and frees addresses through the Service allocators.
pub(crate) struct IpAddressStrategy;

impl Strategy for IpAddressStrategy {
    fn start<'a>(
        &'a self,
        registry: &'a Registry,
        _: CancellationToken,
    ) -> BoxFuture<'a, Result<(), StartError>> {
        Box::pin(async move {
            match repair_ip_addresses(registry, &ServiceStrategy::of(registry).allocators).await {
                // The IPAddress of a corrupt Service would look like an orphan.
                Err(StartError::Store { source: error @ StorageError::CorruptList { .. }, .. }) => {
                    tracing::warn!(%error, "skipped repair of IPAddresses");
                    Ok(())
                }
                other => other,
            }
        })
    }

    fn release_corrupt<'a>(
        &'a self,
        registry: &'a Registry,
        key: &'a ObjectKey,
        _: &'a mut Transaction,
    ) -> BoxFuture<'a, Result<Option<Box<dyn Reservation>>, Status>> {
        Box::pin(async move {
            let claimed = Allocation::claimed_by(&*registry.0.storage.kv, key).await?;
            Ok(Some(ServiceStrategy::of(registry).allocators.free(claimed)))
        })
    }

    /// Deleting an IPAddress frees its address, unless a Service still uses it.
    fn reserve<'a>(
        &'a self,
        registry: &'a Registry,
        old: Option<&'a Value>,
        new: Option<&'a mut Value>,
        _: bool,
    ) -> BoxFuture<'a, Result<Option<Box<dyn Reservation>>, Status>> {
        Box::pin(async move {
            let allocators = &ServiceStrategy::of(registry).allocators;
            let address =
                old.filter(|_| new.is_none()).and_then(|old| meta::name(old).parse::<IpAddr>().ok());
            let Some(address) = address.filter(|address| allocators.claim_key(*address).is_some()) else {
                return Ok(None);
            };
            // Keep the claim if Services cannot be listed.
            let Ok(services) = registry.0.lister.list("", "services").await else { return Ok(None) };
            let mut all = services.iter().filter_map(|object| object.value());
            let is_taken = all.any(|service| allocators.addresses_of(&service).contains(&address));
            Ok((!is_taken).then(|| allocators.release_on_commit(address)))
        })
    }

    /// A new object claims its address, so that no Service gets it.
    fn extend_transaction(
        &self,
        registry: &Registry,
        old: Option<&Value>,
        new: Option<&Value>,
        transaction: &mut Transaction,
    ) -> Result<(), Status> {
        if old.is_none()
            && let Some(address) = new.and_then(|new| meta::name(new).parse::<IpAddr>().ok())
            && let Some(claim) = ServiceStrategy::of(registry).allocators.claim_key(address)
        {
            transaction.add_put_if_absent(claim, key_of(address).bytes());
        }
        Ok(())
    }
}

/// Adds IPAddress writes and deletes to the transaction that changes a Service from `old` to `new`.
///
/// # Errors
/// 500 if an IPAddress cannot be built, which should not happen.
pub(super) fn add_ip_address_writes(
    registry: &Registry,
    allocators: &Allocators,
    old: Option<&Value>,
    new: Option<&Value>,
    transaction: &mut Transaction,
) -> Result<(), Status> {
    if !is_served(registry) {
        return Ok(());
    }
    let of = |service: Option<&Value>| -> BTreeSet<IpAddr> {
        service.map(|service| allocators.addresses_of(service)).unwrap_or_default()
    };
    let held = of(old);
    let desired = of(new);
    for gone in held.difference(&desired) {
        transaction.add_delete(key_of(*gone).bytes());
    }
    for created in desired.difference(&held) {
        let Some(service) = new else { continue };
        transaction.add_put(key_of(*created).bytes(), address_object(registry, *created, service)?);
    }
    Ok(())
}

/// `--runtime-config` can disable the resource.
fn is_served(registry: &Registry) -> bool {
    registry.resources().find(GROUP, "v1", PLURAL).is_some()
}

/// Builds a Service's IPAddress, encoded for storage.
fn address_object(registry: &Registry, address: IpAddr, service: &Value) -> Result<bytes::Bytes, Status> {
    let index = registry.resources();
    let row = index
        .find(GROUP, "v1", PLURAL)
        .ok_or_else(|| Status::internal("the ipaddresses resource is not registered"))?;
    let parent = json!({"resource": "services", "namespace": meta::namespace(service),
        "name": meta::name(service)});
    let mut object = InternalObject(json!({
        "kind": row.resource.kind,
        "apiVersion": row.api_version,
        "metadata": {
            "name": address.to_string(),
            "labels": { FAMILY_LABEL: ip_family(address), MANAGER_LABEL: MANAGER },
        },
        "spec": { "parentRef": parent },
    }));
    managed_fields::track(row, &managed_fields::writer(row, request::MANAGER, ""), None, &mut object)?;
    let managed_fields = managed_fields::take(&mut object);
    kinds::prepare_create(row.rules, row.internal_schema()?, &mut object);
    metadata::init_system_fields(&mut object, "", crate::clock::now());
    managed_fields::put(&mut object, managed_fields);
    row.stored.seal(&key_of(address).bytes(), &row.encode(&object)?)
}

/// Repairs IPAddresses at startup: creates those that Services lack,
/// deletes orphans, and claims those created by clients. Services must be loaded first.
///
/// # Errors
/// [`StartError`] if the store fails.
async fn repair_ip_addresses(registry: &Registry, allocators: &Allocators) -> Result<(), StartError> {
    if !is_served(registry) {
        return Ok(());
    }
    let mut owners: BTreeMap<IpAddr, Value> = BTreeMap::new();
    for service in load_cached(registry, "", "services").await?.iter().filter_map(|object| object.value()) {
        for address in allocators.addresses_of(&service) {
            owners.entry(address).or_insert_with(|| service.clone());
        }
    }
    let store_error = |source| StartError::Store { what: "IPAddresses", source };
    let kv = &*registry.0.storage.kv;
    for object in load_cached(registry, GROUP, PLURAL).await? {
        let Ok(address) = object.name().parse::<IpAddr>() else { continue };
        let value = object.value().unwrap_or_default();
        if let Some(owner) = owners.get(&address) {
            if has_parent(&value, owner) {
                owners.remove(&address);
            }
            continue;
        }
        let manager = meta::labels(&value).and_then(|labels| labels.get(MANAGER_LABEL));
        if manager.and_then(Value::as_str) == Some(MANAGER) {
            let key = key_of(address).bytes();
            Transaction::default().commit_delete(kv, key, object.revision).await.map_err(store_error)?;
        } else if let Some(claim) = allocators.claim_key(address) {
            let owner = key_of(address).bytes();
            storage::put(kv, claim, 0, owner).await.map_err(store_error)?;
        }
    }
    for (address, service) in &owners {
        let created = address_object(registry, *address, service);
        let created = created.map_err(|e| StartError::Object { what: "Service", message: e.message })?;
        let key = key_of(*address).bytes();
        let found = storage::get(kv, key.clone()).await.map_err(store_error)?;
        let expected = found.map_or(0, |kv| kv.mod_revision);
        // Another server may do the same; one of them is enough.
        storage::put(kv, key, expected, created).await.map_err(store_error)?;
    }
    Ok(())
}

/// Loads a resource's watch cache and returns its objects.
async fn load_cached(registry: &Registry, group: &str, plural: &str) -> Result<Vec<Arc<Object>>, StartError> {
    let index = registry.resources();
    let Some(row) = index.find_storage_version(group, plural) else { return Ok(Vec::new()) };
    let cache = registry.0.storage.caches.get_or_load(&row.stored).await;
    let snapshot = cache.and_then(|cache| cache.snapshot(&KeyScope::All, None, OnCorrupt::Fail));
    let snapshot = snapshot.map_err(|source| StartError::Store { what: "addresses", source })?;
    Ok(snapshot.objects)
}
