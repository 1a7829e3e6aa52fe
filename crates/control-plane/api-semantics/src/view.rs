//! Accessors for JSON values by dotted path. A value that is missing or of the wrong type reads as empty.

use serde_json::{Map, Value};

static NULL: Value = Value::Null;

/// Splits a dotted path. Paths are short and looked up hundreds of times per object: a plain loop takes a
/// third of the time of [`str::split`].
fn segments(path: &str) -> impl Iterator<Item = &str> {
    let mut rest = Some(path);
    std::iter::from_fn(move || {
        let path = rest?;
        let Some(dot) = path.bytes().position(|byte| byte == b'.') else { return rest.take() };
        rest = path.get(dot + 1..);
        path.get(..dot)
    })
}

/// The value at a dotted path of fields, or `Null`.
pub(crate) fn at<'a>(value: &'a Value, path: &str) -> &'a Value {
    segments(path).try_fold(value, |v, name| v.get(name)).unwrap_or(&NULL)
}

/// The string at a dotted path, or `""`.
pub(crate) fn text<'a>(value: &'a Value, path: &str) -> &'a str {
    at(value, path).as_str().unwrap_or_default()
}

/// The integer at a dotted path.
pub(crate) fn int(value: &Value, path: &str) -> Option<i64> {
    at(value, path).as_i64()
}

/// The flag at a dotted path, or `false`.
pub(crate) fn flag(value: &Value, path: &str) -> bool {
    at(value, path).as_bool().unwrap_or_default()
}

/// The list at a dotted path, or an empty one.
pub(crate) fn list<'a>(value: &'a Value, path: &str) -> &'a [Value] {
    at(value, path).as_array().map(Vec::as_slice).unwrap_or_default()
}

/// The object at a dotted path.
pub(crate) fn map<'a>(value: &'a Value, path: &str) -> Option<&'a Map<String, Value>> {
    at(value, path).as_object()
}

/// The entries of the object at a dotted path.
pub(crate) fn entries<'a>(value: &'a Value, path: &str) -> impl Iterator<Item = (&'a String, &'a Value)> {
    map(value, path).into_iter().flatten()
}

/// Whether something other than `null` is at a dotted path.
pub(crate) fn has(value: &Value, path: &str) -> bool {
    !at(value, path).is_null()
}

/// The pod spec of a built-in object: its own, or that of its template.
pub(crate) fn pod_spec(object: &Value) -> &Value {
    pod_spec_path(object).map_or(&Value::Null, |path| at(object, path))
}

/// Like [`pod_spec`], for changes.
pub(crate) fn pod_spec_mut(object: &mut Value) -> Option<&mut Value> {
    pod_spec_path(object)?.split('.').try_fold(object, |value, name| value.get_mut(name))
}

fn pod_spec_path(object: &Value) -> Option<&'static str> {
    let paths = ["spec", "spec.template.spec", "spec.jobTemplate.spec.template.spec", "template.spec"];
    paths.into_iter().find(|path| at(object, path).get("containers").is_some())
}

/// Returns those of `names` that are set in `object`, in the order of `names`. Most objects have few fields,
/// so iterating over them is cheaper than looking up each name.
pub(crate) fn present_fields<'a>(object: &Value, names: &[&'a str]) -> Vec<&'a str> {
    let fields = object.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    let mut given: Vec<&str> =
        fields.filter_map(|(field, _)| names.iter().copied().find(|name| name == field)).collect();
    given.sort_by_key(|given| names.iter().position(|name| name == given));
    given
}

/// Returns the object at a dotted path mutably, creating missing ones. `None` if the path crosses a
/// non-object.
pub(crate) fn object_mut<'a>(value: &'a mut Value, path: &str) -> Option<&'a mut Map<String, Value>> {
    let mut at = value;
    for name in segments(path).filter(|n| !n.is_empty()) {
        at = at.as_object_mut()?.entry(name).or_insert_with(|| Value::Object(Map::new()));
        if at.is_null() {
            *at = Value::Object(Map::new());
        }
    }
    at.as_object_mut()
}

/// The value at a dotted path for writing, if it is there.
pub(crate) fn get_mut<'a>(value: &'a mut Value, path: &str) -> Option<&'a mut Value> {
    segments(path).try_fold(value, |v, name| v.get_mut(name))
}

/// The items of the list at a dotted path for writing.
pub(crate) fn list_mut<'a>(value: &'a mut Value, path: &str) -> &'a mut [Value] {
    get_mut(value, path).and_then(Value::as_array_mut).map(Vec::as_mut_slice).unwrap_or_default()
}

/// Sets a field unless it has a value.
pub(crate) fn set_default(object: &mut Map<String, Value>, name: &str, default: impl FnOnce() -> Value) {
    match object.get_mut(name) {
        Some(Value::Null) | None => {
            object.insert(name.to_owned(), default());
        }
        Some(_) => {}
    }
}

/// Restores the field `name` of `new` from `old`, removing it if `old` lacks it.
pub(crate) fn restore_field(new: &mut Value, old: &Value, name: &str) {
    let Some(object) = new.as_object_mut() else { return };
    match old.get(name) {
        Some(value) if object.get(name) == Some(value) => {}
        Some(value) => {
            object.insert(name.to_owned(), value.clone());
        }
        None => {
            object.remove(name);
        }
    }
}

/// The number of nested objects and lists in `value`.
pub fn depth_of(value: &Value) -> usize {
    match value {
        Value::Object(members) => 1 + members.values().map(depth_of).max().unwrap_or(0),
        Value::Array(items) => 1 + items.iter().map(depth_of).max().unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn resolves_present_and_missing_paths() {
        let mut value = json!({"a": {"b": [1], "c": "x", "d": true, "e": null}});
        assert_eq!(int(&value, "a.b"), None);
        assert_eq!((list(&value, "a.b").len(), text(&value, "a.c"), flag(&value, "a.d")), (1, "x", true));
        assert!(!has(&value, "a.e") && !has(&value, "a.x.y"));
        assert_eq!(present_fields(at(&value, "a"), &["x", "d", "e", "b"]), ["d", "b"]);
        object_mut(&mut value, "a.e.f").unwrap().insert("g".into(), json!(1));
        assert_eq!(int(&value, "a.e.f.g"), Some(1));
        assert!(object_mut(&mut value, "a.c.d").is_none());
        restore_field(&mut value, &json!({"z": 1}), "a");
        restore_field(&mut value, &json!({"z": 1}), "z");
        assert_eq!(value, json!({"z": 1}));
    }
}
