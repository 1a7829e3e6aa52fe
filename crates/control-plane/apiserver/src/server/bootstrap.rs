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
use std::time::Duration;

use coracle_api::meta;
use coracle_api::status::Status;
use futures::future::try_join_all;
use ipnet::IpNet;
use serde_json::Value;
use tokio::time::Instant;

use crate::loopback::{self, ResourcePath};
use crate::registry::Registry;
use crate::request::MANAGER;
use crate::resources::failure;
use crate::server::config::Config;
use crate::server::error::Error;

pub(crate) use reconciler::Reconciler;

/// Maximum attempts of a write that conflicts with another server's.
const ATTEMPTS_MAX: usize = 5;
/// How long a step is retried while the datastore is slow or unavailable, as in kube-apiserver's
/// `rbac/bootstrap-roles` hook.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);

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
    run_step("the default ServiceCIDR".to_owned(), || service_range::mark_ready(registry)).await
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
    run_step(desired.describe(), || ensure_with_retry(registry, &desired)).await
}

/// Runs an idempotent step, and repeats it if the datastore does not respond.
///
/// All steps share one task. On a busy machine, a request can therefore time out while the other steps run.
async fn run_step<F>(what: String, step: impl Fn() -> F) -> Result<(), Error>
where
    F: Future<Output = Result<(), Status>>,
{
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let mut was_unavailable = false;
    while let Err(status) = step().await.or_else(skip_corrupt) {
        // A write that timed out can still be applied, and make a later attempt fail with any other error.
        was_unavailable |= matches!(status.code, 503 | 504);
        if !was_unavailable || Instant::now() >= deadline {
            return Err(Error::Bootstrap { what, message: status.message });
        }

        tracing::debug!(%status, "retrying bootstrap of {what}");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use coracle_store::RevisionTracking;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::registry;
    use crate::testing::SharedStore;

    #[tokio::test(start_paused = true)]
    async fn retries_datastore_timeouts_for_a_limited_time() {
        for (timeouts, succeeds) in [(5, true), (usize::MAX, false)] {
            let store = SharedStore::open(RevisionTracking::Progress).await;
            let registry = Registry::new(store.clone(), registry::Config::default());
            registry.start(CancellationToken::new()).await.unwrap();
            store.write_timeouts.store(timeouts, Ordering::Relaxed);

            let result = ensure(&registry, objects::priority_classes().remove(0)).await;
            assert_eq!(result.is_ok(), succeeds, "{timeouts} timeouts: {result:?}");
        }
    }
}
