//! CertificateSigningRequests: reconciles each one, using a SubjectAccessReview of its requester.

mod join;
pub(crate) mod plan;

use std::sync::Arc;

use coracle_client::driver::{Controller, Driver, SnapshotError};
use coracle_client::{Api, Delta, Informer, Informers, ObjectKey};
use coracle_objects::action::Plan;
use coracle_objects::device::is_device;
use coracle_objects::node_grant::JOIN_TOKEN;
use coracle_objects::object;
use coracle_objects::pod::node_name;
use jiff::Timestamp;
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::core::v1::{Node, Pod, Secret};
use kube::api::PostParams;

use self::plan::{SigningParams, Snapshot};

pub(crate) const NAME: &str = "certificate-controller";
/// The index of Nodes by the ID of their join token.
const BY_TOKEN: &str = "join-token";

/// Signs a PEM request with the cluster CA. Returns the PEM certificate.
pub type Signer = Arc<dyn Fn(&[u8], &SigningParams) -> Result<String, coracle_pki::Error> + Send + Sync>;

pub(crate) struct Certificates {
    client: kube::Client,
    requests: Informer<CertificateSigningRequest>,
    nodes: Informer<Node>,
    pods: Informer<Pod>,
    signer: Option<Signer>,
}

/// Extends certificate lifetimes by the cluster clock's offset. Validity still starts by the system clock,
/// which is what TLS checks.
pub(crate) fn with_cluster_clock(signer: Signer, clock: coracle_util::clock::Clock) -> Signer {
    Arc::new(move |request, signing| {
        let lifetime_s = signing.lifetime_s.saturating_add_unsigned(clock.offset().as_secs());
        signer(request, &SigningParams { lifetime_s, ..signing.clone() })
    })
}

pub(crate) fn driver(
    client: &kube::Client,
    informers: &Informers,
    signer: Option<Signer>,
) -> Driver<Certificates> {
    let requests = informers.get::<CertificateSigningRequest>();
    let nodes = informers.get::<Node>();
    let pods = informers.get::<Pod>();
    nodes.add_index(BY_TOKEN, |node| {
        Vec::from_iter(object::annotation(&node.metadata, JOIN_TOKEN).map(str::to_owned))
    });
    let controller = Certificates {
        client: client.clone(),
        requests: requests.clone(),
        nodes: nodes.clone(),
        pods: pods.clone(),
        signer,
    };
    let known = requests.clone();
    Driver::new(client.clone(), controller)
        .depends_on(&pods)
        .watch(&requests, |change, queue| queue.add(ObjectKey::of(&**change.object())))
        .watch(&nodes, move |change, queue| {
            // A request waits for the Node that its certificate is bound to.
            if matches!(change, Delta::Added(_)) {
                let waiting = known.list().into_iter().filter(|request| plan::needs_signing(request));
                waiting.for_each(|request| queue.add(ObjectKey::of(&*request)));
            }
        })
}

impl Certificates {
    /// Whether the requester is authorized to create this CSR subresource.
    async fn is_authorized(
        &self,
        request: &CertificateSigningRequest,
        subresource: &str,
    ) -> Result<bool, SnapshotError> {
        let review = access_review(request, subresource);
        let reviews: Api<SubjectAccessReview> = Api::all(self.client.clone());
        let response = reviews.create(&PostParams::default(), &review).await;
        let response =
            response.map_err(|source| SnapshotError::read("the CSR requester's permissions", source))?;
        Ok(response.status.is_some_and(|status| status.allowed))
    }

    /// Whether a join token was deleted or has expired. As in authentication, the system clock decides.
    async fn is_token_revoked(&self, id: &str) -> Result<bool, SnapshotError> {
        let secrets: Api<Secret> = Api::namespaced(self.client.clone(), "kube-system");
        let secret = secrets.get_opt(&format!("bootstrap-token-{id}")).await;
        let secret = secret.map_err(|source| SnapshotError::read("the CSR's join token", source))?;
        Ok(secret.is_none_or(|secret| !join::is_token_valid(&secret, Timestamp::now())))
    }
}

/// Checks whether the requester may create `subresource` of CertificateSigningRequests.
fn access_review(request: &CertificateSigningRequest, subresource: &str) -> SubjectAccessReview {
    let spec = &request.spec;
    SubjectAccessReview {
        spec: SubjectAccessReviewSpec {
            user: spec.username.clone(),
            groups: spec.groups.clone(),
            uid: spec.uid.clone(),
            resource_attributes: Some(ResourceAttributes {
                group: Some("certificates.k8s.io".to_owned()),
                resource: Some("certificatesigningrequests".to_owned()),
                subresource: Some(subresource.to_owned()),
                verb: Some("create".to_owned()),
                ..ResourceAttributes::default()
            }),
            ..SubjectAccessReviewSpec::default()
        },
        ..SubjectAccessReview::default()
    }
}

impl Controller for Certificates {
    type Key = ObjectKey;
    type Snapshot = Snapshot;

    fn name(&self) -> &'static str {
        NAME
    }

    fn queue_name(&self) -> &'static str {
        "certificate"
    }

    async fn snapshot(&self, key: &ObjectKey) -> Result<Option<Snapshot>, SnapshotError> {
        let Some(request) = self.requests.get_key(key) else { return Ok(None) };
        let approval = plan::auto_approval_subresource(&request);
        let token = join::token_id(&request);
        let is_token_revoked = match token {
            Some(id) if approval.is_some() || plan::needs_signing(&request) => {
                self.is_token_revoked(id).await?
            }
            _ => false,
        };
        let token_nodes = token.map_or(0, |id| self.nodes.bucket_len(BY_TOKEN, id));
        let is_allowed = match approval {
            Some(subresource) => self.is_authorized(&request, subresource).await?,
            None => false,
        };
        let node = plan::node_of(&request).and_then(|name| self.nodes.get(None, &name));
        let certificate = match (&self.signer, plan::signing_params(&request, node.as_deref())) {
            (None, _) | (_, Ok(None)) => None,
            (Some(signer), Ok(Some(signing))) => {
                Some(signer(&request.spec.request.0, &signing).map_err(|error| error.to_string()))
            }
            (Some(_), Err(message)) => Some(Err(message)),
        };
        let mut pods = Vec::new();
        if node.is_none()
            && let Some(device) = plan::missing_node(&request).filter(is_device)
        {
            pods = self.pods.list();
            pods.retain(|pod| node_name(pod) == device.metadata.name.as_deref());
        }
        Ok(Some(Snapshot { request, is_allowed, is_token_revoked, token_nodes, node, pods, certificate }))
    }

    fn plan(&self, snapshot: &Snapshot, now: Timestamp) -> Plan {
        plan::plan(snapshot, now)
    }
}
