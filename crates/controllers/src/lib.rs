//! The controller manager: every controller's watches and keys. What each decides is in
//! `coracle_plan::controllers`; the loop that they all run in is `coracle_client::driver`.
//!
//! One file per controller says which informers it needs and how a change of one becomes a key.
//! Architecture invariant: no decision is made here, and nothing here knows the API server's code.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod certificatecopies;
mod certificates;
mod clusterroleaggregation;
mod cronjob;
mod daemonset;
mod deployment;
mod discovery;
mod disruption;
mod endpointslice;
mod endpointslicemirroring;
mod ephemeralvolume;
mod flowschema;
mod garbagecollector;
mod gatewayapi;
mod horizontalpodautoscaler;
mod ingress;
mod issuer;
mod job;
mod loadbalancer;
mod localpath;
mod metricsapi;
mod namespace;
mod nodeipam;
mod nodelifecycle;
mod owners;
mod persistentvolume;
mod podgc;
mod replicaset;
mod replicationcontroller;
mod scaletozero;
mod selection;
mod selectors;
mod serviceaccount;
mod serviceaccounttoken;
mod statefulset;
#[cfg(test)]
mod tests;
mod validatingadmissionpolicystatus;
mod volumeprotection;

use std::fmt;
use std::sync::Arc;

use coracle_client::Informers;
use coracle_client::driver::{Controller, Driver, Metrics};
use coracle_clock::Clock;
use coracle_plan::controllers::nodeipam::Range;
use coracle_plan::controllers::nodelifecycle::Zones;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::Ingress;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use certificatecopies::DesiredCertificates;
pub use certificates::Signer;
pub use coracle_plan::controllers::certificates::SigningParams;
pub use issuer::AcmeConfig;
pub use nodelifecycle::LastHeartbeat;
pub use selection::{Selection, UnknownController};
pub use serviceaccounttoken::TokenSigner;

/// What the controllers need to know about the cluster.
#[derive(Clone)]
pub struct Config {
    /// The range of all pods' addresses.
    pub cluster_cidr: Ipv4Net,
    /// The prefix length of one node's share of it.
    pub node_mask: u8,
    /// Where the addresses of LoadBalancer Services come from; `None` gives them those of the nodes.
    pub load_balancer_range: Option<Ipv4Net>,
    /// The certificate that pods know the API server by, in PEM; empty to publish none.
    pub root_ca_pem: String,
    /// Signs requests for certificates; `None` leaves them to others.
    pub signer: Option<Signer>,
    /// Signs the tokens of Secrets; `None` leaves those to others.
    pub token_signer: Option<TokenSigner>,
    /// Where certificates for Ingresses and Gateways are ordered; `None` orders none.
    pub acme: Option<AcmeConfig>,
    /// The time that they plan by.
    pub clock: Clock,
    /// Where the clock can jump: knows which nodes were running in the time that was skipped.
    pub last_heartbeat: Option<LastHeartbeat>,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("cluster_cidr", &self.cluster_cidr).finish_non_exhaustive()
    }
}

/// Why the controllers could not run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node mask does not divide the cluster's range.
    #[error("nodes cannot have /{mask} ranges of {cluster}: the mask must be between the range's own and 32")]
    NodeMask {
        /// The cluster's range.
        cluster: Ipv4Net,
        /// The mask asked for.
        mask: u8,
    },
    /// A controller panicked; the others were stopped.
    #[error("a controller died")]
    Panicked(#[source] tokio::task::JoinError),
}

