//! NodeRestriction: a node may modify only itself and its own pods, and nothing that would attract pods to
//! it. A [`device`] is restricted further.

mod annotations;
mod device;
mod machine_upgrade;
mod pod_certificates;

use coracle_api::meta::{self, text};
use coracle_api::status::Status;
use coracle_authorization::node_access::{node_of, references};
use coracle_authorization::rbac::Target;
use coracle_objects::autonomy;
use coracle_objects::device::LABEL as DEVICE_LABEL;
use coracle_objects::node_registration::may_set_label;
use coracle_objects::storage::local_path;
use coracle_objects::well_known::MIRROR;
use futures::future::BoxFuture;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::admission::devices::has_label;
use crate::admission::{Attributes, Handles, Operation, Plugin, items};
use crate::authentication::BOUND_NODE_UID;

/// Core resources on which nodes are restricted beyond their role.
const RESTRICTED_RESOURCES: [&str; 4] = ["pods", "nodes", "persistentvolumes", "serviceaccounts"];

/// The verb that lets a node request tokens for the audience named as the resource.
const AUDIENCE_VERB: &str = "request-serviceaccounts-token-audience";

/// Message fragment for a mirror pod that its node does not own.
const OWNER: &str = "an owner reference set to itself";

/// Resources whose objects are named after their node: group, plural, and the noun for messages.
const PER_NODE_RESOURCES: [(&str, &str, &str); 2] =
    [("coordination.k8s.io", "leases", "node lease"), ("storage.k8s.io", "csinodes", "CSINode")];

/// The plugin.
pub(super) struct NodeRestriction;

impl Plugin for NodeRestriction {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        node_of(&attributes.user.name, &attributes.user.groups).is_some()
            && (RESTRICTED_RESOURCES.iter().any(|plural| attributes.row.is("", plural))
                || attributes.row.is("resource.k8s.io", "resourceslices")
                || attributes.row.is("certificates.k8s.io", "podcertificaterequests")
                || attributes.row.is(coracle_upgrade_types::GROUP, coracle_upgrade_types::MACHINE_UPGRADES)
                || PER_NODE_RESOURCES.iter().any(|(group, plural, _)| attributes.row.is(group, plural)))
    }

    fn admit<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let Some(node) = node_of(&attributes.user.name, &attributes.user.groups) else { return Ok(()) };
            let denial = if attributes.operation == Operation::Connect {
                None
            } else if attributes.subresource == "eviction" {
                let pod = handles
                    .lister
                    .get_cached_or_latest("", "pods", attributes.namespace, attributes.name)
                    .await?;
                let node_name = pod.as_ref().and_then(|pod| pod.attributes.field("spec.nodeName"));
                // The eviction handler reports a missing pod.
                let is_others = pod.is_some() && node_name != Some(node);
                is_others.then(|| format!("node {node} can only evict pods with spec.nodeName set to itself"))
            } else if attributes.row.is("", "serviceaccounts") {
                if attributes.subresource == "token" {
                    token_denial(node, attributes, object, handles).await?
                } else {
                    None
                }
            } else if attributes.row.is("resource.k8s.io", "resourceslices") {
                slice_denial(node, attributes, object)
            } else if attributes.row.is("certificates.k8s.io", "podcertificaterequests") {
                pod_certificates::denial(node, attributes, object, handles).await?
            } else if attributes.row.is(coracle_upgrade_types::GROUP, coracle_upgrade_types::MACHINE_UPGRADES)
            {
                machine_upgrade::admit(node, attributes, object, handles).await?
            } else if attributes.row.is("", "nodes") {
                admit_node(node, attributes, object)?
            } else if attributes.row.is("", "persistentvolumes") {
                volume_denial(node, attributes, object)
            } else if !attributes.row.is("", "pods") {
                per_node_denial(node, attributes, object)
            } else if attributes.is(Operation::Create, "", "pods") {
                admit_mirror_pod(node, attributes, object, handles).await?
            } else if attributes.subresource == "status" {
                status_denial(node, attributes, object, handles).await?
            } else {
                pod_denial(node, attributes, object)
            };
            denial.map_or(Ok(()), |reason| Err(attributes.forbidden(reason)))
        })
    }
}

/// Returns why a node may not write a Node.
fn admit_node(node: &str, attributes: &Attributes<'_>, object: &Value) -> Result<Option<String>, Status> {
    if let Some(denial) = node_denial(node, attributes, object) {
        return Ok(Some(denial));
    }
    if let Some(uid) = attributes.user.extra.get(BOUND_NODE_UID).and_then(|values| values.first())
        && attributes.operation != Operation::Delete
    {
        check_bound_node(node, uid, attributes.old)?;
    }
    let device = attributes.old.filter(|old| has_label(old, DEVICE_LABEL));
    Ok(device.and_then(|old| device::node_denial(node, old, object)))
}

