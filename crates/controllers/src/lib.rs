//! The controller manager: every controller's watches and keys. What each decides is in
//! `coracle_plan::controllers`; the loop that they all run in is `coracle_client::driver`.
//!
//! One file per controller declares which informers it needs and how a change of one becomes a key.
//! Architecture invariant: no decision is made here, and nothing here knows the API server's code.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod batching;
mod certificatecopies;
mod certificates;
mod clusterroleaggregation;
mod clustertrustbundle;
mod cronjob;
mod customdns;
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
mod load_reports;
mod loadbalancer;
mod localpath;
mod metrics;
mod metricsapi;
mod namespace;
mod namespace_pods;
mod nodeipam;
mod nodelifecycle;
mod owners;
mod persistentvolume;
mod podcertificaterequest;
mod podgc;
mod replicaset;
mod replicationcontroller;
mod scaletozero;
mod selection;
mod selectors;
mod serviceaccount;
mod serviceaccounttoken;
mod spinapp;
mod statefulset;
mod storageversionmigration;
#[cfg(test)]
mod tests;
mod validatingadmissionpolicystatus;
mod volumeprotection;

use std::fmt;
use std::sync::Arc;

use coracle_client::Informers;
use coracle_client::driver::{Controller, Driver};
use coracle_metrics::{Component, Definition, MetricSet as _, Registration, Registry, Source};
use coracle_plan::controllers::nodeipam::Range;
use coracle_util::clock::Clock;
use futures::FutureExt as _;
use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::Ingress;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use certificatecopies::DesiredCertificates;
pub use certificates::Signer;
pub use coracle_plan::controllers::certificates::SigningParams;
pub use issuer::AcmeConfig;
use metrics::{CronJobMetrics, JobMetrics, ZoneMetrics, ZoneSource};
pub use nodelifecycle::LastHeartbeat;
pub use selection::{Selection, UnknownController};
pub use serviceaccounttoken::TokenSigner;

/// The metrics that this crate defines.
pub const METRICS: &[&[Definition]] =
    &[JobMetrics::DEFINITIONS, CronJobMetrics::DEFINITIONS, ZoneMetrics::DEFINITIONS];

/// What the controllers need to know about the cluster.
#[derive(Clone)]
pub struct Config {
    /// The cluster's pod CIDR.
    pub cluster_cidr: Ipv4Net,
    /// Prefix length of each node's pod CIDR.
    pub node_mask: u8,
    /// Address pool for LoadBalancer Services; `None` uses the nodes' addresses.
    pub load_balancer_range: Option<Ipv4Net>,
    /// The CA certificate (PEM) with which pods verify the API server; empty to publish none.
    pub root_ca_pem: String,
    /// Signs CertificateSigningRequests; `None` leaves them to an external signer.
    pub signer: Option<Signer>,
    /// Signs tokens for ServiceAccount Secrets; `None` disables that controller.
    pub token_signer: Option<TokenSigner>,
    /// The ACME server for Ingress and Gateway certificates; `None` disables ACME.
    pub acme: Option<AcmeConfig>,
    /// The clock used for planning.
    pub clock: Clock,
    /// For a clock that can jump: adjusts the heartbeats of nodes that were running during the skipped time.
    pub last_heartbeat: Option<LastHeartbeat>,
    /// The registry that has the controllers' metrics while they run.
    pub metrics: Registry,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("cluster_cidr", &self.cluster_cidr).finish_non_exhaustive()
    }
}

/// Why the controllers could not run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node mask does not fit the cluster CIDR.
    #[error("invalid node CIDR mask size {mask}: expected between the prefix length of {cluster} and 32")]
    NodeMask {
        /// The cluster CIDR.
        cluster: Ipv4Net,
        /// The configured mask.
        mask: u8,
    },
    /// A controller panicked; the others were stopped.
    #[error("a controller panicked")]
    Panicked(#[source] tokio::task::JoinError),
}

/// The controller manager. Cheap to clone: each leadership term runs a fresh copy.
#[derive(Clone)]
pub struct Service {
    config: Config,
    client: kube::Client,
    informers: Informers,
    selection: Selection,
}

impl Service {
    /// Nothing is watched before [`Self::run`]; the caller handles leader election.
    #[must_use]
    pub fn new(config: Config, client: kube::Client, informers: Informers) -> Self {
        Service { config, client, informers, selection: Selection::all() }
    }

    /// Runs only the controllers of `selection`.
    #[must_use]
    pub fn only(self, selection: Selection) -> Self {
        Service { selection, ..self }
    }

