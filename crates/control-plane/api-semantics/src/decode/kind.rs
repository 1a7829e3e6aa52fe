//! Checks an object's `apiVersion` and `kind` against the kind served at the request path.

use coracle_api::resource::by_kind;
use coracle_api::{Gvk, Status, meta};
use serde_json::Value;

/// Versions that are no longer served, with those of their kinds that are still decoded because they look
/// like the current ones.
const RETIRED: &[(&str, &[&str])] = &[
    ("apps/v1beta1", &["ControllerRevision", "Deployment", "StatefulSet"]),
    ("apps/v1beta2", &["ControllerRevision", "DaemonSet", "Deployment", "ReplicaSet", "StatefulSet"]),
    ("batch/v1beta1", &["CronJob"]),
    ("coordination.k8s.io/v1beta1", &["Lease"]),
    ("extensions/v1beta1", &["DaemonSet", "Deployment", "NetworkPolicy", "ReplicaSet"]),
    ("networking.k8s.io/v1beta1", &["IPAddress", "IngressClass", "ServiceCIDR"]),
    ("node.k8s.io/v1beta1", &["RuntimeClass"]),
    ("policy/v1beta1", &["PodDisruptionBudget"]),
    ("rbac.authorization.k8s.io/v1beta1", &["ClusterRole", "ClusterRoleBinding", "Role", "RoleBinding"]),
    ("scheduling.k8s.io/v1beta1", &["PriorityClass"]),
    ("storage.k8s.io/v1beta1", &["CSIDriver", "CSINode", "StorageClass", "VolumeAttachment"]),
];

/// The name of kube-apiserver's scheme, as it appears in error messages.
const SCHEME: &str = "pkg/api/legacyscheme/scheme.go:30";

/// Checks that a body is of the kind that the path serves; an absent `apiVersion` or `kind` is
/// filled in.
pub fn check_type(value: &mut Value, gvk: &Gvk) -> Result<(), Status> {
    let expected = gvk.api_version();
    let api_version = match meta::api_version(value) {
        // A part that is empty gets its default, but the core group's name is also empty.
        given if given.strip_suffix('/').is_some_and(|group| group.is_empty() || group == gvk.group) => "",
        given => given.strip_prefix('/').unwrap_or(given),
    };
    let kind = meta::kind(value);
    if (api_version == expected || api_version.is_empty()) && (kind == gvk.kind || kind.is_empty()) {
        meta::set_type(value, &expected, &gvk.kind);
        return Ok(());
    }
    let api_version = if api_version.is_empty() { expected.as_str() } else { api_version };
    let kind = if kind.is_empty() { &*gvk.kind } else { kind };
    let version = api_version.rsplit('/').next().unwrap_or_default();
    // Custom kinds cannot be looked up here.
    let is_known = by_kind(gvk).is_none() || is_registered(api_version, kind);
    if is_known && kind == gvk.kind {
        return Err(Status::bad_request(format!(
            "the API version in the data ({api_version}) does not match the expected API version ({expected})"
        )));
    }
    let reason = if is_known {
        format!("converting ({version}.{kind}) to ({}.{}): unknown conversion", package(gvk), gvk.kind)
    } else {
        format!("no kind {kind:?} is registered for version {api_version:?} in scheme {SCHEME:?}")
    };
    Err(Status::bad_request(format!(
        "{kind} in version {version:?} cannot be handled as a {}: {reason}",
        gvk.kind
    )))
}

/// Why an object's type cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum HeaderError {
    /// This field has a JSON type other than string.
    #[error(
        "couldn't get version/kind; json parse error: json: cannot unmarshal {1} into Go struct field .{0} of type string"
    )]
    NotString(&'static str, &'static str),
    /// The `apiVersion` has more than two parts.
    #[error("unexpected GroupVersion string: {0}")]
    Version(String),
}

/// Checks the syntax of `apiVersion` and `kind`, which kube-apiserver reads before the other fields.
///
/// # Errors
/// If either is malformed.
pub fn check_header(value: &Value) -> Result<(), HeaderError> {
    for name in ["apiVersion", "kind"] {
        if !value[name].is_string() && !value[name].is_null() {
            return Err(HeaderError::NotString(name, crate::go_json_type(&value[name])));
        }
    }
    match meta::api_version(value) {
        version if version.matches('/').count() > 1 => Err(HeaderError::Version(version.to_owned())),
        _ => Ok(()),
    }
}

/// Like [`check_type`], for the result of a patch, which may name a retired version.
///
/// # Errors
/// See [`check_type`].
pub fn check_patched_type(value: &mut Value, gvk: &Gvk) -> Result<(), Status> {
    if meta::kind(value) == gvk.kind && is_retired(meta::api_version(value), &gvk.kind) {
        meta::set_type(value, &gvk.api_version(), &gvk.kind);
    }
    check_type(value, gvk)
}

fn is_registered(api_version: &str, kind: &str) -> bool {
    is_retired(api_version, kind) || Gvk::parse(api_version, kind).is_some_and(|gvk| by_kind(&gvk).is_some())
}

fn is_retired(api_version: &str, kind: &str) -> bool {
    RETIRED.iter().any(|(version, kinds)| *version == api_version && kinds.contains(&kind))
}

/// The Go package of a kind's internal version, for error messages.
fn package(gvk: &Gvk) -> &str {
    match gvk.group.split('.').next() {
        None | Some("") => "core",
        Some(name) => name,
    }
}
