//! Certificates and password hashes for gateways. Nodes may not read users' Secrets, so a controller copies those
//! that routes name, and only the parts that gateways need, into one namespace that gateways may read.

use std::collections::BTreeMap;
use std::sync::Arc;

use coracle_objects::action::{Patch, Plan, ResourceType, TargetObject, Write, WrittenPart};
use coracle_objects::gateway::NAMESPACE;
use coracle_objects::object;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret};
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::htpasswd::{self, Passwords};
use super::table::{Reference, ReferenceKind};

/// Key of the certificate chain, PEM.
pub const CERTIFICATE: &str = "tls.crt";
/// Key of the private key, PEM.
pub const PRIVATE_KEY: &str = "tls.key";
/// Key of the CA certificates, PEM.
pub const AUTHORITIES: &str = "ca.crt";
/// On a copy: its original, as `Secret/namespace/name`.
const ORIGINAL: &str = "gateway.coracle.dev/original";
/// Namespace annotation, set once gateways have been granted read access.
const IS_READABLE: &str = "gateway.coracle.dev/readable";
/// The user that gateways authenticate as.
const READER: &str = "system:kube-proxy";

/// The keys of a Secret or ConfigMap that are copied.
pub type CopiedData = BTreeMap<String, ByteString>;

/// What the decision about one copy depends on.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// The original.
    pub reference: Reference,
    /// Whether a route references it.
    pub is_referenced: bool,
    /// The original's data; `None` if it does not exist.
    pub material: Option<CopiedData>,
    /// The copy.
    pub copy: Option<Arc<Secret>>,
    /// [`NAMESPACE`].
    pub namespace: Option<Arc<Namespace>>,
}

/// Creates, updates or deletes one copy. The namespace is created on first use.
pub fn plan(snapshot: &Snapshot) -> Plan {
    let mut plan = Plan::default();
    if snapshot.is_referenced {
        prepare_namespace(snapshot.namespace.as_deref(), &mut plan);
    }
    match (snapshot.material.as_ref().filter(|_| snapshot.is_referenced), snapshot.copy.as_deref()) {
        (Some(material), None) => plan.write(Write::create(&copy(&snapshot.reference, material))),
        (Some(material), Some(copy)) if !copy.data.iter().flatten().eq(material) => {
            plan.write(Write::update(&Secret { data: Some(material.clone()), ..copy.clone() }));
        }
        (None, Some(copy)) => plan.write(Write::delete(copy)),
        _ => {}
    }
    plan
}

/// Adds the writes that create [`NAMESPACE`] and let gateways read its Secrets, if needed.
pub fn prepare_namespace(namespace: Option<&Namespace>, plan: &mut Plan) {
    if namespace.is_some_and(is_readable_by_gateways) {
        return;
    }
    let rule = json!({"apiGroups": [""], "resources": ["secrets"], "verbs": ["list", "watch"]});
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": NAMESPACE});
    let subject = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": READER});
    plan.write(apply::<Namespace>(None, json!({})));
    plan.write(apply::<Role>(Some(NAMESPACE), json!({"rules": [rule]})));
    plan.write(apply::<RoleBinding>(Some(NAMESPACE), json!({"roleRef": role, "subjects": [subject]})));
    plan.write(apply::<Namespace>(None, json!({"metadata": {"annotations": {IS_READABLE: "true"}}})));
}

/// Whether this is [`NAMESPACE`], and gateways have the right to read its Secrets.
pub fn is_readable_by_gateways(namespace: &Namespace) -> bool {
    object::name(&namespace.metadata) == NAMESPACE
        && object::annotation(&namespace.metadata, IS_READABLE).is_some()
}

/// The name of a copy in [`NAMESPACE`]. It is hashed, since the original's may be of maximum length.
pub fn copy_name(reference: &Reference) -> String {
    format!("{}-{}", reference.namespace, hex::encode(&Sha256::digest(reference.to_string())[..16]))
}

