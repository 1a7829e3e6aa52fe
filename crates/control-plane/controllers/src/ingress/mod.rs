//! Ingresses: watches them, their classes, Services and Secrets, and the nodes that run a gateway. These
//! controllers start with the first Ingress, since they cache all Secrets; only the one that creates the
//! class always runs.

pub(crate) mod plan;

use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, Queue, SnapshotError};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_host_ownership::nginx::is_canary;
use coracle_objects::action::Plan;
use coracle_objects::gateway::nodes::{GatewayNode, PORTS};
use coracle_objects::gateway::{CLASS, SKIP_DEFAULTS};
use coracle_objects::object;
use coracle_pki::Credential;
use coracle_routing::gateway::copies::{CERTIFICATE, PRIVATE_KEY};
use coracle_routing::gateway::ingress::{
    BY_SERVICE, password_secret, service_index_keys, service_names, tls_secrets,
};
use coracle_routing::gateway::table::Reference;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Secret, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

use self::plan::Snapshot;
use crate::issuer::domain::Domain;

pub(crate) const CLASS_CONTROLLER_NAME: &str = "ingress-class-controller";

/// Indexes of Ingresses: by `namespace/name` of their Secrets, and by their hosts and paths.
pub(crate) const BY_SECRET: &str = "ingress-secret";
pub(crate) const BY_PASSWORDS: &str = "ingress-passwords";
const BY_CLAIM: &str = "ingress-claim";

pub(crate) struct Ingresses {
    ingresses: Informer<Ingress>,
    classes: Informer<IngressClass>,
    nodes: Informer<Node>,
    services: Informer<Service>,
    secrets: Informer<Secret>,
}

/// Creates the IngressClass.
pub(crate) struct DefaultClass {
    classes: Informer<IngressClass>,
    nodes: Informer<Node>,
    domain: Option<Domain>,
}

/// The informer of Ingresses, with the indexes above.
pub(crate) fn informer(informers: &Informers) -> Informer<Ingress> {
    let ingresses = informers.get::<Ingress>();
    ingresses.add_index(BY_SERVICE, service_index_keys);
    ingresses.add_index(BY_SECRET, |ingress| {
        tls_secrets(ingress).map(|secret| format!("{}/{}", secret.namespace, secret.name)).collect()
    });
    ingresses.add_index(BY_PASSWORDS, |ingress| {
        password_secret(ingress)
            .iter()
            .map(|secret| format!("{}/{}", secret.namespace, secret.name))
            .collect()
    });
    ingresses.add_index(BY_CLAIM, plan::route_keys);
    ingresses
}

pub(crate) fn driver(client: &kube::Client, informers: &Informers) -> Driver<Ingresses> {
    let ingresses = informer(informers);
    let classes = informers.get::<IngressClass>();
    let nodes = informers.get::<Node>();
    let services = informers.get::<Service>();
    let secrets = informers.get::<Secret>();
    let queue_those = |index: &'static str| {
        let ingresses = ingresses.clone();
        move |key: ObjectKey, queue: &Queue<ObjectKey>| {
            enqueue_all(ingresses.by_index(index, &key.to_string()), queue)
        }
    };
    let of_service = queue_those(BY_SERVICE);
    let of_secret = queue_those(BY_SECRET);
    let of_passwords = queue_those(BY_PASSWORDS);
    let for_classes = ingresses.clone();
    let for_nodes = ingresses.clone();
    let for_canaries = ingresses.clone();
    let controller = Ingresses {
        ingresses: ingresses.clone(),
        classes: classes.clone(),
        nodes: nodes.clone(),
        services: services.clone(),
        secrets: secrets.clone(),
    };
    Driver::new(client.clone(), controller)
        .watch(&ingresses, move |change, queue| {
            queue.add(ObjectKey::of(&**change.object()));
            if let Delta::Deleted(primary) = change {
                for key in plan::route_keys(primary) {
                    let others = for_canaries.by_index(BY_CLAIM, &key);
                    enqueue_all(others.into_iter().filter(|other| is_canary(other)).collect(), queue);
                }
            }
        })
        .watch(&classes, move |_, queue| enqueue_all(for_classes.list(), queue))
        .watch(&nodes, move |change, queue| {
            if affects_gateway_addresses(change) {
                enqueue_all(for_nodes.list(), queue);
            }
        })
        .watch(&services, move |change, queue| of_service(ObjectKey::of(&**change.object()), queue))
        .watch(&secrets, move |change, queue| {
            of_secret(ObjectKey::of(&**change.object()), queue);
            of_passwords(ObjectKey::of(&**change.object()), queue);
        })
}