/// A node whose certificate is bound to a Node writes only that Node. Otherwise a device could delay the body of a
/// request until its Node is deleted, and recreate it as an ordinary node.
fn check_bound_node(node: &str, uid: &str, old: Option<&Value>) -> Result<(), Status> {
    match old {
        // It existed when the request was authenticated.
        None => Err(Status::already_exists("", "nodes", node)),
        Some(old) if meta::uid(old) == uid => Ok(()),
        Some(_) => Err(Status::unauthorized()),
    }
}

/// Returns why a node may not create a pod, and otherwise strips the pod if the node is a device.
async fn admit_mirror_pod(
    node: &str,
    attributes: &Attributes<'_>,
    pod: &mut Value,
    handles: &Handles,
) -> Result<Option<String>, Status> {
    let own = handles.lister.get_cached_or_latest("", "nodes", "", node).await?.and_then(|own| own.value());
    let denial = pod_create_denial(node, own.as_ref().map(meta::uid).unwrap_or_default(), pod);
    match own {
        Some(own) if denial.is_none() && has_label(&own, DEVICE_LABEL) => {
            device::strip_mirror_pod(pod);
            device::mirror_denial(&own, attributes.namespace, meta::name(pod), handles).await
        }
        _ => Ok(denial),
    }
}

/// Returns why a node may not write a pod's status.
async fn status_denial(
    node: &str,
    attributes: &Attributes<'_>,
    pod: &Value,
    handles: &Handles,
) -> Result<Option<String>, Status> {
    if let Some(denial) = pod_denial(node, attributes, pod) {
        return Ok(Some(denial));
    }
    let own = handles.lister.get_cached_or_latest("", "nodes", "", node).await?;
    let own = own.filter(|own| own.attributes.label(DEVICE_LABEL) == Some("true"));
    let (Some(own), Some(old)) = (own, attributes.old) else { return Ok(None) };
    Ok(device::status_denial(&own.value().unwrap_or_default(), old, pod))
}

/// Returns why the node with this `uid` may not create the pod; `None` if it may.
fn pod_create_denial(node: &str, uid: &str, pod: &Value) -> Option<String> {
    if meta::annotation(pod, MIRROR).is_none() {
        return Some(format!(
            "pod does not have {MIRROR:?} annotation, node {node:?} can only create mirror pods"
        ));
    }
    if pod.pointer("/spec/nodeName").and_then(Value::as_str) != Some(node) {
        return Some(format!("node {node:?} can only create pods with spec.nodeName set to itself"));
    }
    let only = |what: &str| Some(format!("node {node:?} can only create pods with {what}"));
    let owners = items(pod.get("metadata").unwrap_or(&Value::Null), "ownerReferences");
    let owner = match owners {
        [owner] => owner,
        [] => return only(OWNER),
        _ => return only("a single owner reference set to itself"),
    };
    if (meta::api_version(owner), meta::kind(owner), text(owner, "name")) != ("v1", "Node", node) {
        return only(OWNER);
    }
    if owner.get("controller") != Some(&Value::Bool(true)) {
        return only("a controller owner reference set to itself");
    }
    if owner.get("blockOwnerDeletion") == Some(&Value::Bool(true)) {
        return Some(format!("node {node:?} must not set blockOwnerDeletion on an owner reference"));
    }
    if text(owner, "uid") != uid {
        return Some(format!("node {node} UID mismatch: expected {} got {uid}", text(owner, "uid")));
    }
    references(pod).first().map(|(plural, _)| {
        let what = if *plural == "serviceaccounts" { "a service account" } else { *plural };
        format!("node {node:?} can not create pods that reference {what}")
    })
}

/// Returns why a TokenRequest is denied: it must be bound to one of the node's pods, and be for an audience
/// that the pod requests.
async fn token_denial(
    node: &str,
    attributes: &Attributes<'_>,
    request: &Value,
    handles: &Handles,
) -> Result<Option<String>, Status> {
    let reference = &request["spec"]["boundObjectRef"];
    let name = text(reference, "name");
    let uid = text(reference, "uid");
    if (meta::api_version(reference), meta::kind(reference)) != ("v1", "Pod") || name.is_empty() {
        return Ok(Some("node requested token not bound to a pod".to_owned()));
    }
    if uid.is_empty() {
        return Ok(Some("node requested token with a pod binding without a uid".to_owned()));
    }
    let pod = handles.lister.get_cached_or_latest("", "pods", attributes.namespace, name).await?;
    let pod = pod.ok_or_else(|| Status::not_found("", "pods", name))?;
    let own = pod.uid();
    if uid != own {
        return Ok(Some(format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record ({own}). \
             The object might have been deleted and then recreated"
        )));
    }
    if pod.attributes.field("spec.nodeName") != Some(node) {
        return Ok(Some("node requested token bound to a pod scheduled on a different node".to_owned()));
    }
    Ok(audience_denial(attributes, request, pod.json(), handles).await)
}

