//! ClusterTrustBundleAttest: writing a signer's ClusterTrustBundle requires `attest` on that signer.

use coracle_api::meta::text;
use coracle_api::status::Status;
use futures::future::BoxFuture;
use serde_json::Value;

use crate::admission::{Attributes, Handles, Operation, Plugin};
use crate::authorization::is_bookkeeping;

/// The plugin.
pub(super) struct ClusterTrustBundleAttest;

impl Plugin for ClusterTrustBundleAttest {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.row.is("certificates.k8s.io", "clustertrustbundles")
            && matches!(attributes.operation, Operation::Create | Operation::Update)
    }

    fn validate<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        bundle: &'a Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let signer = text(&bundle["spec"], "signerName");
            if signer.is_empty()
                || attributes.old.is_some_and(|old| is_bookkeeping(bundle, old))
                || handles.authorizer.is_authorized_for_signer(attributes.user, "attest", signer).await
            {
                return Ok(());
            }
            Err(attributes.forbidden(format!("user not permitted to attest for signerName {signer:?}")))
        })
    }
}