/// What a Secret of [`NAMESPACE`] is a copy of, if it is one.
pub fn original(copy: &Secret) -> Option<Reference> {
    let mut parts = object::annotation(&copy.metadata, ORIGINAL)?.splitn(3, '/');
    let kind = match parts.next()? {
        "ConfigMap" => ReferenceKind::ConfigMap,
        "PasswordFile" => ReferenceKind::PasswordFile,
        "PasswordMap" => ReferenceKind::PasswordMap,
        _ => ReferenceKind::Secret,
    };
    Some(Reference { kind, namespace: parts.next()?.to_owned(), name: parts.next()?.to_owned() })
}

/// Extracts the certificates and key from a Secret.
pub fn tls_data_from_secret(secret: &Secret) -> CopiedData {
    let entries = secret.data.iter().flatten();
    let copied = entries.filter(|(key, _)| [CERTIFICATE, PRIVATE_KEY, AUTHORITIES].contains(&key.as_str()));
    copied.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Extracts the CA certificates from a ConfigMap.
pub fn ca_from_config_map(map: &ConfigMap) -> CopiedData {
    let text = map.data.as_ref().and_then(|data| data.get(AUTHORITIES));
    text.map(|text| (AUTHORITIES.to_owned(), ByteString(text.clone().into_bytes()))).into_iter().collect()
}

/// Extracts the usable password hashes from a Secret, as a file; `None` if there are none.
pub fn passwords_from_secret(secret: &Secret, kind: ReferenceKind) -> Option<CopiedData> {
    let file = Passwords::from_secret(secret, kind).ok()?.to_file();
    Some([(htpasswd::FILE.to_owned(), ByteString(file.into_bytes()))].into())
}

/// Builds the copy of `reference`.
pub fn copy(reference: &Reference, material: &CopiedData) -> Secret {
    let metadata = ObjectMeta {
        name: Some(copy_name(reference)),
        namespace: Some(NAMESPACE.to_owned()),
        annotations: Some([(ORIGINAL.to_owned(), reference.to_string())].into()),
        ..ObjectMeta::default()
    };
    Secret { metadata, data: Some(material.clone()), ..Secret::default() }
}

/// Server-side applies an object that has the same name as the namespace.
fn apply<K: k8s_openapi::Resource>(namespace: Option<&str>, mut object: Value) -> Write {
    object["apiVersion"] = K::API_VERSION.into();
    object["kind"] = K::KIND.into();
    object["metadata"]["name"] = NAMESPACE.into();
    let target = TargetObject {
        resource: ResourceType::of::<K>(),
        namespace: namespace.map(str::to_owned),
        name: NAMESPACE.to_owned(),
    };
    Write::Patch { target, part: WrittenPart::Main, patch: Patch::Apply { manager: NAMESPACE, object } }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn material(certificate: &str) -> CopiedData {
        [(CERTIFICATE.to_owned(), ByteString(certificate.into()))].into()
    }

    #[test]
    fn syncs_copy_while_referenced() {
        let reference =
            Reference { kind: ReferenceKind::Secret, namespace: "shop".into(), name: "tls".into() };
        let created = Arc::new(copy(&reference, &material("a")));
        assert_eq!(original(&created).as_ref(), Some(&reference));
        let readable = json!({"metadata": {"name": NAMESPACE, "annotations": {IS_READABLE: "true"}}});
        let namespace: Option<Arc<Namespace>> = Some(Arc::new(serde_json::from_value(readable).unwrap()));
        for (is_referenced, original, has_copy, verbs) in [
            (true, Some("a"), false, &["create"][..]),
            (true, Some("a"), true, &[]),
            (true, Some("b"), true, &["update"]),
            (true, None, true, &["delete"]),
            (false, Some("a"), true, &["delete"]),
            (false, Some("a"), false, &[]),
        ] {
            let snapshot = Snapshot {
                reference: reference.clone(),
                is_referenced,
                material: original.map(material),
                copy: has_copy.then(|| Arc::clone(&created)),
                namespace: namespace.clone(),
            };
            assert_eq!(plan(&snapshot).writes().map(Write::verb).collect::<Vec<_>>(), verbs, "{snapshot:?}");
        }
    }

    #[test]
    fn does_not_copy_other_secret_keys() {
        let mut data = material("a");
        data.insert("password".to_owned(), ByteString(b"p".to_vec()));
        assert_eq!(tls_data_from_secret(&Secret { data: Some(data), ..Secret::default() }), material("a"));
    }
}
