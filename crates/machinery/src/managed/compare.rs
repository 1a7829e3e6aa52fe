//! What changed between two objects: the paths that are new or have another value, and those that
//! are gone.
//!
//! A list or object that merges as one value is one path. An object that is new is a path, and so
//! is everything in it.

use std::collections::BTreeMap;

use serde_json::Value;

use super::element::Element;
use super::form::{FieldContext, Form, elements, fields, is_hollow, sorted};
use super::set::{Branch, Set, pairs};

/// What changed.
#[derive(Debug)]
pub(super) struct Comparison {
    /// What is new or has another value.
    pub(super) found: Set,
    pub(super) removed: Set,
}

impl Comparison {
    /// Changes each of the sets.
    pub(super) fn map(self, change: impl Fn(Set) -> Set) -> Self {
        Self { found: change(self.found), removed: change(self.removed) }
    }
}

/// Compares two objects at `place`.
pub(super) fn compare(old: &Value, new: &Value, place: FieldContext<'_>) -> Comparison {
    let diff = walk(Some(&*sorted(old)), Some(&*sorted(new)), place);
    Comparison { found: diff.found.below, removed: diff.removed.below }
}

/// What changed at and below one path.
#[derive(Default)]
struct Diff {
    found: Branch,
    removed: Branch,
}

impl Diff {
    /// Another value, or none.
    fn changed(differs: bool) -> Self {
        Self { found: Branch { member: differs, below: Set::default() }, removed: Branch::default() }
    }

    /// What changed of an item that is its own value.
    fn scalar(old: Option<&Value>, new: Option<&Value>) -> Self {
        let member = |member| Branch { member, below: Set::default() };
        Self {
            found: member(old.is_none() && new.is_some()),
            removed: member(old.is_some() && new.is_none()),
        }
    }

    /// Adds what changed at and below `element`, which sorts behind those before.
    fn push(&mut self, element: Element, part: Self) {
        // Most paths change in one way only.
        self.removed.below.push(&element, part.removed);
        self.found.below.push(element, part.found);
    }
}

/// Everything at and below a path that only one side has.
fn everything(value: &Value, place: FieldContext<'_>) -> Branch {
    let mut below = Set::default();
    match place.form(value) {
        Form::Leaf => {}
        Form::Fields(place) => {
            let mut parts = place.parts();
            for (name, value) in fields(Some(value)).into_iter().flatten() {
                let part = parts.next(name);
                below.push(part.element(name), everything(value, part.context()));
            }
        }
        form @ (Form::Set | Form::Items(..)) => {
            let mut items: BTreeMap<Element, Branch> = BTreeMap::new();
            for (element, item) in elements(Some(value), &form) {
                let branch = match &form {
                    Form::Items(_, _, place) if !items.contains_key(&element) => everything(item, *place),
                    // Also for items that are there more than once: they count as one value.
                    _ => Branch::leaf(),
                };
                items.insert(element, branch);
            }
            for (element, branch) in items {
                below.push(element, branch);
            }
        }
    }
    Branch { member: true, below }
}

fn walk(old: Option<&Value>, new: Option<&Value>, place: FieldContext<'_>) -> Diff {
    let (old, new) = match (old, new) {
        (Some(old), Some(new)) => (old, new),
        (None, Some(new)) => return Diff { found: everything(new, place), ..Diff::default() },
        (Some(old), None) => return Diff { removed: everything(old, place), ..Diff::default() },
        (None, None) => return Diff::default(),
    };
    match place.form(if new.is_null() { old } else { new }) {
        Form::Leaf => {
            let mut diff = match place.form(old) {
                // Only without a schema: an object gave way to a scalar, and so did what was in it.
                Form::Fields(place) => walk_fields(old, new, place),
                _ => Diff::default(),
            };
            diff.found.member = old != new;
            diff
        }
        // Nothing on both sides: that it is empty may still be news.
        _ if is_hollow(Some(old)) && is_hollow(Some(new)) => Diff::changed(old != new),
        Form::Fields(place) => {
            let mut diff = walk_fields(old, new, place);
            // Only without a schema: a scalar gave way to an object.
            diff.found.member |= !old.is_object() && !old.is_null();
            diff
        }
        form @ (Form::Set | Form::Items(..)) => walk_items(old, new, &form),
    }
}

