//! Readmits nodes that joined after the backup from which the cluster was restored (decision 79).
//!
//! Such a node has a valid certificate but no Node, exactly like one that was revoked. Only an administrator can tell
//! them apart, so the server turns its renewal into a CertificateSigningRequest that waits for approval.

use coracle_api::status::Status;
use coracle_bootstrap::expired_certs::RenewalRequest;
use coracle_client::Api;
use coracle_objects::cluster_defaults::CERTIFICATE_LIFETIME_S;
use coracle_objects::device::NAMESPACES;
use coracle_objects::restore::{READMISSION, Restore};
use coracle_pki::tls;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec};
use k8s_openapi::jiff::Timestamp;
use kube::api::{ObjectMeta, PostParams};

/// The longest part of a node's name in the name of its request, which may have 253 characters.
const NAME_BYTES_MAX: usize = 200;
/// Characters of the lost Node's UID in the name of its request. They tell machines with one name apart.
const UID_CHARACTERS: usize = 8;

/// Whether a restore can have lost the Node that a certificate is bound to.
pub(crate) fn is_eligible(restores: &[Restore], cert_pem: &str) -> bool {
    let issued_at = tls::validity(cert_pem).ok().and_then(|(_, not_after)| {
        Timestamp::from_second(not_after.saturating_sub(CERTIFICATE_LIFETIME_S)).ok()
    });
    issued_at.is_some_and(|at| restores.iter().any(|restore| restore.may_have_lost(at)))
}

/// Creates or reads the request of the node `name`, whose Node had `uid`, and returns its new certificate as PEM.
///
/// # Errors
/// 403 while the request is pending, and 401 if it was denied or has failed.
pub(crate) async fn certificate(
    client: kube::Client,
    name: &str,
    uid: &str,
    renewal: &RenewalRequest,
) -> Result<String, Status> {
    let request_name = request_name(name, uid);
    let requests = Api::<CertificateSigningRequest>::all(client);
    let request = match requests.get_opt(&request_name).await.map_err(Status::internal)? {
        Some(request) => request,
        None => {
            let request = new_request(&request_name, renewal);
            let created =
                requests.create(&PostParams::default(), &request).await.map_err(Status::internal)?;
            tracing::warn!(
                node = name,
                request = request_name,
                "a node that the restore lost requests readmission"
            );
            created
        }
    };

    let rejected =
        |cause: &str| Status::failure(401, "Unauthorized", format!("request {request_name} {cause}"));
    let status = request.status.unwrap_or_default();
    if let Some(ByteString(issued)) = status.certificate {
        let issued = String::from_utf8(issued).map_err(Status::internal)?;
        let key = |pem: &str| tls::key_sha256(pem).map_err(Status::internal);
        return if key(&issued)? == key(&renewal.certificate)? {
            Ok(issued)
        } else {
            Err(rejected("is for another key"))
        };
    }
    if status.conditions.iter().flatten().any(|condition| matches!(&*condition.type_, "Denied" | "Failed")) {
        return Err(rejected("was rejected"));
    }
    let message = format!(
        "the cluster was restored without Node {name}: run `kubectl certificate approve {request_name}` to readmit it, \
         and list its namespaces in the Node's annotation {NAMESPACES}"
    );
    Err(Status::failure(403, "Forbidden", message))
}

fn request_name(node: &str, uid: &str) -> String {
    let node = node[..node.floor_char_boundary(NAME_BYTES_MAX)].trim_end_matches(['.', '-']);
    let uid: String = uid.chars().take(UID_CHARACTERS).collect();
    format!("readmit-{node}-{uid}")
}

fn new_request(name: &str, renewal: &RenewalRequest) -> CertificateSigningRequest {
    CertificateSigningRequest {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            annotations: Some([(READMISSION.to_owned(), "true".to_owned())].into()),
            ..ObjectMeta::default()
        },
        spec: CertificateSigningRequestSpec {
            request: ByteString(renewal.request.clone().into_bytes()),
            signer_name: "kubernetes.io/kube-apiserver-client-kubelet".to_owned(),
            usages: Some(vec!["digital signature".to_owned(), "client auth".to_owned()]),
            ..CertificateSigningRequestSpec::default()
        },
        status: None,
    }
}