/// Whether a pod's projected volumes request a token for `audience`. Parses nothing else, since every pod start
/// needs a token.
fn requests_audience(pod_json: &[u8], audience: &str) -> bool {
    #[derive(Deserialize)]
    struct Pod {
        spec: Spec,
    }
    #[derive(Deserialize)]
    struct Spec {
        volumes: Option<Vec<Volume>>,
    }
    #[derive(Deserialize)]
    struct Volume {
        #[serde(default)]
        projected: Value,
    }
    let Ok(pod) = serde_json::from_slice::<Pod>(pod_json) else { return false };
    let volumes = pod.spec.volumes.unwrap_or_default();
    let sources = volumes.iter().flat_map(|volume| items(&volume.projected, "sources"));
    let mut tokens = sources.map(|source| &source["serviceAccountToken"]).filter(|token| token.is_object());
    tokens.any(|token| text(token, "audience") == audience)
}

/// Returns why a node may not request a token's audience, as with the `ServiceAccountNodeAudienceRestriction`
/// feature of Kubernetes. The empty audience stands for the API server's own.
async fn audience_denial(
    attributes: &Attributes<'_>,
    request: &Value,
    pod_json: &[u8],
    handles: &Handles,
) -> Option<String> {
    let audience = match items(&request["spec"], "audiences") {
        [] => "",
        [only] => only.as_str().unwrap_or_default(),
        _ => return Some("node may only request 0 or 1 audiences".to_owned()),
    };
    if requests_audience(pod_json, audience) {
        return None;
    }
    let namespace = Some(attributes.namespace);
    let name = Some(attributes.name);
    let target = Target::Resource { group: "", plural: audience, subresource: None, namespace, name };
    let granted = handles.authorizer.require(attributes.user, AUDIENCE_VERB, target).await;
    granted.is_err().then(|| {
        format!(
            "audience {audience:?} not found in pod spec volume, {} is not authorized to request tokens for \
             this audience",
            attributes.user.name
        )
    })
}

/// Returns why a node may not create or delete a ResourceSlice. Updates are left to the authorizer.
fn slice_denial(node: &str, attributes: &Attributes<'_>, slice: &Value) -> Option<String> {
    let verb = match attributes.operation {
        Operation::Create => "create",
        Operation::Delete => "delete",
        _ => return None,
    };
    let is_own = slice.pointer("/spec/nodeName").and_then(Value::as_str) == Some(node);
    (!is_own).then(|| format!("can only {verb} ResourceSlice with the same NodeName as the requesting node"))
}

/// Returns why a node may not update or delete a pod.
fn pod_denial(node: &str, attributes: &Attributes<'_>, pod: &Value) -> Option<String> {
    let is_own = attributes.old.unwrap_or(pod)["spec"]["nodeName"] == node;
    match (attributes.operation, attributes.subresource) {
        (Operation::Delete, _) if !is_own => {
            Some(format!("node {node:?} can only delete pods with spec.nodeName set to itself"))
        }
        (Operation::Update, "status") if !is_own => Some(format!(
            "node {node:?} can only update pod status for pods with spec.nodeName set to itself"
        )),
        (Operation::Update, "status") if meta::labels(pod) != attributes.old.and_then(meta::labels) => {
            Some(format!("node {node:?} cannot update labels through pod status"))
        }
        (Operation::Update, "status") => annotations::denial(node, annotations::POD, attributes.old, pod),
        (Operation::Update, "") => {
            let may = format!("node {node:?} can only create and delete mirror pods");
            Some(format!("unexpected operation \"UPDATE\", {may}"))
        }
        _ => None,
    }
}

/// Returns why a node may not write one of [`PER_NODE_RESOURCES`]. Roles cannot restrict creates by name.
fn per_node_denial(node: &str, attributes: &Attributes<'_>, object: &Value) -> Option<String> {
    let (.., noun) = PER_NODE_RESOURCES.iter().find(|(group, plural, _)| attributes.row.is(group, plural))?;
    let name = if attributes.name.is_empty() { meta::name(object) } else { attributes.name };
    (name != node).then(|| format!("can only access {noun} with the same name as the requesting node"))
}

