//! Obtains and refreshes the certificates of `podCertificate` volume sources through PodCertificateRequests.
//!
//! Nothing runs in the background: a pod's worker calls in whenever it sets up or refreshes the volumes. Private keys
//! never leave the node. They are held in memory, so a restarted kubelet requests new certificates.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_client::Api;
use coracle_objects::object;
use coracle_pki::pod_certificate::{PodKey, certificate_blocks};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{
    PodCertificateRequest, PodCertificateRequestSpec, PodCertificateRequestStatus,
};
use k8s_openapi::api::core::v1::{Pod, PodCertificateProjection, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::Client;
use kube::api::{ListParams, PostParams};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::objects::{FetchError, fetch_with_timeout};
use crate::plan::certificates::{CertificateRef, PodCredential};

/// Maximum `podCertificate` sources of one pod, each of which costs a key and a request. Beyond it the pod's volumes
/// are not set up.
pub(crate) const SOURCES_MAX: usize = 16;
/// The pauses between checks of a new request. If the signer takes longer, the next volume setup checks again.
const POLL_DELAYS_MS: [u64; 6] = [20, 80, 200, 400, 800, 1500];

/// Why a source has no certificate. The message is shown to users.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("{0}")]
    Key(String),
    #[error("waiting for signer {signer:?} to issue PodCertificateRequest {name:?}")]
    Pending { signer: String, name: String },
    #[error("PodCertificateRequest {name:?} was not issued: {cause}")]
    Rejected { name: String, cause: String },
    #[error("the pod has more than {SOURCES_MAX} podCertificate sources")]
    TooMany,
}

/// The certificates and open requests of this node's pods.
pub(crate) struct PodCertificates {
    client: Client,
    /// By pod UID and source.
    states: Mutex<HashMap<(String, CertificateRef), State>>,
    /// Keys are generated one at a time, since an RSA key occupies a CPU for seconds.
    generating: Arc<Semaphore>,
}

/// One source of one pod.
pub(crate) struct Source<'a> {
    pub(crate) pod: &'a Pod,
    pub(crate) reference: &'a CertificateRef,
    pub(crate) projection: &'a PodCertificateProjection,
    pub(crate) node_uid: &'a str,
}

#[derive(Clone, Default)]
struct State {
    /// The latest credential, and when to replace it.
    issued: Option<(PodCredential, Timestamp)>,
    /// The open request. A rejected one stays until it is deleted, which limits how often the signer is queried.
    request: Option<OpenRequest>,
}

#[derive(Clone)]
struct OpenRequest {
    name: String,
    key_pem: String,
}

impl Source<'_> {
    fn key(&self) -> (String, CertificateRef) {
        (object::uid(&self.pod.metadata).to_owned(), self.reference.clone())
    }

    fn namespace(&self) -> &str {
        self.pod.metadata.namespace.as_deref().unwrap_or_default()
    }

    fn node_name(&self) -> &str {
        self.pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
    }
}

