//! EndpointSliceMirroring: watches Services, Endpoints and the slices that mirror them.

pub(crate) mod plan;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use self::plan::{MANAGER, Snapshot};
use crate::endpointslice::service_of;

pub(crate) const NAME: &str = "endpointslicemirroring-controller";

/// The index of mirrored slices by Service, as `namespace/name`.
const MIRRORED: &str = "mirrored";

pub(crate) struct MirroredSlices {
    services: Informer<Service>,
    endpoints: Informer<Endpoints>,
    slices: Informer<EndpointSlice>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<MirroredSlices> {
    let services = informers.get::<Service>();
    let endpoints = informers.get::<Endpoints>();
    let slices = informers.get::<EndpointSlice>();
    slices.add_index(MIRRORED, |slice| {
        service_of(slice, MANAGER).map(|key| key.to_string()).into_iter().collect()
    });
    let controller =
        MirroredSlices { services: services.clone(), endpoints: endpoints.clone(), slices: slices.clone() };
    Driver::new(client.clone(), controller)
        .watch(&services, |change, queue| queue.add(ObjectKey::of(&**change.object())))
        .watch(&endpoints, |change, queue| queue.add(ObjectKey::of(&**change.object())))
        .watch(&slices, |change, queue| {
            if let Some(key) = service_of(change.object(), MANAGER) {
                queue.add(key);
            }
        })
}

impl Controller for MirroredSlices {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "endpoint_slice_mirroring"
    }

    fn event_source(&self) -> &'static str {
        "endpoint-slice-mirroring-controller"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        Ok(Some(Snapshot {
            service: self.services.get_key(key),
            endpoints: self.endpoints.get_key(key),
            slices: self.slices.by_index(MIRRORED, &key.to_string()),
        }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
