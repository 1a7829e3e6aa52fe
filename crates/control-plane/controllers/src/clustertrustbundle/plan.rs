//! Publishes the CAs that verify the API server as the only ClusterTrustBundle of its signer. The name is derived
//! from the content, as in kube-controller-manager.

use std::sync::Arc;

use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use k8s_openapi::api::certificates::v1::{ClusterTrustBundle, ClusterTrustBundleSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sha2::{Digest as _, Sha256};

/// The signer of the API server's serving certificate.
pub const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
/// How much of the content's hash is in the name.
const HASH_BYTES: usize = 12;

/// What is published, and what should be.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The CA certificates, as PEM.
    pub ca_pem: Arc<str>,
    /// The bundles of [`SIGNER`].
    pub bundles: Vec<Arc<ClusterTrustBundle>>,
}

/// Plans the current bundle, and then the deletion of all others.
#[must_use]
pub fn plan(Snapshot { ca_pem, bundles }: &Snapshot) -> Plan {
    let hash = hex::encode(&Sha256::digest(ca_pem.as_bytes())[..HASH_BYTES]);
    let name = format!("{}:{hash}", SIGNER.replace('/', ":"));
    let spec =
        ClusterTrustBundleSpec { signer_name: Some(SIGNER.to_owned()), trust_bundle: ca_pem.to_string() };
    let (current, others): (Vec<_>, Vec<_>) =
        bundles.iter().partition(|bundle| object::name(&bundle.metadata) == name);
    let mut plan = Plan::default();
    match current.first() {
        Some(current) if current.spec == spec => {}
        Some(current) => {
            plan.write(Write::update(&ClusterTrustBundle { metadata: current.metadata.clone(), spec }))
        }
        None => {
            let metadata = ObjectMeta { name: Some(name), ..ObjectMeta::default() };
            plan.write(Write::create(&ClusterTrustBundle { metadata, spec }));
        }
    }
    for other in others.into_iter().filter(|bundle| !object::is_deleting(&bundle.metadata)) {
        plan.write(Write::delete(&**other));
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publishes_new_ca_before_deleting_the_old_bundle() {
        let writes = |ca_pem: &str, bundles: &[&ClusterTrustBundle]| {
            let bundles = bundles.iter().map(|bundle| Arc::new((*bundle).clone())).collect();
            plan(&Snapshot { ca_pem: ca_pem.into(), bundles }).writes().cloned().collect::<Vec<_>>()
        };
        let verbs = |writes: Vec<Write>| writes.iter().map(Write::verb).collect::<Vec<_>>();
        let Some(Write::Create { object, .. }) = writes("old", &[]).pop() else { panic!() };
        let mut published: ClusterTrustBundle = serde_json::from_value(object).unwrap();
        assert!(writes("old", &[&published]).is_empty());
        assert_eq!(verbs(writes("new", &[&published])), ["create", "delete"]);
        published.spec.trust_bundle = "tampered".to_owned();
        assert_eq!(verbs(writes("old", &[&published])), ["update"]);
    }
}