/// Why a node may not write a volume.
fn volume_denial(node: &str, attributes: &Attributes<'_>, volume: &Value) -> Option<String> {
    let may = attributes.old.is_none_or(|old| is_allowed_volume_update(node, old, volume));
    (!may).then(|| format!("node {node:?} can only initialize and release its own local volumes"))
}

/// Whether a node changes only what it manages on its own volume. It removes the request for a directory after
/// creating the directory, and the local-path finalizer after deleting it.
fn is_allowed_volume_update(node: &str, old: &Value, new: &Value) -> bool {
    let is_own = meta::labels(old).and_then(|labels| labels.get(local_path::NODE)) == Some(&node.into());
    let is_request_removed = meta::annotation(new, local_path::CREATE_DIRECTORY).is_none();
    // Ignore those changes and the fields that the server sets on every write.
    let rest = |volume: &Value| {
        let mut volume = volume.clone();
        if let Some(meta) = volume.get_mut("metadata").and_then(Value::as_object_mut) {
            let finalizers = meta.remove("finalizers");
            let mut finalizers = finalizers.as_ref().and_then(Value::as_array).cloned().unwrap_or_default();
            finalizers.retain(|one| one != local_path::FINALIZER);
            meta.insert("finalizers".to_owned(), finalizers.into());
            if is_request_removed && let Some(Value::Object(annotations)) = meta.get_mut("annotations") {
                annotations.remove(local_path::CREATE_DIRECTORY);
            }
            for name in ["managedFields", "resourceVersion", "generation"] {
                meta.remove(name);
            }
        }
        volume
    };
    is_own && rest(old) == rest(new)
}

/// Why a node may not write a Node.
fn node_denial(node: &str, attributes: &Attributes<'_>, object: &Value) -> Option<String> {
    let name = if attributes.name.is_empty() { meta::name(object) } else { attributes.name };
    if name != node {
        return Some(format!("node {node:?} is not allowed to modify node {name:?}"));
    }
    if attributes.operation == Operation::Delete {
        return None;
    }
    let taints = |object: &Value| object.pointer("/spec/taints").filter(|taints| !taints.is_null()).cloned();
    if attributes.old.is_some_and(|old| taints(old) != taints(object) && !adds_initial_taints(old, object)) {
        return Some(format!("node {node:?} is not allowed to modify taints"));
    }
    // With another node's pod CIDR it would receive the traffic of that node's pods.
    let ranges = |object: &Value| {
        (text(&object["spec"], "podCIDR").to_owned(), items(&object["spec"], "podCIDRs").to_vec())
    };
    if attributes.old.map(ranges).unwrap_or_default() != ranges(object) {
        return Some(format!("node {node:?} is not allowed to set its pod CIDRs"));
    }
    if attributes.old.is_some_and(|old| has_label(old, autonomy::LABEL))
        && !has_label(object, autonomy::LABEL)
    {
        return Some(format!("node {node:?} is not allowed to remove the label {}", autonomy::LABEL));
    }
    if let Some(denial) = annotations::denial(node, annotations::NODE, attributes.old, object) {
        return Some(denial);
    }
    let finalizers = |object: &Value| items(&object["metadata"], "finalizers").to_vec();
    if attributes.old.map(finalizers).unwrap_or_default() != finalizers(object) {
        return Some(format!("node {node:?} is not allowed to modify finalizers"));
    }
    let none = Map::new();
    let labels = |object: Option<&Value>| object.and_then(meta::labels).unwrap_or(&none).clone();
    let new = labels(Some(object));
    let old = labels(attributes.old);
    let changed = new.iter().filter(|(key, value)| old.get(*key) != Some(*value));
    let removed = old.iter().filter(|(key, _)| !new.contains_key(*key));
    let mut forbidden: Vec<&str> =
        changed.chain(removed).map(|(key, _)| key.as_str()).filter(|key| !may_set_label(key)).collect();
    if !forbidden.is_empty() {
        forbidden.sort_unstable();
        let forbidden = forbidden.join(", ");
        return Some(match attributes.old {
            Some(_) => format!("is not allowed to modify labels: {forbidden}"),
            None => format!("node {node:?} is not allowed to set the following labels: {forbidden}"),
        });
    }
    let old = attributes.old?;
    (meta::owner_references(old).len() != meta::owner_references(object).len())
        .then(|| format!("node {node:?} is not allowed to modify ownerReferences"))
}

