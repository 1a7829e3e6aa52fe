//! The informers that a translation of the Gateway API reads, for controllers and gateways alike. Only Gateways and
//! their classes are watched until there is a Gateway of ours, so a cluster without one pays next to nothing.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use coracle_client::driver::{Controller, Driver};
use coracle_client::informer::{Delta, Informer, Informers, Object};
use coracle_host_ownership::claims;
use coracle_host_ownership::index::ClaimIndex;
use coracle_host_ownership::owners::HostOwners;
use coracle_objects::device::trusted_addresses;
use coracle_objects::gateway::GROUP;
use coracle_routing::gateway::api;
use coracle_routing::gateway::api::Lookup;
use coracle_routing::gateway::api::objects::{
    BackendTlsPolicy, Gateway, GatewayClass, GrpcRoute, HttpRoute, ListenerSet, Objects, ReferenceGrant,
    TlsRoute,
};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt as _, select_all};
use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

/// How long to wait for a kind to sync before checking by discovery whether it exists.
const SYNC_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum notifications coalesced into one: more than there are informers.
const COALESCED_MAX: usize = 32;

/// Every object that a translation reads, certificates aside. Cheap to clone.
#[derive(Clone)]
pub struct GatewayApi {
    classes: Informer<GatewayClass>,
    gateways: Informer<Gateway>,
    listener_sets: Informer<ListenerSet>,
    http_routes: Informer<HttpRoute>,
    grpc_routes: Informer<GrpcRoute>,
    tls_routes: Informer<TlsRoute>,
    grants: Informer<ReferenceGrant>,
    policies: Informer<BackendTlsPolicy>,
    services: Informer<Service>,
    namespaces: Informer<Namespace>,
    nodes: Informer<Node>,
    ingresses: Informer<Ingress>,
    ingress_classes: Informer<IngressClass>,
}

/// Whether a Gateway of one of our classes exists. Waits for the informers to sync.
pub fn is_used<'a>(client: &'a kube::Client, informers: &'a Informers) -> BoxFuture<'a, bool> {
    Box::pin(is_used_inner(client, informers))
}

async fn is_used_inner(client: &kube::Client, informers: &Informers) -> bool {
    let gateways = informers.get::<Gateway>();
    synced_or_absent(client, &gateways).await;
    if gateways.is_empty() {
        return false;
    }
    let classes = informers.get::<GatewayClass>();
    synced_or_absent(client, &classes).await;
    let objects = Objects { classes: classes.list(), gateways: gateways.list(), ..Objects::default() };
    objects.our_gateways().next().is_some()
}

/// Waits until [`is_used`]; never returns if the informers have shut down.
pub fn wait_until_used<'a>(client: &'a kube::Client, informers: &'a Informers) -> BoxFuture<'a, ()> {
    Box::pin(wait_until_used_inner(client, informers))
}

async fn wait_until_used_inner(client: &kube::Client, informers: &Informers) {
    let mut gateways = changes(&informers.get::<Gateway>(), |_| true);
    if gateways.next().await.is_some() {
        let mut both = select_all([gateways, changes(&informers.get::<GatewayClass>(), |_| true)]);
        while both.next().await.is_some() {
            if is_used(client, informers).await {
                return;
            }
        }
    }
    std::future::pending().await
}

/// After [`wait_until_used`], yields the informers once, and again on each of [`GatewayApi::changes`].
pub fn watch_when_used(client: kube::Client, informers: Informers) -> BoxStream<'static, GatewayApi> {
    let started = async move {
        wait_until_used(&client, &informers).await;
        GatewayApi::start(&client, &informers).await
    };
    futures::stream::once(started).flat_map(|api| api.changes().map(move |()| api.clone())).boxed()
}

/// Yields the hosts that listeners and routes claim whenever they may have changed, once the Gateway API is used.
pub fn watch_claims(client: kube::Client, informers: Informers) -> BoxStream<'static, ClaimIndex> {
    let claims = |cached: GatewayApi| ClaimIndex::new(api::claims(&cached.objects_without_owners(), &cached));
    watch_when_used(client, informers).map(claims).boxed()
}

/// The current owners of all hosts. Waits for the informers to sync.
pub fn host_owners<'a>(client: &'a kube::Client, informers: &'a Informers) -> BoxFuture<'a, HostOwners> {
    Box::pin(host_owners_inner(client, informers))
}

async fn host_owners_inner(client: &kube::Client, informers: &Informers) -> HostOwners {
    if is_used(client, informers).await {
        return GatewayApi::start(client, informers).await.objects().owners;
    }
    let ingresses = informers.get::<Ingress>();
    let classes = informers.get::<IngressClass>();
    tokio::join!(ingresses.synced(), classes.synced());
    claims::host_owners(&ingresses.list(), &classes.list(), Vec::new())
}

/// Whether a change of an Ingress affects routing; a status update does not.
#[must_use]
pub fn changes_routes(change: &Delta<Ingress>) -> bool {
    match change {
        Delta::Updated { old, new } => {
            old.spec != new.spec || old.metadata.annotations != new.metadata.annotations
        }
        Delta::Added(_) | Delta::Deleted(_) => true,
    }
}

impl GatewayApi {
    /// Starts the informers and waits for them to sync.
    pub fn start<'a>(client: &'a kube::Client, informers: &'a Informers) -> BoxFuture<'a, Self> {
        Box::pin(async move {
            let api = Self::start_without_services(client, informers).await;
            api.services.synced().await;
            api
        })
    }