fn walk_fields(old: &Value, new: &Value, place: FieldContext<'_>) -> Diff {
    let (mut diff, mut parts) = (Diff::default(), place.parts());
    let [old, new] = [old, new].map(|object| fields(Some(object)).into_iter().flatten());
    for (old, new) in pairs(old, new, |(a, _), (b, _)| a.cmp(b)) {
        let Some((name, _)) = old.or(new) else { continue };
        let (mut before, mut after) = (old.map(|(_, value)| value), new.map(|(_, value)| value));
        if before == after {
            continue;
        }
        let part = parts.next(name);
        match (before, after) {
            (None, Some(after)) => before = part.absent(after),
            (Some(before), None) => after = part.absent(before),
            _ => {}
        }
        diff.push(part.element(name), walk(before, after, part.context()));
    }
    diff
}

/// Items that are there more than once count as one value.
fn walk_items(old: &Value, new: &Value, form: &Form<'_>) -> Diff {
    let mut all: BTreeMap<Element, (Vec<&Value>, Vec<&Value>)> = BTreeMap::new();
    for (element, item) in elements(Some(old), form) {
        all.entry(element).or_default().0.push(item);
    }
    for (element, item) in elements(Some(new), form) {
        all.entry(element).or_default().1.push(item);
    }
    let one = |old: Option<&Value>, new: Option<&Value>| match form {
        Form::Items(_, _, place) => walk(old, new, *place),
        _ => Diff::scalar(old, new),
    };
    let mut diff = Diff::default();
    for (element, (before, after)) in all {
        let (first_before, first_after) = (before.first().copied(), after.first().copied());
        let part = match (before.len(), after.len()) {
            (0..=1, 0..=1) => one(first_before, first_after),
            (2.., 2..) => Diff::changed(before != after),
            (2.., _) => {
                let mut part = one(None, first_after);
                part.removed.member = true;
                part
            }
            _ => {
                let mut part = one(first_before, None);
                part.found.member = true;
                part
            }
        };
        diff.push(element, part);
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
        [diff.found.encode(), diff.removed.encode()]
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
    fn a_new_object_shows_pointers_and_not_values() {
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
    fn numbers_that_are_always_written_are_news_when_they_are_not_zero() {
        for (value, want) in [
            (0, json!({"f:metadata": {"f:name": {}}})),
            (1, json!({"f:metadata": {"f:name": {}}, "f:value": {}})),
        ] {
            let new = json!({"metadata": {"name": "p"}, "value": value});
            assert_eq!(of("io.k8s.api.scheduling.v1.PriorityClass", json!({}), new), [want, json!({})]);
        }
    }

    #[test]
    fn without_a_schema_objects_and_scalars_take_turns() {
        let schema = schema::from_crd(&json!({"type": "object", "properties": {
            "spec": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}))
        .unwrap();
        let (object, scalar) = (json!({"spec": {"free": {"a": 1}}}), json!({"spec": {"free": 1}}));
        let diff = compare(&object, &scalar, FieldContext::root(&schema));
        assert_eq!(diff.found.encode(), json!({"f:spec": {"f:free": {}}}));
        assert_eq!(diff.removed.encode(), json!({"f:spec": {"f:free": {"f:a": {}}}}));
        let diff = compare(&scalar, &object, FieldContext::root(&schema));
        assert_eq!(diff.found.encode(), json!({"f:spec": {"f:free": {".": {}, "f:a": {}}}}));
        assert!(diff.removed.is_empty());
    }

    #[test]
    fn items_that_are_there_twice_change_as_one() {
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
