//! Converts JSON to CEL values.

use std::sync::Arc;

use coracle_api::Version;
use coracle_api::encoding::decode_base64;
use coracle_api::schema::{ListType, Schema, Type};
use serde_json::Value as Json;

use super::equality::Identity;
use super::timestamp::Timestamp;
use super::types::{METADATA_FIELDS, declared_metadata, escape, format};
use super::value::{List, ListKind, Map, MapKind, Outcome, Value};

/// The minor version of the first Kubernetes release that compares the converted items of a set, and in which an
/// unordered list differs from one that repeats some of its items and omits others.
pub(crate) const EXACT_SETS_SINCE: u8 = 37;

/// Converts a value without a schema.
#[must_use]
pub fn from_json(value: &Json) -> Value {
    match value {
        Json::Null => Value::Null,
        Json::Bool(flag) => Value::Bool(*flag),
        Json::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(whole), _) => Value::Int(whole),
            (None, number) => Value::Double(number.unwrap_or(f64::NAN)),
        },
        Json::String(text) => text.as_str().into(),
        Json::Array(items) => items.iter().map(from_json).collect(),
        Json::Object(fields) => {
            let entries = fields.iter().map(|(name, value)| (name.as_str().into(), from_json(value)));
            Map { entries: entries.collect(), kind: MapKind::Plain }.into()
        }
    }
}

/// Converts a value by its CRD's schema, in which strings can be timestamps, durations or bytes. A part that does not
/// fit the schema, as after a change of the CRD, becomes an invalid value.
#[must_use]
pub fn from_json_with_schema(value: &Json, schema: &Schema, release: Version) -> Value {
    convert(value, schema, release).unwrap_or_else(Value::from)
}

fn convert(value: &Json, schema: &Schema, release: Version) -> Outcome {
    let expected = match (schema.ty, value) {
        (_, Json::Null) if schema.nullable => return Ok(Value::Null),
        (Type::Any | Type::Quantity, _)
        | (Type::Boolean, Json::Bool(_))
        | (Type::IntOrString, Json::String(_)) => return Ok(from_json(value)),
        (Type::Integer | Type::IntOrString, _) if value.is_i64() => return Ok(from_json(value)),
        (Type::Number, Json::Number(number)) => {
            return Ok(Value::Double(number.as_f64().unwrap_or(f64::NAN)));
        }
        (Type::String, Json::String(text)) => return string(text, format(schema)),
        (Type::Array, Json::Array(items)) => return Ok(list(items, schema, release)),
        (Type::Object, Json::Object(fields)) => return Ok(object(fields, schema, release)),

        (_, Json::Null) => "got null for schema with nullable=false".to_owned(),
        (Type::IntOrString, _) => "expected XIntOrString value to be either a string or integer".to_owned(),
        (Type::Object, _) => "expected a map for the provided schema with type=object".to_owned(),
        (Type::Array, _) => "expected an array for the provided schema with type=array".to_owned(),
        (Type::Boolean, _) => format!("expected bool, got {}", crate::go_type(value)),
        (Type::Integer, _) => format!("expected int, got {}", crate::go_type(value)),
        (Type::Number, _) => format!("expected float, got {}", crate::go_type(value)),
        (Type::String, _) => format!("expected string, got {}", crate::go_type(value)),
    };
    Err(format!("invalid data, {expected}").into())
}

fn string(text: &str, format: &str) -> Outcome {
    let parsed = match format {
        "duration" => crate::duration::parse_nanos(text).map(Value::Duration),
        "date" => Timestamp::parse(&format!("{text}T00:00:00Z")).map(Value::Timestamp),
        "date-time" if text.is_empty() => Timestamp::from_seconds(0).map(Value::Timestamp),
        "date-time" => {
            Timestamp::parse(text).or_else(|| Timestamp::parse(&format!("{text}Z"))).map(Value::Timestamp)
        }
        // Kubernetes validates with the standard alphabet, but decodes with the one for URLs.
        "byte" if text.contains(['+', '/']) => None,
        "byte" => {
            let bytes = decode_base64(&text.replace('-', "+").replace('_', "/"));
            bytes.ok().map(|bytes| Value::Bytes(Arc::new(bytes)))
        }
        _ => Some(text.into()),
    };
    parsed.ok_or_else(|| format!("Invalid {format} formatted string {text}").into())
}

fn list(written: &[Json], schema: &Schema, release: Version) -> Value {
    let items: Vec<Value> = match schema.item() {
        Some(of) => written.iter().map(|item| from_json_with_schema(item, of, release)).collect(),
        None => written.iter().map(from_json).collect(),
    };
    let allows_repeats = release < Version::v1(EXACT_SETS_SINCE);
    let kind = match &schema.list_type {
        ListType::Atomic => ListKind::Atomic,
        ListType::Set if allows_repeats => {
            let identities = written.iter().map(|item| Identity::of(&from_json(item))).collect();
            ListKind::Set { identities, allows_repeats }
        }
        ListType::Set => {
            ListKind::Set { identities: items.iter().map(Identity::of).collect(), allows_repeats }
        }
        // Kubernetes looks for the escaped names among the unescaped ones, so it ignores a key such as `namespace`.
        ListType::Map(keys) => {
            ListKind::Map { keys: keys.iter().map(|key| escape(key)).collect(), allows_repeats }
        }
    };
    List { items, kind }.into()
}

