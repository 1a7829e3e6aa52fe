//! Reset fields: those that a write cannot change, and so cannot come to own. For example the status in a
//! write of the main resource, and the spec in a write of the status.

use std::sync::LazyLock;

use super::set::FieldSet;

/// The fields that writes to a resource or subresource cannot change.
#[derive(Clone, Copy, Debug)]
pub enum ResetFields {
    /// These paths and all below them.
    Except(&'static [&'static [&'static str]]),
    /// Everything but these paths and all below them; `*` is any item.
    Only(&'static [&'static [&'static str]]),
}

const STATUS: ResetFields = ResetFields::Except(&[&["status"]]);
const SPEC: ResetFields = ResetFields::Except(&[&["spec"]]);
const NOTHING: ResetFields = ResetFields::Except(&[]);
/// The fields that a pod resize may change.
const RESIZE: ResetFields = ResetFields::Only(&[
    &["spec", "containers", "*", "resources"],
    &["spec", "containers", "*", "resizePolicy"],
    &["spec", "initContainers", "*", "resources"],
    &["spec", "initContainers", "*", "resizePolicy"],
]);

/// Fields that are never owned: they are set by the server or identify the object.
static NEVER_OWNED: LazyLock<FieldSet> = LazyLock::new(|| {
    let paths: &[&[&str]] = &[
        &["apiVersion"],
        &["kind"],
        &["metadata"],
        &["metadata", "name"],
        &["metadata", "namespace"],
        &["metadata", "creationTimestamp"],
        &["metadata", "selfLink"],
        &["metadata", "uid"],
        &["metadata", "generation"],
        &["metadata", "managedFields"],
        &["metadata", "resourceVersion"],
    ];
    paths.iter().fold(FieldSet::default(), |all, path| all.into_union(FieldSet::from_path(path)))
});

impl ResetFields {
    /// Returns the reset fields of `subresource` (empty for the main resource). `has_status` is whether the
    /// kind has a status subresource.
    #[must_use]
    pub fn for_resource(group: &str, plural: &str, subresource: &str, has_status: bool) -> Self {
        match (group, plural, subresource) {
            ("", "pods", "ephemeralcontainers") => Self::Only(&[&["spec", "ephemeralContainers"]]),
            ("", "pods", "resize") => RESIZE,
            ("", "pods", "status") => Self::Except(&[
                &["spec"],
                &["metadata", "deletionTimestamp"],
                &["metadata", "ownerReferences"],
            ]),
            ("apps", "deployments", "status") => Self::Except(&[&["spec"], &["metadata", "labels"]]),
            ("storage.k8s.io", "volumeattachments", "status")
            | ("networking.k8s.io", "servicecidrs", "status")
            | ("flowcontrol.apiserver.k8s.io", _, "status")
            | ("resource.k8s.io", "devicetaintrules" | "resourceclaims", "status")
            | ("admissionregistration.k8s.io", "validatingadmissionpolicies", "status") => {
                Self::Except(&[&["spec"], &["metadata"]])
            }
            // A CSR's spec is immutable, so no manager owns it.
            ("certificates.k8s.io", "certificatesigningrequests", "") => {
                Self::Except(&[&["spec"], &["status"]])
            }
            ("certificates.k8s.io", "certificatesigningrequests", "status") => {
                Self::Except(&[&["spec"], &["status", "conditions"]])
            }
            ("certificates.k8s.io", "certificatesigningrequests", "approval") => {
                Self::Except(&[&["spec"], &["status", "certificate"]])
            }
            (_, _, "status") => SPEC,
            (_, _, "finalize") => STATUS,
            // A node may be created with its status; later writes leave it unchanged.
            _ if has_status => STATUS,
            _ => NOTHING,
        }
    }

    /// Removes the reset fields from a set.
    pub(super) fn filter(self, mut set: FieldSet) -> FieldSet {
        match self {
            Self::Except(paths) => {
                paths.iter().for_each(|path| set.remove_subtree(path));
                set
            }
            Self::Only(paths) => set.restricted_to(paths),
        }
    }
}

/// Removes the fields that are never owned.
pub(super) fn strip_unowned(mut set: FieldSet) -> FieldSet {
    set.subtract(&NEVER_OWNED);
    set
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn subresources_own_only_their_fields() {
        let fields = json!({"f:metadata": {".": {}, "f:name": {}, "f:labels": {".": {}, "f:a": {}}},
            "f:spec": {"f:x": {}}, "f:status": {"f:y": {}}});
        let filtered = |subresource: &str, plural: &str| {
            let reset = ResetFields::for_resource("apps", plural, subresource, true);
            strip_unowned(reset.filter(FieldSet::decode(&fields).unwrap())).encode()
        };
        let labels = json!({"f:labels": {".": {}, "f:a": {}}});
        assert_eq!(filtered("", "deployments"), json!({"f:metadata": labels, "f:spec": {"f:x": {}}}));
        assert_eq!(filtered("status", "deployments"), json!({"f:status": {"f:y": {}}}));
        assert_eq!(filtered("status", "daemonsets"), json!({"f:metadata": labels, "f:status": {"f:y": {}}}));
    }
}
