//! What a node's own credential may do (the Node authorizer): its own Node and lease, its pods, and
//! what they refer to. A stolen one reaches no further.

use coracle_api::meta::text;
use coracle_objects::storage::local_path;
use coracle_objects::well_known::PREFETCH;
use coracle_upgrade_types::{MACHINE_UPGRADES, MachineId};
use serde_json::Value;

use crate::rbac::{Attributes, Target};

/// Prefix of node user names.
const NODE_USER_PREFIX: &str = "system:node:";
/// The group that they must be in.
const GROUP: &str = "system:nodes";
/// The denial reason for resources that a node may get but not list.
const INDIVIDUAL: &str = "can only get individual resources of this type";
/// The namespace of node Leases.
const LEASE_NAMESPACE: &str = "kube-node-lease";

/// The secret references of volume sources that nodes need; the others are for controllers.
const VOLUME_SECRETS: [&str; 4] =
    ["secretRef", "nodePublishSecretRef", "nodeStageSecretRef", "nodeExpandSecretRef"];

/// The Node authorizer's decision on a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeDecision {
    /// Allowed if the node role's rules allow it.
    ByRole,
    /// The same, if one of the node's pods refers to the object.
    IfRelated,
    /// Not allowed by this authorizer, with the reason.
    NotAllowed(String),
}

/// A key in a request's field or label selector.
#[derive(Clone, Copy, Debug)]
pub enum SelectorKey<'a> {
    /// A field selector key.
    Field(&'a str),
    /// A label selector key.
    Label(&'a str),
}

/// The node name, if the user is a node.
#[must_use]
pub fn node_of<'a>(user: &'a str, groups: &[String]) -> Option<&'a str> {
    user.strip_prefix(NODE_USER_PREFIX).filter(|_| groups.iter().any(|group| group == GROUP))
}

