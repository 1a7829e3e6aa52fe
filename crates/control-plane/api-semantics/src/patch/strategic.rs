//! Strategic merge patch: a merge patch that knows which lists have keys.
//!
//! Lists whose field has the strategy `merge` are merged by key, or as sets of scalars. The
//! directives are `$patch: delete|replace` in objects and list items,
//! `$deleteFromPrimitiveList/<field>`, `$setElementOrder/<field>` and `$retainKeys`. The order of
//! a merged list is that of the patch (or of its `$setElementOrder`), with items that only the
//! object has placed among them by the object's own order.
//!
//! A field that the object lacks is copied from the patch, without nulls or anything that has
//! its own `$patch`. Status codes match kube-apiserver's, since clients depend on them: 400 or 422 for some
//! mistakes, 500 without a reason for others.

use std::collections::{BTreeMap, HashMap, HashSet};

use coracle_api::Status;
use coracle_api::schema::{Field, Schema};
use serde_json::{Map, Value};

use super::{go, unprocessable};
use crate::decode::go_json_type;

const DIRECTIVE: &str = "$patch";
const RETAIN: &str = "$retainKeys";
const DELETE_FROM: &str = "$deleteFromPrimitiveList";
const SET_ORDER: &str = "$setElementOrder";
/// How deep patches may nest; JSON bodies cannot be deeper than this anyway.
const DEPTH_MAX: usize = 128;

/// Applies a strategic merge patch to an object of `schema`.
///
/// # Errors
/// 400 if the patch is not an object; 400, 422 or 500 if it cannot be applied.
pub fn strategic(object: &Value, patch: Value, schema: &Schema) -> Result<Value, Status> {
    let patch = match patch {
        Value::Object(patch) => patch,
        // For Go this is an empty patch.
        Value::Null => return Ok(object.clone()),
        other => {
            return Err(Status::bad_request(format!(
                "json: cannot unmarshal {} into Go value of type map[string]interface {{}}",
                go_json_type(&other)
            )));
        }
    };
    let original = object.as_object().cloned().unwrap_or_default();
    merge_objects(original, patch, Some(schema), 0).map(Value::Object)
}

type Object = Map<String, Value>;

fn merge_objects(
    mut original: Object,
    mut patch: Object,
    schema: Option<&Schema>,
    depth: usize,
) -> Result<Object, Status> {
    if depth > DEPTH_MAX {
        return Err(Status::bad_request("the patch is nested too deeply"));
    }
    match patch.get(DIRECTIVE) {
        None => {}
        Some(Value::String(directive)) if directive == "delete" => return Ok(Object::new()),
        Some(Value::String(directive)) if directive == "replace" => {
            patch.remove(DIRECTIVE);
            return Ok(patch);
        }
        Some(other) => return Err(unknown_directive(other, &patch)),
    }
    retain_keys(&mut original, &patch)?;
    let mut orders: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    let directives: Vec<String> = patch.keys().filter(|name| is_directive(name)).cloned().collect();
    for name in directives {
        let value = patch.remove(&name).unwrap_or_default();
        if let Some(field) = directive_field(&name, DELETE_FROM, "invalid patch format of primitive list")? {
            if schema.and_then(|schema| schema.field(field)).is_some_and(|field| !field.merge_key.is_empty())
            {
                // kube-apiserver merges a list of objects as if there were no directive.
                if original.contains_key(field) {
                    patch.entry(field).or_insert(value);
                }
            } else {
                delete_from_list(&mut original, field, &value)?;
            }
        } else if let Some(field) =
            directive_field(&name, SET_ORDER, "invalid patch format of setElementOrder list")?
        {
            for other in [original.get(field), patch.get(field)]
                .into_iter()
                .flatten()
                .filter(|other| !other.is_array())
            {
                list(other.clone())?;
            }
            orders.insert(field.to_owned(), list(value)?);
        }
    }
    for (name, value) in patch {
        let field = schema.and_then(|s| s.field(&name));
        let order = orders.remove(&name);
        let target = FieldSchema {
            field,
            schema: field.map(Field::schema).or_else(|| schema?.child(&name)),
            order: order.as_deref(),
        };
        let before = original.get_mut(&name).map(Value::take);
        match merge_values(before, value, target, depth)? {
            Some(after) => original.insert(name, after),
            None => original.remove(&name),
        };
    }
    for (name, order) in orders {
        let key = schema.and_then(|s| s.field(&name)).map(|f| &*f.merge_key).unwrap_or_default();
        if let Some(Value::Array(items)) = original.get_mut(&name) {
            check_items(items, &[])?;
            let live = positions(items, key);
            *items = ordered(std::mem::take(items), &positions(&order, key), &live, key);
        }
    }
    Ok(original)
}

