//! Mirrors Go's unstructured converter, which turns a merge result into a typed object without going through
//! JSON. It is more lenient about numbers than the JSON decoder, and words its errors differently.

use coracle_api::schema::{Format, Schema, Type};
use serde_json::{Number, Value};

use crate::fit::ValueError;

/// Coerces numbers to their fields' types: whole floats become integers, truncated to 32 bits for `int32`
/// fields. Fails on the first value that cannot be converted.
pub(super) fn coerce(value: &mut Value, schema: &Schema) -> Result<(), ValueError> {
    // Fast path: most values are strings in string fields.
    if value.is_string() && schema.ty == Type::String {
        return Ok(());
    }
    if let Some(error) = conversion_error(value, schema) {
        return Err(error);
    }
    match value {
        Value::Object(map) => {
            for (name, value) in map.iter_mut() {
                if let Some(schema) = schema.child(name) {
                    coerce(value, schema)?;
                }
            }
        }
        Value::Array(items) => {
            if let Some(schema) = schema.item() {
                for item in items.iter_mut() {
                    coerce(item, schema)?;
                }
            }
        }
        Value::Number(number)
            if !schema.from_crd && matches!(schema.ty, Type::Integer | Type::IntOrString) =>
        {
            match as_integer(number) {
                Some(number) if schema.format == Format::Int32 => *value = (number as i32).into(),
                Some(number) => *value = number.into(),
                None => {}
            }
        }
        _ => {}
    }
    Ok(())
}

/// Returns the number as an integer, if it has no fraction.
fn as_integer(number: &Number) -> Option<i64> {
    let float = || number.as_f64().filter(|float| float.fract() == 0.0);
    number.as_i64().or_else(|| float().map(|float| float as i64))
}

/// Why a value cannot be converted; `None` if it can, or if the type has its own JSON decoder.
fn conversion_error(value: &Value, schema: &Schema) -> Option<ValueError> {
    let found = match value {
        Value::Null => return None,
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_i64() => "int64",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "slice",
        Value::Object(_) => "map",
    };
    let unrecognized = || Some(ValueError::NotScalar { go_type: schema.go_type() });
    match schema.ty {
        _ if schema.from_crd => None,
        Type::Any | Type::IntOrString | Type::Number | Type::Quantity => None,
        Type::String if matches!(schema.format, Format::Time | Format::MicroTime) => None,
        Type::Object if value.is_object() => None,
        Type::Object if schema.is_map() => Some(ValueError::NotMap { found }),
        Type::Object => Some(ValueError::NotStruct { found }),
        Type::Array if value.is_array() => None,
        Type::Array => Some(ValueError::NotSlice { found }),
        Type::String if value.is_string() => None,
        Type::String if schema.format == Format::Byte && value.is_array() => None,
        Type::String if schema.format == Format::Byte => Some(ValueError::NotSlice { found }),
        Type::String if found == "int64" => Some(ValueError::Number { found, go_type: "string".to_owned() }),
        Type::String => unrecognized(),
        Type::Boolean if value.is_boolean() => None,
        Type::Boolean => unrecognized(),
        Type::Integer => match value {
            Value::Number(number) if as_integer(number).is_some() => None,
            Value::Number(_) => Some(ValueError::Number { found, go_type: schema.go_type() }),
            _ => unrecognized(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_api::schema;
    use serde_json::json;

    fn deployment(spec: Value) -> Result<Value, ValueError> {
        let schema = schema::builtin("io.k8s.api.apps.v1.Deployment").unwrap();
        let mut object = json!({ "spec": spec });
        coerce(&mut object, schema)?;
        Ok(object["spec"].take())
    }

    #[test]
    fn converts_numbers_to_field_type() {
        let rows = [
            (json!({"replicas": 2.0}), json!({"replicas": 2})),
            (json!({"replicas": 99_999_999_999_i64}), json!({"replicas": 1_215_752_191})),
            (
                json!({"strategy": {"rollingUpdate": {"maxSurge": 3.0}}}),
                json!({"strategy": {"rollingUpdate": {"maxSurge": 3}}}),
            ),
        ];
        for (given, want) in rows {
            assert_eq!(deployment(given.clone()).unwrap(), want, "{given}");
        }
    }

    #[test]
    fn rejects_unconvertible_values() {
        let rows = [
            (json!({"replicas": 2.5}), "cannot convert float64 to int32"),
            (json!({"replicas": "x"}), "unrecognized type: int32"),
            (json!({"paused": 1}), "unrecognized type: bool"),
            (json!({"strategy": {"type": 1}}), "cannot convert int64 to string"),
            (json!({"strategy": []}), "cannot restore struct from: slice"),
            (json!({"selector": {"matchLabels": "x"}}), "cannot restore map from string"),
            (json!({"template": {"spec": {"containers": {}}}}), "cannot restore slice from map"),
        ];
        for (given, error) in rows {
            assert_eq!(deployment(given.clone()).unwrap_err().to_string(), error, "{given}");
        }
    }
}
