//! The annotations that a node may not add, change or remove.

use coracle_api::meta::annotation;
use coracle_objects::node_grant::JOIN_TOKEN;
use coracle_objects::well_known::{MIRROR, PREFETCH};
use serde_json::Value;

/// The token determines which joins may claim the Node.
pub(super) const NODE: &[&str] = &[JOIN_TOKEN];
/// These determine which images the pod's node can pull.
pub(super) const POD: &[&str] = &[PREFETCH, MIRROR];

/// Returns why a write is denied, if it modifies one of `keys`.
pub(super) fn denial(node: &str, keys: &[&str], old: Option<&Value>, new: &Value) -> Option<String> {
    let key = keys.iter().find(|key| old.and_then(|old| annotation(old, key)) != annotation(new, key))?;
    Some(format!("node {node:?} is not allowed to modify the annotation {key}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nodes_cannot_forge_join_tokens_or_image_requests() {
        for (keys, key, is_protected) in [
            (NODE, JOIN_TOKEN, true),
            (NODE, "example.com/other", false),
            (POD, PREFETCH, true),
            (POD, "kubernetes.io/config.mirror", true),
        ] {
            let [a, b] = ["a", "b"].map(|value| json!({"metadata": {"annotations": {key: value}}}));
            let none = json!({});
            for (old, new) in [(None, &a), (Some(&none), &a), (Some(&a), &b), (Some(&a), &none)] {
                assert_eq!(denial("n", keys, old, new).is_some(), is_protected, "{key}");
            }
            assert_eq!(denial("n", keys, Some(&a), &a), None);
        }
    }
}
