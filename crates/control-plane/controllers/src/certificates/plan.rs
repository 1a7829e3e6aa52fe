//! CertificateSigningRequests: auto-approves nodes' requests, signs approved ones and deletes old ones.
//!
//! The signers and their rules are those of Kubernetes. Serving certificates differ, because servers and nodes
//! share a CA. A node's request for its [`serving_name`] is approved automatically. Its request for any other name
//! is never signed, even if an administrator approves it.
//!
//! A node's certificates are bound to its Node's uid and become invalid when that is deleted. A joining
//! node's Node is therefore created here, before its first certificate is signed.

use std::sync::Arc;

use coracle_api::csr::{RequestedIdentity, parse_identity};
use coracle_objects::action::{Plan, Write, WrittenPart};
use coracle_objects::cluster_defaults::CERTIFICATE_LIFETIME_S;
use coracle_objects::object;
use coracle_objects::reason::Reason;
use coracle_objects::well_known::CLIENT_KEY_SHA256;
use coracle_pki::nodes::serving_name;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{
    CertificateSigningRequest, CertificateSigningRequestCondition, CertificateSigningRequestStatus,
};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use sha2::{Digest as _, Sha256};

use super::join::{self, BOOTSTRAP_USER_PREFIX, CREATED_FOR};

/// Signer of API client certificates.
const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
/// Signer of kubelet client certificates.
const NODE_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// Signer of kubelet serving certificates.
const NODE_SERVER: &str = "kubernetes.io/kubelet-serving";
/// The group of nodes.
const NODES_GROUP: &str = "system:nodes";
/// Prefix of node user names.
const NODE_USER_PREFIX: &str = "system:node:";
/// DNS names that even an administrator cannot request: the API server's, whose certificate comes from the same CA.
const RESERVED: [&str; 2] = ["localhost", "kubernetes"];
/// The reason of an approval by this controller.
const AUTO_APPROVED: &str = "AutoApproved";
/// The reason of a `Failed` condition.
const REJECTED: &str = "SignerValidationFailure";
/// The reason for rejecting a request that has outlived its join token.
const TOKEN_REVOKED: &str = "JoinTokenRevoked";
/// How long a request is retained after approval or denial.
const DECIDED_TTL: SignedDuration = SignedDuration::from_hours(1);
/// How long a request waits for a decision.
const PENDING_TTL: SignedDuration = SignedDuration::from_hours(24);

/// Parameters of the certificate to issue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SigningParams {
    /// Whether it has the `client auth` usage.
    pub client: bool,
    /// Whether it has the `server auth` usage.
    pub server: bool,
    /// Its lifetime in seconds.
    pub lifetime_s: i64,
    /// The uid of the Node that it is bound to.
    pub node_uid: Option<String>,
}

/// A request and the results of the lookups for it.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The request.
    pub request: Arc<CertificateSigningRequest>,
    /// Whether the requester may create the subresource that [`auto_approval_subresource`] returns.
    pub is_allowed: bool,
    /// Whether the request still needs its join token, and that was deleted or has expired.
    pub is_token_revoked: bool,
    /// How many existing Nodes were created for its join token.
    pub token_nodes: usize,
    /// The Node that [`node_of`] names.
    pub node: Option<Arc<Node>>,
    /// The pods that are bound to the name of the [`missing_node`].
    pub pods: Vec<Arc<Pod>>,
    /// The PEM certificate or the error, if [`signing_params`] calls for one.
    pub certificate: Option<Result<String, String>>,
}

/// Returns the subresource that the requester must be allowed to create for auto-approval; `None` if the
/// request is not eligible.
#[must_use]
pub fn auto_approval_subresource(request: &CertificateSigningRequest) -> Option<&'static str> {
    let identity = requested_identity(request).ok()?;
    let is_own = request.spec.username.as_deref() == Some(&*identity.user);
    if is_decided(request) || join::is_readmission(request) || node_errors(request, &identity).is_some() {
        return None;
    }

    match request.spec.signer_name.as_str() {
        NODE_CLIENT if is_own => Some("selfnodeclient"),
        NODE_CLIENT => Some("nodeclient"),
        NODE_SERVER if is_own && has_only_serving_name(&identity) => Some("selfnodeserver"),
        _ => None,
    }
}

