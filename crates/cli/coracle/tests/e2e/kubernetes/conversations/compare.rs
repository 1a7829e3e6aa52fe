//! Normalizes responses and diffs them against the recording.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

/// Maximum length of a value printed in a difference.
const SHOWN_CHARS: usize = 160;

/// A replay's variables: `ns`, `id`, and values saved by steps.
pub(super) type Variables = BTreeMap<String, Value>;

/// Substitutes `${name}` placeholders. A string that is only a placeholder becomes the variable's JSON value.
pub(super) fn substitute(value: &Value, variables: &Variables) -> Value {
    match value {
        Value::String(text) => {
            let whole = text.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
            match whole.and_then(|name| variables.get(name)) {
                Some(variable) => variable.clone(),
                None => substitute_text(text, variables).into(),
            }
        }
        Value::Array(items) => items.iter().map(|item| substitute(item, variables)).collect(),
        Value::Object(members) => Value::Object(
            members
                .iter()
                .map(|(key, member)| (substitute_text(key, variables), substitute(member, variables)))
                .collect(),
        ),
        other => other.clone(),
    }
}

/// Like [`substitute`], for a string.
pub(super) fn substitute_text(text: &str, variables: &Variables) -> String {
    variables.iter().fold(text.to_owned(), |text, (name, variable)| {
        let variable = variable.as_str().map_or_else(|| variable.to_string(), str::to_owned);
        text.replace(&format!("${{{name}}}"), &variable)
    })
}

/// Removes the value at a JSON pointer; `*` matches every member or item.
pub(super) fn remove(value: &mut Value, path: &[&str]) {
    let Some((first, rest)) = path.split_first() else { return };
    let key = first.replace("~1", "/").replace("~0", "~");
    match value {
        Value::Object(members) if rest.is_empty() && *first == "*" => members.clear(),
        Value::Object(members) if rest.is_empty() => drop(members.remove(&key)),
        Value::Object(members) => {
            let chosen = members.iter_mut().filter(|(name, _)| *first == "*" || **name == key);
            chosen.for_each(|(_, member)| remove(member, rest));
        }
        Value::Array(items) if rest.is_empty() => match key.parse::<usize>() {
            Ok(at) if at < items.len() => drop(items.remove(at)),
            _ if *first == "*" => items.clear(),
            _ => {}
        },
        Value::Array(items) => {
            let at = key.parse::<usize>().ok();
            let chosen = items.iter_mut().enumerate().filter(|(n, _)| *first == "*" || Some(*n) == at);
            chosen.for_each(|(_, item)| remove(item, rest));
        }
        _ => {}
    }
}

/// Strips server-specific values from a response: IDs, versions, times, generated names and messages.
pub(super) fn normalized(value: &Value, variables: &Variables) -> Value {
    normalize(value, variables, "", "")
}

fn normalize(value: &Value, variables: &Variables, key: &str, parent: &str) -> Value {
    match value {
        Value::Object(members) => normalize_object(members, variables, key, parent),
        Value::Array(items) => items.iter().map(|item| normalize(item, variables, key, key)).collect(),
        Value::String(text) if is_time(text) => "<time>".into(),
        Value::String(text) => mask_generated(text, variables).into(),
        other => other.clone(),
    }
}

fn normalize_object(members: &Map<String, Value>, variables: &Variables, key: &str, parent: &str) -> Value {
    let is_status =
        members.get("kind").is_some_and(|kind| kind == "Status") && members.contains_key("status");
    let has_texts = |name: &str| matches!(name, "causes" | "conditions");
    let mut out = Map::new();
    for (name, member) in members {
        let is_own = name == "resourceVersion" || (name == "uid" && member.is_string());
        let is_text = name == "message" && (is_status || has_texts(key) || has_texts(parent));
        if is_own || is_text {
            continue;
        }
        let member = match (name.as_str(), member) {
            ("metadata", Value::Object(metadata)) => Value::Object(with_generated_name(metadata.clone())),
            ("continue", Value::String(token)) if !token.is_empty() => "<continue>".into(),
            _ => member.clone(),
        };
        // The key may be a JSON pointer, if the step compares only some fields.
        let last = name.rsplit('/').next().unwrap_or_default();
        out.insert(mask_generated(name, variables), normalize(&member, variables, last, key));
    }
    Value::Object(out)
}

fn with_generated_name(mut metadata: Map<String, Value>) -> Map<String, Value> {
    let text = |key: &str| metadata.get(key).and_then(Value::as_str).unwrap_or_default();
    let prefix = text("generateName");
    if !prefix.is_empty() && text("name").starts_with(prefix) {
        let name = format!("{prefix}<generated>");
        metadata.insert("name".to_owned(), name.into());
    }
    metadata
}

/// Replaces the generated values of `ns` and `id` with their placeholders.
fn mask_generated(text: &str, variables: &Variables) -> String {
    ["ns", "id"].into_iter().fold(text.to_owned(), |text, name| {
        match variables.get(name).and_then(Value::as_str) {
            Some(variable) => text.replace(variable, &format!("${{{name}}}")),
            None => text,
        }
    })
}

/// Whether a string is a Kubernetes timestamp such as `2026-01-01T00:00:00Z`, with optional fractional seconds.
fn is_time(text: &str) -> bool {
    let Some(text) = text.strip_suffix('Z') else { return false };
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let fits = |(byte, form): (u8, u8)| if form == b'0' { byte.is_ascii_digit() } else { byte == form };
    const FORM: &[u8] = b"0000-00-00T00:00:00";
    seconds.len() == FORM.len()
        && seconds.bytes().zip(FORM.iter().copied()).all(fits)
        && !fraction.is_empty()
        && fraction.bytes().all(|byte| byte.is_ascii_digit())
}

/// Lists the differences between two responses. `<any>` in `want` matches every value.
pub(super) fn differences(want: &Value, got: &Value, at: &str) -> Vec<String> {
    match (want, got) {
        (Value::Object(want), Value::Object(got)) => {
            let keys: BTreeSet<&String> = want.keys().chain(got.keys()).collect();
            let each = keys.into_iter().flat_map(|key| match (want.get(key), got.get(key)) {
                (Some(want), Some(got)) => differences(want, got, &format!("{at}/{key}")),
                (Some(want), None) => vec![format!("{at}/{key}: missing, want {}", shown(want))],
                (None, Some(got)) => vec![format!("{at}/{key}: not expected, got {}", shown(got))],
                (None, None) => Vec::new(),
            });
            each.collect()
        }
        (Value::Array(want), Value::Array(items)) => {
            let count = (want.len() != items.len())
                .then(|| format!("{at}: want {} items, got {}: {}", want.len(), items.len(), shown(got)));
            let pairs = want.iter().zip(items).enumerate();
            let each = pairs.flat_map(|(n, (want, got))| differences(want, got, &format!("{at}/{n}")));
            count.into_iter().chain(each).collect()
        }
        _ if want == got || want == "<any>" => Vec::new(),
        _ => vec![format!("{at}: want {}, got {}", shown(want), shown(got))],
    }
}

fn shown(value: &Value) -> String {
    value.to_string().chars().take(SHOWN_CHARS).collect()
}
