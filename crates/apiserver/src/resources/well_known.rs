//! Fields and subresources that mean the same in every resource that has them. This is data only, so that the
//! index, its rows and storage name no kind.

/// The selectable field that assigns an object to a node. Watchers are indexed by it, since every kubelet
/// watches its node's pods.
pub(crate) const NODE_NAME_FIELD: &str = "spec.nodeName";

/// The schema of a Scale.
pub(crate) const SCALE: &str = "io.k8s.api.autoscaling.v1.Scale";

/// The name of the schema of a subresource's body; `None` unless the body has a kind of its own.
pub(super) fn subresource_schema(subresource: &str) -> Option<&'static str> {
    match subresource {
        "binding" => Some("io.k8s.api.core.v1.Binding"),
        "eviction" => Some("io.k8s.api.policy.v1.Eviction"),
        "scale" => Some(SCALE),
        "token" => Some("io.k8s.api.authentication.v1.TokenRequest"),
        _ => None,
    }
}
