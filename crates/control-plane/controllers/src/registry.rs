//! The table of all controllers. A new controller is registered here and nowhere else.

use std::sync::Arc;

use futures::FutureExt as _;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::Ingress;
use tokio_util::sync::CancellationToken;

use crate::certificatecopies::DesiredCertificates;
use crate::cronjob::metrics::CronJobMetrics;
use crate::job::metrics::JobMetrics;
use crate::manager::Manager;
use crate::nodelifecycle::metrics::ZoneSource;
use crate::{
    Error, certificatecopies, certificates, clusterroleaggregation, clustertrustbundle, cronjob, customdns,
    daemonset, deployment, disruption, endpointslice, endpointslicemirroring, ephemeralvolume, flowschema,
    garbagecollector, gatewayapi, horizontalpodautoscaler, ingress, issuer, job, loadbalancer, localpath,
    metricsapi, namespace, nodeipam, nodelifecycle, persistentvolume, podcertificaterequest, podgc,
    replicaset, replicationcontroller, scaletozero, serviceaccount, serviceaccounttoken, spinapp,
    statefulset, storageversionmigration, validatingadmissionpolicystatus, volumeprotection,
};

/// Starts a controller's informers and tasks.
type Start = fn(&mut Manager);

/// Every controller that `--controllers` can select, ordered by name.
pub(crate) const CONTROLLERS: &[(&str, Start)] = &[
    (coracle_apps_controller::NAME, start_apps),
    (certificates::NAME, |m| m.start(certificates::driver(&m.client, &m.informers, m.config.signer.clone()))),
    (clusterroleaggregation::NAME, |m| m.start(clusterroleaggregation::driver(&m.client, &m.informers))),
    (cronjob::NAME, start_cron_jobs),
    (customdns::NAME, |m| m.start(customdns::driver(&m.client, &m.informers))),
    (daemonset::NAME, |m| m.start_pod_creator(daemonset::driver(&m.client, &m.informers))),
    (deployment::NAME, |m| m.start(deployment::driver(&m.client, &m.informers, m.config.version))),
    (disruption::NAME, |m| m.start(disruption::driver(&m.client, &m.informers))),
    (endpointslice::NAME, |m| m.start(endpointslice::driver(&m.client, &m.informers))),
    (endpointslicemirroring::NAME, |m| m.start(endpointslicemirroring::driver(&m.client, &m.informers))),
    (ephemeralvolume::NAME, |m| m.start(ephemeralvolume::driver(&m.client, &m.informers))),
    (flowschema::NAME, |m| m.start(flowschema::driver(&m.client, &m.informers))),
    (garbagecollector::NAME, start_garbage_collector),
    (gatewayapi::NAME, start_gateway_controllers),
    (horizontalpodautoscaler::NAME, |m| m.start(horizontalpodautoscaler::driver(&m.client, &m.informers))),
    (ingress::CLASS_CONTROLLER_NAME, |m| {
        let domain = m.config.acme.as_ref().and_then(|acme| acme.domain.clone());
        m.start(ingress::class_driver(&m.client, &m.informers, domain))
    }),
    (job::NAME, start_jobs),
    (clustertrustbundle::NAME, |m| {
        if is_served_since(m, 37) {
            m.start(clustertrustbundle::driver(&m.client, &m.informers, &m.config.root_ca_pem));
        }
    }),
    (localpath::NAME, |m| m.start(localpath::driver(&m.client, &m.informers))),
    (metricsapi::NAME, |m| m.start(metricsapi::driver(&m.client, &m.informers))),
    (namespace::NAME, |m| m.start(namespace::driver(&m.client, &m.informers))),
    (nodeipam::NAME, start_node_ipam),
    (nodelifecycle::NAME, start_node_lifecycle),
    (persistentvolume::NAME, |m| m.start(persistentvolume::driver(&m.client, &m.informers))),
    (podcertificaterequest::NAME, |m| {
        if is_served_since(m, 37) {
            m.start(podcertificaterequest::driver(&m.client, &m.informers));
        }
    }),
    (podgc::NAME, |m| m.start(podgc::driver(&m.client, &m.informers, m.config.clock.clone()))),
    (replicaset::NAME, |m| {
        m.start_pod_creator(replicaset::driver(&m.client, &m.informers, m.config.version))
    }),
    (replicationcontroller::NAME, |m| {
        m.start_pod_creator(replicationcontroller::driver(&m.client, &m.informers))
    }),
    (crate::RESOURCE_QUOTA, |_| {}),
    (scaletozero::NAME, |m| m.start(scaletozero::driver(&m.client, &m.informers))),
    (loadbalancer::NAME, |m| {
        m.start(loadbalancer::driver(&m.client, &m.informers, m.config.load_balancer_range))
    }),
    (serviceaccount::NAME, start_service_accounts),
    (serviceaccounttoken::NAME, start_service_account_tokens),
    (spinapp::NAME, start_spin_apps),
    (statefulset::NAME, |m| m.start(statefulset::driver(&m.client, &m.informers))),
    (storageversionmigration::NAME, start_storage_version_migrations),
    (coracle_upgrade_controller::NAME, start_upgrades),
    (validatingadmissionpolicystatus::NAME, |m| {
        m.start(validatingadmissionpolicystatus::driver(&m.client, &m.informers))
    }),
    (volumeprotection::NAME, |m| m.start(volumeprotection::driver(&m.client, &m.informers))),
    (volumeprotection::classes::NAME, |m| {
        if is_served_since(m, 34) {
            m.start(volumeprotection::classes::driver(&m.client, &m.informers));
        }
    }),
];

