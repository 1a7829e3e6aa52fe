//! JSON Patch (RFC 6902) with the quirks of kube-apiserver's library: a missing key reads as `null`, anything
//! before a path's first slash is ignored, and negative indices count from the end.

use coracle_api::Status;
use serde_json::Value;

use super::{undecodable, unprocessable};
use crate::decode::depth_of;
use crate::decode::{Shape, field_errors, go_json_type, json_document};

/// Maximum operations in a patch, as in kube-apiserver; larger patches are rejected.
const OPERATIONS_MAX: usize = 10_000;
/// Bytes that `copy` operations may add in all, so that copies of copies stay small.
const COPIED_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Maximum total of list items that inserts and removals may shift. Each is cheap, but a list may have a
/// million.
const SHIFTED_MAX: usize = 100_000_000;
/// How often the whole object's depth may be recomputed; only patches of deep objects need that.
const DEPTH_CHECKS_MAX: usize = 100;
/// Maximum nesting depth of the result, unless the object is already deeper.
const DEPTH_MAX: usize = 127;
/// The fields of an operation; all but the last are strings.
const MEMBERS: [&str; 4] = ["op", "path", "from", "value"];

static NULL: Value = Value::Null;

/// Decodes a JSON Patch strictly, and returns messages for its duplicate and unknown fields.
///
/// # Errors
/// 400 if the body is not a list of operations.
pub fn check_json(body: &[u8]) -> Result<Vec<String>, Status> {
    let (patch, mut has_strict_errors) = json_document(body).map_err(undecodable)?;
    let operations = operations(&patch, "[]handlers.jsonPatchOp", "handlers.jsonPatchOp");
    for operation in operations.map_err(undecodable)? {
        for (name, value) in operation.as_object().into_iter().flatten() {
            if !MEMBERS.contains(&name.as_str()) {
                has_strict_errors = true;
            } else if name != "value" && !value.is_string() && !value.is_null() {
                return Err(undecodable(format!(
                    "json: cannot unmarshal {} into Go struct field jsonPatchOp.{name} of type string",
                    go_json_type(value)
                )));
            }
        }
    }
    let errors = if has_strict_errors { field_errors(body, Shape::PatchOperations) } else { Vec::new() };
    Ok(errors.into_iter().map(|text| format!("json patch {text}")).collect())
}

/// Applies a JSON Patch, without the checks of [`check_json`].
///
/// # Errors
/// 400 for a malformed patch, 413 for too many operations, 422 if an operation fails.
pub fn json(object: &Value, body: &[u8]) -> Result<Value, Status> {
    json_if_tests_pass(object, body)?.ok_or_else(unprocessable)
}

/// Like [`json`], but returns `None` if a `test` operation fails.
///
/// # Errors
/// As for [`json`], except for a failed `test`.
pub fn json_if_tests_pass(object: &Value, body: &[u8]) -> Result<Option<Value>, Status> {
    let (patch, _) = json_document(body).map_err(|error| Status::bad_request(error.to_string()))?;
    let operations = operations(&patch, "jsonpatch.Patch", "jsonpatch.Operation");
    let operations = operations.map_err(Status::bad_request)?;
    if operations.len() > OPERATIONS_MAX {
        return Err(Status::too_large(format!(
            "The allowed maximum operations in a JSON patch is {OPERATIONS_MAX}, got {}",
            operations.len()
        )));
    }
    let mut out = object.clone();
    let mut cost = Cost::default();
    let mut depth_checks = 0;
    let mut depth = depth_of(object);
    let depth_max = DEPTH_MAX.max(depth);
    for operation in operations {
        if apply(&mut out, operation, &mut cost).is_none() {
            return if text(operation, "op") == Some("test") { Ok(None) } else { Err(unprocessable()) };
        }
        depth = depth.max(depth_after(operation, depth));
        if depth > depth_max {
            depth_checks += 1;
            depth = depth_of(&out);
        }
        if depth > depth_max || depth_checks > DEPTH_CHECKS_MAX {
            return Err(unprocessable());
        }
    }
    Ok(Some(out))
}

/// What operations have cost so far.
#[derive(Default)]
struct Cost {
    /// Bytes copied.
    copied: usize,
    /// List items shifted.
    shifted: usize,
}

impl Cost {
    /// Counts shifted list items; `None` once there are too many.
    fn shift(&mut self, items: usize) -> Option<()> {
        self.shifted += items;
        (self.shifted <= SHIFTED_MAX).then_some(())
    }
}

/// An upper bound on the depth at an operation's target, in an object that is `depth` deep.
fn depth_after(operation: &Value, depth: usize) -> usize {
    let steps = |member: &str| text(operation, member).map_or(0, |path| path.split('/').skip(1).count());
    let inserted = match text(operation, "op") {
        Some("add" | "replace") => operation.get("value").map_or(0, depth_of),
        Some("copy" | "move") => depth.saturating_sub(steps("from")),
        _ => return 0,
    };
    steps("path") + inserted
}

