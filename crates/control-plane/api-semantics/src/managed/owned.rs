//! The field set of an applied configuration: the paths that its manager will own.

use std::collections::BTreeMap;

use serde_json::Value;

use super::element::PathElement;
use super::set::{Branch, FieldSet};
use super::shape::{FieldContext, MergeShape, elements, is_null_or_empty, with_sorted_keys};

/// Returns the field set of a value of the type `context`.
pub(super) fn field_set(value: &Value, context: FieldContext<'_>) -> FieldSet {
    branch(&with_sorted_keys(value), context).children
}

fn branch(value: &Value, context: FieldContext<'_>) -> Branch {
    match context.shape(value) {
        MergeShape::Leaf => Branch::leaf(),
        MergeShape::Fields(context) => Branch { member: false, children: fields(value, context) },
        shape @ (MergeShape::Set | MergeShape::Items(..)) => {
            Branch { member: false, children: items(value, &shape) }
        }
    }
}

fn fields(value: &Value, context: FieldContext<'_>) -> FieldSet {
    let mut set = FieldSet::default();
    for (name, value) in value.as_object().into_iter().flatten() {
        let mut branch = branch(value, context.child(name));
        let empty = value.is_null() || (value.is_object() && is_null_or_empty(Some(value)));
        branch.member |= empty || !context.declares(name);
        set.push(PathElement::Field(name.clone().into()), branch);
    }
    set
}

/// Items with duplicate keys are owned as one, without their contents.
fn items(value: &Value, shape: &MergeShape<'_>) -> FieldSet {
    let mut all: BTreeMap<PathElement, Vec<&Value>> = BTreeMap::new();
    for (element, item) in elements(Some(value), shape) {
        all.entry(element).or_default().push(item);
    }
    let mut set = FieldSet::default();
    for (element, items) in &all {
        let children = match (shape, items.as_slice()) {
            (MergeShape::Items(_, _, context), [item]) => branch(item, *context).children,
            _ => FieldSet::default(),
        };
        set.push(element, Branch { member: true, children });
    }
    set
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_api::schema;
    use serde_json::json;

    #[test]
    fn owns_specified_fields() {
        let schema = schema::builtin("io.k8s.api.core.v1.Pod").unwrap();
        let pod = json!({"metadata": {"labels": {"a": "b"}, "annotations": null, "finalizers": ["x"]},
            "spec": {"containers": [{"name": "c", "args": ["x"], "ports": [{"containerPort": 80}],
                "env": [{"name": "A"}, {"name": "A"}], "resources": {}}], "nodeSelector": {"k": "v"}}});
        let want = json!({"f:metadata": {"f:labels": {"f:a": {}}, "f:annotations": {}, "f:finalizers": {"v:\"x\"": {}}},
            "f:spec": {"f:nodeSelector": {}, "f:containers": {"k:{\"name\":\"c\"}": {".": {}, "f:name": {}, "f:args": {},
                "f:env": {"k:{\"name\":\"A\"}": {}}, "f:resources": {},
                "f:ports": {"k:{\"containerPort\":80,\"protocol\":\"TCP\"}": {".": {}, "f:containerPort": {}}}}}}});
        assert_eq!(field_set(&pod, FieldContext::root(schema)).encode(), want);
    }

    #[test]
    fn deduces_ownership_of_unknown_custom_resource_fields() {
        let schema = schema::from_crd(&json!({"type": "object", "properties": {"spec": {"type": "object",
            "x-kubernetes-preserve-unknown-fields": true, "properties": {"any": {"x-kubernetes-preserve-unknown-fields": true}}}}}))
        .unwrap();
        let object = json!({"spec": {"any": {"a": [1]}, "free": {"b": {"c": 1}}, "list": [{}]}});
        let want = json!({"f:spec": {"f:any": {"f:a": {".": {}}}, "f:free": {".": {}, "f:b": {".": {}, "f:c": {}}}, "f:list": {}}});
        let got = field_set(&object, FieldContext::root(&schema)).encode();
        assert_eq!(got["f:spec"]["f:free"], want["f:spec"]["f:free"]);
        assert_eq!(got["f:spec"]["f:list"], json!({}));
        assert_eq!(got["f:spec"]["f:any"], json!({"f:a": {}}));
    }
}
