//! Parses the notation of `definitions.txt`, explained in its header, into OpenAPI schemas. The file is
//! compiled in, so an error in it is a bug: it yields a schema that the API server and the tests reject.

use std::collections::HashMap;

use serde_json::{Map, Value, json};

/// Abbreviations and their expansions. An expansion may use later abbreviations.
const ABBREVIATIONS: [(&str, &str); 4] = [
    ("<domain>", r"<label>(\.<label>)*"),
    ("<label>", "[a-z0-9]([-a-z0-9]*[a-z0-9])?"),
    ("<key>", "([A-Za-z0-9][-A-Za-z0-9_.]{0,61})?[A-Za-z0-9]"),
    (
        "<replaces prefix>",
        "has(f.urlRewrite) && has(f.urlRewrite.path) && has(f.urlRewrite.path.replacePrefixMatch) || \
         has(f.requestRedirect) && has(f.requestRedirect.path) && has(f.requestRedirect.path.replacePrefixMatch)",
    ),
];

/// Type definitions by name: the rest of the first line, and the indented lines.
type Types<'a> = HashMap<&'a str, (&'a str, Vec<&'a str>)>;

/// Returns the schema of the type `name` in `text`.
pub(super) fn parse(text: &str, name: &str) -> Value {
    let text = expand(text);
    let mut types = Types::new();
    let mut current = "";
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if !line.starts_with(' ') {
            let (name, rest) = line.split_once(' ').unwrap_or_default();
            types.insert(name, (rest, Vec::new()));
            current = name;
        } else if let Some((_, lines)) = types.get_mut(current) {
            lines.push(line.trim_start());
        }
    }
    type_schema(name, &types)
}

fn expand(text: &str) -> String {
    let mut text = text.replace("\\\n    ", "");
    for (short, long) in ABBREVIATIONS {
        text = text.replace(short, long);
    }
    for type_ in ["Accepted", "Programmed"] {
        let pending = json!({
            "type": type_, "status": "Unknown", "reason": "Pending", "message": "No controller has seen it yet",
            "lastTransitionTime": "1970-01-01T00:00:00Z",
        });
        text = text.replace(&format!("<pending {type_}>"), &pending.to_string());
    }
    text
}

/// Applies an indented line.
fn extend(extended: &mut Value, line: &str, types: &Types) {
    let (name, rest) = line.split_once(' ').unwrap_or_default();
    match name {
        "?" => {
            let (rule, message) = rest.split_once(" => ").unwrap_or_default();
            push_unique(
                &mut extended["x-kubernetes-validations"],
                json!({ "rule": rule, "message": message }),
            );
        }
        "+" => {
            for (keyword, value) in serde_json::from_str::<Map<_, _>>(rest).unwrap_or_default() {
                extended[keyword] = value;
            }
        }
        _ => {
            if let Some(required) = name.strip_suffix('!') {
                push_unique(&mut extended["required"], required.into());
            }
            extended["properties"][name.trim_end_matches('!')] = schema(rest, types);
        }
    }
}

/// Appends `item` unless it is present, creating the array if needed.
fn push_unique(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) if items.contains(&item) => {}
        Value::Array(items) => items.push(item),
        _ => *list = json!([item]),
    }
}

/// The schema of `TYPE WORDS = DEFAULT # DESCRIPTION`.
fn schema(text: &str, types: &Types) -> Value {
    let (text, description) = text.split_once(" # ").unwrap_or((text, ""));
    let (text, default) = text.split_once(" = ").unwrap_or((text, ""));
    let mut words = text.split(' ');
    let mut schema = type_schema(words.next().unwrap_or_default(), types);
    words.for_each(|word| apply_constraint(&mut schema, word));
    if !default.is_empty() {
        schema["default"] = serde_json::from_str(default).unwrap_or_default();
    }
    if !description.is_empty() {
        schema["description"] = description.into();
    }
    schema
}

fn type_schema(name: &str, types: &Types) -> Value {
    let inner = || type_schema(name.trim_matches(['[', ']', '{', '}']), types);
    match name {
        "string" | "boolean" | "integer" | "object" => json!({ "type": name }),
        "int32" | "int64" => json!({ "type": "integer", "format": name }),
        _ if name.starts_with('[') => {
            json!({ "type": "array", "items": inner(), "x-kubernetes-list-type": "atomic" })
        }
        _ if name.starts_with('{') => json!({ "type": "object", "additionalProperties": inner() }),
        _ => types.get(name).map_or(Value::Null, |(base, lines)| {
            let mut named = schema(base, types);
            lines.iter().for_each(|line| extend(&mut named, line, types));
            named
        }),
    }
}

fn apply_constraint(schema: &mut Value, word: &str) {
    if let Some(pattern) = word.strip_prefix('~') {
        schema["pattern"] = pattern.into();
    } else if let Some(format) = word.strip_prefix("format:") {
        schema["format"] = format.into();
    } else if let Some(key) = word.strip_prefix("by:") {
        schema["x-kubernetes-list-type"] = "map".into();
        schema["x-kubernetes-list-map-keys"] = json!([key]);
    } else if word == "set" {
        schema["x-kubernetes-list-type"] = "set".into();
    } else if let Some((min, max)) = word.split_once("..") {
        let keywords = match schema["type"].as_str() {
            Some("string") => ["minLength", "maxLength"],
            Some("array") => ["minItems", "maxItems"],
            Some("object") => ["minProperties", "maxProperties"],
            _ => ["minimum", "maximum"],
        };
        for (keyword, bound) in keywords.into_iter().zip([min, max]) {
            if let Ok(bound) = bound.parse::<u32>() {
                schema[keyword] = bound.into();
            }
        }
    } else {
        let value = |text: &str| text.parse::<u32>().map_or_else(|_| json!(text), Value::from);
        schema["enum"] = word.split('|').map(value).collect();
    }
}