pub(crate) fn class_driver(
    client: &kube::Client,
    informers: &Informers,
    domain: Option<Domain>,
) -> Driver<DefaultClass> {
    let classes = informers.get::<IngressClass>();
    let nodes = informers.get::<Node>();
    Driver::new(client.clone(), DefaultClass { classes: classes.clone(), nodes: nodes.clone(), domain })
        .workers(1)
        .watch(&classes, |_, queue| queue.add(CLASS))
        .watch(&nodes, |change, queue| {
            if has_gateway(change.object()) && !change.old().is_some_and(|old| has_gateway(old)) {
                queue.add(CLASS);
            }
        })
}

/// Whether a Node change affects the gateways' addresses. Most changes, such as heartbeats, do not.
pub(crate) fn affects_gateway_addresses(change: &Delta<Node>) -> bool {
    match change {
        Delta::Updated { old, new } => GatewayNode::of(old) != GatewayNode::of(new),
        Delta::Added(node) | Delta::Deleted(node) => has_gateway(node),
    }
}

/// Why a Secret cannot be used as a TLS certificate; `None` if it can.
pub(crate) fn tls_secret_error(secret: Option<&Secret>) -> Option<String> {
    let Some(secret) = secret else { return Some("does not exist".to_owned()) };
    let text = |key| String::from_utf8(secret.data.as_ref()?.get(key)?.0.clone()).ok();
    let (Some(cert_pem), Some(key_pem)) = (text(CERTIFICATE), text(PRIVATE_KEY)) else {
        return Some(format!("is missing {CERTIFICATE} or {PRIVATE_KEY}"));
    };
    let error = coracle_pki::tls::to_certified_key(&Credential { cert_pem, key_pem }).err()?;
    Some(format!("is invalid: {}", coracle_client::error_chain(&error)))
}

/// Whether a node runs a gateway, Ready or not.
pub(crate) fn has_gateway(node: &Node) -> bool {
    object::annotation(&node.metadata, PORTS).is_some()
}

fn enqueue_all(ingresses: Vec<Arc<Ingress>>, queue: &Queue<ObjectKey>) {
    ingresses.iter().for_each(|ingress| queue.add(ObjectKey::of(&**ingress)));
}

impl Controller for Ingresses {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        "ingress-controller"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(ingress) = self.ingresses.get_key(key) else { return Ok(None) };
        let unusable = |Reference { name, .. }| {
            let reason = tls_secret_error(self.secrets.get(key.namespace(), &name).as_deref())?;
            Some((name, reason))
        };
        Ok(Some(Snapshot {
            classes: self.classes.list(),
            nodes: self.nodes.list().iter().filter_map(|node| GatewayNode::of(node)).collect(),
            services: service_names(&ingress)
                .filter_map(|name| self.services.get(key.namespace(), name))
                .collect(),
            unusable_secrets: tls_secrets(&ingress).filter_map(unusable).collect(),
            passwords: password_secret(&ingress)
                .and_then(|secret| self.secrets.get(key.namespace(), &secret.name)),
            conflicting: plan::route_keys(&ingress)
                .iter()
                .flat_map(|claim| self.ingresses.by_index(BY_CLAIM, claim))
                .collect(),
            ingress,
        }))
    }

    fn plan(&self, snapshot: &Snapshot, _: Timestamp) -> Plan {
        plan::plan(snapshot)
    }
}

impl Controller for DefaultClass {
    type Key = &'static str;
    type Snapshot = (Vec<Arc<IngressClass>>, Vec<Arc<Node>>);

    fn name(&self) -> &'static str {
        CLASS_CONTROLLER_NAME
    }

    async fn snapshot(&self, _: &Self::Key) -> Result<Option<Self::Snapshot>, SnapshotError> {
        Ok(Some((
            self.classes.list(),
            self.nodes.list().into_iter().filter(|node| has_gateway(node)).collect(),
        )))
    }

    fn plan(&self, (classes, gateways): &Self::Snapshot, _: Timestamp) -> Plan {
        let wants_default =
            gateways.iter().any(|node| object::annotation(&node.metadata, SKIP_DEFAULTS).is_none());
        plan::plan_class(classes, !gateways.is_empty(), wants_default, self.domain.as_ref())
    }
}