    /// Runs the controllers until shutdown.
    ///
    /// # Errors
    /// If the configuration is inconsistent or a controller panicked.
    pub async fn run(self, shutdown: CancellationToken) -> Result<(), Error> {
        let Config { cluster_cidr, node_mask, root_ca_pem, token_signer, acme, clock, .. } = self.config;
        let signer = self.config.signer.map(|signer| certificates::with_cluster_clock(signer, clock.clone()));
        if node_mask < cluster_cidr.prefix_len() || node_mask > 32 {
            return Err(Error::NodeMask { cluster: cluster_cidr, mask: node_mask });
        }
        let range = Range { cluster: cluster_cidr, node_mask };
        // Stops all controllers if one panics.
        let stop = shutdown.child_token();
        let mut group = ControllerGroup::new(stop, self.config.metrics, clock.clone(), self.selection);
        let zones = nodelifecycle::SharedZones::default();
        group.register(nodelifecycle::NAME, ZoneSource(Arc::clone(&zones)));
        let (client, informers) = (&self.client, &self.informers);
        group.start(namespace::driver(client, informers));
        let issuers = issuer::run(
            client.clone(),
            informers.clone(),
            (signer.clone(), root_ca_pem.clone()),
            acme,
            clock.clone(),
        );
        group.start(clustertrustbundle::driver(client, informers, &root_ca_pem));
        group.start(podcertificaterequest::driver(client, informers));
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
        group.start_workload_controllers(client, informers);
        group.start(certificates::driver(client, informers, signer));
        group.start(clusterroleaggregation::driver(client, informers));
        group.start_volume_controllers(client, informers);
        group.start(metricsapi::driver(client, informers));
        group.start(customdns::driver(client, informers));
        group.start(endpointslice::driver(client, informers));
        group.start(endpointslicemirroring::driver(client, informers));
        group.start(loadbalancer::driver(client, informers, self.config.load_balancer_range));
        group.start(flowschema::driver(client, informers));
        group.start(validatingadmissionpolicystatus::driver(client, informers));
        group.start(ingress::class_driver(client, informers));
        if group.selection.has(gatewayapi::NAME) {
            let desired = group.start_with_first_gateway(client.clone(), informers.clone(), issuers);
            group.start_with_first_route(client.clone(), informers.clone(), desired);
        }
        if group.selection.has(spinapp::NAME) {
            let (metrics, clock) = (group.metrics.clone(), group.clock.clone());
            group.spawn(spinapp::run(client.clone(), informers.clone(), metrics, clock));
        }
        if group.selection.has(storageversionmigration::NAME) {
            group.spawn(storageversionmigration::run(client.clone(), informers.clone(), group.clock.clone()));
        }
        if group.selection.has(garbagecollector::NAME) {
            group.tasks.spawn(garbagecollector::run(
                self.client.clone(),
                informers.get(),
                group.metrics.clone(),
                group.stop.clone(),
            ));
        }
        group.join().await
    }
}

struct ControllerGroup {
    tasks: JoinSet<()>,
    stop: CancellationToken,
    metrics: Registry,
    registrations: Vec<Registration>,
    clock: Clock,
    selection: Selection,
}

impl ControllerGroup {
    fn new(stop: CancellationToken, metrics: Registry, clock: Clock, selection: Selection) -> Self {
        Self { tasks: JoinSet::new(), stop, metrics, registrations: Vec::new(), clock, selection }
    }

    fn start_workload_controllers(&mut self, client: &kube::Client, informers: &Informers) {
        self.start(deployment::driver(client, informers));
        self.start(replicaset::driver(client, informers));
        self.start(replicationcontroller::driver(client, informers));
        self.start(horizontalpodautoscaler::driver(client, informers));
        self.start(scaletozero::driver(client, informers));
        self.start(statefulset::driver(client, informers));
        self.start(daemonset::driver(client, informers));
        let (jobs, cron_jobs) = (JobMetrics::default(), CronJobMetrics::default());
        self.register(job::NAME, jobs.clone());
        self.start(job::driver(client, informers, jobs));
        self.register(cronjob::NAME, cron_jobs.clone());
        self.start(cronjob::driver(client, informers, cron_jobs, self.clock.now()));
        self.start(disruption::driver(client, informers));
    }

    fn start_volume_controllers(&mut self, client: &kube::Client, informers: &Informers) {
        self.start(volumeprotection::driver(client, informers));
        self.start(persistentvolume::driver(client, informers));
        self.start(localpath::driver(client, informers));
        self.start(ephemeralvolume::driver(client, informers));
    }

    fn start<C: Controller>(&mut self, driver: Driver<C>) {
        if self.selection.excludes(driver.name()) {
            return;
        }
        self.tasks.spawn(driver.metrics(&self.metrics).clock(self.clock.clone()).run(self.stop.clone()));
    }

    /// Reports a controller's specific metrics until the group stops, if that controller is selected.
    fn register(&mut self, controller: &str, source: impl Source) {
        if self.selection.has(controller) {
            self.registrations.push(self.metrics.register(Component::ControllerManager, source));
        }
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
        let (metrics, stop) = (self.metrics.clone(), self.stop.clone());
        self.spawn(gatewayapi::Stages { client, informers, desired, installed, metrics, stop }.run());
        receiver
    }

    /// Starts the route controllers once a route exists, or certificate copies may remain from one.
    fn start_with_first_route(
        &mut self,
        client: kube::Client,
        informers: Informers,
        mut desired: DesiredCertificates,
    ) {
        let mut group =
            Self::new(self.stop.clone(), self.metrics.clone(), self.clock.clone(), Selection::all());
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

    /// Spawns a controller that is not a [`Driver`]. On shutdown it is canceled by dropping it.
    fn spawn(&mut self, controller: impl Future<Output = ()> + Send + 'static) {
        let stopped = self.stop.clone().run_until_cancelled_owned(controller.boxed());
        self.tasks.spawn(stopped.map(drop).boxed());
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