/// Returns the signing parameters for an approved request that has no certificate yet; `None` while the Node
/// to bind it to is missing.
///
/// # Errors
/// The reason, if the signer rejects the request.
pub(crate) fn signing_params(
    request: &CertificateSigningRequest,
    node: Option<&Node>,
) -> Result<Option<SigningParams>, String> {
    if !needs_signing(request) {
        return Ok(None);
    }
    let usages = request.spec.usages.clone().unwrap_or_default();
    let uses = |usage: &str| usages.iter().any(|one| one == usage);
    let rejection = match request.spec.signer_name.as_str() {
        CLIENT => (!uses("client auth") || uses("server auth"))
            .then(|| "usages must include client auth and must not include server auth".to_owned()),
        NODE_CLIENT | NODE_SERVER => node_errors(request, &requested_identity(request)?),
        _ => return Ok(None),
    };
    if let Some(message) = rejection {
        return Err(message);
    }
    if let Some(node) = node
        && request.spec.signer_name == NODE_CLIENT
        && let Some(message) = join::conflict(request, node, is_entitled(request, node))
    {
        return Err(message);
    }
    let requested_s = request.spec.expiration_seconds.map_or(CERTIFICATE_LIFETIME_S, i64::from);
    let lifetime_s = requested_s.clamp(600, CERTIFICATE_LIFETIME_S);
    let node_uid = node_uid(request, node);
    if node_uid.is_none() && request.spec.signer_name == NODE_CLIENT {
        return Ok(None);
    }
    Ok(Some(SigningParams { client: uses("client auth"), server: uses("server auth"), lifetime_s, node_uid }))
}

/// Whether a request is approved and has no certificate yet.
#[must_use]
pub fn needs_signing(request: &CertificateSigningRequest) -> bool {
    let is_done = request.status.as_ref().is_some_and(|status| status.certificate.is_some());
    !is_done
        && has_condition(request, "Approved")
        && !has_condition(request, "Failed")
        && !has_condition(request, "Denied")
}

/// The uid to bind a node's certificate to. A renewing node keeps the uid it authenticated with, so a
/// leftover request cannot give it a later Node of the same name.
fn node_uid(request: &CertificateSigningRequest, node: Option<&Node>) -> Option<String> {
    if request.spec.signer_name == CLIENT {
        return None;
    }
    let is_own = request.spec.username == Some(requested_identity(request).ok()?.user);
    let presented = request.spec.uid.clone().filter(|uid| is_own && !uid.is_empty());
    presented.or_else(|| node?.metadata.uid.clone())
}

/// Whether a Node belongs to a kubelet. One created for an aborted join does not.
fn is_registered(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    object::annotation(&node.metadata, CREATED_FOR).is_none()
        || info.is_some_and(|info| !info.kubelet_version.is_empty())
}

/// Whether a request is for the key that the Node's agent last reported. The signer verifies possession of the key.
fn has_key_of(request: &CertificateSigningRequest, node: &Node) -> bool {
    let key =
        requested_identity(request).ok().map(|identity| hex::encode(Sha256::digest(identity.public_key)));
    key.is_some_and(|key| object::annotation(&node.metadata, CLIENT_KEY_SHA256) == Some(&key))
}

/// Whether an approved request may take over a Node, because it has its key or an administrator approved it.
fn is_entitled(request: &CertificateSigningRequest, node: &Node) -> bool {
    let approval = condition(request, "Approved");
    has_key_of(request, node)
        || approval.is_some_and(|approval| approval.reason.as_deref() != Some(AUTO_APPROVED))
}

