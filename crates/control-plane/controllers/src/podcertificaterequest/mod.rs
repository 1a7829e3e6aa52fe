//! PodCertificateRequests: each is enqueued when it appears, and again when it is old enough to delete.

pub(crate) mod plan;

use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::PodCertificateRequest;

pub(crate) const NAME: &str = "podcertificaterequest-cleaner-controller";

pub(crate) struct Cleaner {
    requests: Informer<PodCertificateRequest>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<Cleaner> {
    let requests = informers.get::<PodCertificateRequest>();
    Driver::new(client.clone(), Cleaner { requests: requests.clone() })
        .workers(1)
        .watch(&requests, |change, queue| queue.add(ObjectKey::of(&**change.object())))
}

impl Controller for Cleaner {
    type Key = ObjectKey;
    type Snapshot = Arc<PodCertificateRequest>;

    fn name(&self) -> &'static str {
        NAME
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Self::Snapshot>, SnapshotError> {
        Ok(self.requests.get_key(key))
    }

    fn plan(&self, request: &Self::Snapshot, now: Timestamp) -> Plan {
        plan::plan(request, now)
    }
}