/// Returns the field in `<directive>/<field>`; `None` if `name` is not that directive.
fn directive_field<'a>(name: &'a str, directive: &str, malformed: &str) -> Result<Option<&'a str>, Status> {
    let Some(rest) = name.strip_prefix(directive) else { return Ok(None) };
    rest.strip_prefix('/').map(Some).ok_or_else(|| Status::bad_request(malformed))
}

/// A field's schema and its `$setElementOrder` list.
#[derive(Clone, Copy)]
struct FieldSchema<'a> {
    field: Option<&'a Field>,
    schema: Option<&'a Schema>,
    order: Option<&'a [Value]>,
}

/// `None` if the patch removes the value.
fn merge_values(
    before: Option<Value>,
    patch: Value,
    target: FieldSchema<'_>,
    depth: usize,
) -> Result<Option<Value>, Status> {
    let strategy = target.field.map(|f| f.patch).unwrap_or_default();
    let merged = match (before, patch) {
        (_, Value::Null) => return Ok(None),
        // A value that does not merge is replaced verbatim; directives in it become unknown fields.
        (Some(Value::Object(_)), patch @ Value::Object(_)) if strategy.replace => patch,
        (Some(Value::Object(original)), Value::Object(patch)) => {
            Value::Object(merge_objects(original, patch, target.schema, depth + 1)?)
        }
        (Some(Value::Array(original)), Value::Array(items)) if strategy.merge => {
            Value::Array(merge_lists(original, items, &target, depth + 1)?)
        }
        (Some(Value::Array(_)), patch @ Value::Array(_)) if target.order.is_none() => patch,
        (_, patch) => {
            if let (Some(order), Value::Array(items)) = (target.order, &patch) {
                check_items(&[], items)?;
                check_order(items, order, target.field.map(|f| &*f.merge_key).unwrap_or_default())?;
            }
            return Ok(without_directives(patch));
        }
    };
    Ok(Some(merged))
}

/// Prepares a patch value for insertion where the object has none.
fn without_directives(mut value: Value) -> Option<Value> {
    strip_directives(&mut value).then_some(value)
}

/// Removes nulls and objects with `$patch`. Other directives become unknown fields.
/// Returns `false` if the value itself must be dropped.
fn strip_directives(value: &mut Value) -> bool {
    match value {
        Value::Object(object) => {
            if object.get(DIRECTIVE).is_some_and(|directive| !directive.is_null()) {
                return false;
            }
            object.retain(|_, value| !value.is_null() && strip_directives(value));
        }
        Value::Array(items) => items.retain_mut(strip_directives),
        _ => {}
    }
    true
}