/// Authorizes a node's request. `selected` returns the value that its selectors require for a key.
#[must_use]
pub fn decide(
    node: &str,
    request: &Attributes<'_>,
    selected: impl Fn(SelectorKey<'_>) -> Option<String>,
) -> NodeDecision {
    let Target::Resource { group, plural, subresource, namespace, name } = request.target else {
        return NodeDecision::ByRole;
    };
    let is_read = matches!(request.verb, "get" | "list" | "watch");
    match (group, plural, subresource) {
        // Admission restricts what a node may patch.
        ("", "persistentvolumes", None) if is_read || request.verb == "patch" => match name {
            Some(_) => NodeDecision::IfRelated,
            None if selected(SelectorKey::Label(local_path::NODE)).as_deref() == Some(node) => {
                NodeDecision::ByRole
            }
            None => not_allowed(INDIVIDUAL),
        },
        ("", "secrets" | "configmaps", None) => match name {
            _ if !is_read => not_allowed("can only read resources of this type"),
            _ if namespace.is_none() => not_allowed("can only read namespaced object of this type"),
            None => not_allowed("No Object name found"),
            Some(_) => NodeDecision::IfRelated,
        },
        ("", "persistentvolumeclaims" | "persistentvolumes", None)
        | ("storage.k8s.io", "volumeattachments", None) => {
            if request.verb == "get" && name.is_some() {
                NodeDecision::IfRelated
            } else {
                not_allowed(INDIVIDUAL)
            }
        }
        ("", "persistentvolumeclaims", Some("status")) if matches!(request.verb, "update" | "patch") => {
            NodeDecision::IfRelated
        }
        ("", "persistentvolumeclaims", Some("status")) => not_allowed("can only get/update/patch this type"),
        ("resource.k8s.io", "resourceclaims", None) if request.verb == "get" => NodeDecision::IfRelated,
        ("resource.k8s.io", "resourceclaims", _) => not_allowed(INDIVIDUAL),
        // Admission restricts what a node may create.
        ("resource.k8s.io", "resourceslices", None) if request.verb == "create" => NodeDecision::ByRole,
        ("resource.k8s.io", "resourceslices", None) if is_single_object(request.verb) => {
            NodeDecision::IfRelated
        }
        ("resource.k8s.io", "resourceslices", None)
            if selected(SelectorKey::Field("spec.nodeName")).as_deref() != Some(node) =>
        {
            not_allowed("can only list/watch/deletecollection resourceslices with nodeName field selector")
        }
        ("", "serviceaccounts", None) if request.verb == "get" => NodeDecision::IfRelated,
        ("", "serviceaccounts", Some("token")) if request.verb == "create" => NodeDecision::IfRelated,
        ("", "serviceaccounts", _) => not_allowed("can only create tokens for individual service accounts"),
        ("", "nodes", None | Some("status")) if is_read && name != Some(node) => {
            let other = name.map_or_else(|| "all nodes".to_owned(), |name| format!("'{name}'"));
            NodeDecision::NotAllowed(format!("node '{node}' cannot read {other}, only its own Node object"))
        }
        ("", "pods", None) if is_read => match name {
            Some(_) => NodeDecision::IfRelated,
            None if selected(SelectorKey::Field("spec.nodeName")).as_deref() == Some(node) => {
                NodeDecision::ByRole
            }
            None => not_allowed("can only list/watch pods with spec.nodeName field selector"),
        },
        // Admission restricts what a node may create.
        ("certificates.k8s.io", "podcertificaterequests", None) => match request.verb {
            "create" => NodeDecision::ByRole,
            "get" => NodeDecision::IfRelated,
            _ if selected(SelectorKey::Field("spec.nodeName")).as_deref() == Some(node) => {
                NodeDecision::ByRole
            }
            _ => not_allowed("can only list/watch podcertificaterequests with nodeName field selector"),
        },
        // Admission restricts what a node may create.
        (coracle_upgrade_types::GROUP, MACHINE_UPGRADES, _)
            if request.verb != "create" && name != Some(&MachineId::Node(node).object_name()) =>
        {
            not_allowed("can only access its own MachineUpgrade")
        }
        ("coordination.k8s.io", "leases", _) => decide_lease(node, request.verb, namespace, name),
        ("storage.k8s.io", "csinodes", _) => decide_csi_node(node, request.verb, name),
        _ => NodeDecision::ByRole,
    }
}

/// A node may access only its own Lease.
fn decide_lease(node: &str, verb: &str, namespace: Option<&str>, name: Option<&str>) -> NodeDecision {
    if !is_single_object(verb) {
        not_allowed("can only get, create, update, patch, or delete a node lease")
    } else if namespace != Some(LEASE_NAMESPACE) {
        not_allowed("can only access leases in the \"kube-node-lease\" system namespace")
    } else if verb != "create" && name != Some(node) {
        not_allowed("can only access node lease with the same name as the requesting node")
    } else {
        NodeDecision::ByRole
    }
}

/// A node may access only its own CSINode.
fn decide_csi_node(node: &str, verb: &str, name: Option<&str>) -> NodeDecision {
    if !is_single_object(verb) {
        not_allowed("can only get, create, update, patch, or delete a CSINode")
    } else if verb != "create" && name != Some(node) {
        not_allowed("can only access CSINode with the same name as the requesting node")
    } else {
        NodeDecision::ByRole
    }
}

fn is_single_object(verb: &str) -> bool {
    matches!(verb, "get" | "create" | "update" | "patch" | "delete")
}

fn not_allowed(reason: &str) -> NodeDecision {
    NodeDecision::NotAllowed(reason.to_owned())
}

/// Plural and name of each object that a pod refers to. Namespaced ones are in its namespace.
#[must_use]
pub fn references(pod: &Value) -> Vec<(&'static str, String)> {
    let list = |value: &Value, pointer: &str| {
        value.pointer(pointer).and_then(Value::as_array).cloned().unwrap_or_default()
    };
    let mut found = Vec::new();
    let mut add = |plural: &'static str, name: Option<&Value>| {
        let name = name.and_then(Value::as_str).filter(|name| !name.is_empty());
        found.extend(name.map(|name| (plural, name.to_owned())));
    };
    add("serviceaccounts", pod.pointer("/spec/serviceAccountName"));
    for secret in list(pod, "/spec/imagePullSecrets") {
        add("secrets", secret.get("name"));
    }
    for volume in list(pod, "/spec/volumes") {
        for source in volume.as_object().into_iter().flat_map(serde_json::Map::values) {
            add("secrets", source.get("secretName"));
            add("secrets", source.pointer("/secretRef/name"));
            add("secrets", source.pointer("/nodePublishSecretRef/name"));
        }
        add("configmaps", volume.pointer("/configMap/name"));
        add("persistentvolumeclaims", volume.pointer("/persistentVolumeClaim/claimName"));
        for source in list(&volume, "/projected/sources") {
            add("secrets", source.pointer("/secret/name"));
            add("configmaps", source.pointer("/configMap/name"));
            add("clustertrustbundles", source.pointer("/clusterTrustBundle/name"));
            add("signers", source.pointer("/clusterTrustBundle/signerName"));
            add("signers", source.pointer("/podCertificate/signerName"));
        }
        if volume.get("ephemeral").is_some() {
            let own = format!("{}-{}", coracle_api::meta::name(pod), text(&volume, "name"));
            add("persistentvolumeclaims", Some(&own.into()));
        }
    }
    for claim in list(pod, "/spec/resourceClaims") {
        add("resourceclaims", claim.get("resourceClaimName"));
    }
    for claim in list(pod, "/status/resourceClaimStatuses") {
        add("resourceclaims", claim.get("resourceClaimName"));
    }
    for pointer in ["/spec/containers", "/spec/initContainers", "/spec/ephemeralContainers"] {
        for container in list(pod, pointer) {
            for variable in list(&container, "/env") {
                add("secrets", variable.pointer("/valueFrom/secretKeyRef/name"));
                add("configmaps", variable.pointer("/valueFrom/configMapKeyRef/name"));
            }
            for source in list(&container, "/envFrom") {
                add("secrets", source.pointer("/secretRef/name"));
                add("configmaps", source.pointer("/configMapRef/name"));
            }
        }
    }
    found
}

