//! Issues certificates for the API host, and for Ingresses and Gateways that request them. Each issuer has its own loop
//! and issues one at a time: an order takes seconds, and must account for all earlier ones to stay within rate limits.

mod acme;
mod cluster;
mod conflicts;
pub(crate) mod domain;
pub(crate) mod plan;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_acme::certificate::names_and_validity;
use coracle_client::driver::Executor;
use coracle_client::events::{Recorder, Type};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_host_ownership::owners::HostOwners;
use coracle_network_client::gateway_informers::{changes, host_owners};
use coracle_objects::action::Action;
use coracle_routing::gateway::api::objects::{Gateway, GatewayClass, Objects};
use coracle_util::clock::Clock;
use futures::stream::{StreamExt as _, select_all};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use tokio::sync::watch;

pub use self::acme::AcmeConfig;
use self::plan::{Authority, IssuanceDecision, Issued, Issuer, Request};
use crate::certificates::Signer;

/// Delay after a failed API read or write.
const RETRY_DELAY: SignedDuration = SignedDuration::from_secs(10);
/// Maximum sleep: timers stop while the machine is suspended, but certificates keep ageing.
const SLEEP_MAX: Duration = Duration::from_secs(60 * 60);

/// The issuer; holds `None` if it is not configured.
enum Backend {
    Cluster(Option<cluster::ClusterIssuer>),
    Acme(Option<Box<acme::AcmeIssuer>>),
}

/// Why there is no certificate yet: an event's reason and message, and when to try again.
struct Delay {
    reason: &'static str,
    message: String,
    /// `None` for [`RETRY_DELAY`] on the issuer's clock.
    until: Option<Timestamp>,
}

/// Runs both issuers; never returns.
pub(crate) async fn run(
    client: kube::Client,
    informers: Informers,
    (signer, ca_pem): (Option<Signer>, String),
    acme: Option<AcmeConfig>,
    clock: Clock,
) {
    let has_acme = acme.is_some();
    let recorder = Recorder::new(client.clone(), "gateway-issuer", "").with_clock(clock.clone());
    let (changed, owner_changes) = watch::channel(());
    let start = |backend, clock| {
        let executor = Executor::new(client.clone(), recorder.clone());
        let informers = informers.clone();
        let recorder = recorder.clone();
        IssuerLoop {
            backend,
            clock,
            has_acme,
            informers,
            executor,
            recorder,
            unsaved: HashMap::new(),
            warned: HashMap::new(),
        }
        .run(client.clone(), owner_changes.clone())
    };
    let executor = Executor::new(client.clone(), recorder.clone());
    let acme = acme.map(|config| {
        Box::new(acme::AcmeIssuer { config, client: client.clone(), informers: informers.clone(), executor })
    });
    let cluster = signer.map(|signer| cluster::ClusterIssuer { signer, ca_pem });
    // An external CA follows real time, not the cluster clock.
    tokio::join!(
        start(Backend::Cluster(cluster), clock),
        start(Backend::Acme(acme), Clock::default()),
        conflicts::run(client.clone(), informers.clone(), recorder.clone(), changed)
    );
}

struct IssuerLoop {
    backend: Backend,
    clock: Clock,
    has_acme: bool,
    informers: Informers,
    executor: Executor,
    recorder: Recorder,
    /// Certificates whose Secrets could not be written. Ordering them again would use up the rate limits.
    unsaved: HashMap<ObjectKey, (Request, Issued)>,
    /// The latest warning for each Secret, which is not repeated.
    warned: HashMap<ObjectKey, String>,
}

impl IssuerLoop {
    async fn run(mut self, client: kube::Client, mut owner_changes: watch::Receiver<()>) {
        let ingresses = self.informers.get::<Ingress>();
        let classes = self.informers.get::<IngressClass>();
        tokio::join!(ingresses.synced(), classes.synced());
        let mut wakes = select_all([
            changes(&ingresses, affects_requests),
            changes(&classes, |_| true),
            changes(&self.informers.get::<Gateway>(), |_| true),
            changes(&self.informers.get::<GatewayClass>(), |_| true),
        ]);
        // Secrets are watched from the first request on.
        let mut secrets: Option<Informer<Secret>> = None;
        let mut jumps = self.clock.jumps();
        loop {
            let mut next = None;
            let requests = self.requests();
            // Read after the requests, so that it includes their claims.
            let mut owners = match requests.is_empty() {
                true => HostOwners::default(),
                false => host_owners(&client, &self.informers).await,
            };
            // The CA remembers that the account controls this host, and would not challenge another order for it. That
            // must be prevented even while the IngressClass is missing.
            if let Some(host) = self.backend.api_host() {
                owners.reserve(host);
            }
            for request in requests {
                let secrets = secrets.get_or_insert_with(|| {
                    let secrets = self.informers.get::<Secret>();
                    self.executor.observe_writes_with(&secrets);
                    wakes.push(changes(&secrets, is_relevant));
                    secrets
                });
                secrets.synced().await;
                next = next.into_iter().chain(self.reconcile(request, &owners, secrets).await).min();
            }
            let delay = next.map(|next| self.clock.until(next));
            tokio::select! {
                Some(()) = wakes.next() => {}
                Ok(()) = owner_changes.changed() => {}
                () = jumps.next() => {}
                () = tokio::time::sleep(delay.unwrap_or(SLEEP_MAX).min(SLEEP_MAX)) => {}
            }
        }
    }

