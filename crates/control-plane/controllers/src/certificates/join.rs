//! The Node of a joining agent: created with the properties that its token [grants](NodeGrant), and shared only with
//! requests that could have created the same Node.

use std::sync::Arc;

use coracle_objects::node_grant::{JOIN_TOKEN, NodeGrant};
use coracle_objects::{device, object};
use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::core::v1::{Node, Pod, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// Prefix of the user names of join tokens.
pub(super) const BOOTSTRAP_USER_PREFIX: &str = "system:bootstrap:";
/// Annotation on a Node that was created for a request; holds the request's name.
pub(super) const CREATED_FOR: &str = "coracle.dev/created-for-request";

/// The Node to create for a request.
pub(super) fn new_node(request: &CertificateSigningRequest, name: String) -> Node {
    let mut annotations = vec![(CREATED_FOR.to_owned(), object::name(&request.metadata).to_owned())];
    annotations.extend(granting_token(request).map(|id| (JOIN_TOKEN.to_owned(), id.to_owned())));
    // The namespaces that the machine served were lost with its Node, so an administrator must list them again.
    if token_id(request).is_none() && is_readmission(request) {
        annotations.push((device::NAMESPACES.to_owned(), String::new()));
    }
    let annotations = Some(annotations.into_iter().collect());
    let metadata = ObjectMeta { name: Some(name), annotations, ..ObjectMeta::default() };

    let mut node = Node { metadata, ..Node::default() };
    grant(request).apply_to(&mut node);
    node
}

/// Why a request may not get the credentials of an existing Node. `is_entitled` is whether it has the Node's key or an
/// administrator's approval.
///
/// This is checked at signing, because the Node may have been created for another request after the approval.
pub(super) fn conflict(
    request: &CertificateSigningRequest,
    node: &Node,
    is_entitled: bool,
) -> Option<String> {
    if token_id(request).is_none() && !is_readmission(request) {
        return None;
    }
    let name = object::name(&node.metadata);
    if grant(request).is_device && !device::is_device(node) {
        return Some(format!("Node {name} is not a device: delete it, or choose another node name"));
    }
    // The backup has the Node of an earlier join, which may serve more namespaces than the one that was lost.
    let created_for = object::annotation(&node.metadata, CREATED_FOR);
    if token_id(request).is_none()
        && created_for.is_some_and(|other| other != object::name(&request.metadata))
    {
        return Some(format!("Node {name} is from an earlier join: delete it, and then delete this request"));
    }
    if is_entitled || object::annotation(&node.metadata, JOIN_TOKEN) == granting_token(request) {
        return None;
    }
    Some(format!("Node {name} was created with another token: delete it, or choose another node name"))
}

/// Why a device may not take its name yet: `pods` that are already bound to that name have not passed admission for it.
/// The pod garbage collector deletes them within a minute.
pub(super) fn inherited_pods(node: &Node, pods: &[Arc<Pod>]) -> Option<String> {
    let is_meant_for_it = |pod: &Arc<Pod>| {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        pod.spec.as_ref().is_some_and(|spec| {
            device::exclusion(node, namespace, device::opts_in(spec.tolerations.as_deref())).is_none()
                && coracle_objects::node_selector::matches_required(spec, node)
        })
    };
    if !device::is_device(node) || pods.iter().all(is_meant_for_it) {
        return None;
    }
    let name = object::name(&node.metadata);
    Some(format!("pods of an earlier Node named {name} still exist: try again in a minute"))
}

/// Why a request's token may not add another Node, given how many of its Nodes exist.
pub(super) fn exceeded_limit(request: &CertificateSigningRequest, token_nodes: usize) -> Option<String> {
    let limit = grant(request).nodes_max?;
    if token_nodes < limit {
        return None;
    }
    Some(format!(
        "the join token has reached its limit of {limit} nodes: create another token, or raise --max-nodes"
    ))
}

/// Whether the token that a Secret backs would still authenticate. A request can outlive its token.
pub(super) fn is_token_valid(secret: &Secret, now: Timestamp) -> bool {
    if object::is_deleting(&secret.metadata) {
        return false;
    }
    let Some(expiration) = secret.data.as_ref().and_then(|data| data.get("expiration")) else { return true };
    coracle_api::time::parse(&String::from_utf8_lossy(&expiration.0)).is_some_and(|until| now < until)
}

fn grant(request: &CertificateSigningRequest) -> NodeGrant {
    match &request.spec.extra {
        // The original grant is lost, and a device is trusted less than any other node.
        _ if token_id(request).is_none() && is_readmission(request) => {
            NodeGrant { is_device: true, ..NodeGrant::default() }
        }
        Some(extra) if token_id(request).is_some() => NodeGrant::from_extra(extra),
        _ => NodeGrant::default(),
    }
}

/// Whether a server has created a request for a node that a restore has lost.
pub(super) fn is_readmission(request: &CertificateSigningRequest) -> bool {
    object::annotation(&request.metadata, coracle_objects::restore::READMISSION).is_some()
}

/// The ID of the join token that authenticated a request.
pub(super) fn token_id(request: &CertificateSigningRequest) -> Option<&str> {
    request.spec.username.as_deref()?.strip_prefix(BOOTSTRAP_USER_PREFIX)
}

/// The ID of the request's token, unless it is a plain agent token. Those are interchangeable.
fn granting_token(request: &CertificateSigningRequest) -> Option<&str> {
    if grant(request) == NodeGrant::default() { None } else { token_id(request) }
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::MakePod;
    use serde_json::{Value, json};

    use super::*;

    fn request(token: &str, extra: Value) -> CertificateSigningRequest {
        let username = format!("{BOOTSTRAP_USER_PREFIX}{token}");
        let spec = json!({"username": username, "extra": extra, "request": "", "signerName": ""});
        serde_json::from_value(json!({"metadata": {"name": "r"}, "spec": spec})).unwrap()
    }

    fn device_request(token: &str) -> CertificateSigningRequest {
        request(token, json!({"coracle.dev/node-device": ["true"], "coracle.dev/node-labels": ["site=a"]}))
    }

    // Threat model: Device identity
    #[test]
    fn a_token_cannot_claim_the_node_of_another_kind_of_token() {
        let agent = request("agent1", json!({}));
        let device = device_request("device");
        let rows = [
            (&device, &device, false, true),
            (&request("agent2", json!({})), &agent, false, true),
            (&device, &agent, false, false),
            (&device, &agent, true, false),
            (&agent, &device, false, false),
            (&device_request("other1"), &device, false, false),
            (&device_request("other1"), &device, true, true),
        ];
        for (row, (joining, creator, is_entitled, is_signed)) in rows.into_iter().enumerate() {
            let node = new_node(creator, "n".to_owned());
            assert_eq!(conflict(joining, &node, is_entitled).is_none(), is_signed, "row {row}");
        }
    }

    // Threat model: Readmitted devices
    #[test]
    fn a_readmitted_device_serves_no_namespace() {
        let annotations = json!({coracle_objects::restore::READMISSION: "true"});
        let readmission = json!({
            "metadata": {"name": "readmit-n-1", "annotations": annotations},
            "spec": {"request": "", "signerName": ""},
        });
        let readmission: CertificateSigningRequest = serde_json::from_value(readmission).unwrap();
        let node = new_node(&readmission, "n".to_owned());
        assert_eq!(device::exclusion(&node, "default", true), Some(device::Exclusion::Namespace));
        assert_eq!(conflict(&readmission, &node, true), None);

        let earlier = new_node(&device_request("device"), "n".to_owned());
        assert!(conflict(&readmission, &earlier, true).is_some());
    }

    #[test]
    fn an_expired_token_is_not_valid() {
        let expiration = k8s_openapi::ByteString(b"1970-01-01T00:00:10Z".to_vec());
        let secret =
            Secret { data: Some([("expiration".to_owned(), expiration)].into()), ..Secret::default() };
        assert!(is_token_valid(&secret, crate::testing::at(9)));
        assert!(!is_token_valid(&secret, crate::testing::at(10)));
    }

    // Threat model: Device identity
    #[test]
    fn a_device_does_not_inherit_the_pods_of_its_name() {
        let node = new_node(&device_request("device"), "n".to_owned());
        let opted_in = || MakePod::new("p").tolerate(device::TAINT, "Exists", "", "");
        for (pod, is_blocked) in [
            (MakePod::new("p"), true),
            (opted_in().node_selector("site", "b"), true),
            (opted_in().node_selector("site", "a"), false),
        ] {
            let pods = [Arc::new(pod.obj())];
            assert_eq!(inherited_pods(&node, &pods).is_some(), is_blocked);
            assert_eq!(inherited_pods(&Node::default(), &pods), None);
        }
    }
}
