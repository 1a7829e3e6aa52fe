//! Creates the default objects: namespaces, roles and bindings, priority classes, flow control configuration,
//! the API's Service and endpoints, the DNS Service, the ServiceCIDR, and the CAs that extension servers
//! trust.
//!
//! Runs at every start, before serving. Existing objects are left unchanged, except that the API's endpoints
//! track its address and, unless annotated otherwise, default roles gain new rules and flow control is reset
//! to this version's. Writes are concurrent, so a new cluster needs a few disk syncs rather than seventy.
//! Afterward the [`Reconciler`] maintains the essential objects.

mod api_service;
mod dns_service;
mod flow_control;
mod objects;
mod policy;
mod reconciler;
mod service_range;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use coracle_api::meta;
use coracle_api::status::Status;
use futures::future::try_join_all;
use ipnet::IpNet;
use serde_json::Value;

use crate::loopback::{self, ResourcePath};
use crate::registry::Registry;
use crate::request::MANAGER;
use crate::resources::failure;
use crate::server::config::Config;
use crate::server::error::Error;

pub(crate) use reconciler::Reconciler;

/// Maximum attempts of a write that conflicts with another server's.
const ATTEMPTS_MAX: usize = 5;

/// Each server's host address, by fabric address.
pub(crate) type ServerLeases = BTreeMap<Ipv4Addr, SocketAddr>;

/// An object that must exist.
struct RequiredObject {
    group: &'static str,
    plural: &'static str,
    value: Value,
    /// The field manager.
    manager: &'static str,
    /// Returns the update for an existing object; `None` if it is up to date.
    reconcile: fn(stored: &Value, wanted: &Value) -> Option<Value>,
}

impl RequiredObject {
    /// An object that is created if missing and never updated.
    fn create_only(group: &'static str, plural: &'static str, value: Value) -> Self {
        Self { group, plural, value, manager: MANAGER, reconcile: |_, _| None }
    }

    fn path(&self) -> ResourcePath<'_> {
        let path = ResourcePath::v1(self.group, self.plural);
        match meta::namespace(&self.value) {
            "" => path,
            namespace => path.in_namespace(namespace),
        }
    }

    fn describe(&self) -> String {
        format!("{} {}", self.plural, meta::name(&self.value))
    }
}

/// Ensures all default objects. `servers` are the live servers, including this one.
///
/// # Errors
/// [`Error::Bootstrap`] with the first object that could not be written.
pub(crate) async fn run(config: &Config, registry: &Registry, servers: &ServerLeases) -> Result<(), Error> {
    // Objects in namespaces need their namespaces first.
    try_join_all(objects::namespaces().into_iter().map(|desired| ensure(registry, desired))).await?;
    let rest = objects::priority_classes()
        .into_iter()
        .chain(objects::extension_authentication(config))
        .chain(policy::desired_objects(config.has_apps))
        .chain(flow_control::desired_objects())
        .chain([api_service::service(config.service_ranges)])
        .chain(api_service::endpoints(servers))
        .chain([service_range::desired_objects(config.service_ranges)]);
    let rest = try_join_all(rest.map(|desired| ensure(registry, desired)));
    let (written, ()) = tokio::join!(rest, ensure_name_server(config, registry));
    written?;
    service_range::mark_ready(registry).await.or_else(skip_corrupt).map_err(|status| Error::Bootstrap {
        what: "the default ServiceCIDR".to_owned(),
        message: status.message,
    })
}

/// Ensures the DNS Service. Failure is only logged, since another Service may own its address.
async fn ensure_name_server(config: &Config, registry: &Registry) {
    // Nodes have only IPv4.
    let IpNet::V4(range) = config.service_ranges.primary() else { return };
    let Some(service) = dns_service::service(range).filter(|_| config.has_name_server) else { return };
    if let Err(error) = ensure(registry, service).await {
        tracing::warn!(%error, "failed to create the cluster DNS Service");
    }
}

async fn ensure(registry: &Registry, desired: RequiredObject) -> Result<(), Error> {
    ensure_with_retry(registry, &desired)
        .await
        .or_else(skip_corrupt)
        .map_err(|status| Error::Bootstrap { what: desired.describe(), message: status.message })
}

/// Ignores a failure caused by a corrupt object, which an administrator can only delete once the server runs.
fn skip_corrupt(status: Status) -> Result<(), Status> {
    if !failure::is_corrupt_object(&status) {
        return Err(status);
    }
    tracing::error!(%status, "failed to reconcile default object");
    Ok(())
}

async fn ensure_with_retry(registry: &Registry, desired: &RequiredObject) -> Result<(), Status> {
    // `--runtime-config` can disable a resource.
    if !desired.path().is_served(registry) {
        return Ok(());
    }
    let mut result = create_or_update(registry, desired).await;
    for _ in 1..ATTEMPTS_MAX {
        match result {
            // Another server wrote it between our read and our write.
            Err(status) if status.code == 409 => result = create_or_update(registry, desired).await,
            other => return other,
        }
    }
    result
}

async fn create_or_update(registry: &Registry, desired: &RequiredObject) -> Result<(), Status> {
    let path = desired.path();
    let named = path.named(meta::name(&desired.value));
    match loopback::get(registry, named).await {
        Ok(stored) => match (desired.reconcile)(&stored, &desired.value) {
            Some(updated) => loopback::update_as(registry, named, &updated, desired.manager).await.map(drop),
            None => Ok(()),
        },
        Err(status) if status.code == 404 => {
            loopback::create_as(registry, path, &desired.value, desired.manager).await.map(drop)
        }
        Err(status) => Err(status),
    }
}