    /// The requests for this issuer; the cluster issuer also gets those with an unknown issuer. Drops the
    /// state of all others.
    fn requests(&mut self) -> Vec<Request> {
        let informers = &self.informers;
        let objects = Objects {
            classes: informers.get().list(),
            gateways: informers.get().list(),
            ..Objects::default()
        };
        let mut requests =
            plan::requests(&informers.get().list(), &informers.get().list(), &objects, self.has_acme);
        requests.retain(|request| {
            (request.issuer == Ok(Issuer::Acme)) == matches!(self.backend, Backend::Acme(_))
        });
        requests.splice(..0, self.backend.api_host().map(Request::for_api_host));
        self.warned.retain(|key, _| {
            requests.iter().any(|request| request.secret == key.name && request.namespace == key.namespace)
        });
        self.unsaved.retain(|_, (request, _)| requests.contains(request));
        requests
    }

    /// Reconciles one request and returns when to requeue it.
    async fn reconcile(
        &mut self,
        request: Request,
        owners: &HostOwners,
        secrets: &Informer<Secret>,
    ) -> Option<Timestamp> {
        let key = ObjectKey::new(&request.namespace, &request.secret);
        let secret = secrets.get_key(&key);
        let authority = self.backend.authority().filter(|_| request.issuer.is_ok());
        let inspect = match self.clock.offset().is_zero() {
            true => names_and_validity,
            false => cluster::inspect_with_advanced_clock,
        };
        let (reason, message, until) =
            match request.decide(authority, secret.as_deref(), inspect, self.clock.now()) {
                IssuanceDecision::Keep(until) => return Some(until),
                IssuanceDecision::Refuse(reason, message) => (reason, message, None),
                IssuanceDecision::Issue { .. } if let Some(message) = request.ownership_error(owners) => {
                    ("HostConflict", message, None)
                }
                IssuanceDecision::Issue { is_renewal } => {
                    match self.issue(&key, &request, is_renewal, secret.as_deref()).await {
                        Ok(()) => {
                            self.warned.remove(&key);
                            let message = format!("Issued a new certificate in Secret {}", request.secret);
                            self.recorder.event(&request.regarding, Type::Normal, "Issued", &message);
                            return None;
                        }
                        Err(Delay { reason, message, until }) => (
                            reason,
                            format!("Failed to issue a certificate for Secret {}: {message}", request.secret),
                            until.or_else(|| Some(self.clock.now() + RETRY_DELAY)),
                        ),
                    }
                }
            };
        if self.warned.get(&key) != Some(&message) {
            self.recorder.event(&request.regarding, Type::Warning, reason, &message);
            // Without this certificate, remote users cannot read the event.
            if request.is_for_api_host() {
                tracing::warn!("{message}");
            }
            self.warned.insert(key, message);
        }
        until
    }

    async fn issue(
        &mut self,
        key: &ObjectKey,
        request: &Request,
        is_renewal: bool,
        secret: Option<&Secret>,
    ) -> Result<(), Delay> {
        let Some(authority) = self.backend.authority() else { return Ok(()) };
        let issued = match (self.unsaved.remove(key), &self.backend) {
            (Some((_, issued)), _) => issued,
            (None, Backend::Cluster(Some(cluster))) => cluster.issue(request).map_err(Delay::failed)?,
            (None, Backend::Acme(Some(acme))) => acme.issue(request, is_renewal).await?,
            (None, Backend::Cluster(None) | Backend::Acme(None)) => return Ok(()),
        };
        let outcome =
            self.executor.apply(vec![Action::Write(request.write_secret(authority, secret, &issued))]).await;
        self.executor.wait_until_observed(&outcome).await;
        let Some(failure) = outcome.failure else { return Ok(()) };
        self.unsaved.insert(key.clone(), (request.clone(), issued));
        Err(Delay::failed(failure.message()))
    }
}

impl Backend {
    fn api_host(&self) -> Option<String> {
        let Self::Acme(Some(acme)) = self else { return None };
        acme.config.api_host()
    }

    fn authority(&self) -> Option<Authority<'_>> {
        match self {
            Self::Cluster(cluster) => cluster.as_ref().map(|cluster| Authority {
                issuer: Issuer::Cluster,
                id: "cluster",
                ca_pem: &cluster.ca_pem,
                has_wildcards: true,
            }),
            Self::Acme(acme) => acme.as_ref().map(|acme| Authority {
                issuer: Issuer::Acme,
                id: &acme.config.directory,
                ca_pem: "",
                has_wildcards: acme.config.dns_webhook.is_some(),
            }),
        }
    }
}

impl Delay {
    /// A failure that is retried after the standard delay.
    fn failed(message: String) -> Self {
        Self { reason: "IssuingFailed", message, until: None }
    }
}

