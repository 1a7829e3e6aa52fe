//! ServiceAccount and root CA: gives every namespace a `default` ServiceAccount, and a `kube-root-ca.crt`
//! ConfigMap with the CA by which pods verify the API server.
//!
//! Both are recreated if deleted, and the certificate is restored if changed.

use std::sync::Arc;

use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The ServiceAccount that every namespace has.
pub const ACCOUNT: &str = "default";
/// The ConfigMap that every namespace has.
pub const ROOT_CA: &str = "kube-root-ca.crt";
/// The key of the certificate in it.
pub const ROOT_CA_KEY: &str = "ca.crt";
/// The ConfigMap's description annotation, as in Kubernetes.
const DESCRIPTION: (&str, &str) = (
    "kubernetes.io/description",
    "Contains a CA bundle that can be used to verify the kube-apiserver when using internal \
     endpoints such as the internal service IP or kubernetes.default.svc. No other usage is \
     guaranteed across distributions of Kubernetes clusters.",
);

/// A namespace and its default objects.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The namespace.
    pub namespace: Arc<Namespace>,
    /// Its `default` ServiceAccount.
    pub account: Option<Arc<ServiceAccount>>,
    /// Its root CA ConfigMap.
    pub root_ca: Option<Arc<ConfigMap>>,
    /// The certificate, in PEM; empty if this cluster publishes none.
    pub ca_pem: Arc<str>,
}

/// Plans the creation or repair of a namespace's default objects.
#[must_use]
pub fn plan(snapshot: &Snapshot, _now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let namespace = &snapshot.namespace.metadata;
    if object::is_deleting(namespace) {
        return plan;
    }
    if snapshot.account.is_none() {
        let account =
            ServiceAccount { metadata: metadata_in(namespace, ACCOUNT), ..ServiceAccount::default() };
        plan.write(Write::create(&account));
    }
    if !snapshot.ca_pem.is_empty() {
        publish_root_ca(snapshot, &mut plan);
    }
    plan
}

/// Creates the ConfigMap with the cluster's root CA, or restores its data.
fn publish_root_ca(snapshot: &Snapshot, plan: &mut Plan) {
    let data = Some([(ROOT_CA_KEY.to_owned(), snapshot.ca_pem.to_string())].into());
    match snapshot.root_ca.as_deref() {
        None => {
            let mut metadata = metadata_in(&snapshot.namespace.metadata, ROOT_CA);
            let (key, text) = DESCRIPTION;
            metadata.annotations = Some([(key.to_owned(), text.to_owned())].into());
            plan.write(Write::create(&ConfigMap { metadata, data, ..ConfigMap::default() }));
        }
        Some(existing) if existing.data != data => {
            plan.write(Write::update(&ConfigMap { data, ..existing.clone() }));
        }
        Some(_) => {}
    }
}

fn metadata_in(namespace: &ObjectMeta, name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), namespace: namespace.name.clone(), ..ObjectMeta::default() }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    use super::*;
    use crate::testing::{at, meta};

    fn snapshot() -> Snapshot {
        let mut namespace = Namespace { metadata: meta("team"), ..Namespace::default() };
        namespace.metadata.namespace = None;
        Snapshot { namespace: Arc::new(namespace), ca_pem: "PEM".into(), ..Snapshot::default() }
    }

    fn verbs(plan: &Plan) -> Vec<String> {
        plan.writes().map(|write| format!("{} {}", write.verb(), write.name())).collect()
    }

    #[test]
    fn creates_missing_default_account_and_ca_config_map() {
        let mut facts = snapshot();
        let first = plan(&facts, at(0));
        assert_eq!(verbs(&first), ["create default", "create kube-root-ca.crt"]);
        let Some(Write::Create { object, .. }) = first.writes().last() else { panic!() };
        facts.root_ca = Some(Arc::new(serde_json::from_value(object.clone()).unwrap()));
        facts.account = Some(Arc::default());
        assert!(plan(&facts, at(0)).actions.is_empty());
        facts.ca_pem = "NEW".into();
        assert_eq!(verbs(&plan(&facts, at(0))), ["update kube-root-ca.crt"]);
    }

    #[test]
    fn skips_terminating_namespace() {
        let mut facts = snapshot();
        Arc::make_mut(&mut facts.namespace).metadata.deletion_timestamp = Some(Time(at(1)));
        assert!(plan(&facts, at(2)).actions.is_empty());
    }
}
