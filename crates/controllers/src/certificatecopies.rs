//! Copies of certificates for gateways: watches the objects that name some, the originals, and the copies.

use coracle_client::driver::{Controller, Driver, Queue, SnapshotError};
use coracle_client::{Informer, Informers, ObjectKey};
use coracle_plan::action::Plan;
use coracle_plan::gateway::NAMESPACE;
use coracle_plan::gateway::copies::{self, Snapshot};
use coracle_plan::gateway::ingress::{is_served, secrets};
use coracle_plan::gateway::table::{Reference, ReferenceKind};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

use crate::ingress::{self, BY_SECRET};

pub(crate) struct Copies {
    ingresses: Informer<Ingress>,
    classes: Informer<IngressClass>,
    secrets: Informer<Secret>,
    config_maps: Informer<ConfigMap>,
    namespaces: Informer<Namespace>,
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<Copies> {
    let (ingresses, classes) = (ingress::informer(informers), informers.get::<IngressClass>());
    let (all_secrets, config_maps) = (informers.get::<Secret>(), informers.get::<ConfigMap>());
    let namespaces = informers.get::<Namespace>();
    let controller = Copies {
        ingresses: ingresses.clone(),
        classes: classes.clone(),
        secrets: all_secrets.clone(),
        config_maps: config_maps.clone(),
        namespaces: namespaces.clone(),
    };
    let for_classes = ingresses.clone();
    let queue_secrets =
        |ingress: &Ingress, queue: &Queue<Reference>| secrets(ingress).for_each(|it| queue.add(it));
    Driver::new(client.clone(), controller)
        .reads(&namespaces)
        .watch(&ingresses, move |change, queue| {
            change
                .old()
                .into_iter()
                .chain([change.object()])
                .for_each(|ingress| queue_secrets(ingress, queue));
        })
        .watch(&classes, move |_, queue| {
            for_classes.list().iter().for_each(|ingress| queue_secrets(ingress, queue))
        })
        .watch(&all_secrets, |change, queue| {
            let key = ObjectKey::of(&**change.object());
            let original = copies::original(change.object()).filter(|_| key.namespace == NAMESPACE);
            queue.add(original.unwrap_or_else(|| reference(ReferenceKind::Secret, key)));
        })
        .watch(&config_maps, |change, queue| {
            queue.add(reference(ReferenceKind::ConfigMap, ObjectKey::of(&**change.object())))
        })
}

fn reference(kind: ReferenceKind, ObjectKey { namespace, name }: ObjectKey) -> Reference {
    Reference { kind, namespace, name }
}

impl Copies {
    fn is_wanted(&self, reference: &Reference) -> bool {
        let users =
            self.ingresses.by_index(BY_SECRET, &format!("{}/{}", reference.namespace, reference.name));
        reference.kind == ReferenceKind::Secret
            && users.iter().any(|ingress| is_served(ingress, &self.classes.list()))
    }
}

impl Controller for Copies {
    type Key = Reference;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        "gateway-certificate-controller"
    }

    async fn snapshot(&self, reference: &Reference) -> Result<Option<Snapshot>, SnapshotError> {
        let (is_wanted, copy) =
            (self.is_wanted(reference), self.secrets.get(Some(NAMESPACE), &copies::name(reference)));
        if !is_wanted && copy.is_none() {
            return Ok(None);
        }
        let (namespace, name) = (Some(reference.namespace.as_str()), &reference.name);
        let material = match reference.kind {
            ReferenceKind::Secret => self.secrets.get(namespace, name).map(|it| copies::of_secret(&it)),
            ReferenceKind::ConfigMap => {
                self.config_maps.get(namespace, name).map(|it| copies::of_config_map(&it))
            }
        };
        let namespace = self.namespaces.get(None, NAMESPACE);
        Ok(Some(Snapshot { reference: reference.clone(), is_wanted, material, copy, namespace }))
    }

    fn plan(&self, snapshot: &Snapshot, _: Timestamp) -> Plan {
        copies::plan(snapshot)
    }
}
