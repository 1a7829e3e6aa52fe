//! A node may request a certificate only for a pod that is bound to it, under that pod's actual identity. Signers
//! rely on these fields.

use coracle_api::meta::{self, text};
use coracle_api::status::Status;
use coracle_objects::well_known::MIRROR;
use serde_json::Value;

use crate::admission::{Attributes, Handles, Operation};

/// Returns why a node may not write a PodCertificateRequest.
pub(super) async fn denial(
    node: &str,
    attributes: &Attributes<'_>,
    request: &Value,
    handles: &Handles,
) -> Result<Option<String>, Status> {
    if attributes.operation != Operation::Create {
        return Ok(Some(format!("node {node:?} can only create PodCertificateRequests")));
    }
    let spec = &request["spec"];
    let namespace = attributes.namespace;
    let named = text(spec, "nodeName");
    if named != node {
        return Ok(Some(format!(
            "PodCertificateRequest.Spec.NodeName={named:?}, which is not the requesting node {node:?}"
        )));
    }
    let subjects = [
        ("pods", namespace, "podName", "podUID"),
        ("serviceaccounts", namespace, "serviceAccountName", "serviceAccountUID"),
        ("nodes", "", "nodeName", "nodeUID"),
    ];
    for (plural, namespace, name_field, uid_field) in subjects {
        let name = text(spec, name_field);
        let uid = text(spec, uid_field);
        let found = handles.lister.get_cached_or_latest("", plural, namespace, name).await?;
        let Some(found) = found.filter(|found| found.uid() == uid) else {
            return Ok(Some(format!("spec.{name_field} {name:?} with UID {uid:?} does not exist")));
        };
        if plural == "pods"
            && let Some(denial) = pod_denial(spec, &found.value().unwrap_or_default())
        {
            return Ok(Some(format!("pod \"{namespace}/{name}\" {denial}")));
        }
    }
    Ok(None)
}

fn pod_denial(request: &Value, pod: &Value) -> Option<String> {
    let node = text(request, "nodeName");
    let account = text(request, "serviceAccountName");
    if text(&pod["spec"], "nodeName") != node {
        Some(format!("is not running on node {node:?} named in the PodCertificateRequest"))
    } else if meta::annotation(pod, MIRROR).is_some() {
        Some("is a mirror pod".to_owned())
    } else {
        let differs = text(&pod["spec"], "serviceAccountName") != account;
        differs.then(|| format!("does not use service account {account:?}"))
    }
}
