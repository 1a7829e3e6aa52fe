//! Generates the body of each kind of request from the fields of a subject.

use rand::prelude::*;
use serde_json::{Map, Value, json};

use super::{Subject, Verb};

/// The fields without which an item of a list is invalid.
const ITEM_KEYS: [&str; 11] = [
    "apiGroups",
    "apiVersion",
    "containerPort",
    "image",
    "kind",
    "name",
    "port",
    "resources",
    "type",
    "uid",
    "verbs",
];

pub fn generate(subject: &Subject, verb: Verb, seed: u64) -> Value {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut body = sample(&subject.fields, false, &mut rng);
    match verb {
        Verb::Apply | Verb::ForceApply | Verb::Update => {
            if rng.random_bool(0.2) {
                add_removals(&mut body, false, &mut rng);
            }
            if verb == Verb::Update || rng.random_bool(0.9) {
                add_missing(&mut body, &subject.required);
            }
            body["apiVersion"] = subject.required["apiVersion"].clone();
            body["kind"] = subject.required["kind"].clone();
        }
        Verb::MergePatch | Verb::StrategicPatch => {
            add_removals(&mut body, verb == Verb::StrategicPatch, &mut rng)
        }
        Verb::JsonPatch => return json_patch(&body, &mut rng),
    }
    body
}

/// Returns a random part of `fields`.
fn sample(fields: &Value, is_item: bool, rng: &mut StdRng) -> Value {
    match fields {
        Value::Object(fields) => {
            let mut object = Map::new();
            for (name, value) in fields {
                let is_parent = ["spec", "template"].contains(&name.as_str());
                if (is_item && ITEM_KEYS.contains(&name.as_str()))
                    || rng.random_bool(if is_parent { 0.9 } else { 0.5 })
                {
                    object.insert(name.clone(), sample(value, false, rng));
                }
            }
            object.into()
        }
        Value::Array(items) => {
            let count = if rng.random_bool(0.1) { 0 } else { rng.random_range(1..=items.len()) };
            let mut items = Vec::from_iter(items);
            items.shuffle(rng);
            items.into_iter().take(count).map(|item| sample(item, true, rng)).collect()
        }
        Value::String(alternatives) => {
            let text = alternatives.split('|').choose(rng).unwrap_or_default();
            serde_json::from_str(text).unwrap_or_else(|_| text.into())
        }
        other => other.clone(),
    }
}

fn add_missing(value: &mut Value, required: &Value) {
    match (value, required) {
        (Value::Object(fields), Value::Object(required)) => {
            for (name, required) in required {
                add_missing(fields.entry(name).or_insert(Value::Null), required);
            }
        }
        (value @ Value::Null, _) => *value = required.clone(),
        _ => {}
    }
}

/// Replaces some values with `null`, and adds directives to a strategic merge patch.
fn add_removals(value: &mut Value, is_strategic: bool, rng: &mut StdRng) {
    match value {
        Value::Object(fields) => {
            for (name, field) in fields.iter_mut() {
                if name != "metadata" && rng.random_bool(0.05) {
                    *field = Value::Null;
                }
                add_removals(field, is_strategic, rng);
            }
            if is_strategic && rng.random_bool(0.15) {
                add_directive(fields, rng);
            }
        }
        Value::Array(items) => {
            items.iter_mut().for_each(|item| add_removals(item, is_strategic, rng));
            if is_strategic && rng.random_bool(0.05) {
                items.push(json!({"$patch": "replace"}));
            }
        }
        _ => {}
    }
}

fn add_directive(fields: &mut Map<String, Value>, rng: &mut StdRng) {
    let list =
        fields.iter().filter_map(|(name, value)| Some((name.clone(), value.as_array()?.clone()))).choose(rng);
    let (name, value) = match (rng.random_range(0..6), list) {
        (0 | 1, Some((name, mut items))) => {
            if rng.random_bool(0.3) {
                items.shuffle(rng);
            }
            (format!("$setElementOrder/{name}"), items.into())
        }
        (2, Some((name, items))) => {
            fields.remove(&name);
            (format!("$deleteFromPrimitiveList/{name}"), items.into())
        }
        (3, _) => {
            let mut retained: Vec<String> = fields.keys().cloned().collect();
            retained.retain(|_| rng.random_bool(0.9));
            ("$retainKeys".to_owned(), retained.into())
        }
        _ => ("$patch".to_owned(), ["delete", "delete", "replace", "merge"].choose(rng).copied().into()),
    };
    fields.insert(name, value);
}

/// Returns operations on the places that `object` has, which the stored object may or may not have.
fn json_patch(object: &Value, rng: &mut StdRng) -> Value {
    let mut places = Vec::new();
    collect_places(object, "", &mut places);

    let mut operations = Vec::new();
    for _ in 0..rng.random_range(1..=2) {
        let (Some((path, value)), Some((from, _))) = (places.choose(rng), places.choose(rng)) else { break };
        let operation =
            ["add", "add", "add", "replace", "replace", "remove", "test", "move", "copy"].choose(rng);
        operations.push(match operation.copied() {
            Some("remove") => json!({"op": operation, "path": path}),
            Some("move" | "copy") => json!({"op": operation, "path": path, "from": from}),
            _ => json!({"op": operation, "path": path, "value": value}),
        });
    }
    operations.into()
}

fn collect_places<'a>(value: &'a Value, path: &str, places: &mut Vec<(String, &'a Value)>) {
    let mut children = Vec::new();
    match value {
        Value::Object(fields) => {
            children.extend(fields.iter().map(|(name, field)| (name.replace('/', "~1"), field)))
        }
        Value::Array(items) => {
            children.extend(items.iter().enumerate().map(|(index, item)| (index.to_string(), item)));
            children.extend(["-", "-1"].map(str::to_owned).into_iter().zip(items));
        }
        _ => {}
    }
    for (name, child) in children {
        let path = format!("{path}/{name}");
        collect_places(child, &path, places);
        places.push((path, child));
    }
}
