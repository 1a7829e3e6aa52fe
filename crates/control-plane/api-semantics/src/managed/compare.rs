//! Diffs two objects into the paths that were added or modified, and those that were removed.
//!
//! An atomic list or map is one path. An added object is a path, and so is everything in it.

use std::collections::BTreeMap;

use serde_json::Value;

use super::element::PathElement;
use super::set::{Branch, FieldSet, merge_join};
use super::shape::{FieldContext, MergeShape, elements, fields, is_null_or_empty, with_sorted_keys};

/// The difference between two objects.
#[derive(Debug)]
pub(super) struct Comparison {
    /// The added and modified paths.
    pub(super) changed: FieldSet,
    pub(super) removed: FieldSet,
}

impl Comparison {
    /// Applies `change` to both sets.
    pub(super) fn map(self, change: impl Fn(FieldSet) -> FieldSet) -> Self {
        Self { changed: change(self.changed), removed: change(self.removed) }
    }
}

/// Compares two objects of the type `context`.
pub(super) fn compare(old: &Value, new: &Value, context: FieldContext<'_>) -> Comparison {
    let diff = walk(Some(&*with_sorted_keys(old)), Some(&*with_sorted_keys(new)), context);
    Comparison { changed: diff.changed.children, removed: diff.removed.children }
}

/// What changed at and below one path.
#[derive(Default)]
struct Diff {
    changed: Branch,
    removed: Branch,
}

impl Diff {
    /// A leaf that is modified, or unchanged.
    fn leaf(differs: bool) -> Self {
        Self {
            changed: Branch { member: differs, children: FieldSet::default() },
            removed: Branch::default(),
        }
    }

    /// The diff of an item of a set.
    fn scalar(old: Option<&Value>, new: Option<&Value>) -> Self {
        let member = |member| Branch { member, children: FieldSet::default() };
        Self {
            changed: member(old.is_none() && new.is_some()),
            removed: member(old.is_some() && new.is_none()),
        }
    }

    /// Appends the diff at `element`, which must sort after the earlier ones.
    fn push(&mut self, element: PathElement, child: Self) {
        // Most paths change in one way only.
        self.removed.children.push(&element, child.removed);
        self.changed.children.push(element, child.changed);
    }
}

/// All paths at and below a value that only one side has.
fn all_paths(value: &Value, context: FieldContext<'_>) -> Branch {
    let mut children = FieldSet::default();
    match context.shape(value) {
        MergeShape::Leaf => {}
        MergeShape::Fields(context) => {
            let mut cursor = context.cursor();
            for (name, value) in fields(Some(value)).into_iter().flatten() {
                let child = cursor.seek(name);
                children.push(child.element(name), all_paths(value, child.context()));
            }
        }
        shape @ (MergeShape::Set | MergeShape::Items(..)) => {
            let mut items: BTreeMap<PathElement, Branch> = BTreeMap::new();
            for (element, item) in elements(Some(value), &shape) {
                let branch = match &shape {
                    MergeShape::Items(_, _, context) if !items.contains_key(&element) => {
                        all_paths(item, *context)
                    }
                    // Also for items with duplicate keys: they count as one value.
                    _ => Branch::leaf(),
                };
                items.insert(element, branch);
            }
            for (element, branch) in items {
                children.push(element, branch);
            }
        }
    }
    Branch { member: true, children }
}

fn walk(old: Option<&Value>, new: Option<&Value>, context: FieldContext<'_>) -> Diff {
    let (old, new) = match (old, new) {
        (Some(old), Some(new)) => (old, new),
        (None, Some(new)) => return Diff { changed: all_paths(new, context), ..Diff::default() },
        (Some(old), None) => return Diff { removed: all_paths(old, context), ..Diff::default() },
        (None, None) => return Diff::default(),
    };
    match context.shape(if new.is_null() { old } else { new }) {
        MergeShape::Leaf => {
            let mut diff = match context.shape(old) {
                // Only without a schema: a scalar replaced an object, whose fields are thus removed.
                MergeShape::Fields(context) => walk_fields(old, new, context),
                _ => Diff::default(),
            };
            diff.changed.member = old != new;
            diff
        }
        // Both sides are empty, but `null` still differs from an empty collection.
        _ if is_null_or_empty(Some(old)) && is_null_or_empty(Some(new)) => Diff::leaf(old != new),
        MergeShape::Fields(context) => {
            let mut diff = walk_fields(old, new, context);
            // Only without a schema: an object replaced a scalar.
            diff.changed.member |= !old.is_object() && !old.is_null();
            diff
        }
        shape @ (MergeShape::Set | MergeShape::Items(..)) => walk_items(old, new, &shape),
    }
}

fn walk_fields(old: &Value, new: &Value, context: FieldContext<'_>) -> Diff {
    let mut diff = Diff::default();
    let mut cursor = context.cursor();
    let [old, new] = [old, new].map(|object| fields(Some(object)).into_iter().flatten());
    for (old, new) in merge_join(old, new, |(a, _), (b, _)| a.cmp(b)) {
        let Some((name, _)) = old.or(new) else { continue };
        let mut before = old.map(|(_, value)| value);
        let mut after = new.map(|(_, value)| value);
        if before == after {
            continue;
        }
        let child = cursor.seek(name);
        match (before, after) {
            (None, Some(after)) => before = child.implicit_value(after),
            (Some(before), None) => after = child.implicit_value(before),
            _ => {}
        }
        diff.push(child.element(name), walk(before, after, child.context()));
    }
    diff
}