/// Whether a change can affect requests. Each pass reads all Ingresses, so status updates and those without
/// TLS are ignored.
fn affects_requests(change: &Delta<Ingress>) -> bool {
    let has_tls = |ingress: &Arc<Ingress>| ingress.spec.as_ref().is_some_and(|spec| spec.tls.is_some());
    let is_same = |old: &Ingress, new: &Ingress| {
        old.spec == new.spec && old.metadata.annotations == new.metadata.annotations
    };
    change.old().into_iter().chain([change.object()]).any(has_tls)
        && !matches!(change, Delta::Updated { old, new } if is_same(old, new))
}

/// Any deletion counts, since a conflicting Secret may be of any type.
fn is_relevant(change: &Delta<Secret>) -> bool {
    matches!(change, Delta::Deleted(_)) || change.object().type_.as_deref() == Some("kubernetes.io/tls")
}

#[cfg(test)]
mod tests {
    use coracle_test_support::fake_api::FakeApi;
    use k8s_openapi::api::core::v1::ObjectReference;
    use serde_json::{Value, json};
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test]
    async fn the_retry_delay_follows_the_cluster_clock() {
        let clock = Clock::movable();
        clock.advance(Duration::from_secs(3600)).unwrap();
        let earliest = clock.now() + RETRY_DELAY;
        let client = FakeApi::default().client("controller");
        let recorder = Recorder::new(client.clone(), "gateway-issuer", "");
        let signer: Signer = Arc::new(|_, _| Err(coracle_pki::Error::Refused("no key")));
        let mut issuer = IssuerLoop {
            backend: Backend::Cluster(Some(cluster::ClusterIssuer { signer, ca_pem: String::new() })),
            clock,
            has_acme: false,
            informers: Informers::new(client.clone(), CancellationToken::new()),
            executor: Executor::new(client, recorder.clone()),
            recorder,
            unsaved: HashMap::new(),
            warned: HashMap::new(),
        };
        let request = Request {
            namespace: "ns".to_owned(),
            secret: "tls".to_owned(),
            hosts: ["a.localhost".to_owned()].into(),
            issuer: Ok(Issuer::Cluster),
            regarding: ObjectReference::default(),
            app: None,
        };
        let secrets = issuer.informers.get::<Secret>();
        assert!(issuer.reconcile(request, &HostOwners::default(), &secrets).await.unwrap() >= earliest);
    }

    fn updated<K>(old: &Arc<K>, new: &Arc<K>) -> Delta<K> {
        Delta::Updated { old: Arc::clone(old), new: Arc::clone(new) }
    }

    #[test]
    fn only_the_spec_and_annotations_of_ingresses_with_tls_wake_the_issuer() {
        let ingress = |object: Value| Arc::new(serde_json::from_value::<Ingress>(object).unwrap());
        let spec = |secret: &str| json!({ "tls": [{ "secretName": secret }] });
        let plain = ingress(json!({ "spec": {} }));
        let plain_with_class = ingress(json!({ "spec": { "ingressClassName": "other" } }));
        let tls = ingress(json!({ "spec": spec("a") }));
        let other_secret = ingress(json!({ "spec": spec("b") }));
        let annotated = ingress(json!({ "metadata": { "annotations": { "k": "v" } }, "spec": spec("a") }));
        let labelled = ingress(json!({ "metadata": { "labels": { "k": "v" } }, "spec": spec("a") }));
        let with_status = ingress(json!({ "spec": spec("a"), "status": { "loadBalancer": {} } }));
        let rows = [
            ("added with TLS", Delta::Added(tls.clone()), true),
            ("added without TLS", Delta::Added(plain.clone()), false),
            ("gains TLS", updated(&plain, &tls), true),
            ("loses TLS", updated(&tls, &plain), true),
            ("spec changes with TLS", updated(&tls, &other_secret), true),
            ("spec changes without TLS", updated(&plain, &plain_with_class), false),
            ("annotations change", updated(&tls, &annotated), true),
            ("labels change", updated(&tls, &labelled), false),
            ("status changes", updated(&tls, &with_status), false),
            ("deleted with TLS", Delta::Deleted(tls), true),
            ("deleted without TLS", Delta::Deleted(plain), false),
        ];
        for (name, change, wakes) in rows {
            assert_eq!(affects_requests(&change), wakes, "{name}");
        }
    }

    #[test]
    fn only_tls_secrets_and_deletions_wake_the_issuer() {
        let secret = |kind: &str| Arc::new(Secret { type_: Some(kind.to_owned()), ..Secret::default() });
        let tls = secret("kubernetes.io/tls");
        let opaque = secret("Opaque");
        let rows = [
            ("TLS added", Delta::Added(tls.clone()), true),
            ("TLS updated", updated(&tls, &tls), true),
            ("TLS deleted", Delta::Deleted(tls), true),
            ("Opaque added", Delta::Added(opaque.clone()), false),
            ("Opaque updated", updated(&opaque, &opaque), false),
            ("Opaque deleted", Delta::Deleted(opaque), true),
        ];
        for (name, change, wakes) in rows {
            assert_eq!(is_relevant(&change), wakes, "{name}");
        }
    }
}
