//! Merges an applied configuration into a live object.
//!
//! Where both set a value, the applied one wins; map and set lists merge item by item. Applied items keep
//! their applied order, and other live items keep their position among their neighbors.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_json::{Map, Value};

use super::element::PathElement;
use super::shape::{FieldContext, MergeShape, elements, fields, is_null_or_empty};

/// Returns `live` with `applied` merged into it.
pub(super) fn merge(live: &Value, applied: &Value, context: FieldContext<'_>) -> Value {
    walk(Some(live), Some(applied), context).unwrap_or_default()
}

fn walk(live: Option<&Value>, applied: Option<&Value>, context: FieldContext<'_>) -> Option<Value> {
    let applied_or_live = || applied.or(live).cloned();
    let sample = applied.filter(|v| !v.is_null()).or(live.filter(|v| !v.is_null()))?;
    match context.shape(sample) {
        MergeShape::Leaf => applied_or_live(),
        _ if is_null_or_empty(live) && is_null_or_empty(applied) => applied_or_live(),
        MergeShape::Fields(context) => {
            let live = fields(live);
            let applied = fields(applied);
            let mut out = Map::new();
            for (name, value) in live.into_iter().flatten() {
                let merged = match applied.and_then(|map| map.get(name)) {
                    None => Some(value.clone()),
                    // `null` on both sides stays `null`.
                    Some(Value::Null) if value.is_null() => Some(Value::Null),
                    found => walk(Some(value), found, context.child(name)),
                };
                out.extend(merged.map(|merged| (name.clone(), merged)));
            }
            for (name, value) in applied.into_iter().flatten() {
                if !live.is_some_and(|live| live.contains_key(name)) {
                    let merged = if value.is_null() {
                        Some(Value::Null)
                    } else {
                        walk(None, Some(value), context.child(name))
                    };
                    out.extend(merged.map(|merged| (name.clone(), merged)));
                }
            }
            Some(Value::Object(out))
        }
        shape @ (MergeShape::Set | MergeShape::Items(..)) => {
            let items = walk_items(&elements(live, &shape), &elements(applied, &shape), &shape);
            (!items.is_empty()).then_some(Value::Array(items))
        }
    }
}

fn walk_items(
    live: &[(PathElement, &Value)],
    applied: &[(PathElement, &Value)],
    shape: &MergeShape<'_>,
) -> Vec<Value> {
    let merged = |live: Option<&Value>, applied: Option<&Value>| match shape {
        MergeShape::Items(_, _, context) => walk(live, applied, *context),
        _ => applied.or(live).cloned(),
    };
    // Live items with duplicate keys are replaced, not merged.
    let mut known: BTreeMap<&PathElement, Option<&Value>> = BTreeMap::new();
    for (element, item) in live {
        known.entry(element).and_modify(|found| *found = None).or_insert(Some(item));
    }
    let named: BTreeSet<&PathElement> = applied.iter().map(|(element, _)| element).collect();
    // The items on both sides, in applied order; the front one is merged next.
    let mut shared: VecDeque<&PathElement> =
        applied.iter().map(|(element, _)| element).filter(|element| known.contains_key(element)).collect();
    let mut done: BTreeSet<&PathElement> = BTreeSet::new();
    let mut out = Vec::with_capacity(live.len().max(applied.len()));
    let mut l = 0;
    let mut a = 0;
    while l < live.len() || a < applied.len() {
        if let Some((element, item)) = live.get(l) {
            if !named.contains(element) {
                out.extend(merged(Some(item), None));
                l += 1;
                continue;
            }
            let awaited = shared.front() == Some(&element);
            if done.contains(element) || (a < applied.len() && !shared.is_empty() && !awaited) {
                l += 1;
                continue;
            }
            if applied.get(a).is_some_and(|(next, _)| next == element) {
                l += 1;
            }
        }
        let Some((element, item)) = applied.get(a) else { continue };
        out.extend(merged(known.get(element).copied().flatten(), Some(item)));
        done.insert(element);
        if shared.front() == Some(&element) {
            shared.pop_front();
        }
        a += 1;
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_api::schema;
    use serde_json::json;

    fn names(live: &[&str], applied: &[&str]) -> Vec<String> {
        let schema = schema::builtin("io.k8s.api.core.v1.PodSpec").unwrap();
        let list = |names: &[&str]| json!({"containers": names.iter().map(|n| json!({"name": n})).collect::<Vec<_>>()});
        let merged = merge(&list(live), &list(applied), FieldContext::root(schema));
        merged["containers"]
            .as_array()
            .unwrap()
            .iter()
            .map(|c| c["name"].as_str().unwrap().to_owned())
            .collect()
    }

    #[test]
    fn preserves_applied_order_and_position_of_other_items() {
        let rows: [(&[&str], &[&str], &[&str]); 7] = [
            (&["a", "b", "c"], &["c", "a", "b"], &["c", "a", "b"]),
            (&["c", "a", "b"], &["d", "a"], &["c", "d", "a", "b"]),
            (&["c", "a", "b"], &["b", "e"], &["c", "a", "b", "e"]),
            (&["c", "a", "b", "e"], &["b", "c"], &["a", "b", "e", "c"]),
            (&[], &["x", "y"], &["x", "y"]),
            (&["x", "y"], &[], &["x", "y"]),
            (&["a", "b"], &["x", "b", "a"], &["x", "b", "a"]),
        ];
        for (live, applied, want) in rows {
            assert_eq!(names(live, applied), want, "{live:?} {applied:?}");
        }
    }

    #[test]
    fn nulls_replace_scalars_and_leave_objects() {
        let schema = schema::builtin("io.k8s.api.core.v1.ConfigMap").unwrap();
        let live = json!({"metadata": {"labels": {"l": "1"}}, "data": {"a": "1", "b": "1"}});
        let applied = json!({"metadata": {"labels": null}, "data": {"b": null}});
        let merged = merge(&live, &applied, FieldContext::root(schema));
        assert_eq!(merged, json!({"metadata": {"labels": {"l": "1"}}, "data": {"a": "1", "b": null}}));
    }
}