/// Items with duplicate keys count as one value.
fn walk_items(old: &Value, new: &Value, shape: &MergeShape<'_>) -> Diff {
    let mut all: BTreeMap<PathElement, (Vec<&Value>, Vec<&Value>)> = BTreeMap::new();
    for (element, item) in elements(Some(old), shape) {
        all.entry(element).or_default().0.push(item);
    }
    for (element, item) in elements(Some(new), shape) {
        all.entry(element).or_default().1.push(item);
    }
    let one = |old: Option<&Value>, new: Option<&Value>| match shape {
        MergeShape::Items(_, _, context) => walk(old, new, *context),
        _ => Diff::scalar(old, new),
    };
    let mut diff = Diff::default();
    for (element, (before, after)) in all {
        let first_before = before.first().copied();
        let first_after = after.first().copied();
        let child = match (before.len(), after.len()) {
            (0..=1, 0..=1) => one(first_before, first_after),
            (2.., 2..) => Diff::leaf(before != after),
            (2.., _) => {
                let mut child = one(None, first_after);
                child.removed.member = true;
                child
            }
            _ => {
                let mut child = one(first_before, None);
                child.changed.member = true;
                child
            }
        };
        diff.push(element, child);
    }
    diff
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_api::schema;
    use serde_json::json;

    fn of(definition: &str, old: Value, new: Value) -> [Value; 2] {
        let schema = schema::builtin(definition).unwrap();
        let diff = compare(&old, &new, FieldContext::root(schema));
        [diff.changed.encode(), diff.removed.encode()]
    }

    #[test]
    fn maps_and_scalars_change_by_entry() {
        let old = json!({"metadata": {"labels": {"l": "1"}}, "data": {"x": "1", "y": "1"}});
        let new = json!({"metadata": {"annotations": {"n": "1"}, "labels": {"l": "1"}}, "data": {"y": "2", "z": "1"}});
        let got = of("io.k8s.api.core.v1.ConfigMap", old, new);
        let want = [
            json!({"f:metadata": {"f:annotations": {".": {}, "f:n": {}}}, "f:data": {"f:y": {}, "f:z": {}}}),
            json!({"f:data": {"f:x": {}}}),
        ];
        assert_eq!(got, want);
    }

    #[test]
    fn new_object_tracks_pointer_structs_but_not_value_structs() {
        let new = json!({"metadata": {"name": "d"}, "spec": {"selector": {"matchLabels": {"a": "b"}},
            "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"securityContext": {}, "containers": [
                {"name": "c", "env": [{"name": "A", "value": "1"}], "resources": {}}]}}}});
        let [found, _] = of("io.k8s.api.apps.v1.Deployment", json!({}), new);
        let want = json!({"f:metadata": {"f:name": {}}, "f:spec": {"f:selector": {},
            "f:strategy": {"f:type": {}, "f:rollingUpdate": {".": {}, "f:maxSurge": {}}},
            "f:template": {"f:metadata": {"f:labels": {".": {}, "f:a": {}}}, "f:spec": {"f:securityContext": {},
                "f:containers": {"k:{\"name\":\"c\"}": {".": {}, "f:name": {}, "f:resources": {},
                    "f:env": {".": {}, "k:{\"name\":\"A\"}": {".": {}, "f:name": {}, "f:value": {}}}}}}}}});
        assert_eq!(found, want);
    }

    #[test]
    fn always_serialized_numbers_count_as_added_when_nonzero() {
        for (value, want) in [
            (0, json!({"f:metadata": {"f:name": {}}})),
            (1, json!({"f:metadata": {"f:name": {}}, "f:value": {}})),
        ] {
            let new = json!({"metadata": {"name": "p"}, "value": value});
            assert_eq!(of("io.k8s.api.scheduling.v1.PriorityClass", json!({}), new), [want, json!({})]);
        }
    }

    #[test]
    fn schemaless_values_can_switch_between_object_and_scalar() {
        let schema = schema::from_crd(&json!({"type": "object", "properties": {
            "spec": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}))
        .unwrap();
        let object = json!({"spec": {"free": {"a": 1}}});
        let scalar = json!({"spec": {"free": 1}});
        let diff = compare(&object, &scalar, FieldContext::root(&schema));
        assert_eq!(diff.changed.encode(), json!({"f:spec": {"f:free": {}}}));
        assert_eq!(diff.removed.encode(), json!({"f:spec": {"f:free": {"f:a": {}}}}));
        let diff = compare(&scalar, &object, FieldContext::root(&schema));
        assert_eq!(diff.changed.encode(), json!({"f:spec": {"f:free": {".": {}, "f:a": {}}}}));
        assert!(diff.removed.is_empty());
    }

    #[test]
    fn duplicate_items_change_together() {
        let pod = |env: Value| json!({"spec": {"containers": [{"name": "c", "env": env}]}});
        let twice = pod(json!([{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]));
        let once = pod(json!([{"name": "A", "value": "7"}]));
        let at = |set: &Value| set["f:spec"]["f:containers"]["k:{\"name\":\"c\"}"]["f:env"].clone();
        let [found, removed] = of("io.k8s.api.core.v1.Pod", twice.clone(), once);
        assert_eq!(at(&found), json!({"k:{\"name\":\"A\"}": {".": {}, "f:name": {}, "f:value": {}}}));
        assert_eq!(at(&removed), json!({"k:{\"name\":\"A\"}": {}}));
        assert_eq!(of("io.k8s.api.core.v1.Pod", twice.clone(), twice), [json!({}), json!({})]);
    }
}