/// Whether a pod uses or prefetches an image accepted by `is_match`. `false` for a mirror pod, which the node itself
/// wrote. NodeRestriction prevents nodes from changing either annotation.
pub fn needs_image(pod: &Value, is_match: &dyn Fn(&str) -> bool) -> bool {
    let annotation = |key: &str| coracle_api::meta::annotation(pod, key);
    let next = annotation(PREFETCH).and_then(|spec| serde_json::from_str::<Value>(spec).ok());
    annotation("kubernetes.io/config.mirror").is_none()
        && pod.get("spec").into_iter().chain(&next).flat_map(images).any(is_match)
}

/// The images of a pod spec's containers and volumes.
fn images(spec: &Value) -> impl Iterator<Item = &str> {
    const IMAGE_POINTERS: [(&str, &str); 4] = [
        ("/containers", "/image"),
        ("/initContainers", "/image"),
        ("/ephemeralContainers", "/image"),
        ("/volumes", "/image/reference"),
    ];
    IMAGE_POINTERS.into_iter().flat_map(|(list, image)| {
        let items = spec.pointer(list).and_then(Value::as_array).into_iter().flatten();
        items.filter_map(move |item| item.pointer(image)?.as_str())
    })
}

/// Whether a pod is this object of its namespace, or refers to it.
#[must_use]
pub fn pod_refers_to(pod: &Value, plural: &str, name: &str) -> bool {
    (plural == "pods" && coracle_api::meta::name(pod) == name)
        || references(pod).iter().any(|(of, other)| *of == plural && other == name)
}

