//! Certificates that Ingresses and Gateways request by annotation: collects the requests, decides when to
//! issue, and builds the Secret. A certificate that Coracle did not issue is never overwritten.

mod ledger;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coracle_host_ownership::owners::HostOwners;
use coracle_host_ownership::served;
use coracle_objects::action::Write;
use coracle_objects::gateway::{ISSUED_DIGEST, ISSUER, tls_field_path};
use coracle_objects::object;
use coracle_objects::object::annotation;
use coracle_objects::well_known::APP_LABEL;
use coracle_routing::gateway::api::objects::Objects;
use coracle_routing::gateway::copies::{AUTHORITIES, CERTIFICATE, PRIVATE_KEY};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ObjectReference, Secret};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use sha2::{Digest as _, Sha256};

pub use self::ledger::Ledger;
use crate::issuer::domain::{API_NAMESPACE, API_SECRET};

/// On a Secret: who issued its certificate, as [`Authority::id`].
const ISSUED_BY: &str = "gateway.coracle.dev/issued-by";
/// The reserved domains (RFC 6761) that the cluster CA signs for. Signing any other name would let the author
/// of an Ingress impersonate the API server, a node or a webhook.
const DEVELOPMENT_DOMAINS: [&str; 2] = [".localhost", ".test"];
/// Maximum names in one certificate (Let's Encrypt's limit); a request for more is rejected.
const HOSTS_MAX: usize = 100;
/// Maximum `tls` entries of one Ingress that request a certificate; further ones are ignored.
const REQUESTS_MAX: usize = 100;
/// The lifetime of certificates issued by the cluster CA, in seconds.
pub const CLUSTER_LIFETIME_S: i64 = 90 * 24 * 60 * 60;

/// The type of issuer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Issuer {
    /// The cluster's own CA.
    Cluster,
    /// The configured ACME server.
    Acme,
}

/// An issuer that is available to the controller.
#[derive(Debug, Clone, Copy)]
pub struct Authority<'a> {
    /// Its type.
    pub issuer: Issuer,
    /// `cluster`, or the ACME directory URL. A certificate from another issuer, such as a staging server, is
    /// replaced.
    pub id: &'a str,
    /// The root CAs; empty for a publicly trusted issuer. A certificate is replaced when they change.
    pub ca_pem: &'a str,
    /// Whether it can issue wildcard certificates.
    pub has_wildcards: bool,
}

/// A requested certificate.
#[derive(Debug, Clone, PartialEq)]
pub struct Request {
    /// Namespace of the Secret and its requesters.
    pub namespace: String,
    /// Name of the Secret.
    pub secret: String,
    /// The hosts of all requesters with this Secret and issuer.
    pub hosts: BTreeSet<String>,
    /// The oldest requester's issuer, or its invalid [`ISSUER`] value.
    pub issuer: Result<Issuer, String>,
    /// The oldest requester, which gets the events.
    pub regarding: ObjectReference,
    /// The App that controls the oldest requester, and therefore owns the Secret.
    pub app: Option<AppOwner>,
}

/// The App that an Ingress belongs to.
#[derive(Debug, Clone, PartialEq)]
pub struct AppOwner {
    /// The value of [`APP_LABEL`].
    label: String,
    reference: OwnerReference,
}

/// A certificate's hosts, `notBefore` and `notAfter`.
pub type CertificateInfo = (Vec<String>, Timestamp, Timestamp);

/// What to do about a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IssuanceDecision {
    /// Keep the certificate until this renewal time.
    Keep(Timestamp),
    /// Only record a warning with this reason and message.
    Refuse(&'static str, String),
    /// Get a certificate.
    Issue {
        /// Whether it replaces a certificate from this CA for the same names.
        is_renewal: bool,
    },
}

/// Collects the requests of the Ingresses and Gateways that Coracle serves. The annotations of cert-manager
/// and kube-lego count only if ACME is configured; otherwise they are meant for another controller.
#[must_use]
pub fn requests(
    ingresses: &[Arc<Ingress>],
    classes: &[Arc<IngressClass>],
    objects: &Objects,
    has_acme: bool,
) -> Vec<Request> {
    let mut all = Vec::new();
    for ingress in ingresses.iter().filter(|ingress| served::is_served(ingress, classes)) {
        let entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()).take(REQUESTS_MAX);
        let named =
            entries.filter_map(|tls| Some((tls.secret_name.clone()?, tls.hosts.clone().unwrap_or_default())));
        for (created, mut request) in requests_of(&**ingress, named, has_acme) {
            request.regarding.field_path = Some(tls_field_path(&request.secret));
            request.app = AppOwner::of(&ingress.metadata);
            all.push((created, request));
        }
    }
    for (gateway, _) in objects.our_gateways() {
        all.extend(requests_of(gateway, gateway.own_tls_secrets(), has_acme));
    }
    all.sort_by_key(|(created, _)| *created);
    let mut merged: BTreeMap<(String, String), Request> = BTreeMap::new();
    for (_, request) in all {
        let older = merged
            .entry((request.namespace.clone(), request.secret.clone()))
            .or_insert_with(|| request.clone());
        if older.issuer == request.issuer {
            older.hosts.extend(request.hosts);
        }
    }
    // Gateways would get a copy of the key.
    merged.into_values().filter(|request| !request.is_for_api_host()).collect()
}

