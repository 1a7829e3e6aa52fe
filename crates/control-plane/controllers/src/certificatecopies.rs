//! Copies certificates and password hashes for gateways: watches the objects that reference them, the originals
//! and the copies.

use std::collections::BTreeSet;

use coracle_client::driver::{Controller, Driver, Queue, SnapshotError};
use coracle_client::{Informer, Informers, ObjectKey};
use coracle_host_ownership::served::is_served;
use coracle_objects::action::Plan;
use coracle_objects::gateway::NAMESPACE;
use coracle_routing::gateway::copies;
use coracle_routing::gateway::copies::Snapshot;
use coracle_routing::gateway::ingress::{password_secret, tls_secrets};
use coracle_routing::gateway::table::{Reference, ReferenceKind};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

use crate::ingress::{self, BY_PASSWORDS, BY_SECRET};

/// The certificates that Gateway API objects reference; `None` until that is known.
pub(crate) type DesiredCertificates = tokio::sync::watch::Receiver<Option<BTreeSet<Reference>>>;

pub(crate) struct Copies {
    desired: DesiredCertificates,
    ingresses: Informer<Ingress>,
    classes: Informer<IngressClass>,
    secrets: Informer<Secret>,
    config_maps: Informer<ConfigMap>,
    namespaces: Informer<Namespace>,
}

pub(crate) fn driver(
    client: &kube::Client,
    informers: &Informers,
    desired: DesiredCertificates,
) -> Driver<Copies> {
    let ingresses = ingress::informer(informers);
    let classes = informers.get::<IngressClass>();
    let all_secrets = informers.get::<Secret>();
    let config_maps = informers.get::<ConfigMap>();
    let namespaces = informers.get::<Namespace>();
    let controller = Copies {
        desired,
        ingresses: ingresses.clone(),
        classes: classes.clone(),
        secrets: all_secrets.clone(),
        config_maps: config_maps.clone(),
        namespaces: namespaces.clone(),
    };
    let for_classes = ingresses.clone();
    let for_passwords = ingresses.clone();
    let queue_secrets = |ingress: &Ingress, queue: &Queue<Reference>| {
        tls_secrets(ingress).chain(password_secret(ingress)).for_each(|reference| queue.add(reference))
    };
    Driver::new(client.clone(), controller)
        .depends_on(&namespaces)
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
        .watch(&all_secrets, move |change, queue| {
            let key = ObjectKey::of(&**change.object());
            let users = for_passwords.by_index(BY_PASSWORDS, &key.to_string());
            users
                .iter()
                .filter_map(|ingress| password_secret(ingress))
                .for_each(|reference| queue.add(reference));
            let original = copies::original(change.object()).filter(|_| key.namespace == NAMESPACE);
            queue.add(original.unwrap_or_else(|| reference(ReferenceKind::Secret, key)));
        })
        .watch(&config_maps, |change, queue| {
            queue.add(reference(ReferenceKind::ConfigMap, ObjectKey::of(&**change.object())))
        })
}

/// Enqueues all desired certificates and all existing copies whenever the desired set changes.
pub(crate) async fn watch_desired(
    mut desired: DesiredCertificates,
    secrets: Informer<Secret>,
    queue: Queue<Reference>,
) {
    loop {
        desired.borrow_and_update().iter().flatten().for_each(|reference| queue.add(reference.clone()));
        secrets
            .list_in(NAMESPACE)
            .iter()
            .filter_map(|copy| copies::original(copy))
            .for_each(|reference| queue.add(reference));
        if desired.changed().await.is_err() {
            return;
        }
    }
}

fn reference(kind: ReferenceKind, ObjectKey { namespace, name }: ObjectKey) -> Reference {
    Reference { kind, namespace, name }
}

impl Copies {
    /// Keeps existing copies until the Gateway API's desired set is known, so that a new leader does not
    /// delete them.
    fn is_desired(&self, reference: &Reference, has_copy: bool) -> bool {
        if self.desired.borrow().as_ref().map_or(has_copy, |desired| desired.contains(reference)) {
            return true;
        }
        let users = |index| {
            let all = self.ingresses.by_index(index, &format!("{}/{}", reference.namespace, reference.name));
            all.into_iter().filter(|ingress| is_served(ingress, &self.classes.list()))
        };
        match reference.kind {
            ReferenceKind::Secret => users(BY_SECRET).next().is_some(),
            ReferenceKind::PasswordFile | ReferenceKind::PasswordMap => {
                users(BY_PASSWORDS).any(|ingress| password_secret(&ingress).as_ref() == Some(reference))
            }
            ReferenceKind::ConfigMap => false,
        }
    }
}

impl Controller for Copies {
    type Key = Reference;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        "gateway-certificate-controller"
    }

    async fn snapshot(&self, reference: &Reference) -> Result<Option<Snapshot>, SnapshotError> {
        let copy = self.secrets.get(Some(NAMESPACE), &copies::copy_name(reference));
        let is_referenced = self.is_desired(reference, copy.is_some());
        if !is_referenced && copy.is_none() {
            return Ok(None);
        }
        let namespace = Some(reference.namespace.as_str());
        let name = &reference.name;
        let material = match reference.kind {
            ReferenceKind::Secret => {
                self.secrets.get(namespace, name).map(|secret| copies::tls_data_from_secret(&secret))
            }
            ReferenceKind::PasswordFile | ReferenceKind::PasswordMap => self
                .secrets
                .get(namespace, name)
                .and_then(|secret| copies::passwords_from_secret(&secret, reference.kind)),
            ReferenceKind::ConfigMap => self
                .config_maps
                .get(namespace, name)
                .map(|config_map| copies::ca_from_config_map(&config_map)),
        };
        let namespace = self.namespaces.get(None, NAMESPACE);
        Ok(Some(Snapshot { reference: reference.clone(), is_referenced, material, copy, namespace }))
    }

    fn plan(&self, snapshot: &Snapshot, _: Timestamp) -> Plan {
        copies::plan(snapshot)
    }
}