impl PodCertificates {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, states: Mutex::default(), generating: Arc::new(Semaphore::new(1)) }
    }

    /// The latest credential of a source, even if it is due for a refresh.
    pub(crate) fn current(&self, source: &Source<'_>) -> Option<PodCredential> {
        Some(self.states.lock().get(&source.key())?.issued.as_ref()?.0.clone())
    }

    /// Obtains a certificate unless the source has a fresh one. `now` is the API server's time.
    pub(crate) async fn refresh(&self, source: &Source<'_>, now: Timestamp) -> Result<(), CertificateError> {
        let state = self.states.lock().get(&source.key()).cloned().unwrap_or_default();
        if state.issued.is_some_and(|(_, refresh_at)| now < refresh_at) {
            return Ok(());
        }
        if let Some(request) = state.request
            && let Some(status) = self.status(source, &request.name).await?
        {
            return self.accept(source, &request, &status);
        }
        let request = self.create(source).await?;
        self.states.lock().entry(source.key()).or_default().request = Some(request.clone());
        let mut status = PodCertificateRequestStatus::default();
        for delay in POLL_DELAYS_MS {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            status = self.status(source, &request.name).await?.unwrap_or_default();
            if status.conditions.iter().flatten().next().is_some() {
                break;
            }
        }
        self.accept(source, &request, &status)
    }

    /// Forgets a pod's keys.
    pub(crate) fn forget(&self, uid: &str) {
        self.states.lock().retain(|(owner, _), _| owner != uid);
    }

    async fn create(&self, source: &Source<'_>) -> Result<OpenRequest, CertificateError> {
        let name = source.pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref());
        let name = name.filter(|name| !name.is_empty()).unwrap_or("default");
        let accounts: Api<ServiceAccount> = Api::namespaced(self.client.clone(), source.namespace());
        let account = fetch_with_timeout(format!("service account \"{name}\""), accounts.get(name)).await?;
        let PodKey { key_pem, stub_request } = self.generate(source.projection.key_type.clone()).await?;
        let request = new_request(source, &account, stub_request);
        let api = self.requests(source);
        let params = PostParams::default();
        let what = format!("a certificate from signer \"{}\"", source.projection.signer_name);
        let created = fetch_with_timeout(what, api.create(&params, &request)).await?;
        Ok(OpenRequest { name: object::name(&created.metadata).to_owned(), key_pem })
    }

    async fn generate(&self, key_type: String) -> Result<PodKey, CertificateError> {
        // The permit moves into the task, which continues if the worker is interrupted.
        let permit = Arc::clone(&self.generating).acquire_owned().await;
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            PodKey::generate(&key_type).map_err(|error| error.to_string())
        });
        task.await.unwrap_or_else(|error| Err(error.to_string())).map_err(CertificateError::Key)
    }

    /// `None` if the request was deleted. A list is authorized by its selector, so even for a brand-new request.
    async fn status(
        &self,
        source: &Source<'_>,
        name: &str,
    ) -> Result<Option<PodCertificateRequestStatus>, FetchError> {
        let params = ListParams::default()
            .fields(&format!("spec.nodeName={},metadata.name={name}", source.node_name()));
        let what = format!("podcertificaterequest \"{name}\"");
        let mut found = fetch_with_timeout(what, self.requests(source).list(&params)).await?;
        Ok(found.items.pop().map(|request| request.status.unwrap_or_default()))
    }

    /// Stores the credential if the request is issued.
    fn accept(
        &self,
        source: &Source<'_>,
        OpenRequest { name, key_pem }: &OpenRequest,
        status: &PodCertificateRequestStatus,
    ) -> Result<(), CertificateError> {
        let Some(outcome) = status.conditions.iter().flatten().next() else {
            return Err(CertificateError::Pending {
                signer: source.projection.signer_name.clone(),
                name: name.clone(),
            });
        };
        let rejected = |cause| CertificateError::Rejected { name: name.clone(), cause };
        let ("Issued", Some(chain), Some(refresh_at)) =
            (outcome.type_.as_str(), &status.certificate_chain, &status.begin_refresh_at)
        else {
            return Err(rejected(format!("{} ({}): {}", outcome.type_, outcome.reason, outcome.message)));
        };
        let chain = certificate_blocks(chain).map_err(|error| rejected(error.to_string()))?.concat();
        let issued = Some((PodCredential { key: key_pem.clone(), chain }, refresh_at.0));
        self.states.lock().insert(source.key(), State { issued, request: None });
        Ok(())
    }

    fn requests(&self, source: &Source<'_>) -> Api<PodCertificateRequest> {
        Api::namespaced(self.client.clone(), source.namespace())
    }
}

fn new_request(
    source: &Source<'_>,
    account: &ServiceAccount,
    stub_request: Vec<u8>,
) -> PodCertificateRequest {
    let pod = &source.pod.metadata;
    let projection = source.projection;
    let owner = OwnerReference {
        controller: None,
        block_owner_deletion: None,
        ..object::controller_reference(source.pod)
    };
    PodCertificateRequest {
        metadata: ObjectMeta {
            generate_name: Some("req-".to_owned()),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: PodCertificateRequestSpec {
            signer_name: projection.signer_name.clone(),
            pod_name: object::name(pod).to_owned(),
            pod_uid: object::uid(pod).to_owned(),
            service_account_name: object::name(&account.metadata).to_owned(),
            service_account_uid: object::uid(&account.metadata).to_owned(),
            node_name: source.node_name().to_owned(),
            node_uid: source.node_uid.to_owned(),
            max_expiration_seconds: projection.max_expiration_seconds,
            unverified_user_annotations: projection.user_annotations.clone(),
            stub_pkc_s10_request: ByteString(stub_request),
        },
        status: None,
    }
}