fn requests_of<K: k8s_openapi::Resource + k8s_openapi::Metadata<Ty = ObjectMeta>>(
    requester: &K,
    secrets: impl Iterator<Item = (String, Vec<String>)>,
    has_acme: bool,
) -> Vec<(Option<Timestamp>, Request)> {
    let meta = requester.metadata();
    let is_conventional = annotation(meta, "kubernetes.io/tls-acme") == Some("true")
        || annotation(meta, "cert-manager.io/cluster-issuer").is_some();
    let issuer = match annotation(meta, ISSUER) {
        _ if object::is_deleting(meta) => return Vec::new(),
        Some("cluster") => Ok(Issuer::Cluster),
        Some("acme") => Ok(Issuer::Acme),
        Some(other) => Err(other.to_owned()),
        None if is_conventional && has_acme => Ok(Issuer::Acme),
        None => return Vec::new(),
    };
    let regarding = ObjectReference {
        api_version: Some(K::API_VERSION.to_owned()),
        kind: Some(K::KIND.to_owned()),
        namespace: meta.namespace.clone(),
        name: meta.name.clone(),
        uid: meta.uid.clone(),
        ..ObjectReference::default()
    };
    let request = |(secret, hosts): (String, Vec<String>)| Request {
        namespace: meta.namespace.clone().unwrap_or_default(),
        secret,
        hosts: hosts.into_iter().collect(),
        issuer: issuer.clone(),
        regarding: regarding.clone(),
        app: None,
    };
    secrets.map(|named| (meta.creation_timestamp.as_ref().map(|time| time.0), request(named))).collect()
}