/// The operations of a patch; `list` and `item` are the types into which Go reads them.
fn operations<'a>(patch: &'a Value, list: &str, item: &str) -> Result<&'a [Value], String> {
    let reject = |value: &Value, of: &str| {
        format!("json: cannot unmarshal {} into Go value of type {of}", go_json_type(value))
    };
    let operations = match patch {
        Value::Null => return Ok(&[]),
        Value::Array(operations) => operations.as_slice(),
        other => return Err(reject(other, list)),
    };
    match operations.iter().find(|operation| !operation.is_object() && !operation.is_null()) {
        Some(other) => Err(reject(other, item)),
        None => Ok(operations),
    }
}

/// Applies one operation; `None` if it fails.
fn apply(object: &mut Value, operation: &Value, cost: &mut Cost) -> Option<()> {
    let path = text(operation, "path");
    let value = operation.get("value").unwrap_or(&NULL);
    match text(operation, "op")? {
        "add" => add(object, path?, value.clone(), cost),
        "remove" => remove(object, path?, cost).map(drop),
        "replace" => replace(object, path?, value.clone()),
        "move" => {
            let moved = remove(object, text(operation, "from")?, cost)?;
            add(object, path?, moved, cost)
        }
        "copy" => {
            let found = find(object, text(operation, "from")?)?.clone();
            cost.copied += json_size(&found);
            if cost.copied > COPIED_BYTES_MAX {
                return None;
            }
            add(object, path?, found, cost)
        }
        "test" => {
            let path = path?;
            let found = if path.is_empty() { &*object } else { find(object, path)? };
            (found == value).then_some(())
        }
        _ => None,
    }
}

fn text<'a>(operation: &'a Value, member: &str) -> Option<&'a str> {
    operation.get(member)?.as_str()
}

fn add(object: &mut Value, path: &str, value: Value, cost: &mut Cost) -> Option<()> {
    let (parent, step) = parent(object, path)?;
    match parent {
        Value::Object(map) => drop(map.insert(step, value)),
        Value::Array(items) if step == "-" => items.push(value),
        Value::Array(items) => {
            let at = index(&step, items.len() + 1).filter(|at| *at <= items.len())?;
            cost.shift(items.len() - at)?;
            items.insert(at, value);
        }
        _ => return None,
    }
    Some(())
}

fn remove(object: &mut Value, path: &str, cost: &mut Cost) -> Option<Value> {
    let (parent, step) = parent(object, path)?;
    match parent {
        Value::Object(map) => map.remove(&step),
        Value::Array(items) => {
            let at = index(&step, items.len()).filter(|at| *at < items.len())?;
            cost.shift(items.len() - at)?;
            Some(items.remove(at))
        }
        _ => None,
    }
}

fn replace(object: &mut Value, path: &str, value: Value) -> Option<()> {
    if path.is_empty() {
        if !value.is_object() && !value.is_array() {
            return None;
        }
        *object = value;
        return Some(());
    }
    let (parent, step) = parent(object, path)?;
    match parent {
        Value::Object(map) => drop(map.insert(step, value)),
        Value::Array(items) => {
            let at = index(&step, items.len())?;
            *items.get_mut(at)? = value;
        }
        _ => return None,
    }
    Some(())
}

/// Returns the value at a path; `null` for a key that its parent object lacks.
fn find<'a>(object: &'a mut Value, path: &str) -> Option<&'a Value> {
    let (parent, step) = parent(object, path)?;
    match parent {
        Value::Object(map) => Some(map.get(&step).unwrap_or(&NULL)),
        Value::Array(items) => items.get(index(&step, items.len())?),
        _ => None,
    }
}

/// Returns the parent of a path's target, and the last path segment.
fn parent<'a>(object: &'a mut Value, path: &str) -> Option<(&'a mut Value, String)> {
    let mut steps: Vec<&str> = path.split('/').skip(1).collect();
    let last = steps.pop()?;
    let mut at = object;
    for step in steps {
        at = match at {
            Value::Object(map) => map.get_mut(&unescaped(step))?,
            Value::Array(items) => {
                let position = index(step, items.len())?;
                items.get_mut(position)?
            }
            _ => return None,
        };
    }
    Some((at, unescaped(last)))
}

fn unescaped(step: &str) -> String {
    step.replace("~1", "/").replace("~0", "~")
}

/// Resolves a segment to an index into a list of `len` items; it may be out of range.
fn index(step: &str, len: usize) -> Option<usize> {
    let index: i64 = step.parse().ok()?;
    let from = if index < 0 { i64::try_from(len).ok()? } else { 0 };
    usize::try_from(from + index).ok()
}

/// About how many bytes a value is as JSON.
fn json_size(value: &Value) -> usize {
    match value {
        Value::Object(map) => {
            map.iter().map(|(key, value)| key.len() + 4 + json_size(value)).sum::<usize>() + 2
        }
        Value::Array(items) => items.iter().map(|item| json_size(item) + 1).sum::<usize>() + 2,
        Value::String(text) => text.len() + 2,
        _ => 8,
    }
}
