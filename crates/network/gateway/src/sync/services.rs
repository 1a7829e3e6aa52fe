//! Keeps each upstream's endpoints in sync with its Service, incrementally, and on an autonomous node with the
//! kubelet's pods.

use std::sync::Arc;

use coracle_client::{Delta, Informer, Informers, ObjectKey, Subscription};
use coracle_routing::gateway::ingress::service_protection;
use coracle_routing::gateway::table::ServicePort;
use coracle_routing::local::{LocalPods, Selector};
use coracle_routing::services::activation::Activation;
use coracle_routing::services::{SERVICE_NAME, port_routing, service_of_slice, slice_index_keys};
use futures::future::OptionFuture;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use tokio::sync::watch;

use super::backend::{self, Backend, Backends};
use crate::upstream::{Endpoints, Upstream, Upstreams};

/// The upstreams and the watches that update them.
pub(super) struct Services {
    stores: Stores,
    upstreams: Upstreams,
    services: Subscription<Service>,
    slices: Subscription<EndpointSlice>,
    policies: Subscription<NetworkPolicy>,
    local_changes: Option<watch::Receiver<LocalPods>>,
}

/// What remains to be done after a change.
pub(super) enum Applied {
    Complete,
    /// The routes that lead to this Service may have changed.
    AffectsRoutes(Delta<Service>),
}

struct Stores {
    node_name: String,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    policies: Informer<NetworkPolicy>,
    local_pods: Option<watch::Receiver<LocalPods>>,
    is_autonomous: bool,
    /// The checkpointed backends, until the informers replace them.
    saved: Option<Backends>,
}

impl Services {
    pub(super) fn new(
        informers: &Informers,
        node_name: &str,
        local_pods: Option<watch::Receiver<LocalPods>>,
    ) -> Self {
        let node_name = node_name.to_owned();
        let stores = Stores {
            node_name,
            services: informers.get(),
            slices: informers.get(),
            policies: informers.get(),
            local_pods,
            is_autonomous: false,
            saved: None,
        };
        stores.slices.add_index(SERVICE_NAME, slice_index_keys);
        Self {
            upstreams: Upstreams::default(),
            services: stores.services.subscribe(),
            slices: stores.slices.subscribe(),
            policies: stores.policies.subscribe(),
            local_changes: stores.local_pods.clone(),
            stores,
        }
    }

    /// Starts from a checkpoint, which only autonomous nodes have.
    pub(super) fn restore(&mut self, backends: Backends) {
        self.stores.saved = Some(backends);
        self.stores.is_autonomous = true;
    }

    /// Takes backends from the informers, which must have synced.
    pub(super) fn use_informers(&mut self, is_autonomous: bool) {
        if self.stores.saved.take().is_some() || self.stores.is_autonomous != is_autonomous {
            self.stores.is_autonomous = is_autonomous;
            self.upstreams
                .all()
                .for_each(|upstream| upstream.set_endpoints(self.stores.endpoints(&upstream.port)));
        }
    }

    pub(super) fn get(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.stores.services.get(Some(namespace), name)
    }

    pub(super) fn upstream(&mut self, port: &ServicePort) -> Arc<Upstream> {
        self.upstreams.get(port, || self.stores.endpoints(port))
    }

    pub(super) fn backends(&self) -> Backends {
        self.upstreams
            .all()
            .map(|upstream| (backend::key(&upstream.port), self.stores.backend(&upstream.port)))
            .collect()
    }

    pub(super) fn prune(&mut self) {
        self.upstreams.prune();
    }

    /// Applies and returns a change to a Service, if one is waiting.
    pub(super) fn apply_pending_service_change(&mut self) -> Option<Delta<Service>> {
        let change = self.services.try_next()?;
        for upstream in self.upstreams.for_service(&ObjectKey::of(&**change.object())) {
            upstream.set_endpoints(self.stores.endpoints(&upstream.port));
        }
        Some(change)
    }

    /// Applies the next change; `None` when an informer has ended. Cancel-safe.
    pub(super) async fn apply_next_change(&mut self) -> Option<Applied> {
        let refresh = |upstream: Arc<Upstream>| upstream.set_endpoints(self.stores.endpoints(&upstream.port));
        let local_changes = self.local_changes.as_mut().filter(|_| self.stores.is_autonomous);
        tokio::select! {
            Some(Ok(())) = OptionFuture::from(local_changes.map(watch::Receiver::changed)) => {
                self.upstreams.all().for_each(refresh);
            }
            change = self.services.next() => {
                let change = change?;
                self.upstreams.for_service(&ObjectKey::of(&**change.object())).for_each(refresh);
                if !matches!(&change, Delta::Updated { old, new } if has_same_routes(old, new)) {
                    return Some(Applied::AffectsRoutes(change));
                }
            }
            change = self.slices.next() => {
                let change = change?;
                let slices = change.old().into_iter().chain([change.object()]);
                let services = slices.filter_map(|slice| service_of_slice(slice));
                let mut services: Vec<_> = services.map(|(namespace, name)| ObjectKey::new(namespace, name)).collect();
                services.dedup();
                services.iter().flat_map(|service| self.upstreams.for_service(service)).for_each(refresh);
            }
            change = self.policies.next() => {
                let change = change?;
                let mut added_or_deleted = false;
                for change in [change].into_iter().chain(std::iter::from_fn(|| self.policies.try_next())) {
                    added_or_deleted |= !matches!(change, Delta::Updated { .. });
                }
                self.upstreams.all().filter(|_| added_or_deleted).for_each(refresh);
            }
        }
        Some(Applied::Complete)
    }
}

fn has_same_routes(old: &Service, new: &Service) -> bool {
    old.spec == new.spec && service_protection(old) == service_protection(new)
}

impl Stores {
    fn endpoints(&self, port: &ServicePort) -> Endpoints {
        let backend = self.backend(port);
        let pods = self.local_pods.as_ref().filter(|_| self.is_autonomous).map(|pods| pods.borrow());
        backend.into_endpoints(port, pods.as_deref(), &self.node_name)
    }

    fn backend(&self, port: &ServicePort) -> Backend {
        if let Some(saved) = &self.saved {
            return saved.get(&backend::key(port)).cloned().unwrap_or_default();
        }
        if port.namespace.is_empty() {
            // The host may be a pod in any namespace.
            return Backend { is_isolated: !self.policies.is_empty(), ..Backend::default() };
        }
        let key = ObjectKey::new(&*port.namespace, &*port.name);
        let Some(service) = self.services.get_key(&key) else { return Backend::default() };
        let slices = self.slices.by_index(SERVICE_NAME, &key.to_string());
        let Some(mut routed) = port_routing(&service, &slices, port.port) else { return Backend::default() };
        // Without a selector, its endpoints may be pods in any namespace.
        let has_selector = routed.external_name.is_empty()
            && service.spec.as_ref().is_some_and(|spec| spec.selector.is_some());
        let is_isolated = if has_selector {
            !self.policies.list_in(&port.namespace).is_empty()
        } else {
            !self.policies.is_empty()
        };
        let uses_kubelet = self.is_autonomous && self.local_pods.is_some();
        Backend {
            selector: uses_kubelet
                .then(|| Selector::extract(&service, &mut routed, &self.node_name))
                .flatten(),
            service: Some(routed),
            prefers_local: self.is_autonomous,
            is_isolated,
            activation: Activation::of(&service),
        }
    }
}
