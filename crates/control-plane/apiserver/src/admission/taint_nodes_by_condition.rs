//! TaintNodesByCondition: a new node takes no pods until the node lifecycle controller has
//! seen it Ready and removes the taint.

use coracle_api::meta::text;
use coracle_api::status::Status;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use crate::admission::{Attributes, Handles, Operation, Plugin, get_or_insert, items};

/// Key of the taint.
const NOT_READY: &str = "node.kubernetes.io/not-ready";

/// The plugin.
pub(super) struct TaintNodesByCondition;

impl Plugin for TaintNodesByCondition {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is(Operation::Create, "", "nodes")
    }

    fn admit<'a>(
        &'a self,
        _: &'a Attributes<'_>,
        object: &'a mut Value,
        _: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let Some(spec) = get_or_insert(object, "spec", json!({})) else { return Ok(()) };
            let tainted = items(spec, "taints")
                .iter()
                .any(|taint| text(taint, "key") == NOT_READY && text(taint, "effect") == "NoSchedule");
            if tainted {
                return Ok(());
            }
            if let Some(taints) = get_or_insert(spec, "taints", json!([])).and_then(Value::as_array_mut) {
                taints.push(json!({"key": NOT_READY, "effect": "NoSchedule"}));
            }
            Ok(())
        })
    }
}
