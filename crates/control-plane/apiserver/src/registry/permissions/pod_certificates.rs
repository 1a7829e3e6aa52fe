//! `certificates.k8s.io`: only a PodCertificateRequest's signer may decide it, and only with a certificate whose
//! validity starts now.

use coracle_api::field::FieldError;
use coracle_api::meta::text;
use coracle_api::time;
use jiff::SignedDuration;

use crate::registry::Registry;
use crate::registry::strategy::{FieldAuthorization, ObjectPart, Strategy, WriteRequest};

/// How far `status.notBefore` may be from the current time.
const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_mins(5);

/// The strategy of PodCertificateRequests.
pub(crate) struct PodCertificateRequestStrategy;

impl Strategy for PodCertificateRequestStrategy {
    fn authorize_fields<'a>(
        &self,
        registry: &'a Registry,
        write: &'a WriteRequest<'a>,
        is_valid: bool,
    ) -> Option<FieldAuthorization<'a>> {
        // Checking for a changed condition is enough: validation rejects changes to the other status fields
        // unless the conditions change too.
        if !is_valid || write.part != ObjectPart::Status || !write.changes("/status/conditions/0") {
            return None;
        }
        Some(Box::pin(async move { Ok(check_decision(registry, write).await.err().into_iter().collect()) }))
    }
}

async fn check_decision(registry: &Registry, write: &WriteRequest<'_>) -> Result<(), FieldError> {
    let not_before = text(&write.new["status"], "notBefore");
    if time::parse(not_before)
        .is_some_and(|start| start.duration_since(crate::clock::now()).abs() >= CLOCK_SKEW_MAX)
    {
        let detail = "must be set to within 5 minutes of kube-apiserver's current time";
        return Err(FieldError::invalid("status.notBefore", not_before, detail));
    }
    let signer = text(&write.new["spec"], "signerName");
    if !registry.authorizer().is_authorized_for_signer(write.user, "sign", signer).await {
        let detail = format!("User {:?} is not permitted to \"sign\" for signer {signer:?}", write.user.name);
        return Err(FieldError::forbidden("spec.signerName", detail));
    }
    Ok(())
}
