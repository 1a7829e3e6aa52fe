//! ClusterTrustBundleAttest: writing a signer's ClusterTrustBundle requires `attest` on that signer.

use async_trait::async_trait;
use coracle_api::meta::text;
use coracle_api::status::Status;
use serde_json::Value;

use crate::admission::{Attributes, Handles, Operation, Plugin};
use crate::authorization::is_bookkeeping;

/// The plugin.
pub(super) struct ClusterTrustBundleAttest;

#[async_trait]
impl Plugin for ClusterTrustBundleAttest {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.row.is("certificates.k8s.io", "clustertrustbundles")
            && matches!(attributes.operation, Operation::Create | Operation::Update)
    }

    async fn validate(
        &self,
        attributes: &Attributes<'_>,
        bundle: &Value,
        handles: &Handles,
    ) -> Result<(), Status> {
        let signer = text(&bundle["spec"], "signerName");
        if signer.is_empty()
            || attributes.old.is_some_and(|old| is_bookkeeping(bundle, old))
            || handles.authorizer.is_authorized_for_signer(attributes.user, "attest", signer).await
        {
            return Ok(());
        }
        Err(attributes.forbidden(format!("user not permitted to attest for signerName {signer:?}")))
    }
}
