//! Cells of ClusterTrustBundles and PodCertificateRequests.

use coracle_api::meta;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::view::{entries, list, text};

/// Name, SignerName.
pub(super) fn trust_bundle(object: &Value, _now: Timestamp) -> Vec<Value> {
    vec![json!(meta::name(object)), or_none(text(object, "spec.signerName"))]
}

/// Name, PodName, ServiceAccountName, NodeName, SignerName, State, UnverifiedUserAnnotations.
pub(super) fn pod_certificate_request(object: &Value, _now: Timestamp) -> Vec<Value> {
    let fields =
        ["metadata.name", "spec.podName", "spec.serviceAccountName", "spec.nodeName", "spec.signerName"];
    let state = list(object, "status.conditions").last().map_or("Pending", |outcome| text(outcome, "type"));
    let annotations: Vec<String> = entries(object, "spec.unverifiedUserAnnotations")
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
        .collect();
    let cells = fields.into_iter().map(|path| json!(text(object, path)));
    cells.chain([json!(state), or_none(&annotations.join(","))]).collect()
}

fn or_none(text: &str) -> Value {
    json!(if text.is_empty() { "<none>" } else { text })
}