fn merge_lists(
    original: Vec<Value>,
    patch: Vec<Value>,
    target: &FieldSchema<'_>,
    depth: usize,
) -> Result<Vec<Value>, Status> {
    let key = target.field.map(|f| &*f.merge_key).unwrap_or_default();
    let schema = target.schema.and_then(Schema::item);
    if let Some(order) = target.order {
        check_order(&patch, order, key)?;
    } else if original.is_empty() && patch.is_empty() {
        return Ok(original);
    }
    check_items(&original, &patch)?;
    let live = positions(&original, key);
    let mut merged = original;
    if let Some(scalar) = merged.iter().chain(&patch).find(|item| !item.is_object()) {
        if !key.is_empty() {
            let found = go::type_name(scalar);
            return Err(internal_error(format!(
                "expected a map[string]interface {{}}, but received a {found}"
            )));
        }
        let mut known: HashSet<&Value> = live.keys().collect();
        merged.extend(patch.iter().filter(|item| known.insert(*item)).cloned());
        return Ok(ordered(merged, &positions(target.order.unwrap_or(&patch), key), &live, key));
    }
    let old_length = merged.len();
    let replace = delete_items(&mut merged, &patch, key)?;
    let patched: Vec<Value> = patch.into_iter().filter(|item| item.get(DIRECTIVE).is_none()).collect();
    if replace {
        patched.iter().filter_map(Value::as_object).try_for_each(|item| merge_key(item, key).map(drop))?;
        let order = positions(target.order.unwrap_or(&patched), key);
        return Ok(ordered(patched, &order, &live, key));
    }
    // kube-apiserver orders by the list after the deletions. With an explicit order, that list is still as long as it
    // was, so that it includes the first added items.
    let live_length = if target.order.is_some() { old_length } else { merged.len() };
    let order = positions(target.order.unwrap_or(&patched), key);
    let mut indices = positions(&merged, key);
    for item in patched {
        let Value::Object(object) = item else { continue };
        let target = *indices.entry(merge_key(&object, key)?.clone()).or_insert(merged.len());
        match merged.get_mut(target) {
            Some(Value::Object(found)) => {
                *found = merge_objects(std::mem::take(found), object, schema, depth)?;
            }
            // Directives in an added item become unknown fields.
            _ => merged.push(Value::Object(object)),
        }
    }
    let live = positions(merged.get(..live_length).unwrap_or(&merged), key);
    Ok(ordered(merged, &order, &live, key))
}

/// Removes the items marked `$patch: delete`. Returns whether the patch replaces the whole list.
fn delete_items(items: &mut Vec<Value>, patch: &[Value], key: &str) -> Result<bool, Status> {
    let mut deleted: HashSet<&Value> = HashSet::new();
    let mut replace = false;
    for object in patch.iter().filter_map(Value::as_object) {
        match object.get(DIRECTIVE) {
            None => {}
            Some(directive) if directive == "replace" => replace = true,
            Some(directive) if directive == "delete" => {
                deleted.insert(merge_key(object, key)?);
            }
            Some(directive) if directive == "merge" => {
                return Err(internal_error("merging lists cannot yet be specified in the patch"));
            }
            Some(other) => return Err(unknown_directive(other, object)),
        }
    }
    items.retain(|item| !item.get(key).is_some_and(|value| deleted.contains(value)));
    Ok(replace)
}

/// Rejects lists whose items are not of one type, and lists of lists.
fn check_items(original: &[Value], patch: &[Value]) -> Result<(), Status> {
    let mut all = original.iter().chain(patch);
    let Some(first) = all.next() else {
        return Err(internal_error("no elements in any of the given slices"));
    };
    if first.is_array() {
        return Err(unprocessable());
    }
    if all.any(|item| std::mem::discriminant(item) != std::mem::discriminant(first)) {
        let original = go::list(original);
        let patch = go::list(patch);
        return Err(internal_error(format!("list element types are not identical: [{original} {patch}]")));
    }
    Ok(())
}

/// The patch's items must be a subsequence of its `$setElementOrder` list.
fn check_order(patch: &[Value], order: &[Value], key: &str) -> Result<(), Status> {
    let key_of = |item: &Value| match item {
        Value::Object(object) if !key.is_empty() => merge_key(object, key).cloned(),
        other => Ok(other.clone()),
    };
    if order.is_empty() {
        return Ok(());
    }
    let mut indices = order.iter();
    for item in patch.iter().filter(|item| item.get(DIRECTIVE).is_none()) {
        let patched = key_of(item)?;
        loop {
            let Some(target) = indices.next() else {
                let patch = go::list(patch);
                let order = go::list(order);
                return Err(internal_error(format!(
                    "The order in patch list:\n{patch}\n doesn't match {SET_ORDER} list:\n{order}\n"
                )));
            };
            if key_of(target)? == patched {
                break;
            }
        }
    }
    Ok(())
}