/// Whether a PersistentVolume references a Secret that is needed to mount it.
#[must_use]
pub fn volume_uses_secret(volume: &Value, namespace: &str, secret: &str) -> bool {
    let own = volume.pointer("/spec/claimRef").map(|claim| text(claim, "namespace")).unwrap_or_default();
    let is_match = |named: &str, within: &str| {
        named == secret && (if within.is_empty() { own } else { within }) == namespace
    };
    let spec = volume.get("spec").and_then(Value::as_object);
    spec.into_iter().flat_map(serde_json::Map::values).any(|source| {
        is_match(text(source, "secretName"), text(source, "secretNamespace"))
            || VOLUME_SECRETS
                .iter()
                .filter_map(|key| source.get(*key))
                .any(|reference| is_match(text(reference, "name"), text(reference, "namespace")))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn node_can_access_its_own_objects() {
        let groups = [GROUP.to_owned()];
        let ask = |verb: &str, group: &str, plural: &str, namespace: Option<&str>, name: Option<&str>| {
            let target = Target::Resource { group, plural, subresource: None, namespace, name };
            decide("n", &Attributes { user: "system:node:n", groups: &groups, verb, target }, |_| None)
        };
        assert_eq!(node_of("system:node:n", &groups), Some("n"));
        assert_eq!(node_of("system:node:n", &[]), None);
        assert_eq!(ask("get", "", "nodes", None, Some("n")), NodeDecision::ByRole);
        assert_eq!(
            ask("get", "", "nodes", None, Some("m")),
            NodeDecision::NotAllowed("node 'n' cannot read 'm', only its own Node object".into())
        );
        assert_eq!(
            ask("list", "", "secrets", Some("a"), None),
            NodeDecision::NotAllowed("No Object name found".into())
        );
        assert_eq!(ask("get", "", "secrets", Some("a"), Some("s")), NodeDecision::IfRelated);
        assert!(matches!(ask("list", "", "pods", None, None), NodeDecision::NotAllowed(_)));
        assert!(matches!(ask("get", "", "secrets", None, Some("s")), NodeDecision::NotAllowed(_)));
        assert_eq!(
            ask("list", "", "persistentvolumeclaims", Some("a"), None),
            NodeDecision::NotAllowed(INDIVIDUAL.into())
        );
        assert_eq!(
            ask("get", "storage.k8s.io", "volumeattachments", None, Some("a")),
            NodeDecision::IfRelated
        );
        assert_eq!(ask("create", "resource.k8s.io", "resourceslices", None, None), NodeDecision::ByRole);
        assert_eq!(ask("get", "resource.k8s.io", "resourceslices", None, Some("a")), NodeDecision::IfRelated);
        assert_eq!(
            ask("create", "coordination.k8s.io", "leases", Some(LEASE_NAMESPACE), None),
            NodeDecision::ByRole
        );
        assert!(matches!(
            ask("get", "coordination.k8s.io", "leases", Some("a"), Some("n")),
            NodeDecision::NotAllowed(_)
        ));
        assert_eq!(ask("list", "", "services", None, None), NodeDecision::ByRole);
        assert_eq!(ask("patch", "", "persistentvolumes", None, Some("v")), NodeDecision::IfRelated);
        assert!(matches!(
            ask("delete", "", "persistentvolumes", None, Some("v")),
            NodeDecision::NotAllowed(_)
        ));
        assert!(matches!(ask("watch", "", "persistentvolumes", None, None), NodeDecision::NotAllowed(_)));
        assert_eq!(
            ask("get", "resource.k8s.io", "resourceclaims", Some("a"), Some("c")),
            NodeDecision::IfRelated
        );
        assert!(matches!(
            ask("deletecollection", "resource.k8s.io", "resourceslices", None, None),
            NodeDecision::NotAllowed(_)
        ));
        let target = Target::Resource {
            group: "",
            plural: "persistentvolumes",
            subresource: None,
            namespace: None,
            name: None,
        };
        let request = Attributes { user: "system:node:n", groups: &groups, verb: "watch", target };
        let own =
            |selected: SelectorKey<'_>| matches!(selected, SelectorKey::Label(_)).then(|| "n".to_owned());
        assert_eq!(decide("n", &request, own), NodeDecision::ByRole);
    }

    #[test]
    fn volumes_reference_node_secrets() {
        let claim = json!({"namespace": "a", "name": "c"});
        let rows = [
            (json!({"csi": {"nodeStageSecretRef": {"name": "s", "namespace": "b"}}}), "b", true),
            (json!({"csi": {"nodeStageSecretRef": {"name": "s", "namespace": "b"}}}), "a", false),
            (json!({"csi": {"controllerExpandSecretRef": {"name": "s", "namespace": "b"}}}), "b", false),
            (json!({"iscsi": {"secretRef": {"name": "s"}}}), "a", true),
            (json!({"azureFile": {"secretName": "s", "secretNamespace": "b"}}), "b", true),
            (json!({"azureFile": {"secretName": "t"}}), "a", false),
        ];
        for (mut spec, namespace, want) in rows {
            spec["claimRef"] = claim.clone();
            assert_eq!(volume_uses_secret(&json!({ "spec": spec }), namespace, "s"), want, "{spec}");
        }
    }

    #[test]
    fn finds_all_pod_references() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"serviceAccountName": "sa", "imagePullSecrets": [{"name": "pull"}],
            "resourceClaims": [{"name": "d", "resourceClaimName": "device"}],
            "volumes": [{"name": "v", "secret": {"secretName": "s1"}}, {"name": "w", "projected": {"sources": [
                {"configMap": {"name": "c1"}}]}}, {"name": "d", "persistentVolumeClaim": {"claimName": "claim"}},
                {"name": "x", "csi": {"driver": "d", "nodePublishSecretRef": {"name": "s3"}}},
                {"name": "y", "iscsi": {"secretRef": {"name": "s4"}}}],
            "containers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "s2"}}}], "envFrom": [{"configMapRef": {"name": "c2"}}]}]}});
        for (plural, name) in [
            ("secrets", "pull"),
            ("secrets", "s1"),
            ("secrets", "s2"),
            ("secrets", "s3"),
            ("secrets", "s4"),
            ("configmaps", "c1"),
            ("configmaps", "c2"),
            ("serviceaccounts", "sa"),
            ("persistentvolumeclaims", "claim"),
            ("resourceclaims", "device"),
            ("pods", "p"),
        ] {
            assert!(pod_refers_to(&pod, plural, name), "{plural} {name}");
            assert!(!pod_refers_to(&pod, plural, "other"), "{plural}");
        }
    }

    #[test]
    fn only_scheduled_pods_need_their_current_and_next_images() {
        let spec = |image: &str| json!({"containers": [{"image": image}]});
        let mut pod =
            json!({"metadata": {"annotations": {PREFETCH: spec("b").to_string()}}, "spec": spec("a")});
        let needed = |pod: &Value| ["a", "b", "c"].map(|name| needs_image(pod, &|image| image == name));
        assert_eq!(needed(&pod), [true, true, false]);
        pod["metadata"]["annotations"]["kubernetes.io/config.mirror"] = "x".into();
        assert_eq!(needed(&pod), [false; 3]);
    }
}
