//! Converts JSON to CEL values.

use std::collections::HashMap;
use std::sync::Arc;

use cel::Value as CelValue;
use cel::objects::OptionalValue;
use coracle_api::encoding::decode_base64;
use coracle_api::schema::{Schema, Type as Json};
use serde_json::Value;

use super::formats;
use super::types::{Type, escape};

/// Converts a value without a schema.
#[must_use]
pub fn from_json(value: &Value) -> CelValue {
    match value {
        Value::Null => CelValue::Null,
        Value::Bool(flag) => CelValue::Bool(*flag),
        Value::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(whole), _) => CelValue::Int(whole),
            (None, number) => CelValue::Float(number.unwrap_or(f64::NAN)),
        },
        Value::String(text) => text.as_str().into(),
        Value::Array(items) => CelValue::List(Arc::new(items.iter().map(from_json).collect())),
        Value::Object(fields) => {
            let fields: HashMap<String, CelValue> =
                fields.iter().map(|(name, value)| (name.clone(), from_json(value))).collect();
            fields.into()
        }
    }
}

/// Converts a value by its schema: field names are escaped, and strings become timestamps, durations or bytes
/// according to their format.
#[must_use]
pub fn from_json_with_schema(value: &Value, schema: &Schema) -> CelValue {
    match (schema.ty, value) {
        (Json::Object, Value::Object(fields)) if !schema.is_map() => {
            // Rules cannot select unknown fields or most of the metadata, but comparisons include them.
            let present = fields.iter().filter_map(|(name, value)| match schema.field(name) {
                Some(_) if value.is_null() => None,
                Some(field) if !schema.embedded || name != "metadata" => {
                    Some((escape(name), from_json_with_schema(value, field.schema())))
                }
                _ => Some((escape(name), from_json(value))),
            });
            present.collect::<HashMap<String, CelValue>>().into()
        }
        (Json::Object, Value::Object(fields)) => {
            let of = schema.additional.as_ref().map(|node| node.schema());
            let each =
                |value| of.map_or_else(|| from_json(value), |schema| from_json_with_schema(value, schema));
            fields.iter().map(|(name, value)| (name.clone(), each(value))).collect::<HashMap<_, _>>().into()
        }
        (Json::Array, Value::Array(items)) => {
            let each = |item| {
                schema.item().map_or_else(|| from_json(item), |schema| from_json_with_schema(item, schema))
            };
            CelValue::List(Arc::new(items.iter().map(each).collect()))
        }
        (Json::Number, Value::Number(number)) => CelValue::Float(number.as_f64().unwrap_or(f64::NAN)),
        (Json::Integer, Value::Number(number)) => {
            let whole = number.as_i64().or_else(|| number.as_f64().map(|number| number as i64));
            CelValue::Int(whole.unwrap_or_default())
        }
        (Json::String, Value::String(text)) => match Type::from_schema(schema) {
            Type::String => text.as_str().into(),
            ty => parse_formatted(text, &ty),
        },
        _ => from_json(value),
    }
}

/// Parses a string as a timestamp, a duration or base64 bytes. An invalid one stays a string.
fn parse_formatted(text: &str, ty: &Type<'_>) -> CelValue {
    let parsed = match ty {
        Type::Timestamp if text.len() == "2024-01-01".len() => {
            return parse_formatted(&format!("{text}T00:00:00Z"), ty);
        }
        Type::Timestamp => formats::timestamp(&text.to_ascii_uppercase()).ok(),
        Type::Duration => {
            crate::duration::parse_nanos(text).and_then(|nanos| formats::duration_from_nanos(nanos).ok())
        }
        _ => decode_base64(text).ok().map(|bytes| CelValue::Bytes(Arc::new(bytes))),
    };
    parsed.unwrap_or_else(|| text.into())
}

/// Wraps a value in a CEL optional.
#[must_use]
pub fn optional(value: Option<CelValue>) -> CelValue {
    CelValue::Opaque(Arc::new(value.map_or_else(OptionalValue::none, OptionalValue::of)))
}

#[cfg(test)]
mod tests {
    use super::super::{Budget, Program};
    use super::*;
    use coracle_api::schema::from_crd;
    use serde_json::json;

    #[test]
    fn schema_determines_string_and_number_types() {
        let schema = json!({"type": "object", "properties": {"f": {"type": "number"}, "a-b": {"type": "integer"},
            "t": {"type": "string", "format": "date-time"}, "d": {"type": "string", "format": "duration"}}});
        let schema = from_crd(&schema).unwrap();
        let object = json!({"f": 2, "a-b": 3.0, "t": "2024-02-29T10:00:00Z", "d": "90s",
            "metadata": {"name": "n", "labels": {}}});
        for source in [
            "self.f / 4.0 == 0.5",
            "self.a__dash__b == 3",
            "self.t.getFullYear() == 2024",
            "self.d > duration('1m')",
            "self.metadata.name == 'n'",
        ] {
            let program = Program::compile(source, &[("self", Type::Dyn)]).unwrap();
            let got = program.evaluate(
                &[("self", from_json_with_schema(&object, &schema))],
                &[("self", &object)],
                &mut Budget::default(),
            );
            assert_eq!(got, Ok(CelValue::Bool(true)), "{source}");
        }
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
                let variables = [("self", from_json_with_schema(&object, &schema))];
                let result =
                    program.unwrap().evaluate(&variables, &[("self", &object)], &mut Budget::default());
                assert_eq!(result, Ok(CelValue::Bool(true)), "{name}");
            }
        }
    }
}
