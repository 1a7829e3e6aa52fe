//! Custom cluster DNS names: watches the `coredns-custom` ConfigMap and the DNS Service.

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_routing::custom_dns;
use coracle_routing::custom_dns::{CONFIG_MAP, NAMESPACE, SERVICE, Snapshot};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Service};

pub(crate) const NAME: &str = "custom-dns-controller";

pub(crate) struct CustomDns {
    services: Informer<Service>,
    config_maps: Informer<ConfigMap>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<CustomDns> {
    let services = informers.get::<Service>();
    let fields = format!("metadata.namespace={NAMESPACE},metadata.name={CONFIG_MAP}");
    let config_maps = informers.get_filtered::<ConfigMap>(None, Some(&fields));
    let controller = CustomDns { services: services.clone(), config_maps: config_maps.clone() };
    let key = || ObjectKey::new(NAMESPACE, SERVICE);
    Driver::new(client.clone(), controller)
        .workers(1)
        .watch(&config_maps, move |_, queue| queue.add(key()))
        .watch(&services, move |change, queue| {
            if ObjectKey::of(&**change.object()) == key() {
                queue.add(key());
            }
        })
}

impl Controller for CustomDns {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let config_map = self.config_maps.get(Some(NAMESPACE), CONFIG_MAP);
        Ok(self.services.get_key(key).map(|service| Snapshot { service, config_map }))
    }

    fn plan(&self, snapshot: &Snapshot, _: Timestamp) -> Plan {
        custom_dns::plan(snapshot)
    }
}
