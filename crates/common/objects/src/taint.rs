//! Taints of nodes and what pods tolerate: one rule for scheduler, DaemonSets and evictions.

use k8s_openapi::api::core::v1::{Taint, Toleration};

/// Whether a toleration matches a taint. An empty key or effect matches any.
#[must_use]
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let any_or = |tolerated: &Option<String>, actual: &str| {
        tolerated.as_deref().is_none_or(|tolerated| tolerated.is_empty() || tolerated == actual)
    };
    if !any_or(&toleration.effect, &taint.effect) || !any_or(&toleration.key, &taint.key) {
        return false;
    }
    match toleration.operator.as_deref().unwrap_or_default() {
        "" | "Equal" => {
            toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default()
        }
        "Exists" => true,
        _ => false,
    }
}