/// Whether the emulated release serves a kind that was added in Kubernetes 1.`minor`.
fn is_served_since(manager: &Manager, minor: u8) -> bool {
    manager.config.version >= coracle_api::Version::v1(minor)
}

fn start_apps(manager: &mut Manager) {
    let config = coracle_apps_controller::Config {
        client: manager.client.clone(),
        informers: manager.informers.clone(),
        route_claims: coracle_network_client::gateway_informers::watch_claims(
            manager.client.clone(),
            manager.informers.clone(),
        ),
        metrics: manager.config.metrics.clone(),
        clock: manager.config.clock.clone(),
    };
    manager.spawn_graceful(coracle_apps_controller::run(config, manager.stop.clone()));
}

fn start_upgrades(manager: &mut Manager) {
    let config = coracle_upgrade_controller::Config {
        client: manager.client.clone(),
        informers: manager.informers.clone(),
        metrics: manager.config.metrics.clone(),
        clock: manager.config.clock.clone(),
    };
    manager.spawn_graceful(coracle_upgrade_controller::run(config, manager.stop.clone()));
}

fn start_cron_jobs(manager: &mut Manager) {
    let metrics = CronJobMetrics::default();
    let now = manager.config.clock.now();
    manager.register(metrics.clone());
    manager.start(cronjob::driver(&manager.client, &manager.informers, metrics, now));
}

fn start_garbage_collector(manager: &mut Manager) {
    let client = manager.client.clone();
    let metrics = manager.config.metrics.clone();
    manager.spawn_graceful(garbagecollector::run(
        client,
        manager.informers.get(),
        metrics,
        manager.stop.clone(),
    ));
}

/// Starts the controllers of the Gateway API, and then the certificate issuers, when a node runs a gateway.
fn start_gateway_controllers(manager: &mut Manager) {
    let client = manager.client.clone();
    let informers = manager.informers.clone();
    let config = manager.config.clone();
    let cluster_ca = (config.signer, config.root_ca_pem);
    let issuers = issuer::run(client.clone(), informers.clone(), cluster_ca, config.acme, config.clock);
    let (desired, receiver) = tokio::sync::watch::channel(None);
    let installed = CancellationToken::new();
    manager.spawn(installed.clone().cancelled_owned().then(|()| issuers));
    let metrics = config.metrics;
    let stop = manager.stop.clone();
    manager.spawn(gatewayapi::Stages { client, informers, desired, installed, metrics, stop }.run());
    manager.spawn_graceful(run_route_controllers(manager.sibling(), receiver));
}

/// Runs the route controllers once a route exists, or certificate copies may remain from one.
async fn run_route_controllers(mut manager: Manager, mut desired: DesiredCertificates) {
    let client = manager.client.clone();
    let informers = manager.informers.clone();
    let mut ingresses = informers.get::<Ingress>().subscribe();
    let is_gateways = |namespace: &Namespace| {
        namespace.metadata.name.as_deref() == Some(coracle_objects::gateway::NAMESPACE)
    };
    let mut namespaces = informers.get::<Namespace>().filtered(is_gateways).subscribe();
    tokio::select! {
        Some(_) = ingresses.next() => {}
        Some(_) = namespaces.next() => {}
        Ok(_) = desired.wait_for(|desired| desired.iter().flatten().next().is_some()) => {}
        () = manager.stop.cancelled() => return,
    }
    drop((ingresses, namespaces));
    manager.start(ingress::driver(&client, &informers));
    let copies = certificatecopies::driver(&client, &informers, desired.clone());
    manager.spawn(certificatecopies::watch_desired(desired, informers.get(), copies.queue()));
    manager.start(copies);
    if let Err(Error::Panicked(error)) = manager.join().await
        && let Ok(panic) = error.try_into_panic()
    {
        std::panic::resume_unwind(panic);
    }
}

fn start_jobs(manager: &mut Manager) {
    let metrics = JobMetrics::default();
    manager.register(metrics.clone());
    manager.start_pod_creator(job::driver(
        &manager.client,
        &manager.informers,
        metrics,
        manager.config.version,
    ));
}

fn start_node_ipam(manager: &mut Manager) {
    let range =
        nodeipam::plan::Range { cluster: manager.config.cluster_cidr, node_mask: manager.config.node_mask };
    manager.start(nodeipam::driver(&manager.client, &manager.informers, range));
}

fn start_node_lifecycle(manager: &mut Manager) {
    let zones = nodelifecycle::SharedZones::default();
    manager.register(ZoneSource(Arc::clone(&zones)));
    let time = (manager.config.clock.clone(), manager.config.last_heartbeat.clone());
    manager.start(nodelifecycle::driver(&manager.client, &manager.informers, zones, time));
}

fn start_service_accounts(manager: &mut Manager) {
    let ca_pem = manager.config.root_ca_pem.as_str().into();
    manager.start(serviceaccount::driver(&manager.client, &manager.informers, ca_pem));
}

fn start_service_account_tokens(manager: &mut Manager) {
    let Some(signer) = manager.config.token_signer.clone() else { return };
    let ca_pem = manager.config.root_ca_pem.as_str().into();
    manager.start(serviceaccounttoken::driver(&manager.client, &manager.informers, ca_pem, signer));
}

fn start_spin_apps(manager: &mut Manager) {
    let metrics = manager.config.metrics.clone();
    let clock = manager.config.clock.clone();
    manager.spawn(spinapp::run(manager.client.clone(), manager.informers.clone(), metrics, clock));
}

fn start_storage_version_migrations(manager: &mut Manager) {
    if !is_served_since(manager, 37) {
        return;
    }
    let clock = manager.config.clock.clone();
    manager.spawn(storageversionmigration::run(manager.client.clone(), manager.informers.clone(), clock));
}
