//! The Certificate controller. It issues a certificate into the Secret, and does so again when the spec or the
//! Secret's data changes, when the Secret is deleted, and at the renewal time.
//!
//! As with cert-manager, a new CA does not cause its certificates to be reissued, and a Secret outlives its
//! Certificate.

use std::sync::Arc;

use coracle_api::time::format_seconds;
use coracle_client::driver::{Controller, Driver, Queue, SnapshotError};
use coracle_client::{Delta, ObjectKey};
use coracle_objects::action::{Patch, Plan, Write, WrittenPart};
use coracle_objects::object::{annotation, is_deleting, name};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::DynamicObject;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::objects::{
    CA_CERT, CERTIFICATE, Caches, Kind, NotReady, TLS_CERT, TLS_KEY, is_ready, secret_name, secret_value,
    status_write,
};
use crate::request::Request;
use crate::signing::Bundle;
use crate::{COMPONENT, issuers};

/// On a Secret: a hash of its data and of the spec for which that was issued.
const FINGERPRINT: &str = "cert-manager.coracle.dev/fingerprint";
const SECRET: Kind = Kind { group: "", name: "Secret", plural: "secrets" };

pub(crate) struct Certificates(Caches);

pub(crate) struct Snapshot {
    certificate: Arc<DynamicObject>,
    outcome: Result<Issued, NotReady>,
}

/// A certificate that satisfies its spec.
struct Issued {
    request: Request,
    bundle: Bundle,
    /// The type of the Secret if the certificate is new and has yet to be written.
    pending_secret_type: Option<String>,
}

pub(crate) fn driver(client: &kube::Client, caches: &Caches) -> Driver<Certificates> {
    let for_issuers = caches.clone();
    let for_certificates = caches.clone();
    let for_secrets = caches.clone();
    let on_issuer = move |_: &Delta<DynamicObject>, queue: &Queue<ObjectKey>| {
        for_issuers
            .certificates
            .list()
            .iter()
            .for_each(|certificate| queue.add(ObjectKey::of(&**certificate)));
    };
    Driver::new(client.clone(), Certificates(caches.clone()))
        .workers(2)
        .watch(&caches.issuers, on_issuer.clone())
        .watch(&caches.cluster_issuers, on_issuer)
        .watch(&caches.certificates, move |change, queue| {
            for version in change.old().into_iter().chain([change.object()]) {
                let sharing = sharing_secret(&for_certificates, version);
                sharing.iter().for_each(|certificate| queue.add(ObjectKey::of(&**certificate)));
            }
        })
        .watch(&caches.secrets, move |change, queue| {
            let secret = &change.object().metadata;
            for certificate in for_secrets.certificates.list() {
                // One that is not ready may be waiting for the Secret of its CA.
                if !is_ready(&certificate)
                    || (certificate.metadata.namespace == secret.namespace
                        && secret_name(&certificate) == name(secret))
                {
                    queue.add(ObjectKey::of(&*certificate));
                }
            }
        })
}

/// All Certificates that name the same Secret as `certificate`.
fn sharing_secret(caches: &Caches, certificate: &DynamicObject) -> Vec<Arc<DynamicObject>> {
    let mut all = caches.certificates.list_in(certificate.metadata.namespace.as_deref().unwrap_or_default());
    all.retain(|other| secret_name(other) == secret_name(certificate));
    all
}

impl Certificates {
    /// Takes the certificate from its Secret if that is up to date, and otherwise issues one.
    async fn current_or_new(&self, certificate: &DynamicObject) -> Result<Issued, NotReady> {
        let request = Request::of(certificate)?;
        self.check_oldest(certificate)?;
        let secret = self.0.secrets.get(certificate.metadata.namespace.as_deref(), secret_name(certificate));
        let secret = secret.unwrap_or_default();
        let now = Timestamp::now();
        let [chain, key, ca] = [TLS_CERT, TLS_KEY, CA_CERT].map(|name| secret_value(&secret, name).to_vec());
        let mut issued = Issued { request, bundle: Bundle { chain, key, ca }, pending_secret_type: None };
        if issued.is_up_to_date(&secret, now) {
            return Ok(issued);
        }
        let issuer = &issued.request.issuer;
        let missing = || NotReady::new("IssuerNotFound", format!("issuer {issuer} does not exist"));
        let signer =
            issuers::signer(&*self.0.issuer(issuer).ok_or_else(missing)?, &self.0).map_err(|problem| {
                NotReady::new("IssuerNotReady", format!("issuer {issuer} is not ready: {}", problem.message))
            })?;
        // The type of a Secret is immutable.
        issued.pending_secret_type = secret.type_.clone().or_else(|| Some("kubernetes.io/tls".to_owned()));
        let signing = tokio::task::spawn_blocking(move || {
            signer.issue(&issued.request, &issued.bundle.key, now).map(|bundle| Issued { bundle, ..issued })
        });
        let signed = signing.await.unwrap_or_else(|error| Err(error.into()));
        signed.map_err(|error| NotReady::new("Failed", format!("failed to issue certificate: {error}")))
    }