    /// Like [`Self::start`], but does not wait for Services, for a caller that selects them by the routes.
    pub fn start_without_services<'a>(
        client: &'a kube::Client,
        informers: &'a Informers,
    ) -> BoxFuture<'a, Self> {
        Box::pin(Self::start_inner(client, informers))
    }

    async fn start_inner(client: &kube::Client, informers: &Informers) -> Self {
        let api = Self {
            classes: informers.get(),
            gateways: informers.get(),
            listener_sets: informers.get(),
            http_routes: informers.get(),
            grpc_routes: informers.get(),
            tls_routes: informers.get(),
            grants: informers.get(),
            policies: informers.get(),
            services: informers.get(),
            namespaces: informers.get(),
            nodes: informers.get(),
            ingresses: informers.get(),
            ingress_classes: informers.get(),
        };
        tokio::join!(
            synced_or_absent(client, &api.listener_sets),
            synced_or_absent(client, &api.http_routes),
            synced_or_absent(client, &api.grpc_routes),
            synced_or_absent(client, &api.tls_routes),
            synced_or_absent(client, &api.grants),
            synced_or_absent(client, &api.policies),
            api.namespaces.synced(),
            api.nodes.synced(),
            api.ingresses.synced(),
            api.ingress_classes.synced(),
        );
        api
    }

    /// A snapshot of the cached objects.
    #[must_use]
    pub fn objects(&self) -> Objects {
        let mut objects = self.objects_without_owners();
        let ingresses = self.ingresses.list();
        let classes = self.ingress_classes.list();
        objects.owners = claims::host_owners(&ingresses, &classes, api::claims(&objects, self));
        objects
    }

    fn objects_without_owners(&self) -> Objects {
        Objects {
            classes: self.classes.list(),
            gateways: self.gateways.list(),
            listener_sets: self.listener_sets.list(),
            http_routes: self.http_routes.list(),
            grpc_routes: self.grpc_routes.list(),
            tls_routes: self.tls_routes.list(),
            grants: self.grants.list(),
            policies: self.policies.list(),
            owners: HostOwners::default(),
        }
    }

    /// Yields at once, and whenever a translation's result may have changed. Pending changes are coalesced.
    pub fn changes(&self) -> BoxStream<'static, ()> {
        let all = select_all([
            changes(&self.classes, |_| true),
            changes(&self.gateways, |_| true),
            changes(&self.listener_sets, |_| true),
            changes(&self.http_routes, |_| true),
            changes(&self.grpc_routes, |_| true),
            changes(&self.tls_routes, |_| true),
            changes(&self.grants, |_| true),
            changes(&self.policies, |_| true),
            changes(&self.namespaces, |_| true),
            changes(&self.ingresses, changes_routes),
            changes(&self.ingress_classes, |_| true),
            changes(
                &self.nodes,
                |change| !matches!(change, Delta::Updated { old, new } if addresses(old) == addresses(new)),
            ),
            changes(
                &self.services,
                |change| !matches!(change, Delta::Updated { old, new } if old.spec == new.spec),
            ),
        ]);
        all.ready_chunks(COALESCED_MAX).map(drop).boxed()
    }

    /// Makes the driver wait until these informers have observed its status writes.
    #[must_use]
    pub fn track_writes<C: Controller>(&self, driver: Driver<C>) -> Driver<C> {
        fn reads<C: Controller, K: Object>(driver: Driver<C>, informer: &Informer<K>) -> Driver<C> {
            if informer.has_synced() { driver.depends_on(informer) } else { driver }
        }
        let driver = reads(reads(reads(driver, &self.gateways), &self.listener_sets), &self.policies);
        reads(reads(reads(driver, &self.http_routes), &self.grpc_routes), &self.tls_routes)
    }
}

impl Lookup for GatewayApi {
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.services.get(Some(namespace), name)
    }

    fn namespace(&self, name: &str) -> Option<Arc<Namespace>> {
        self.namespaces.get(None, name)
    }

    fn is_node_address(&self, address: IpAddr) -> bool {
        self.nodes.list().iter().any(|node| addresses(node).contains(&address))
    }
}

fn addresses(node: &Node) -> Vec<IpAddr> {
    [trusted_addresses(node, "ExternalIP"), trusted_addresses(node, "InternalIP")].concat()
}

/// Yields after each relevant change of an informer, coalescing all pending ones.
pub fn changes<K: Object>(
    informer: &Informer<K>,
    is_relevant: fn(&Delta<K>) -> bool,
) -> BoxStream<'static, ()> {
    let next = move |mut subscription: coracle_client::Subscription<K>| async move {
        while !is_relevant(&subscription.next().await?) {}
        while subscription.try_next().is_some() {}
        Some(((), subscription))
    };
    futures::stream::unfold(informer.subscribe(), next).boxed()
}

/// Waits until the informer syncs or discovery confirms that its kind is absent, as it may be from
/// user-installed CRDs. A timeout is not enough: treating a slow policy list as empty would send plaintext
/// where TLS is required.
async fn synced_or_absent<K: Object>(client: &kube::Client, informer: &Informer<K>) {
    let resource = informer.resource();
    while tokio::time::timeout(SYNC_TIMEOUT, informer.synced()).await.is_err() {
        match client.list_api_group_resources(&format!("{GROUP}/{}", resource.version)).await {
            Ok(served) if served.resources.iter().all(|candidate| candidate.name != resource.plural) => {
                return;
            }
            Err(kube::Error::Api(status)) if status.code == 404 => return,
            _ => {}
        }
    }
}
