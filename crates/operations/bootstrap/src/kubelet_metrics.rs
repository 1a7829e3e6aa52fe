//! The metrics of the kubelet's certificate manager in Kubernetes: how long a node's certificates last, and how often
//! their renewal fails.

use std::sync::Arc;

use coracle_metrics::{Exposition, MetricSet as _, Source, metrics};
use coracle_pki::Usage;
use coracle_pki::tls::Identity;
use futures::future::BoxFuture;
use k8s_openapi::jiff::Timestamp;

metrics! {
    /// Counts failed renewals of a node's certificates.
    pub struct RenewalMetrics {
        /// Number of failed attempts to renew the node's client certificate.
        client: Counter("kubelet_certificate_manager_client_expiration_renew_errors", []),
        /// Number of failed attempts to renew the node's serving certificate.
        serving: Counter("kubelet_server_expiration_renew_errors", []),
    }
}

metrics! {
    pub(crate) struct LifetimeMetrics {
        /// Seconds until the node's client certificate expires. The value is negative afterward.
        client: Gauge("kubelet_certificate_manager_client_ttl_seconds", []),
        /// Seconds until the node's serving certificate expires. The value is negative afterward.
        serving: Gauge("kubelet_certificate_manager_server_ttl_seconds", []),
    }
}

/// Reports the remaining lifetime of the certificates that a node currently presents.
#[derive(Debug)]
pub struct CertificateLifetimes {
    /// For outgoing connections.
    pub client: Arc<Identity>,
    /// For incoming connections.
    pub serving: Arc<Identity>,
}

impl RenewalMetrics {
    pub(crate) fn record_failure(&self, usage: Usage) {
        let errors = if usage == Usage::Client { &self.client } else { &self.serving };
        errors.with([]).inc();
    }
}

impl Source for CertificateLifetimes {
    fn collect<'a>(&'a self, exposition: &'a mut Exposition) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let metrics = LifetimeMetrics::for_scrape();
            let now = Timestamp::now().as_second();
            for (family, identity) in [(&metrics.client, &self.client), (&metrics.serving, &self.serving)] {
                if let Some(not_after) = identity.not_after() {
                    family.with([]).set(not_after - now);
                }
            }
            exposition.add(&metrics);
        })
    }
}