    /// Lets only the oldest Certificate write a Secret. Two would replace each other's certificates forever.
    fn check_oldest(&self, certificate: &DynamicObject) -> Result<(), NotReady> {
        let sharing = sharing_secret(&self.0, certificate);
        let oldest = sharing
            .iter()
            .map(|certificate| &certificate.metadata)
            .min_by_key(|metadata| &metadata.creation_timestamp)
            .map(name);
        match oldest.filter(|oldest| *oldest != name(&certificate.metadata)) {
            Some(other) => {
                Err(NotReady::new("SecretInUse", format!("Certificate {other} has the same secretName")))
            }
            None => Ok(()),
        }
    }
}

impl Controller for Certificates {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        COMPONENT
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(certificate) =
            self.0.certificates.get_key(key).filter(|certificate| !is_deleting(&certificate.metadata))
        else {
            return Ok(None);
        };
        let outcome = self.current_or_new(&certificate).await;
        Ok(Some(Snapshot { certificate, outcome }))
    }

    fn plan(&self, Snapshot { certificate, outcome }: &Snapshot, now: Timestamp) -> Plan {
        let mut plan = Plan::default();
        let mut status = json!({});
        if let Ok(issued) = outcome {
            let mut revision = certificate.data["status"]["revision"].as_u64().unwrap_or_default();
            if let Some(secret_type) = &issued.pending_secret_type {
                plan.write(issued.secret_write(certificate, secret_type));
                revision = revision.saturating_add(1);
            }
            let period = issued.bundle.validity();
            let renewal = issued.renewal_time();
            plan.requeue_at = renewal;
            status = json!({
                "revision": revision.max(1),
                "notBefore": period.map(|(start, _)| format_seconds(start)),
                "notAfter": period.map(|(_, end)| format_seconds(end)),
                "renewalTime": renewal.map(format_seconds),
            });
        }
        let ready = outcome.as_ref().map(|_| ("Ready", "Certificate is up to date and has not expired"));
        if let Some(write) = status_write(CERTIFICATE, certificate, status, ready, now) {
            plan.write(write);
        }
        plan
    }
}

impl Issued {
    fn is_up_to_date(&self, secret: &Secret, now: Timestamp) -> bool {
        annotation(&secret.metadata, FINGERPRINT) == Some(self.fingerprint().as_str())
            && self.renewal_time().is_some_and(|renewal| now < renewal)
    }

    fn renewal_time(&self) -> Option<Timestamp> {
        self.bundle.validity()?.0.checked_add(self.request.renew_after).ok()
    }

    fn fingerprint(&self) -> String {
        let Bundle { chain, key, ca } = &self.bundle;
        let spec = Sha256::new().chain_update(json!(self.request.spec).to_string());
        hex::encode(spec.chain_update(chain).chain_update(key).chain_update(ca).finalize())
    }

    fn secret_write(&self, certificate: &DynamicObject, secret_type: &str) -> Write {
        let spec = &self.request.spec;
        let mut annotations = json!(spec.secret_template.annotations);
        annotations[FINGERPRINT] = json!(self.fingerprint());
        annotations["cert-manager.io/certificate-name"] = json!(certificate.metadata.name);
        annotations["cert-manager.io/issuer-name"] = json!(spec.issuer_ref.name);
        annotations["cert-manager.io/issuer-kind"] = json!(spec.issuer_ref.kind);
        annotations["cert-manager.io/issuer-group"] = json!(spec.issuer_ref.group);
        let Bundle { chain, key, ca } = self.bundle.clone();
        let object = json!({
            "apiVersion": "v1", "kind": "Secret", "type": secret_type,
            "metadata": { "name": spec.secret_name, "labels": spec.secret_template.labels, "annotations": annotations },
            "data": { TLS_CERT: ByteString(chain), TLS_KEY: ByteString(key), CA_CERT: ByteString(ca) },
        });
        let secret = ObjectKey { name: spec.secret_name.clone(), ..ObjectKey::of(certificate) };
        let patch = Patch::Apply { manager: COMPONENT, object };
        Write::Patch { target: SECRET.target(&secret), part: WrittenPart::Main, patch }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signing::Signer;

    #[test]
    fn certificate_is_up_to_date_until_its_renewal_time() {
        let spec = json!({
            "secretName": "s", "issuerRef": { "name": "i" }, "commonName": "a", "duration": "3h",
            "privateKey": { "algorithm": "Ed25519" },
        });
        let request =
            Request::of(&serde_json::from_value(json!({ "metadata": {}, "spec": spec })).unwrap()).unwrap();
        let at = |seconds: i64| Timestamp::from_second(1_800_000_000 + seconds).unwrap();
        let bundle = Signer::SelfSigned.issue(&request, &[], at(0)).unwrap();
        let issued = Issued { request, bundle, pending_secret_type: None };
        let mut secret = Secret::default();
        assert!(!issued.is_up_to_date(&secret, at(0)));
        secret.metadata.annotations = Some([(FINGERPRINT.to_owned(), issued.fingerprint())].into());
        assert!(issued.is_up_to_date(&secret, at(7199)) && !issued.is_up_to_date(&secret, at(7200)));
    }
}