/// The Node to create before an approved request can be signed.
pub(super) fn missing_node(request: &CertificateSigningRequest) -> Option<Node> {
    let waits = needs_signing(request) && request.spec.signer_name == NODE_CLIENT;
    let name = node_of(request).filter(|_| waits && node_uid(request, None).is_none())?;
    Some(join::new_node(request, name))
}

/// The node name in a request's subject.
#[must_use]
pub fn node_of(request: &CertificateSigningRequest) -> Option<String> {
    requested_identity(request).ok()?.user.strip_prefix(NODE_USER_PREFIX).map(str::to_owned)
}

fn requested_identity(request: &CertificateSigningRequest) -> Result<RequestedIdentity, String> {
    let text = serde_json::to_value(&request.spec.request).map_err(|e| e.to_string())?;
    parse_identity(text.as_str().unwrap_or_default()).map_err(|e| e.to_string())
}

/// Validates a request for a node certificate and returns the first error.
fn node_errors(request: &CertificateSigningRequest, identity: &RequestedIdentity) -> Option<String> {
    let is_server = request.spec.signer_name == NODE_SERVER;
    if identity.user.strip_prefix(NODE_USER_PREFIX).is_none_or(str::is_empty) {
        return Some(format!("subject common name does not begin with {NODE_USER_PREFIX:?}"));
    }
    if identity.groups != [NODES_GROUP] {
        return Some(format!("subject organization is not {NODES_GROUP}"));
    }
    let has_hosts = identity.has_addresses || !identity.dns_names.is_empty();
    let is_reserved = |name: &String| RESERVED.contains(&name.split('.').next().unwrap_or_default());
    if is_server && (identity.has_other_names || !has_hosts) {
        return Some("a DNS or IP subjectAltName is required, and no others are allowed".to_owned());
    }
    if is_server && identity.dns_names.iter().any(is_reserved) {
        return Some("node certificates must not include an API server name".to_owned());
    }
    if is_server && is_from_agent(request) && !has_only_serving_name(identity) {
        return Some("nodes must not request certificates for host names or IP addresses".to_owned());
    }
    if !is_server && (identity.has_other_names || has_hosts) {
        return Some("DNS, IP, email and URI subjectAltNames are not allowed".to_owned());
    }
    let needed = if is_server { "server auth" } else { "client auth" };
    let usages = request.spec.usages.clone().unwrap_or_default();
    let fits = |usage: &String| {
        usage == needed || matches!(usage.as_str(), "digital signature" | "key encipherment")
    };
    let has_needed = usages.iter().any(|usage| usage == needed);
    (!has_needed || !usages.iter().all(fits)).then(|| format!("usages do not match {needed}"))
}

/// Whether a request was made with a node's credentials or with a join token.
fn is_from_agent(request: &CertificateSigningRequest) -> bool {
    let user = request.spec.username.as_deref().unwrap_or_default();
    user.starts_with(NODE_USER_PREFIX) || user.starts_with(BOOTSTRAP_USER_PREFIX)
}

fn has_only_serving_name(identity: &RequestedIdentity) -> bool {
    let Some(node) = identity.user.strip_prefix(NODE_USER_PREFIX) else { return false };
    !identity.has_addresses && identity.dns_names == [serving_name(node)]
}

fn condition<'a>(
    request: &'a CertificateSigningRequest,
    kind: &str,
) -> Option<&'a CertificateSigningRequestCondition> {
    let conditions = request.status.as_ref().and_then(|status| status.conditions.as_ref());
    conditions.into_iter().flatten().find(|one| one.type_ == kind)
}

fn has_condition(request: &CertificateSigningRequest, kind: &str) -> bool {
    condition(request, kind).is_some()
}

fn is_decided(request: &CertificateSigningRequest) -> bool {
    has_condition(request, "Approved") || has_condition(request, "Denied")
}

/// Returns a copy of the request with a condition appended.
fn with_condition(
    request: &CertificateSigningRequest,
    kind: &str,
    reason: &str,
    message: String,
    now: Timestamp,
) -> CertificateSigningRequest {
    let mut request = request.clone();
    let status = request.status.get_or_insert_with(CertificateSigningRequestStatus::default);
    status.conditions.get_or_insert_with(Vec::new).push(CertificateSigningRequestCondition {
        type_: kind.to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_update_time: Some(Time(now)),
        last_transition_time: Some(Time(now)),
    });
    request
}

