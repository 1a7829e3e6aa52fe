//! Continuously reconciles the default objects that nodes, pods and clients depend on.
//!
//! These are the objects that kube-apiserver's internal controllers maintain, by the same rules. A missing
//! one is recreated. What is reset in an existing one varies:
//!
//! | object | what is reset |
//! |---|---|
//! | system Namespaces | nothing |
//! | Service `default/kubernetes`, ServiceCIDR `kubernetes` | nothing |
//! | endpoints of that Service | addresses, ports, default labels and annotations |
//! | ConfigMap `extension-apiserver-authentication` | its data |
//! | FlowSchemas and PriorityLevelConfigurations | their spec, unless an annotation marks it as user-managed |
//!
//! Default roles, bindings and PriorityClasses are excluded: kube-apiserver ensures those only at startup, so
//! users can delete them.

use coracle_api::meta;
use coracle_api::status::Status;

use super::{RequiredObject, api_service, ensure_with_retry, flow_control, objects, service_range};
use crate::loopback::{DriftWatch, ResourcePath};
use crate::registry::{Registry, ServiceRanges};
use crate::server::bootstrap::ServerLeases;
use crate::server::config::Config;

/// The paths watched for drift. Flow control collections are watched whole, since they hold little else.
const WATCHED: [ResourcePath<'static>; 11] = [
    ResourcePath::core("namespaces").named("default"),
    ResourcePath::core("namespaces").named("kube-system"),
    ResourcePath::core("namespaces").named("kube-public"),
    ResourcePath::core("namespaces").named("kube-node-lease"),
    ResourcePath::core("services").in_namespace("default").named("kubernetes"),
    ResourcePath::core("endpoints").in_namespace("default").named("kubernetes"),
    ResourcePath::v1("discovery.k8s.io", "endpointslices").in_namespace("default").named("kubernetes"),
    ResourcePath::core("configmaps").in_namespace("kube-system").named("extension-apiserver-authentication"),
    ResourcePath::v1("networking.k8s.io", "servicecidrs").named("kubernetes"),
    ResourcePath::v1("flowcontrol.apiserver.k8s.io", "flowschemas"),
    ResourcePath::v1("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations"),
];

/// The maintained objects and their reconciliation state.
pub(crate) struct Reconciler {
    objects: Vec<MaintainedObject>,
    /// The objects that depend on the set of live API servers.
    endpoints: Vec<MaintainedObject>,
    servers: ServerLeases,
    drift: DriftWatch,
}

/// A required object and when it was last reconciled.
struct MaintainedObject {
    desired: RequiredObject,
    /// The object's revision when last reconciled; 0 if never.
    synced_revision: i64,
}

impl MaintainedObject {
    fn new(desired: RequiredObject) -> Self {
        Self { desired, synced_revision: 0 }
    }

    /// Reconciles the object. Returns `false` if it was skipped because its revision is unchanged.
    async fn reconcile(&mut self, registry: &Registry) -> Result<bool, Status> {
        let desired = &self.desired;
        let object = &self.desired.value;
        let lookup = registry.lister().get_cached_or_latest(
            desired.group,
            desired.plural,
            meta::namespace(object),
            meta::name(object),
        );
        let revision = lookup.await?.map_or(0, |stored| stored.revision);
        if revision != 0 && revision == self.synced_revision {
            return Ok(false);
        }
        ensure_with_retry(registry, desired).await?;
        // If it was just written, its revision differs, so it is checked once more.
        self.synced_revision = revision;
        Ok(true)
    }
}

impl Reconciler {
    /// Creates a reconciler for the cluster in `config`.
    pub(crate) fn new(config: &Config) -> Self {
        Self::with_objects(config.service_ranges, objects::extension_authentication(config))
    }

    fn with_objects(service_ranges: ServiceRanges, extra: Vec<RequiredObject>) -> Self {
        // Objects in namespaces need their namespaces first.
        let objects = objects::namespaces()
            .into_iter()
            .chain([api_service::service(service_ranges), service_range::desired_objects(service_ranges)])
            .chain(flow_control::desired_objects())
            .chain(extra);
        Self {
            objects: objects.map(MaintainedObject::new).collect(),
            endpoints: Vec::new(),
            servers: ServerLeases::new(),
            drift: DriftWatch::new(WATCHED.to_vec()),
        }
    }

    /// Reconciles all objects, continuing past failures.
    ///
    /// # Errors
    /// The first error.
    pub(crate) async fn reconcile(
        &mut self,
        registry: &Registry,
        servers: &ServerLeases,
    ) -> Result<(), Status> {
        // Armed first, so that what changes meanwhile is not missed.
        let mut outcome = self.drift.arm(registry).await;
        if self.endpoints.is_empty() || self.servers != *servers {
            self.endpoints = api_service::endpoints(servers).into_iter().map(MaintainedObject::new).collect();
            self.servers.clone_from(servers);
        }
        for maintained in self.objects.iter_mut().chain(&mut self.endpoints) {
            let mut written = maintained.reconcile(registry).await;
            if matches!(written, Ok(true)) && maintained.desired.plural == service_range::PLURAL {
                written = service_range::mark_ready(registry).await.map(|()| true);
            }
            outcome = outcome.and(written.map(drop));
        }
        outcome
    }

    /// Waits until an object may have changed; see [`DriftWatch::drifted`].
    pub(crate) async fn drifted(&mut self) {
        self.drift.drifted().await;
    }
}

#[cfg(test)]
mod tests;