/// Counters by controller name.
type Registry = Mutex<Vec<(&'static str, Arc<Metrics>)>>;

/// A view of running controllers. Cheap to clone.
#[derive(Clone, Default)]
pub struct Handle {
    metrics: Arc<Registry>,
    zones: nodelifecycle::SharedZones,
}

impl Handle {
    /// Appends every controller's counters, and what kube-controller-manager tells of zones, in the OpenMetrics
    /// text format; nothing while none run here.
    pub fn render_metrics(&self, into: &mut String) {
        let controllers = self.metrics.lock();
        if !controllers.is_empty() {
            coracle_client::driver::render(&controllers, into);
            self.zones.lock().render_metrics(into);
        }
    }
}

/// All controllers. Cheap to clone: one that leads again starts from a fresh copy.
#[derive(Clone)]
pub struct Service {
    config: Config,
    client: kube::Client,
    informers: Informers,
    handle: Handle,
    selection: Selection,
}

impl Service {
    /// Nothing is watched before [`Self::run`], which waits for leadership elsewhere.
    #[must_use]
    pub fn new(config: Config, client: kube::Client, informers: Informers) -> Self {
        Service { config, client, informers, handle: Handle::default(), selection: Selection::all() }
    }

    /// Shows what the controllers do in `handle`.
    #[must_use]
    pub fn with_handle(self, handle: Handle) -> Self {
        Service { handle, ..self }
    }

    /// Runs only the controllers of `selection`.
    #[must_use]
    pub fn only(self, selection: Selection) -> Self {
        Service { selection, ..self }
    }

    /// Runs the controllers until shutdown.
    ///
    /// # Errors
    /// If the configuration contradicts itself, or a controller panicked.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        // Compiled here, not in each crate that awaits it.
        Box::pin(self.serve(shutdown))
    }

    async fn serve(self, shutdown: CancellationToken) -> Result<(), Error> {
        let Config { cluster_cidr, node_mask, root_ca_pem, token_signer, acme, clock, .. } = self.config;
        let signer = self.config.signer.map(|signer| certificates::with_cluster_clock(signer, clock.clone()));
        if node_mask < cluster_cidr.prefix_len() || node_mask > 32 {
            return Err(Error::NodeMask { cluster: cluster_cidr, mask: node_mask });
        }
        let range = Range { cluster: cluster_cidr, node_mask };
        // Ends all of them when one has died.
        let stop = shutdown.child_token();
        self.handle.metrics.lock().clear();
        *self.handle.zones.lock() = Zones::default();
        let zones = Arc::clone(&self.handle.zones);
        let mut group = ControllerGroup {
            tasks: JoinSet::new(),
            stop,
            handle: self.handle,
            clock: clock.clone(),
            selection: self.selection,
        };
        let (client, informers) = (&self.client, &self.informers);
        group.start(namespace::driver(client, informers));
        let issuers = issuer::run(
            client.clone(),
            informers.clone(),
            (signer.clone(), root_ca_pem.clone()),
            acme,
            clock.clone(),
        );
        let ca_pem: Arc<str> = root_ca_pem.into();
        group.start(serviceaccount::driver(client, informers, Arc::clone(&ca_pem)));
        if let Some(signer) = token_signer {
            group.start(serviceaccounttoken::driver(client, informers, ca_pem, signer));
        }
        group.start(nodeipam::driver(client, informers, range));
        group.start(nodelifecycle::driver(
            client,
            informers,
            zones,
            (clock.clone(), self.config.last_heartbeat),
        ));
        group.start(podgc::driver(client, informers, clock));
        group.start(deployment::driver(client, informers));
        group.start(replicaset::driver(client, informers));
        group.start(replicationcontroller::driver(client, informers));
        group.start(horizontalpodautoscaler::driver(client, informers));
        group.start(scaletozero::driver(client, informers));
        group.start(statefulset::driver(client, informers));
        group.start(daemonset::driver(client, informers));
        group.start(job::driver(client, informers));
        group.start(cronjob::driver(client, informers));
        group.start(disruption::driver(client, informers));
        group.start(certificates::driver(client, informers, signer));
        group.start(clusterroleaggregation::driver(client, informers));
        group.start(volumeprotection::driver(client, informers));
        group.start(persistentvolume::driver(client, informers));
        group.start(localpath::driver(client, informers));
        group.start(ephemeralvolume::driver(client, informers));
        group.start(metricsapi::driver(client, informers));
        group.start(endpointslice::driver(client, informers));
        group.start(endpointslicemirroring::driver(client, informers));
        group.start(loadbalancer::driver(client, informers, self.config.load_balancer_range));
        group.start(flowschema::driver(client, informers));
        group.start(validatingadmissionpolicystatus::driver(client, informers));
        group.start(ingress::class_driver(client, informers));
        if group.selection.has(selection::GATEWAY) {
            let desired = group.start_with_first_gateway(client.clone(), informers.clone(), issuers);
            group.start_with_first_route(client.clone(), informers.clone(), desired);
        }
        if group.selection.has(selection::GARBAGE_COLLECTOR) {
            group.tasks.spawn(garbagecollector::run(
                self.client.clone(),
                informers.get(),
                group.stop.clone(),
            ));
        }
        group.join().await
    }
}

