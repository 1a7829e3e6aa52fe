//! Generates inflated objects from `seeds.yaml`.

use serde_json::{Value, json};

/// The size of the inflated part in each attempt. The first is just below the request size limit. The smaller ones
/// find what validation and the store still accept.
pub(super) const ATTEMPT_BYTES: [usize; 5] = [3_000_000, 700_000, 200_000, 20_000, 500];
const NUMBERS: [i64; 5] = [i64::MAX, i32::MAX as i64, i32::MAX as i64, i32::MIN as i64, 1000];
const QUANTITIES: [&str; 5] = ["9e999", "9223372036854775807", "8Ei", "-8Ei", "1n"];

pub(super) fn seeds() -> Vec<Value> {
    serde_saphyr::from_str(include_str!("seeds.yaml")).unwrap()
}

/// The JSON pointers of everything in a seed that can be inflated, parents first.
pub(super) fn sites(seed: &Value) -> Vec<String> {
    fn visit(value: &Value, pointer: String, found: &mut Vec<String>) {
        if !value.is_boolean() && (!value.is_object() || is_map(value)) {
            found.push(pointer.clone());
        }
        for (index, item) in value.as_array().into_iter().flatten().enumerate() {
            visit(item, format!("{pointer}/{index}"), found);
        }
        for (key, member) in value.as_object().into_iter().flatten() {
            visit(member, format!("{pointer}/{}", key.replace('/', "~1")), found);
        }
    }
    let mut found = Vec::new();
    visit(seed, String::new(), &mut found);
    found.retain(|site| site != "/apiVersion" && site != "/kind");
    found
}

/// Builds the object `name` from a seed, with `sites` inflated. They must be in the order of [`sites`].
pub(super) fn inflated(seed: &Value, name: &str, sites: &[String], attempt: usize) -> Value {
    let mut object = seed.clone();
    let bytes = ATTEMPT_BYTES[attempt];
    for site in sites.iter().rev() {
        // A site inside another is multiplied by it.
        let is_nested = sites.iter().any(|outer| site.starts_with(&format!("{outer}/")));
        let share = if is_nested { 8 * bytes.isqrt() } else { bytes / sites.len() };
        inflate(object.pointer_mut(site).unwrap(), share, attempt);
    }
    object["metadata"]["name"] = name.into();
    numbered(&object, 0)
}

fn inflate(value: &mut Value, bytes: usize, attempt: usize) {
    let copies = |part: &Value| (bytes / (numbered(part, 10_000).to_string().len() + 1)).max(1);
    *value = match &*value {
        Value::Array(items) => {
            let more = (1..copies(&items[0])).map(|index| numbered(&items[0], index));
            items.iter().cloned().chain(more).collect()
        }
        Value::Object(_) => {
            let entries = (0..copies(value)).map(|index| numbered(value, index));
            Value::Object(entries.flat_map(|entry| entry.as_object().unwrap().clone()).collect())
        }
        Value::String(text) if text != "#" => inflate_text(text, bytes, attempt).into(),
        _ => json!(NUMBERS[attempt]),
    };
}

fn inflate_text(text: &str, bytes: usize, attempt: usize) -> String {
    let starts_with_digit = text.starts_with(|c: char| c.is_ascii_digit());
    match text.strip_prefix("2000-01-01") {
        Some(time) => format!("{}{time}", if attempt == 0 { "9999-12-30" } else { "0000-01-01" }),
        None if text.ends_with('%') => format!("{}%", NUMBERS[attempt]),
        None if starts_with_digit && text.ends_with(['m', 'i', 'k']) => QUANTITIES[attempt].to_owned(),
        None => text.repeat(bytes / json!(text).to_string().len().saturating_sub(2).max(1)),
    }
}

fn is_map(value: &Value) -> bool {
    value.as_object().and_then(|members| members.keys().next()).is_some_and(|key| key.contains('#'))
}

/// Replaces each `#` with `index`.
fn numbered(value: &Value, index: usize) -> Value {
    let text = |text: &str| text.replace('#', &index.to_string());
    match value {
        Value::String(number) if number == "#" => json!(index % 65_535 + 1),
        Value::String(string) => text(string).into(),
        Value::Array(items) => items.iter().map(|item| numbered(item, index)).collect(),
        Value::Object(members) => {
            members.iter().map(|(key, member)| (text(key), numbered(member, index))).collect()
        }
        other => other.clone(),
    }
}