fn object(fields: &serde_json::Map<String, Json>, schema: &Schema, release: Version) -> Value {
    let values = schema.additional.as_ref().map(|node| node.schema());
    if let Some(of) = values.filter(|of| of.from_crd) {
        let entries = fields
            .iter()
            .map(|(name, value)| (name.as_str().into(), from_json_with_schema(value, of, release)));
        return Map { entries: entries.collect(), kind: MapKind::Typed }.into();
    }

    with_known_fields(fields, |name, value| {
        let field = schema.field(name)?.schema();
        Some(match (value, declared_metadata(schema)) {
            (Json::Null, _) => Value::Null,
            _ if !schema.embedded || name != "metadata" => from_json_with_schema(value, field, release),
            (Json::Object(metadata), None) => with_known_fields(metadata, |name, value| {
                METADATA_FIELDS.contains(&name).then(|| from_json(value))
            }),
            (_, declared) => from_json_with_schema(value, declared.unwrap_or(field), release),
        })
    })
}

/// Builds an object. `convert` returns `None` for an unknown field.
fn with_known_fields(
    fields: &serde_json::Map<String, Json>,
    convert: impl Fn(&str, &Json) -> Option<Value>,
) -> Value {
    let mut map = Map::default();
    let mut unknown = serde_json::Map::new();
    for (name, value) in fields {
        if let Some(converted) = convert(name, value) {
            map.entries.insert(name.as_str().into(), converted);
        } else {
            unknown.insert(name.clone(), value.clone());
        }
    }
    map.kind = MapKind::Object { unknown };
    map.into()
}

#[cfg(test)]
mod tests {
    use super::super::{Budget, Program, Type};
    use super::*;
    use coracle_api::schema::from_crd;
    use serde_json::json;

    #[test]
    fn schema_determines_string_and_number_types() {
        let schema = json!({"type": "object", "properties": {"f": {"type": "number"}, "a-b": {"type": "integer"},
            "t": {"type": "string", "format": "date-time"}, "d": {"type": "string", "format": "duration"}}});
        let schema = from_crd(&schema).unwrap();
        let object = json!({"f": 2, "a-b": 3, "t": "2024-02-29T10:00:00Z", "d": "90s",
            "metadata": {"name": "n", "labels": {}}});
        for source in [
            "self.f / 4.0 == 0.5",
            "self.a__dash__b == 3",
            "self.t.getFullYear() == 2024",
            "self.d > duration('1m')",
            "self.metadata.name == 'n'",
        ] {
            let program = Program::compile_rule(source, &schema, false).unwrap();
            let got = program.evaluate(
                &[("self", from_json_with_schema(&object, &schema, Version::CURRENT))],
                &mut Budget::default(),
            );
            assert_eq!(got, Ok(Value::Bool(true)), "{source}");
        }
    }

    #[test]
    fn only_rules_that_use_invalid_data_fail() {
        let schema =
            json!({"type": "object", "properties": {"a": {"type": "integer"}, "b": {"type": "integer"}}});
        let schema = from_crd(&schema).unwrap();
        let variables =
            [("self", from_json_with_schema(&json!({"a": 1, "b": "x"}), &schema, Version::CURRENT))];
        let run = |source: &str| {
            let program = Program::compile_rule(source, &schema, false).unwrap();
            program.evaluate(&variables, &mut Budget::default()).map_err(|error| error.to_string())
        };
        assert_eq!(run("self.b == 1 || self.a == 1"), Ok(Value::Bool(true)));
        assert_eq!(run("has(self.b)"), Err("invalid data, expected int, got string".to_owned()));
    }

    #[test]
    fn rules_see_fields_that_are_named_like_reserved_words() {
        for word in super::super::types::RESERVED {
            let item = json!({"type": "object", "properties": {word: {"type": "string"}}});
            let schema = json!({"type": "object", "properties": {"set": item, "unset": item,
                "items": {"type": "array", "items": item},
                "labels": {"type": "object", "additionalProperties": {"type": "string"}}}});
            let schema = from_crd(&schema).unwrap();
            let escaped = format!("__{word}__");
            let object = json!({"set": {word: "a"}, "unset": {}, "items": [{word: "a"}],
                "labels": {word: word, &escaped: escaped}});
            for name in [word, &escaped] {
                let source = format!(
                    "has(self.set.{name}) && self.set.{name} == 'a' && !has(self.unset.{name}) \
                     && self.?set.?{name}.orValue('') == 'a' && self.?set.{name}.orValue('') == 'a' \
                     && [self.items].flatten().all(item, has(item.{name})) \
                     && self.items.all(i, item, item.{name} == 'a') && self.labels.{name} == '{name}'"
                );
                let program = Program::compile(&source, &[("self", Type::from_schema(&schema))]);
                // These are tokens of the grammar, so they must be escaped.
                if matches!(name, "true" | "false" | "null" | "in") {
                    assert!(program.is_err(), "{name}");
                    continue;
                }
                let variables = [("self", from_json_with_schema(&object, &schema, Version::CURRENT))];
                let result = program.unwrap().evaluate(&variables, &mut Budget::default());
                assert_eq!(result, Ok(Value::Bool(true)), "{name}");
            }
        }
    }
}
