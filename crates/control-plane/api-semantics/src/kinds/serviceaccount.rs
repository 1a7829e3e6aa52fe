//! `core/v1 ServiceAccount`.

use coracle_api::meta;
use serde_json::{Map, Value};

use super::{Kind, ValidationStep};
use crate::view::list_mut;

const ENFORCED: &str = "kubernetes.io/enforce-mountable-secrets";

/// `core/v1 ServiceAccount`.
pub(super) struct ServiceAccount;

impl Kind for ServiceAccount {
    fn prepare_create(&self, object: &mut Value) {
        clean_secret_references(object);
    }

    fn prepare_update(&self, new: &mut Value, _old: &Value) {
        clean_secret_references(new);
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::MetadataChanges, ValidationStep::Metadata]
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        if meta::annotation(object, ENFORCED).is_none() {
            return Vec::new();
        }
        vec![format!(
            "metadata.annotations[{ENFORCED}]: deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets"
        )]
    }

    fn warnings_on_update(&self, new: &Value, old: &Value) -> Vec<String> {
        if meta::annotation(old, ENFORCED).is_some() { Vec::new() } else { self.warnings(new) }
    }
}

/// Reduces an account's secret references to their names.
fn clean_secret_references(account: &mut Value) {
    for kind in ["secrets", "imagePullSecrets"] {
        for secret in list_mut(account, kind) {
            let name = secret.get("name").filter(|name| *name != "" && !name.is_null()).cloned();
            let name = name.map(|name| ("name".to_owned(), name));
            *secret = Value::Object(Map::from_iter(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn secret_references_retain_only_names() {
        let mut account = json!({"secrets": [{"name": "a", "kind": "Secret", "uid": "u"}], "imagePullSecrets": [{"name": ""}]});
        ServiceAccount.prepare_create(&mut account);
        assert_eq!(account, json!({"secrets": [{"name": "a"}], "imagePullSecrets": [{}]}));
    }

    #[test]
    fn warns_once_about_deprecated_annotation() {
        let with = json!({"metadata": {"annotations": { ENFORCED: "true" }}});
        assert_eq!(ServiceAccount.warnings_on_update(&with, &json!({})).len(), 1);
        assert!(ServiceAccount.warnings_on_update(&with, &with).is_empty());
    }
}
