//! The controller manager and its controllers.
//!
//! Each controller is one module. Its `plan` submodule is a pure function from a snapshot and the time to a list of
//! writes. The module itself declares the watches and builds the snapshot. `registry` lists all controllers, and
//! [`coracle_client::driver`] is the loop that they run in.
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
mod history;
mod horizontalpodautoscaler;
mod ingress;
mod issuer;
mod job;
mod load_reports;
mod loadbalancer;
mod localpath;
mod manager;
mod metricsapi;
mod namespace;
mod namespace_pods;
mod nodeipam;
mod nodelifecycle;
mod owners;
mod persistentvolume;
mod pod_creation;
mod podcertificaterequest;
mod podgc;
mod prefetch;
mod registry;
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
mod testing;
#[cfg(test)]
mod tests;
mod validatingadmissionpolicystatus;
mod volumeprotection;

use std::fmt;

use coracle_api::Version;
use coracle_client::Informers;
use coracle_metrics::{Definition, MetricSet as _, Registry};
use coracle_util::clock::Clock;
use futures::future::BoxFuture;
use ipnet::Ipv4Net;
use tokio_util::sync::CancellationToken;

pub use crate::certificates::Signer;
pub use crate::certificates::plan::SigningParams;
use crate::cronjob::metrics::CronJobMetrics;
pub use crate::issuer::AcmeConfig;
pub use crate::issuer::domain::{API_NAMESPACE, API_SECRET, Domain, InvalidDomain};
pub use crate::issuer::plan::account_secret_name;
use crate::job::metrics::JobMetrics;
use crate::manager::Manager;
pub use crate::nodelifecycle::LastHeartbeat;
use crate::nodelifecycle::metrics::ZoneMetrics;
use crate::registry::CONTROLLERS;
pub use crate::selection::{Selection, UnknownController};
pub use crate::serviceaccounttoken::TokenSigner;

/// The controller that calculates quota usage. The API server does that work if this name is selected.
pub const RESOURCE_QUOTA: &str = "resourcequota-controller";
/// The controller that reports the status of FlowSchemas. kube-apiserver has it built in.
pub const FLOW_SCHEMA: &str = flowschema::NAME;

/// The metrics that this crate defines.
pub const METRICS: &[&[Definition]] =
    &[JobMetrics::DEFINITIONS, CronJobMetrics::DEFINITIONS, ZoneMetrics::DEFINITIONS];

/// What the controllers need to know about the cluster.
#[derive(Clone)]
pub struct Config {
    /// The Kubernetes release whose behavior the controllers follow.
    pub version: Version,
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
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        let Self { mut config, client, informers, selection } = self;
        Box::pin(async move {
            if config.node_mask < config.cluster_cidr.prefix_len() || config.node_mask > 32 {
                return Err(Error::NodeMask { cluster: config.cluster_cidr, mask: config.node_mask });
            }
            config.signer =
                config.signer.map(|signer| certificates::with_cluster_clock(signer, config.clock.clone()));
            let mut manager = Manager::new(config, client, informers, shutdown.child_token());
            for (_, start) in CONTROLLERS.iter().filter(|(name, _)| selection.has(name)) {
                start(&mut manager);
            }
            manager.join().await
        })
    }
}
