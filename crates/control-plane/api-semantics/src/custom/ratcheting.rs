//! Matches the parts of an updated value with those of the stored one (KEP-4008).

use std::collections::HashMap;

use coracle_api::schema::{ListType, Schema};
use serde_json::Value;

/// Whether an update leaves a value as it is, so that its errors are tolerated. The order of a map list does not matter.
///
/// As in kube-apiserver, a field without a schema always counts as changed, unless it is in another type of list.
pub(super) fn is_unchanged(value: &Value, old: Option<&Value>, schema: &Schema) -> bool {
    match (value, old) {
        (Value::Object(fields), Some(Value::Object(before))) => {
            let is_same = |(name, field): (&String, &Value)| {
                let declared =
                    schema.declared_field(name).map(|field| field.schema()).or_else(|| schema.child(name));
                declared.is_some_and(|of| of.from_crd && is_unchanged(field, before.get(name), of))
            };
            fields.len() == before.len() && fields.iter().all(is_same)
        }
        (Value::Array(items), Some(Value::Array(before))) if matches!(schema.list_type, ListType::Map(_)) => {
            let mut pairs = items.iter().zip(correlate(items, old, &schema.list_type));
            items.len() == before.len()
                && schema.item().is_some_and(|of| pairs.all(|(item, old)| is_unchanged(item, old, of)))
        }
        _ => old == Some(value),
    }
}

/// Returns the matching old item for each item. Only items of map lists correlate, if they have all their keys.
pub(super) fn correlate<'v>(
    items: &[Value],
    old: Option<&'v Value>,
    list_type: &ListType,
) -> Vec<Option<&'v Value>> {
    let (Some(Value::Array(before)), ListType::Map(keys)) = (old, list_type) else {
        return vec![None; items.len()];
    };
    let identity = |item: &Value| -> Option<Vec<String>> {
        let is_scalar = |key: &&Value| key.is_string() || key.is_number() || key.is_boolean();
        keys.iter().map(|key| item.get(&**key).filter(is_scalar).map(Value::to_string)).collect()
    };
    // The first of several items with the same keys counts.
    let known: HashMap<Vec<String>, &Value> =
        before.iter().rev().filter_map(|item| Some((identity(item)?, item))).collect();
    items.iter().map(|item| known.get(&identity(item)?).copied()).collect()
}