impl Request {
    /// The servers' request. Its events are recorded for the Secret.
    #[must_use]
    pub fn for_api_host(host: String) -> Self {
        let regarding = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Secret".to_owned()),
            namespace: Some(API_NAMESPACE.to_owned()),
            name: Some(API_SECRET.to_owned()),
            ..ObjectReference::default()
        };
        Self {
            namespace: API_NAMESPACE.to_owned(),
            secret: API_SECRET.to_owned(),
            hosts: [host].into(),
            issuer: Ok(Issuer::Acme),
            regarding,
            app: None,
        }
    }

    /// Whether this is the servers' request, whose challenges gateways must not get.
    #[must_use]
    pub fn is_for_api_host(&self) -> bool {
        self.namespace == API_NAMESPACE && self.secret == API_SECRET
    }

    /// Decides whether to issue, given the current Secret. `authority` is `None` if the requested issuer is
    /// unavailable. A certificate is renewed after two thirds of its lifetime, as Let's Encrypt recommends.
    #[must_use]
    pub fn decide(
        &self,
        authority: Option<Authority<'_>>,
        secret: Option<&Secret>,
        inspect: fn(&[u8]) -> Option<CertificateInfo>,
        now: Timestamp,
    ) -> IssuanceDecision {
        let authority = match self.check(authority) {
            Ok(authority) => authority,
            Err(message) => {
                return IssuanceDecision::Refuse(
                    "CannotIssue",
                    format!("Failed to issue a certificate for Secret {}: {message}", self.secret),
                );
            }
        };
        let Some(secret) = secret else { return IssuanceDecision::Issue { is_renewal: false } };
        let value =
            |key| secret.data.as_ref().and_then(|data| data.get(key)).map_or(&[][..], |value| &value.0);
        let chain = value(CERTIFICATE);
        if annotation(&secret.metadata, ISSUED_DIGEST) != Some(&digest(chain)) {
            let message = format!(
                "Secret {} contains a certificate not issued by Coracle; delete the Secret to request one",
                self.secret
            );
            return IssuanceDecision::Refuse("SecretNotOwned", message);
        }
        let is_current = annotation(&secret.metadata, ISSUED_BY) == Some(authority.id)
            && (authority.ca_pem.is_empty() || value(AUTHORITIES) == authority.ca_pem.as_bytes());
        let ours = inspect(chain).filter(|_| is_current);
        match ours.filter(|(hosts, ..)| self.hosts.iter().all(|host| hosts.contains(host))) {
            None => IssuanceDecision::Issue { is_renewal: false },
            Some((hosts, begin, end)) => match end - end.duration_since(begin) / 3 {
                due if now < due => IssuanceDecision::Keep(due),
                _ => IssuanceDecision::Issue { is_renewal: hosts.len() == self.hosts.len() },
            },
        }
    }

    /// Why the namespace may not have this certificate, as an event message; `None` if it may.
    #[must_use]
    pub fn ownership_error(&self, owners: &HostOwners) -> Option<String> {
        if self.is_for_api_host() {
            return None;
        }
        self.hosts.iter().find_map(|host| {
            let denial = owners.check_certificate(&host.to_ascii_lowercase(), &self.namespace).err()?;
            Some(format!("Failed to issue a certificate for {host} in Secret {}: {denial}", self.secret))
        })
    }

    fn check<'a>(&self, authority: Option<Authority<'a>>) -> Result<Authority<'a>, String> {
        let authority = authority.ok_or_else(|| match &self.issuer {
            Ok(Issuer::Acme) => "the controllers were started without --acme-directory".to_owned(),
            Ok(Issuer::Cluster) => "the controllers do not have the cluster CA key".to_owned(),
            Err(other) => format!("{ISSUER} must be acme or cluster, not {other:?}"),
        })?;
        if self.hosts.is_empty() || self.hosts.len() > HOSTS_MAX {
            return Err(format!("a certificate must list 1 to {HOSTS_MAX} hosts"));
        }
        for host in &self.hosts {
            if authority.issuer == Issuer::Cluster
                && !DEVELOPMENT_DOMAINS.iter().any(|domain| host.ends_with(domain))
            {
                return Err(format!(
                    "the cluster CA signs only names under .localhost and .test, not {host}"
                ));
            }
            if host.starts_with('*') && !authority.has_wildcards {
                return Err(format!(
                    "a certificate for {host} requires starting the controllers with --acme-dns-webhook"
                ));
            }
        }
        Ok(authority)
    }

    /// Stores a certificate as cert-manager does, in a new Secret or in the one that [`Self::decide`] saw.
    #[must_use]
    pub fn write_secret(
        &self,
        authority: Authority<'_>,
        existing: Option<&Secret>,
        issued: &Issued,
    ) -> Write {
        let mut secret = existing.cloned().unwrap_or_default();
        (secret.metadata.namespace, secret.metadata.name) =
            (Some(self.namespace.clone()), Some(self.secret.clone()));
        secret.type_ = Some("kubernetes.io/tls".to_owned());
        if let Some(app) = &self.app {
            app.mark(&mut secret.metadata);
        }

        let issuer = if authority.issuer == Issuer::Acme { "acme" } else { "cluster" };
        let annotations = [
            ("cert-manager.io/alt-names", self.hosts.iter().cloned().collect::<Vec<_>>().join(",")),
            ("cert-manager.io/certificate-name", self.secret.clone()),
            ("cert-manager.io/issuer-name", issuer.to_owned()),
            (ISSUED_BY, authority.id.to_owned()),
            (ISSUED_DIGEST, digest(issued.chain_pem.as_bytes())),
        ];
        secret
            .metadata
            .annotations
            .get_or_insert_default()
            .extend(annotations.map(|(key, value)| (key.to_owned(), value)));
        let data = secret.data.get_or_insert_default();
        for (key, pem) in [
            (CERTIFICATE, issued.chain_pem.as_str()),
            (PRIVATE_KEY, &issued.key_pem),
            (AUTHORITIES, authority.ca_pem),
        ] {
            match pem.is_empty() {
                true => data.remove(key),
                false => data.insert(key.to_owned(), ByteString(pem.into())),
            };
        }
        if existing.is_some() { Write::update(&secret) } else { Write::create(&secret) }
    }
}

impl AppOwner {
    fn of(ingress: &ObjectMeta) -> Option<Self> {
        let label = object::label(ingress, APP_LABEL)?.to_owned();
        let reference = object::controller_of(ingress).filter(|owner| is_app(owner))?.clone();
        Some(Self { label, reference })
    }

    /// Makes the App the controller of a Secret, in place of an earlier App. Any other controller retains the Secret.
    fn mark(&self, secret: &mut ObjectMeta) {
        if object::controller_of(secret).is_some_and(|owner| !is_app(owner)) {
            return;
        }
        secret.labels.get_or_insert_default().insert(APP_LABEL.to_owned(), self.label.clone());

        let owners = secret.owner_references.get_or_insert_default();
        owners.retain(|owner| !is_app(owner));
        owners.push(self.reference.clone());
    }
}

fn is_app(owner: &OwnerReference) -> bool {
    let group = owner.api_version.split_once('/').map(|(group, _)| group);
    owner.kind == "App" && group == Some("apps.coracle.dev")
}

/// A new certificate.
#[derive(Clone)]
pub struct Issued {
    /// The leaf certificate and the intermediates.
    pub chain_pem: String,
    /// Its key.
    pub key_pem: String,
}

/// The name of the Secret that has the account at the ACME server with this directory.
#[must_use]
pub fn account_secret_name(directory: &str) -> String {
    format!("coracle-acme-{}", &digest(directory.as_bytes())[..16])
}

fn digest(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}
