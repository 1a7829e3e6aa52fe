//! DefaultTolerationSeconds: by default, pods tolerate a not-ready or unreachable node for five minutes.

use coracle_api::meta::text;
use coracle_api::status::Status;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use crate::admission::{Attributes, Handles, Operation, Plugin, get_or_insert, items};

/// The taints, in the order in which their tolerations are appended.
const TAINTS: &[&str] = &["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];
/// The default `tolerationSeconds`.
const TOLERATION_S: i64 = 300;

/// The plugin.
pub(super) struct DefaultTolerationSeconds;

impl Plugin for DefaultTolerationSeconds {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is(Operation::Create, "", "pods") || attributes.is(Operation::Update, "", "pods")
    }

    fn admit<'a>(
        &'a self,
        _: &'a Attributes<'_>,
        object: &'a mut Value,
        _: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            if let Some(spec) = object.get_mut("spec") {
                add_default_tolerations(spec);
            }
            Ok(())
        })
    }
}

fn add_default_tolerations(spec: &mut Value) {
    let given = items(spec, "tolerations");
    let is_missing = |taint: &&str| !given.iter().any(|toleration| tolerates(toleration, taint));
    let missing: Vec<&str> = TAINTS.iter().copied().filter(is_missing).collect();
    if missing.is_empty() {
        return;
    }
    let Some(list) = get_or_insert(spec, "tolerations", json!([])).and_then(Value::as_array_mut) else {
        return;
    };
    for key in missing {
        list.push(json!({
            "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": TOLERATION_S,
        }));
    }
}

fn tolerates(toleration: &Value, taint: &str) -> bool {
    let key = text(toleration, "key");
    let effect = text(toleration, "effect");
    (key == taint || key.is_empty()) && (effect == "NoExecute" || effect.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_only_missing_tolerations() {
        let own = json!({"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute"});
        let rows = [
            (json!([]), 2),
            (json!([own]), 2),
            (json!([{"operator": "Exists"}]), 1),
            (json!([{"key": TAINTS[1], "operator": "Exists", "effect": "NoSchedule"}]), 3),
        ];
        for (tolerations, want) in rows {
            let mut spec = json!({"tolerations": tolerations});
            add_default_tolerations(&mut spec);
            assert_eq!(items(&spec, "tolerations").len(), want, "{spec}");
        }
    }
}