/// Plans the approval, signing or deletion of a request.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let request = &snapshot.request;
    let decided = ["Approved", "Denied", "Failed"].into_iter().filter_map(|kind| condition(request, kind));
    let decided = decided.filter_map(|one| one.last_update_time.as_ref()).map(|time| time.0).max();
    let created_at = request.metadata.creation_timestamp.as_ref().map_or(now, |time| time.0);
    let end = decided.map_or(created_at.saturating_add(PENDING_TTL), |time| time.saturating_add(DECIDED_TTL));
    let Ok(end) = end else { return plan };
    if now >= end {
        plan.write(Write::delete(&**request));
        return plan;
    }
    plan.requeue(end);
    if snapshot.is_token_revoked {
        let message = "the join token was revoked or has expired".to_owned();
        plan.write(if is_decided(request) {
            Write::update_status(&with_condition(request, "Failed", TOKEN_REVOKED, message, now))
        } else {
            let denied = with_condition(request, "Denied", TOKEN_REVOKED, message, now);
            Write::update_part(&denied, WrittenPart::Approval)
        });
        return plan;
    }

    match (&snapshot.certificate, auto_approval_subresource(request)) {
        (Some(Ok(certificate)), _) => {
            let mut signed = CertificateSigningRequest::clone(request);
            let status = signed.status.get_or_insert_with(CertificateSigningRequestStatus::default);
            status.certificate = Some(ByteString(certificate.clone().into_bytes()));
            plan.write(Write::update_status(&signed));
        }
        (Some(Err(message)), _) => {
            let failed = with_condition(request, "Failed", REJECTED, message.clone(), now);
            plan.write(Write::update_status(&failed));
        }
        // A join token is for new nodes: it must not let its bearer impersonate an existing one.
        (None, Some("nodeclient"))
            if snapshot
                .node
                .as_deref()
                .is_some_and(|node| is_registered(node) && !has_key_of(request, node)) =>
        {
            plan.add_wait(object::reference(&**request), Reason::NodeExists)
        }
        (None, Some(subresource)) if snapshot.is_allowed => {
            let message = format!(
                "Auto-approved because the requester may create certificatesigningrequests/{subresource}"
            );
            let approved = with_condition(request, "Approved", AUTO_APPROVED, message, now);
            plan.write(Write::update_part(&approved, WrittenPart::Approval));
        }
        (None, _) => {
            if let Some(node) = missing_node(request).filter(|_| snapshot.node.is_none()) {
                let rejection = join::exceeded_limit(request, snapshot.token_nodes)
                    .or_else(|| join::inherited_pods(&node, &snapshot.pods));
                plan.write(match rejection {
                    Some(message) => {
                        Write::update_status(&with_condition(request, "Failed", REJECTED, message, now))
                    }
                    None => Write::create(&node),
                });
            }
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::at;

    /// Requests generated with `openssl req`: O=system:nodes, CN=system:node:n1; the second with the DNS name
    /// n1, the third with the address 10.0.0.1 as well, and the fourth with only the serving name of n1.
    const PLAIN: &str = include_str!("testdata/plain.b64");
    const NAMED: &str = include_str!("testdata/named.b64");
    const WIDE: &str = include_str!("testdata/wide.b64");
    const SERVING: &str = include_str!("testdata/serving.b64");

    fn request(signer: &str, author: &str, request: &str, status: Value) -> Arc<CertificateSigningRequest> {
        let usage = if signer == NODE_SERVER { "server auth" } else { "client auth" };
        let value = json!({"metadata": {"name": "r", "creationTimestamp": "1970-01-01T00:00:00Z"},
            "spec": {"signerName": signer, "username": author, "request": request.trim(),
                "usages": ["digital signature", usage]}, "status": status});
        Arc::new(serde_json::from_value(value).unwrap())
    }

    fn snapshot(
        request: Arc<CertificateSigningRequest>,
        certificate: Option<Result<String, String>>,
    ) -> Snapshot {
        Snapshot {
            request,
            is_allowed: true,
            is_token_revoked: false,
            token_nodes: 0,
            node: None,
            pods: Vec::new(),
            certificate,
        }
    }

    #[test]
    fn nodes_get_their_own_certificates() {
        let own = "system:node:n1";
        let rows = [
            (NODE_CLIENT, own, PLAIN, Some("selfnodeclient")),
            (NODE_CLIENT, "system:bootstrap:abcdef", PLAIN, Some("nodeclient")),
            (NODE_CLIENT, own, NAMED, None),
            (NODE_SERVER, own, SERVING, Some("selfnodeserver")),
            (NODE_SERVER, own, WIDE, None),
            (NODE_SERVER, "ann", SERVING, None),
            (CLIENT, own, PLAIN, None),
        ];
        for (signer, author, text, want) in rows {
            assert_eq!(
                auto_approval_subresource(&request(signer, author, text, json!({}))),
                want,
                "{signer} {author}"
            );
        }
        let approve = plan(&snapshot(request(NODE_CLIENT, own, PLAIN, json!({})), None), at(5));
        let Some(Write::Update { part: WrittenPart::Approval, object, .. }) = approve.writes().next() else {
            panic!()
        };
        assert_eq!(object["status"]["conditions"][0]["type"], "Approved");
        let invited = request(NODE_CLIENT, "system:bootstrap:abcdef", PLAIN, json!({}));
        let taken = Snapshot { node: Some(Arc::default()), ..snapshot(invited, None) };
        assert_eq!(plan(&taken, at(5)).writes().count(), 0, "an existing node cannot be taken over");
    }

    // Threat model: Node certificates
    #[test]
    fn nodes_get_no_certificate_for_a_host_name_or_address() {
        let approved = json!({"conditions": [{"type": "Approved", "status": "True"}]});
        for author in ["system:node:n1", "system:node:n2", "system:bootstrap:abcdef"] {
            for text in [NAMED, WIDE] {
                assert_eq!(auto_approval_subresource(&request(NODE_SERVER, author, text, json!({}))), None);
                assert!(signing_params(&request(NODE_SERVER, author, text, approved.clone()), None).is_err());
            }
        }
    }

    // Threat model: Joining
    #[test]
    fn join_token_reclaims_a_node_only_with_its_key() {
        let joining = request(NODE_CLIENT, "system:bootstrap:abcdef", PLAIN, json!({}));
        let key = hex::encode(Sha256::digest(requested_identity(&joining).unwrap().public_key));
        for (recorded, approvals) in [(key.as_str(), 1), ("another", 0)] {
            let node =
                serde_json::from_value(json!({"metadata": {"annotations": {CLIENT_KEY_SHA256: recorded}}}));
            let snapshot =
                Snapshot { node: Some(Arc::new(node.unwrap())), ..snapshot(joining.clone(), None) };
            assert_eq!(plan(&snapshot, at(5)).writes().count(), approvals);
        }
    }

    /// The type of the condition that a plan adds to the request; `None` if it does something else.
    fn added_condition(snapshot: &Snapshot) -> Option<String> {
        let plan = plan(snapshot, at(5));
        let Write::Update { object, .. } = plan.writes().next()? else { return None };
        Some(object["status"]["conditions"].as_array()?.last()?["type"].as_str()?.to_owned())
    }

    // Threat model: Device identity
    #[test]
    fn a_request_does_not_outlive_its_token() {
        let approved = json!({"conditions": [{"type": "Approved", "status": "True"}]});
        for (status, certificate, expected) in [
            (json!({}), None, "Denied"),
            (approved.clone(), None, "Failed"),
            (approved, Some(Ok("PEM".to_owned())), "Failed"),
        ] {
            let joining = request(NODE_CLIENT, "system:bootstrap:abcdef", PLAIN, status);
            let revoked = Snapshot { is_token_revoked: true, ..snapshot(joining, certificate) };
            assert_eq!(added_condition(&revoked).as_deref(), Some(expected));
        }
    }

    // Threat model: Nodes and their pod ranges
    #[test]
    fn a_token_joins_a_limited_number_of_nodes() {
        let approved = json!({"conditions": [{"type": "Approved", "status": "True"}]});
        let mut joining = request(NODE_CLIENT, "system:bootstrap:abcdef", PLAIN, approved);
        Arc::make_mut(&mut joining).spec.extra =
            Some([("coracle.dev/node-limit".to_owned(), vec!["2".to_owned()])].into());
        for (token_nodes, expected) in [(1, None), (2, Some("Failed"))] {
            let snapshot = Snapshot { token_nodes, ..snapshot(joining.clone(), None) };
            assert_eq!(added_condition(&snapshot).as_deref(), expected);
        }
    }

    #[test]
    fn a_nodes_certificate_is_bound_to_its_node() {
        let approved = json!({"conditions": [{"type": "Approved", "status": "True"}]});
        let joining = request(NODE_CLIENT, "system:bootstrap:abcdef", PLAIN, approved.clone());
        assert_eq!(signing_params(&joining, None), Ok(None));
        let first = plan(&snapshot(joining.clone(), None), at(5));
        assert_eq!(
            first.writes().map(|write| (write.verb(), write.name())).collect::<Vec<_>>(),
            [("create", "n1")]
        );

        let mut node = missing_node(&joining).unwrap();
        node.metadata.uid = Some("new".into());
        assert!(!is_registered(&node), "an interrupted join can be retried");
        let bound = |request| signing_params(request, Some(&node)).unwrap().unwrap().node_uid;
        assert_eq!(bound(&joining).as_deref(), Some("new"));
        let mut left_behind = Arc::unwrap_or_clone(request(NODE_CLIENT, "system:node:n1", PLAIN, approved));
        left_behind.spec.uid = Some("old".into());
        assert_eq!(bound(&left_behind).as_deref(), Some("old"));
        assert_eq!(missing_node(&left_behind), None);
    }

    #[test]
    fn signs_approved_request_once_and_cleans_it_up() {
        let approved = json!({"conditions": [{"type": "Approved", "status": "True", "lastUpdateTime": "1970-01-01T00:00:09Z"}]});
        let requested_s = request(NODE_SERVER, "system:node:n1", SERVING, approved.clone());
        let identity =
            SigningParams { client: false, server: true, lifetime_s: CERTIFICATE_LIFETIME_S, node_uid: None };
        assert_eq!(signing_params(&requested_s, None), Ok(Some(identity)));
        assert!(matches!(
            signing_params(&request(NODE_SERVER, "ann", WIDE, approved.clone()), None),
            Ok(Some(_))
        ));
        assert!(signing_params(&request(NODE_SERVER, "ann", PLAIN, approved.clone()), None).is_err());
        assert!(signing_params(&request(NODE_CLIENT, "ann", WIDE, approved.clone()), None).is_err());
        assert_eq!(signing_params(&request("example.com/signer", "ann", WIDE, approved), None), Ok(None));
        let signed = plan(&snapshot(requested_s.clone(), Some(Ok("PEM".into()))), at(10));
        let Some(Write::Update { part: WrittenPart::Status, object, .. }) = signed.writes().next() else {
            panic!()
        };
        assert_eq!(object["status"]["certificate"], "UEVN");
        let failed = plan(&snapshot(requested_s.clone(), Some(Err("no".into()))), at(10));
        let Some(Write::Update { object, .. }) = failed.writes().next() else { panic!() };
        assert_eq!(object["status"]["conditions"][1]["type"], "Failed");
        let old = plan(&snapshot(requested_s, None), at(2 * 3600));
        assert!(matches!(old.writes().next(), Some(Write::Delete { .. })));
    }
}
