//! Prunes fields that a manager applied previously and now omits, unless another manager owns them.

use coracle_api::Version;
use serde_json::Value;

use super::element::PathElement;
use super::owned::field_set;
use super::set::{Branch, FieldSet};
use super::shape::{FieldContext, MergeShape, is_null_or_empty, item_element, value_element};

/// Removes from `merged` the fields in `last` but not in `others`, which includes the current apply.
pub(super) fn prune(
    merged: Value,
    last: &FieldSet,
    others: &FieldSet,
    context: FieldContext<'_>,
    release: Version,
) -> Value {
    if last.is_empty() {
        return merged;
    }
    let pruner = Pruner { nullifies: release != Version::v1(36) };
    let last = with_parent_fields(last, context);
    let all = with_parent_fields(&field_set(&merged, context), context);
    // Keep fields that some manager owns, and those that this one never owned.
    let kept = pruner.remaining_fields(&merged, &last, context).union(&with_parent_fields(others, context));
    let abandoned = all.difference(&kept);
    if abandoned.is_empty() {
        return merged;
    }
    let removed = all.difference(&pruner.remaining_fields(&merged, &abandoned, context)).intersection(&last);
    let mut out = merged;
    pruner.remove_members(&mut out, &removed, context);
    out
}

/// Adds the declared fields that lead to the set's members, but not map entries or list items: the owner of
/// `spec.replicas` also holds `spec`.
fn with_parent_fields(set: &FieldSet, context: FieldContext<'_>) -> FieldSet {
    let mut out = FieldSet::default();
    for node in set.nodes() {
        let (named, child) = match &node.element {
            PathElement::Field(name) => (context.declares(name), context.child(name)),
            PathElement::Key(_) => (false, context.item()),
            _ => (false, context),
        };
        let member = node.member || (named && !node.children.is_empty());
        out.push(&node.element, Branch { member, children: with_parent_fields(&node.children, child) });
    }
    out
}

#[derive(Clone, Copy)]
struct Pruner {
    /// Whether an emptied parent becomes `null`, as in every release but Kubernetes 1.36. A custom resource is then invalid.
    nullifies: bool,
}

impl Pruner {
    /// The field set of `value` after removing the members of `without`.
    fn remaining_fields(self, value: &Value, without: &FieldSet, context: FieldContext<'_>) -> FieldSet {
        let mut rest = value.clone();
        self.remove_members(&mut rest, without, context);
        with_parent_fields(&field_set(&rest, context), context)
    }

    /// Removes the members of a set from a value.
    fn remove_members(self, value: &mut Value, set: &FieldSet, context: FieldContext<'_>) {
        match (context.shape(value), &mut *value) {
            (MergeShape::Fields(context), Value::Object(map)) => {
                let before = std::mem::take(map);
                *map = before
                    .into_iter()
                    .filter_map(|(name, value)| self.keep_field(name, value, set, context))
                    .collect();
            }
            (shape @ (MergeShape::Set | MergeShape::Items(..)), Value::Array(items)) => {
                items.retain_mut(|item| self.keep_item(item, set, &shape));
            }
            _ => return,
        }
        if self.nullifies && is_null_or_empty(Some(value)) {
            *value = Value::Null;
        }
    }

    fn keep_field(
        self,
        name: String,
        mut value: Value,
        set: &FieldSet,
        context: FieldContext<'_>,
    ) -> Option<(String, Value)> {
        let Some(node) = set.find(&PathElement::Field(name.clone().into())) else {
            return Some((name, value));
        };
        if node.member {
            return None;
        }
        self.remove_members(&mut value, &node.children, context.child(&name));
        Some((name, value))
    }

    fn keep_item(self, item: &mut Value, set: &FieldSet, shape: &MergeShape<'_>) -> bool {
        let element = match shape {
            MergeShape::Items(keys, schema, _) => item_element(item, keys, schema),
            _ => value_element(item),
        };
        let Some(node) = element.ok().and_then(|element| set.find(&element)) else { return true };
        if node.member {
            return false;
        }
        if let MergeShape::Items(_, _, context) = shape {
            self.remove_members(item, &node.children, *context);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_api::schema;
    use serde_json::json;

    fn run(definition: &str, merged: Value, last: Value, others: Value) -> Value {
        let schema = schema::builtin(definition).unwrap();
        let set = |fields: &Value| FieldSet::decode(fields).unwrap();
        prune(merged, &set(&last), &set(&others), FieldContext::root(schema), Version::CURRENT)
    }

    #[test]
    fn prunes_unowned_fields() {
        let merged =
            json!({"metadata": {"name": "x", "labels": {"l": "1"}}, "data": {"a": "1", "b": "1", "c": "1"}});
        let last = json!({"f:metadata": {"f:labels": {"f:l": {}}}, "f:data": {"f:a": {}, "f:b": {}}});
        let name = json!({"f:name": {}});
        let others = json!({"f:metadata": name, "f:data": {".": {}, "f:a": {}, "f:c": {}}});
        let got = run("io.k8s.api.core.v1.ConfigMap", merged.clone(), last.clone(), others);
        assert_eq!(got, json!({"metadata": {"name": "x"}, "data": {"a": "1", "c": "1"}}));
        // A field that only this manager owned is removed with all its contents.
        let none = run("io.k8s.api.core.v1.ConfigMap", merged, last, json!({"f:metadata": name}));
        assert_eq!(none, json!({"metadata": {"name": "x"}}));
    }

    #[test]
    fn retains_empty_owned_fields() {
        let schema = schema::from_crd(
            &json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
            "map": {"type": "object", "additionalProperties": {"type": "string"}},
            "set": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}}}}}}),
        )
        .unwrap();
        let merged = json!({"spec": {"map": {"a": "1"}, "set": ["x"]}});
        let last = json!({"f:spec": {"f:map": {"f:a": {}}, "f:set": {"v:\"x\"": {}}}});
        let rows = [
            (json!({"f:spec": {"f:map": {}}}), json!({"spec": {"map": {}}})),
            (json!({"f:spec": {}}), json!({"spec": {}})),
            (json!({"f:metadata": {}}), json!({})),
        ];
        for (others, want) in rows {
            let set = |fields: &Value| FieldSet::decode(fields).unwrap();
            let got = prune(
                merged.clone(),
                &set(&last),
                &set(&others),
                FieldContext::root(&schema),
                Version::v1(36),
            );
            assert_eq!(got, want, "{others}");
        }
    }

    #[test]
    fn prunes_items_with_their_defaulted_fields() {
        let merged = json!({"spec": {"containers": [
            {"name": "a", "image": "i", "imagePullPolicy": "Always"}, {"name": "b", "image": "j"}]}});
        let item = json!({".": {}, "f:name": {}, "f:image": {}});
        let last =
            json!({"f:spec": {"f:containers": {"k:{\"name\":\"a\"}": item, "k:{\"name\":\"b\"}": item}}});
        let others = json!({"f:spec": {"f:containers": {"k:{\"name\":\"b\"}": item}}});
        let got = run("io.k8s.api.core.v1.Pod", merged, last, others);
        assert_eq!(got, json!({"spec": {"containers": [{"name": "b", "image": "j"}]}}));
    }
}