struct ControllerGroup {
    tasks: JoinSet<()>,
    stop: CancellationToken,
    handle: Handle,
    clock: Clock,
    selection: Selection,
}

impl ControllerGroup {
    fn start<C: Controller>(&mut self, driver: Driver<C>) {
        if self.selection.excludes(driver.name()) {
            return;
        }
        self.handle.metrics.lock().push((driver.name(), driver.metrics()));
        self.tasks.spawn(driver.clock(self.clock.clone()).run(self.stop.clone()));
    }

    /// Starts the controllers of the Gateway API, and then `issuers`, when a node runs a gateway.
    fn start_with_first_gateway(
        &mut self,
        client: kube::Client,
        informers: Informers,
        issuers: impl Future<Output = ()> + Send + 'static,
    ) -> DesiredCertificates {
        let ((desired, receiver), installed) = (tokio::sync::watch::channel(None), CancellationToken::new());
        self.spawn(installed.clone().cancelled_owned().then(|()| issuers));
        let (handle, stop) = (self.handle.clone(), self.stop.clone());
        self.spawn(gatewayapi::Stages { client, informers, desired, installed, handle, stop }.run());
        receiver
    }

    /// Starts the controllers of routes when there is one, or when copies of certificates may be left of one.
    fn start_with_first_route(
        &mut self,
        client: kube::Client,
        informers: Informers,
        mut desired: DesiredCertificates,
    ) {
        let (stop, handle, clock) = (self.stop.clone(), self.handle.clone(), self.clock.clone());
        let mut group =
            ControllerGroup { tasks: JoinSet::new(), stop, handle, clock, selection: Selection::all() };
        self.tasks.spawn(async move {
            let mut ingresses = informers.get::<Ingress>().subscribe();
            let is_gateways =
                |it: &Namespace| it.metadata.name.as_deref() == Some(coracle_plan::gateway::NAMESPACE);
            let mut namespaces = informers.get::<Namespace>().filtered(is_gateways).subscribe();
            tokio::select! {
                Some(_) = ingresses.next() => {}
                Some(_) = namespaces.next() => {}
                Ok(_) = desired.wait_for(|desired| desired.iter().flatten().next().is_some()) => {}
                () = group.stop.cancelled() => return,
            }
            drop((ingresses, namespaces));
            group.start(ingress::driver(&client, &informers));
            let copies = certificatecopies::driver(&client, &informers, desired.clone());
            group.spawn(certificatecopies::watch_desired(desired, informers.get(), copies.queue()));
            group.start(copies);
            if let Err(Error::Panicked(error)) = group.join().await
                && let Ok(panic) = error.try_into_panic()
            {
                std::panic::resume_unwind(panic);
            }
        });
    }

    /// Runs a controller that is no [`Driver`], and drops it wherever it is when all stop.
    fn spawn(&mut self, controller: impl Future<Output = ()> + Send + 'static) {
        let stopped = self.stop.clone().run_until_cancelled_owned(controller);
        self.tasks.spawn(async { _ = stopped.await });
    }

    async fn join(mut self) -> Result<(), Error> {
        if self.tasks.is_empty() {
            self.stop.cancelled().await;
        }
        let mut outcome = Ok(());
        while let Some(ended) = self.tasks.join_next().await {
            if let Err(error) = ended {
                self.stop.cancel();
                outcome = Err(Error::Panicked(error));
            }
        }
        outcome
    }
}