/// Sorts `items` by `order`. An item that only the live list has goes before the first ordered item that
/// followed it there; `live` holds the live indices.
fn ordered(
    items: Vec<Value>,
    order: &HashMap<Value, usize>,
    live: &HashMap<Value, usize>,
    key: &str,
) -> Vec<Value> {
    let target = |list: &HashMap<Value, usize>, item: &Value| {
        identity(item, key).and_then(|identity| list.get(identity)).copied()
    };
    let (mut named, mut others): (Vec<Value>, Vec<Value>) =
        items.into_iter().partition(|i| target(order, i).is_some());
    named.sort_by_cached_key(|item| target(order, item));
    others.sort_by_cached_key(|item| target(live, item));
    let mut out = Vec::with_capacity(named.len() + others.len());
    let mut named = named.into_iter().peekable();
    for other in others {
        while let Some(next) = named.peek() {
            let before = matches!((target(live, &other), target(live, next)), (Some(a), Some(b)) if a < b);
            if before {
                break;
            }
            out.extend(named.next());
        }
        out.push(other);
    }
    out.extend(named);
    out
}

/// An item's identity: the value of its merge key, or the item itself.
fn identity<'a>(item: &'a Value, key: &str) -> Option<&'a Value> {
    if key.is_empty() { Some(item) } else { item.get(key) }
}

/// Maps each identity to its first index.
fn positions(items: &[Value], key: &str) -> HashMap<Value, usize> {
    let mut indices = HashMap::with_capacity(items.len());
    for (at, item) in items.iter().enumerate() {
        if let Some(identity) = identity(item, key) {
            indices.entry(identity.clone()).or_insert(at);
        }
    }
    indices
}

fn retain_keys(original: &mut Object, patch: &Object) -> Result<(), Status> {
    let Some(keys) = patch.get(RETAIN) else { return Ok(()) };
    let malformed = || Status::bad_request("invalid patch format of retainKeys");
    let keys: HashSet<&str> =
        keys.as_array().ok_or_else(malformed)?.iter().filter_map(Value::as_str).collect();
    if patch.iter().any(|(name, value)| !is_directive(name) && !value.is_null() && !keys.contains(&**name)) {
        return Err(malformed());
    }
    original.retain(|name, _| keys.contains(&**name));
    Ok(())
}

/// Applies `$deleteFromPrimitiveList`. `null` deletes the whole list; any other non-list is ignored.
fn delete_from_list(original: &mut Object, field: &str, values: &Value) -> Result<(), Status> {
    match (original.get_mut(field), values) {
        (Some(_), Value::Null) => {
            original.remove(field);
        }
        (Some(Value::Array(items)), Value::Array(values)) => {
            if items.iter().chain(values).any(Value::is_object) {
                return Err(internal_error("cannot merge lists without merge key for struct".to_owned()));
            }
            let values: HashSet<&Value> = values.iter().collect();
            items.retain(|item| !values.contains(item));
        }
        _ => {}
    }
    Ok(())
}

fn is_directive(name: &str) -> bool {
    name.starts_with('$')
        && (name == DIRECTIVE
            || name == RETAIN
            || name.starts_with(DELETE_FROM)
            || name.starts_with(SET_ORDER))
}

fn list(value: Value) -> Result<Vec<Value>, Status> {
    match value {
        Value::Array(items) => Ok(items),
        other => Err(internal_error(format!(
            "expected a []interface {{}}, but received a {}",
            go::type_name(&other)
        ))),
    }
}

/// A bad patch that kube-apiserver reports as an internal error.
fn internal_error(message: impl Into<String>) -> Status {
    Status::failure(500, "", message)
}

fn unknown_directive(directive: &Value, object: &Object) -> Status {
    internal_error(format!("unknown patch type: {} in map: {}", go::text(directive), go::object(object)))
}

/// Returns the value of an item's merge key.
fn merge_key<'a>(item: &'a Object, key: &str) -> Result<&'a Value, Status> {
    let is_scalar = |value: &&Value| !matches!(value, Value::Object(_) | Value::Array(_));
    item.get(key).filter(is_scalar).ok_or_else(|| {
        internal_error(format!("map: {} does not contain declared merge key: {key}", go::object(item)))
    })
}
