//! JSON values to messages.
//!
//! Present fields are written even if zero, since clients distinguish a pointer to zero from nil. Absent and
//! `null` fields are omitted, as are those missing from the field table.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::protobuf::{self, Field, Message, Shape, Type};
use serde_json::{Map, Value};

use super::wire::{put_bytes, put_fixed64, put_nested, put_varint_field};
use super::{EncodeError, scalar};

/// Appends the fields of a message.
///
/// # Errors
/// If a value does not match its field's type.
pub(super) fn message(
    out: &mut Vec<u8>,
    message: &'static Message,
    map: &Map<String, Value>,
) -> Result<(), EncodeError> {
    for field in &message.fields {
        if field.shape == Shape::Inlined {
            inlined(out, field, map)?;
            continue;
        }
        let Some(value) = map.get(field.name).filter(|value| !value.is_null()) else { continue };
        let type_error = || EncodeError::Value { message: message.name, field: field.name };
        match (field.shape, value) {
            (Shape::One | Shape::Inlined, value) => {
                field_value(out, field, field.number, value, &type_error)?
            }
            (Shape::List, Value::Array(items)) => {
                for item in items {
                    field_value(out, field, field.number, item, &type_error)?;
                }
            }
            (Shape::Map, Value::Object(entries)) => {
                let mut entries: Vec<(&String, &Value)> = entries.iter().collect();
                entries.sort_unstable_by_key(|(key, _)| *key);
                for (key, value) in entries {
                    put_nested(out, field.number, |out| {
                        put_bytes(out, 1, key.as_bytes());
                        field_value(out, field, 2, value, &type_error)
                    })?;
                }
            }
            _ => return Err(type_error()),
        }
    }
    Ok(())
}

/// Appends a message whose fields are inlined in its parent's JSON; omitted if empty.
fn inlined(out: &mut Vec<u8>, field: &Field, map: &Map<String, Value>) -> Result<(), EncodeError> {
    let Some(inner) = field.ty.message() else { return Ok(()) };
    let mut bytes = Vec::new();
    message(&mut bytes, inner, map)?;
    if !bytes.is_empty() {
        put_bytes(out, field.number, &bytes);
    }
    Ok(())
}

/// Appends one value of a field's type under `number`. A null in a list or map is its zero.
fn field_value(
    out: &mut Vec<u8>,
    field: &Field,
    number: u32,
    value: &Value,
    type_error: &impl Fn() -> EncodeError,
) -> Result<(), EncodeError> {
    match field.ty {
        Type::Bool => {
            let flag = if value.is_null() { Some(false) } else { value.as_bool() };
            put_varint_field(out, number, flag.ok_or_else(type_error)?.into());
        }
        Type::Int32 | Type::Int64 => {
            let whole = if value.is_null() { Some(0) } else { value.as_i64() };
            put_varint_field(out, number, whole.ok_or_else(type_error)? as u64);
        }
        Type::Double => {
            let float = if value.is_null() { Some(0.0) } else { value.as_f64() };
            put_fixed64(out, number, float.ok_or_else(type_error)?.to_bits());
        }
        Type::String => put_bytes(out, number, text(value).ok_or_else(type_error)?.as_bytes()),
        Type::Bytes => {
            let bytes = text(value).and_then(|text| STANDARD.decode(text).ok());
            put_bytes(out, number, &bytes.ok_or_else(type_error)?);
        }
        _ => put_nested(out, number, |out| nested(out, field.ty, value, type_error))?,
    }
    Ok(())
}

/// Appends the body of a value that is a message on the wire.
fn nested(
    out: &mut Vec<u8>,
    ty: Type,
    value: &Value,
    type_error: &impl Fn() -> EncodeError,
) -> Result<(), EncodeError> {
    if value.is_null() && ty != Type::Json {
        return Ok(());
    }
    let fits = match ty {
        Type::Time | Type::MicroTime => {
            text(value).is_some_and(|text| scalar::write_time(out, text, ty == Type::MicroTime))
        }
        Type::Quantity => scalar::write_quantity(out, value),
        Type::IntOrString => scalar::write_int_or_string(out, value),
        Type::Strings => scalar::write_strings(out, 1, value),
        Type::Json => {
            let bytes = serde_json::to_vec(value).map_err(|_| type_error())?;
            put_bytes(out, 1, &bytes);
            true
        }
        Type::SchemaOrList | Type::SchemaOrBool | Type::SchemaOrStrings => {
            return union(out, ty, value, type_error);
        }
        _ => match (ty.message(), value) {
            (Some(inner), Value::Object(map)) => return message(out, inner, map),
            _ => false,
        },
    };
    if fits { Ok(()) } else { Err(type_error()) }
}

/// Appends a union of schemas in a CustomResourceDefinition.
fn union(
    out: &mut Vec<u8>,
    ty: Type,
    value: &Value,
    type_error: &impl Fn() -> EncodeError,
) -> Result<(), EncodeError> {
    let schema = protobuf::crd_schema().ok_or_else(type_error)?;
    let put_schema = |out: &mut Vec<u8>, number: u32, value: &Value| match value {
        Value::Object(map) => put_nested(out, number, |out| message(out, schema, map)),
        _ => Err(type_error()),
    };
    match (ty, value) {
        (Type::SchemaOrBool, Value::Bool(flag)) => put_varint_field(out, 1, (*flag).into()),
        (Type::SchemaOrBool, value) => {
            // A schema implies `allows: true`.
            put_varint_field(out, 1, 1);
            put_schema(out, 2, value)?;
        }
        (Type::SchemaOrList, Value::Array(items)) => {
            for item in items {
                put_schema(out, 2, item)?;
            }
        }
        (Type::SchemaOrStrings, list @ Value::Array(_)) => {
            if !scalar::write_strings(out, 2, list) {
                return Err(type_error());
            }
        }
        (_, value) => put_schema(out, 1, value)?,
    }
    Ok(())
}

fn text(value: &Value) -> Option<&str> {
    if value.is_null() { Some("") } else { value.as_str() }
}
