//! Cells of custom resources, taken from the JSON paths of their printer columns.

use coracle_api::resource::Column;
use coracle_api::{Resource, meta, time};
use jiff::Timestamp;
use serde_json::Value;

use super::age::since;

/// The cells of an object by its resource's columns.
pub(super) fn cells(resource: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
    resource.columns.iter().map(|column| cell(column, object, now)).collect()
}

fn cell(column: &Column, object: &Value, now: Timestamp) -> Value {
    if column.format == "name" {
        return meta::name(object).into();
    }
    let found = match column.json_path.as_ref() {
        "" => None,
        path => lookup(object, path),
    };
    match (column.ty.as_ref(), found) {
        (_, None | Some(Value::Null)) => Value::Null,
        ("date", Some(Value::String(text))) => match time::parse(text) {
            None if !text.is_empty() => "<invalid>".into(),
            _ => since(text, now).into(),
        },
        ("string", Some(value @ (Value::String(_) | Value::Object(_) | Value::Array(_)))) => match value {
            Value::String(text) => text.as_str().into(),
            other => other.to_string().into(),
        },
        ("string", Some(value)) => value.to_string().into(),
        ("integer", Some(value @ Value::Number(number))) => match number.as_f64() {
            Some(float) if !value.is_i64() => (float as i64).into(),
            _ => value.clone(),
        },
        ("number", Some(value @ Value::Number(_))) | ("boolean", Some(value @ Value::Bool(_))) => {
            value.clone()
        }
        _ => Value::Null,
    }
}

/// The first value at a JSON path: `.spec.a.b`, `.spec.list[0].x`, `.status.conditions[-1:].type`,
/// `.metadata.labels.a\.b`.
fn lookup<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    follow(object, &steps(path))
}

fn follow<'a>(at: &'a Value, steps: &[String]) -> Option<&'a Value> {
    let Some((step, rest)) = steps.split_first() else { return Some(at) };
    select(at, step).into_iter().find_map(|next| follow(next, rest))
}

/// The values that one path step selects.
fn select<'a>(at: &'a Value, step: &str) -> Vec<&'a Value> {
    let Some(inner) = step.strip_prefix('[').and_then(|step| step.strip_suffix(']')) else {
        return at.get(step).into_iter().collect();
    };
    let items = at.as_array().map(Vec::as_slice).unwrap_or_default();
    // Negative indices count from the end.
    let index = |text: &str| {
        let index: i64 = text.trim().parse().ok()?;
        usize::try_from(if index < 0 { index + items.len() as i64 } else { index }).ok()
    };
    match inner {
        "*" => at.as_object().map_or_else(|| items.iter().collect(), |members| members.values().collect()),
        _ if inner.starts_with('?') => items.iter().filter(|item| matches_filter(item, inner)).collect(),
        _ if inner.starts_with(['\'', '"']) => at.get(inner.trim_matches(['\'', '"'])).into_iter().collect(),
        _ => match inner.split_once(':') {
            Some((from, to)) => {
                let from = index(from).unwrap_or_default();
                let to = index(to).unwrap_or(items.len()).min(items.len());
                items.get(from..to).unwrap_or_default().iter().collect()
            }
            None => index(inner).and_then(|index| items.get(index)).into_iter().collect(),
        },
    }
}

/// Whether an item matches a filter such as `?(@.type=="Ready")`.
fn matches_filter(item: &Value, filter: &str) -> bool {
    let filter = filter.trim_start_matches('?').trim().trim_start_matches('(').trim_end_matches(')');
    let (path, expected, equal) = match (filter.split_once("=="), filter.split_once("!=")) {
        (Some((path, expected)), _) => (path, Some(expected), true),
        (None, Some((path, expected))) => (path, Some(expected), false),
        (None, None) => (filter, None, true),
    };
    let found = lookup(item, path.trim().trim_start_matches('@'));
    let Some(expected) = expected.map(str::trim) else { return found.is_some() };
    let expected = expected.trim_matches(|c| c == '\'' || c == '"');
    let is = match found {
        Some(Value::String(text)) => text == expected,
        Some(other) => serde_json::from_str::<Value>(expected).is_ok_and(|expected| *other == expected),
        None => return false,
    };
    is == equal
}

/// Splits at dots and before brackets; a backslash escapes the next character.
fn steps(path: &str) -> Vec<String> {
    let (mut out, mut step) = (Vec::new(), String::new());
    let mut chars = path.chars();
    let mut inside = false;
    while let Some(c) = chars.next() {
        match c {
            '\\' => step.extend(chars.next()),
            '.' if !inside => {
                if !step.is_empty() {
                    out.push(std::mem::take(&mut step));
                }
            }
            '[' => {
                if !step.is_empty() {
                    out.push(std::mem::take(&mut step));
                }
                inside = true;
                step.push(c);
            }
            ']' => {
                inside = false;
                step.push(c);
                out.push(std::mem::take(&mut step));
            }
            c => step.push(c),
        }
    }
    if !step.is_empty() {
        out.push(step);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn cells_have_the_type_of_their_column() {
        let now = time::parse("2024-01-01T00:10:00Z").unwrap();
        let object = json!({"n": 5, "b": true, "t": "2024-01-01T00:00:00Z", "e": "", "s": "x"});
        let rows = [
            ("integer", ".n", json!(5)),
            ("integer", ".b", Value::Null),
            ("boolean", ".b", json!(true)),
            ("boolean", ".n", Value::Null),
            ("string", ".n", json!("5")),
            ("date", ".t", json!("10m")),
            ("date", ".e", json!("<unknown>")),
            ("date", ".s", json!("<invalid>")),
            ("date", ".none", Value::Null),
        ];
        for (ty, path, expected) in rows {
            let column = Column {
                name: "X".into(),
                ty: ty.into(),
                format: "".into(),
                priority: 0,
                description: "".into(),
                json_path: path.into(),
            };
            assert_eq!(cell(&column, &object, now), expected, "{ty} {path}");
        }
    }

    #[test]
    fn paths_of_columns() {
        let spec = json!({"a": {"b": 1}, "l": [{"x": "y"}, {"x": "z", "n": 1}]});
        let object = json!({"spec": spec, "metadata": {"labels": {"a.b/c": "d"}}});
        let rows = [
            (".spec.a.b", Some(json!(1))),
            (".spec.l[0].x", Some(json!("y"))),
            (r".metadata.labels.a\.b/c", Some(json!("d"))),
            (".metadata.labels['a.b/c']", Some(json!("d"))),
            (".spec.l[?(@.x==\"y\")].x", Some(json!("y"))),
            (".spec.l[?(@.x=='q')].x", None),
            (".spec.l[-1:].x", Some(json!("z"))),
            (".spec.l[-1].x", Some(json!("z"))),
            (".spec.l[1:2].n", Some(json!(1))),
            (".spec.l[*].n", Some(json!(1))),
            (".spec.l[5].x", None),
            (".spec.none", None),
        ];
        for (path, expected) in rows {
            assert_eq!(lookup(&object, path), expected.as_ref(), "{path}");
        }
    }
}
