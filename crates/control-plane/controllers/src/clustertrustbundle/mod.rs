//! The ClusterTrustBundle of the API server's CA: any change to its signer's bundles enqueues the one key.

pub(crate) mod plan;

use std::collections::HashSet;
use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Informer, Informers};
use coracle_objects::action::Plan;
use coracle_pki::pod_certificate::certificate_blocks;
use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;

use self::plan::{SIGNER, Snapshot};

pub(crate) const NAME: &str = "kube-apiserver-serving-clustertrustbundle-publisher-controller";

pub(crate) struct Publisher {
    bundles: Informer<ClusterTrustBundle>,
    ca_pem: Arc<str>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers, ca_pem: &str) -> Driver<Publisher> {
    let bundles = informers.get_filtered(None, Some(&format!("spec.signerName={SIGNER}")));
    // A bundle may not repeat a certificate. Without any, nothing is published.
    let blocks = certificate_blocks(ca_pem).unwrap_or_default();
    let mut seen = HashSet::new();
    let ca_pem: String = blocks.iter().map(String::as_str).filter(|block| seen.insert(*block)).collect();
    let controller = Publisher { bundles: bundles.clone(), ca_pem: ca_pem.into() };
    let driver =
        Driver::new(client.clone(), controller).workers(1).watch(&bundles, |_, queue| queue.add(SIGNER));
    driver.queue().add(SIGNER);
    driver
}

impl Controller for Publisher {
    type Key = &'static str;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "ca_cert_publisher_cluster_trust_bundles"
    }

    async fn snapshot(&self, _: &&'static str) -> Result<Option<Snapshot>, SnapshotError> {
        let snapshot = Snapshot { ca_pem: Arc::clone(&self.ca_pem), bundles: self.bundles.list() };
        Ok((!self.ca_pem.is_empty()).then_some(snapshot))
    }

    fn plan(&self, snapshot: &Snapshot, _: Timestamp) -> Plan {
        plan::plan(snapshot)
    }
}
