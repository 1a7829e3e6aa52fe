//! CertificateApproval, CertificateSigning and CertificateSubjectRestriction: approving or signing a CSR
//! requires permission on its signer, and client CSRs for `system:masters` are rejected.

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_api::{csr, meta};
use futures::future::BoxFuture;
use serde_json::Value;

use crate::admission::{Attributes, Handles, Operation, Plugin};

const GROUP: &str = "certificates.k8s.io";
/// The signer of API client certificates.
const SIGNER: &str = "kubernetes.io/kube-apiserver-client";

/// The three plugins, which differ in the operation and subresource they handle.
pub(super) enum Certificates {
    Approval,
    Signing,
    SubjectRestriction,
}

impl Plugin for Certificates {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        let write = match self {
            Self::Approval => (Operation::Update, "approval"),
            Self::Signing => (Operation::Update, "status"),
            Self::SubjectRestriction => (Operation::Create, ""),
        };
        attributes.row.is(GROUP, "certificatesigningrequests")
            && (attributes.operation, attributes.subresource) == write
    }

    fn validate<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let spec = object.get("spec").unwrap_or(&Value::Null);
            let signer = meta::text(spec, "signerName");
            let signed = |object: &Value| {
                ["/status/certificate", "/status/conditions"].map(|part| object.pointer(part).cloned())
            };
            let (verb, doing) = match attributes.subresource {
                "approval" => ("approve", "approve"),
                "status" if attributes.old.map(signed) != Some(signed(object)) => ("sign", "sign"),
                "status" => return Ok(()),
                _ => return check_subject(attributes, signer, meta::text(spec, "request")),
            };
            if handles.authorizer.is_authorized_for_signer(attributes.user, verb, signer).await {
                return Ok(());
            }
            let message = format!("user not permitted to {doing} requests with signerName {signer:?}");
            Err(attributes.forbidden(message))
        })
    }
}

fn check_subject(attributes: &Attributes<'_>, signer: &str, request: &str) -> Result<(), Status> {
    if signer != SIGNER {
        return Ok(());
    }
    match csr::parse_identity(request).map(|requested| requested.groups) {
        Err(error) => Err(attributes.forbidden(format!("failed to parse CSR: {error}"))),
        Ok(groups) if groups.iter().any(|group| group == UserInfo::MASTERS) => Err(attributes
            .forbidden(format!("use of {SIGNER} signer with {} group is not allowed", UserInfo::MASTERS))),
        Ok(_) => Ok(()),
    }
}
