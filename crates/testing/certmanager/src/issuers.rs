//! Issuers and ClusterIssuers: what they sign with, and the controller that reports whether they can.

use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, Queue, SnapshotError};
use coracle_client::{Delta, ObjectKey};
use coracle_objects::action::Plan;
use jiff::Timestamp;
use kube::api::DynamicObject;
use serde::Deserialize;
use serde_json::json;

use crate::COMPONENT;
use crate::objects::{
    CA_CERT, CLUSTER_ISSUER, Caches, ISSUER, NotReady, TLS_CERT, TLS_KEY, decode_spec, secret_value,
    status_write,
};
use crate::signing::{Authority, Signer};

/// Where the Secrets of ClusterIssuers are: cert-manager's default "cluster resource namespace".
const CLUSTER_RESOURCE_NAMESPACE: &str = "cert-manager";

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct IssuerSpec {
    self_signed: Option<SelfSignedSpec>,
    ca: Option<CaSpec>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SelfSignedSpec {}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct CaSpec {
    secret_name: String,
}

/// Loads what an issuer signs with.
pub(crate) fn signer(issuer: &DynamicObject, caches: &Caches) -> Result<Signer, NotReady> {
    let name = match decode_spec::<IssuerSpec>(issuer)? {
        IssuerSpec { self_signed: Some(_), ca: None } => return Ok(Signer::SelfSigned),
        IssuerSpec { self_signed: None, ca: Some(ca) } => ca.secret_name,
        _ => return Err(NotReady::invalid("invalid spec: expected exactly one of selfSigned and ca")),
    };
    let key = ObjectKey::new(secret_namespace(issuer), name);
    let missing = || NotReady::new("ErrGetKeyPair", format!("Secret {key} does not exist"));
    let secret = caches.secrets.get_key(&key).ok_or_else(missing)?;
    let [chain, private_key, root] = [TLS_CERT, TLS_KEY, CA_CERT].map(|name| secret_value(&secret, name));
    let authority = Authority::load(chain, private_key, root).map_err(|error| {
        NotReady::new("ErrInvalidKeyPair", format!("invalid CA in Secret {key}: {error}"))
    })?;
    Ok(Signer::Ca(Box::new(authority)))
}

fn secret_namespace(issuer: &DynamicObject) -> &str {
    issuer.metadata.namespace.as_deref().unwrap_or(CLUSTER_RESOURCE_NAMESPACE)
}

pub(crate) struct Issuers(Caches);

pub(crate) fn driver(client: &kube::Client, caches: &Caches) -> Driver<Issuers> {
    let enqueue = |change: &Delta<DynamicObject>, queue: &Queue<ObjectKey>| {
        queue.add(ObjectKey::of(&**change.object()))
    };
    let all = caches.clone();
    Driver::new(client.clone(), Issuers(caches.clone()))
        .workers(1)
        .watch(&caches.issuers, enqueue)
        .watch(&caches.cluster_issuers, enqueue)
        .watch(&caches.secrets, move |change, queue| {
            let ObjectKey { namespace, name } = ObjectKey::of(&**change.object());
            for issuer in all.issuers.list_in(&namespace).iter().chain(&all.cluster_issuers.list()) {
                if secret_namespace(issuer) == namespace && issuer.data["spec"]["ca"]["secretName"] == name {
                    queue.add(ObjectKey::of(&**issuer));
                }
            }
        })
}

impl Controller for Issuers {
    /// Without a namespace for a ClusterIssuer.
    type Key = ObjectKey;
    /// The issuer, and the reason and message of its condition.
    type Snapshot = (Arc<DynamicObject>, Result<(&'static str, &'static str), NotReady>);

    fn name(&self) -> &'static str {
        COMPONENT
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Self::Snapshot>, SnapshotError> {
        let Some(issuer) = self.0.issuer(key) else { return Ok(None) };
        let ready = signer(&issuer, &self.0).map(|signer| match signer {
            Signer::SelfSigned => ("IsReady", "Certificates sign themselves"),
            Signer::Ca(_) => ("KeyPairVerified", "Signing CA verified"),
        });
        Ok(Some((issuer, ready)))
    }

    fn plan(&self, (issuer, ready): &Self::Snapshot, now: Timestamp) -> Plan {
        let kind = if issuer.metadata.namespace.is_some() { ISSUER } else { CLUSTER_ISSUER };
        let mut plan = Plan::default();
        if let Some(write) = status_write(kind, issuer, json!({}), ready.as_ref().copied(), now) {
            plan.write(write);
        }
        plan
    }
}