/// Joining creates the Node, so its kubelet cannot register with taints as in Kubernetes. It may append them until
/// the Node has a pod CIDR, which no node can remove.
fn adds_initial_taints(old: &Value, new: &Value) -> bool {
    text(&old["spec"], "podCIDR").is_empty()
        && text(&old["status"]["nodeInfo"], "kubeletVersion").is_empty()
        && items(&new["spec"], "taints").starts_with(items(&old["spec"], "taints"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nodes_can_only_release_their_own_volumes() {
        let volume = |node: &str, finalizers: Value, path: &str| {
            let labels = json!({ local_path::NODE: node });
            json!({"metadata": {"labels": labels, "finalizers": finalizers}, "spec": {"local": {"path": path}}})
        };
        let old = volume("a", json!(["x", local_path::FINALIZER]), "/v");
        assert!(is_allowed_volume_update("a", &old, &volume("a", json!(["x"]), "/v")));
        assert!(!is_allowed_volume_update("b", &old, &volume("a", json!(["x"]), "/v")), "another's");
        assert!(!is_allowed_volume_update("a", &old, &volume("a", json!([]), "/v")), "another finalizer");
        assert!(!is_allowed_volume_update("a", &old, &volume("a", json!(["x"]), "/etc")));
    }

    #[test]
    fn nodes_can_only_remove_directory_requests_of_their_own_volumes() {
        let volume = |annotations: Value| {
            let labels = json!({ local_path::NODE: "a" });
            json!({"metadata": {"labels": labels, "annotations": annotations}})
        };
        let requested = volume(json!({"x": "1", local_path::CREATE_DIRECTORY: "true"}));
        let created = volume(json!({"x": "1"}));
        assert!(is_allowed_volume_update("a", &requested, &created));
        assert!(!is_allowed_volume_update("b", &requested, &created), "another node's volume");
        assert!(!is_allowed_volume_update("a", &created, &requested), "only administrators reset volumes");
        assert!(!is_allowed_volume_update("a", &requested, &volume(json!({"x": "2"}))), "another annotation");
    }

    #[test]
    fn nodes_can_only_create_their_own_mirror_pods() {
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "a", "uid": "u", "controller": true});
        let mut other = owner.clone();
        other["uid"] = json!("v");
        let own = json!({"nodeName": "a"});
        let rows = [
            (json!([owner]), own.clone(), None),
            (json!([owner]), json!({"nodeName": "b"}), Some("spec.nodeName set to itself")),
            (json!([]), own.clone(), Some("an owner reference set to itself")),
            (json!([owner, owner]), own.clone(), Some("a single owner reference")),
            (json!([other]), own, Some("expected v got u")),
            (json!([owner]), json!({"nodeName": "a", "serviceAccountName": "s"}), Some("a service account")),
        ];
        for (owners, spec, want) in rows {
            let metadata = json!({"annotations": { MIRROR: "x" }, "ownerReferences": owners});
            let denial = pod_create_denial("a", "u", &json!({"metadata": metadata, "spec": spec}));
            assert_eq!(denial.is_some(), want.is_some(), "{denial:?}");
            assert!(denial.unwrap_or_default().contains(want.unwrap_or_default()));
        }
    }

    // Threat model: Stolen node keys
    #[test]
    fn nodes_can_only_append_taints_before_they_register() {
        let node = |taints: &[&str], cidr: &str| json!({"spec": {"taints": taints, "podCIDR": cidr}});
        assert!(adds_initial_taints(&node(&["a"], ""), &node(&["a", "b"], "")));
        assert!(!adds_initial_taints(&node(&["a"], ""), &node(&["b"], "")));
        assert!(!adds_initial_taints(&node(&[], "10.48.0.0/24"), &node(&["b"], "10.48.0.0/24")));
    }

    // Threat model: Device identity
    #[test]
    fn a_request_in_flight_cannot_recreate_or_change_a_later_node() {
        let stored = json!({"metadata": {"uid": "first"}});
        let code = |uid, old| check_bound_node("n", uid, old).err().map(|status| status.code);
        assert_eq!(code("first", Some(&stored)), None);
        assert_eq!(code("first", None), Some(409));
        assert_eq!(code("earlier", Some(&stored)), Some(401));
    }

    #[test]
    fn restricts_reserved_node_labels() {
        let own = ["zone", "example.com/zone", "kubernetes.io/os", "x.node.kubernetes.io/a"];
        assert!(own.into_iter().all(may_set_label));
        let others =
            ["node-restriction.kubernetes.io/a", "node-role.kubernetes.io/control-plane", "kubernetes.io/x"];
        assert!(!others.into_iter().any(may_set_label));
    }
}
