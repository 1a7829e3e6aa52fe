//! Messages to JSON values.
//!
//! As protobuf specifies, unknown fields are skipped, the last value of a field wins, and repeated
//! occurrences of a message are merged. Zero values are kept: the schema decides which of them mean "unset".

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::protobuf::{self, Field, Message, Shape, Type};
use coracle_api::schema;
use serde_json::{Map, Number, Value};

use super::scalar;
use super::wire::{Reader, Wire};
use super::{DEPTH_MAX, DecodeError, VALUES_MAX, envelope};
use crate::view::depth_of;

/// The definition by which zero values are pruned from schemas inside unions.
const CRD_SCHEMA: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";
/// Whole floats up to this are exact, and are written as integers, as in Go.
const WHOLE_FLOAT_MAX: f64 = 9_007_199_254_740_992.0;

/// Decodes the fields of a message.
///
/// # Errors
/// If the bytes are malformed or exceed the limits.
pub(super) fn message(bytes: &[u8], message: &'static Message) -> Result<Map<String, Value>, DecodeError> {
    let mut map = Map::new();
    Decoder { values_left: VALUES_MAX }.fields(bytes, message, &mut map, 1)?;
    Ok(map)
}

/// Decodes a string, replacing invalid UTF-8 as Go's JSON encoder does.
pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The error for a wrong wire type. The field name is capitalized, as in Go.
pub(super) fn wrong_wire_type(field: &str, wire: Wire<'_>) -> DecodeError {
    let mut letters = field.chars();
    let first = letters.next().map(|c| c.to_ascii_uppercase());
    let field = first.into_iter().chain(letters).collect();
    DecodeError::WrongWireType { wire_type: wire.wire_type(), field }
}

struct Decoder {
    values_left: usize,
}

impl Decoder {
    /// Reads the fields of a message that stands at `depth` into an object.
    fn fields(
        &mut self,
        bytes: &[u8],
        message: &'static Message,
        into: &mut Map<String, Value>,
        depth: usize,
    ) -> Result<(), DecodeError> {
        if depth > DEPTH_MAX {
            return Err(DecodeError::Depth);
        }
        let mut reader = Reader::new(bytes, message.name);
        while let Some((number, wire)) = reader.next()? {
            let Some(field) = message.field(number) else { continue };
            self.count()?;
            match field.shape {
                Shape::Inlined => match (wire, field.ty.message()) {
                    (Wire::Bytes(bytes), Some(inlined)) => self.fields(bytes, inlined, into, depth)?,
                    (_, Some(inlined)) => {
                        return Err(wrong_wire_type(
                            inlined.name.rsplit('.').next().unwrap_or_default(),
                            wire,
                        ));
                    }
                    (_, None) => {}
                },
                Shape::One => self.singular(field, wire, into, depth + 1)?,
                Shape::List => self.repeated(field, wire, into, depth + 2)?,
                Shape::Map => self.entry(field, wire, into, depth + 2)?,
            }
        }
        Ok(())
    }

    fn count(&mut self) -> Result<(), DecodeError> {
        self.values_left = self.values_left.checked_sub(1).ok_or(DecodeError::Values)?;
        Ok(())
    }

    fn singular(
        &mut self,
        field: &Field,
        wire: Wire<'_>,
        into: &mut Map<String, Value>,
        depth: usize,
    ) -> Result<(), DecodeError> {
        if let (Type::Message(_), Wire::Bytes(bytes), Some(message)) = (field.ty, wire, field.ty.message())
            && let Some(Value::Object(known)) = into.get_mut(field.name)
        {
            return self.fields(bytes, message, known, depth);
        }
        let value = self.value(field, wire, depth)?;
        into.insert(field.name.to_owned(), value);
        Ok(())
    }

    fn repeated(
        &mut self,
        field: &Field,
        wire: Wire<'_>,
        into: &mut Map<String, Value>,
        depth: usize,
    ) -> Result<(), DecodeError> {
        let entry = into.entry(field.name).or_insert_with(|| Value::Array(Vec::new()));
        let Value::Array(items) = entry else { return Ok(()) };
        match (field.ty, wire) {
            (Type::Bool | Type::Int32 | Type::Int64, Wire::Bytes(packed)) => {
                let mut reader = Reader::new(packed, "");
                while let Some(number) = reader.next_varint()? {
                    self.count()?;
                    items.push(self.value(field, Wire::Varint(number), depth)?);
                }
            }
            _ => items.push(self.value(field, wire, depth)?),
        }
        Ok(())
    }

    /// Decodes a map entry: field 1 is the key, 2 the value. A missing one is zero.
    fn entry(
        &mut self,
        field: &Field,
        wire: Wire<'_>,
        into: &mut Map<String, Value>,
        depth: usize,
    ) -> Result<(), DecodeError> {
        let Wire::Bytes(bytes) = wire else { return Err(wrong_wire_type(field.name, wire)) };
        let mut key = String::new();
        let mut value = Wire::Bytes(&[]);
        let mut reader = Reader::new(bytes, field.name);
        while let Some((number, wire)) = reader.next()? {
            match (number, wire) {
                (1, Wire::Bytes(bytes)) => key = text(bytes),
                (1, _) => return Err(wrong_wire_type(field.name, wire)),
                (2, wire) => value = wire,
                _ => {}
            }
        }
        let value = self.value(field, value, depth)?;
        let entry = into.entry(field.name).or_insert_with(|| Value::Object(Map::new()));
        if let Value::Object(entries) = entry {
            entries.insert(key, value);
        }
        Ok(())
    }

    /// One value of a field's type.
    fn value(&mut self, field: &Field, wire: Wire<'_>, depth: usize) -> Result<Value, DecodeError> {
        Ok(match (field.ty, wire) {
            (Type::Bool, Wire::Varint(value)) => Value::Bool(value != 0),
            (Type::Int32, Wire::Varint(value)) => Value::from(value as i32),
            (Type::Int64, Wire::Varint(value)) => Value::from(value as i64),
            (Type::Double, Wire::Fixed64(bits)) => float(f64::from_bits(bits)),
            (Type::String, Wire::Bytes(bytes)) => Value::String(text(bytes)),
            (Type::Bytes, Wire::Bytes(bytes)) => Value::String(STANDARD.encode(bytes)),
            (Type::Time, Wire::Bytes(bytes)) => scalar::read_time(bytes, false)?,
            (Type::MicroTime, Wire::Bytes(bytes)) => scalar::read_time(bytes, true)?,
            (Type::Quantity, Wire::Bytes(bytes)) => scalar::read_quantity(bytes)?,
            (Type::IntOrString, Wire::Bytes(bytes)) => scalar::read_int_or_string(bytes)?,
            (Type::Strings, Wire::Bytes(bytes)) => {
                let items = scalar::read_strings(bytes)?;
                self.values_left = self.values_left.checked_sub(items.len()).ok_or(DecodeError::Values)?;
                Value::Array(items)
            }
            (Type::Json, Wire::Bytes(bytes)) => self.json(bytes, depth)?,
            (Type::SchemaOrList | Type::SchemaOrBool | Type::SchemaOrStrings, Wire::Bytes(bytes)) => {
                self.union(field.ty, bytes, depth)?
            }
            (Type::Message(_), Wire::Bytes(bytes)) => {
                let mut map = Map::new();
                if let Some(message) = field.ty.message() {
                    self.fields(bytes, message, &mut map, depth)?;
                }
                Value::Object(map)
            }
            (_, wire) => return Err(wrong_wire_type(field.name, wire)),
        })
    }

    /// Decodes raw JSON from field 1, which may also hold an object in its own envelope.
    fn json(&mut self, bytes: &[u8], depth: usize) -> Result<Value, DecodeError> {
        let mut raw: &[u8] = &[];
        let mut reader = Reader::new(bytes, "RawExtension");
        while let Some((number, wire)) = reader.next()? {
            match (number, wire) {
                (1, Wire::Bytes(bytes)) => raw = bytes,
                (1, _) => return Err(wrong_wire_type("raw", wire)),
                _ => {}
            }
        }
        if raw.is_empty() {
            return Ok(Value::Null);
        }
        if raw.starts_with(envelope::MAGIC) {
            return self.enveloped(raw, depth);
        }
        let value: Value = serde_json::from_slice(raw).map_err(|e| DecodeError::Json(e.to_string()))?;
        if depth + depth_of(&value) > DEPTH_MAX { Err(DecodeError::Depth) } else { Ok(value) }
    }

    fn enveloped(&mut self, raw: &[u8], depth: usize) -> Result<Value, DecodeError> {
        let envelope = envelope::decode_envelope(raw)?;
        let message =
            protobuf::for_kind(&envelope.api_version, &envelope.kind).ok_or(DecodeError::NoMessage)?;
        let mut map = Map::new();
        self.fields(envelope.raw, message, &mut map, depth)?;
        map.insert("apiVersion".to_owned(), Value::String(envelope.api_version));
        map.insert("kind".to_owned(), Value::String(envelope.kind));
        Ok(Value::Object(map))
    }

    /// The unions of schemas in CustomResourceDefinitions.
    fn union(&mut self, ty: Type, bytes: &[u8], depth: usize) -> Result<Value, DecodeError> {
        let mut schema = None;
        let mut flag = false;
        let mut list = Vec::new();
        let mut reader = Reader::new(bytes, "JSONSchemaPropsOr");
        while let Some((number, wire)) = reader.next()? {
            self.count()?;
            match (ty, number, wire) {
                (Type::SchemaOrBool, 1, Wire::Varint(value)) => flag = value != 0,
                (Type::SchemaOrBool, 2, Wire::Bytes(bytes))
                | (Type::SchemaOrList | Type::SchemaOrStrings, 1, Wire::Bytes(bytes)) => {
                    schema = Some(self.crd_schema(bytes, depth)?);
                }
                (Type::SchemaOrList, 2, Wire::Bytes(bytes)) => list.push(self.crd_schema(bytes, depth + 1)?),
                (Type::SchemaOrStrings, 2, Wire::Bytes(bytes)) => list.push(Value::String(text(bytes))),
                (_, 1 | 2, wire) => return Err(wrong_wire_type("schema", wire)),
                _ => {}
            }
        }
        Ok(match schema {
            _ if !list.is_empty() => Value::Array(list),
            Some(schema) => schema,
            None if ty == Type::SchemaOrBool => Value::Bool(flag),
            None => Value::Null,
        })
    }

    /// Decodes a schema inside a union. Later pruning does not reach it, so drop its zero values here.
    fn crd_schema(&mut self, bytes: &[u8], depth: usize) -> Result<Value, DecodeError> {
        let mut map = Map::new();
        if let Some(message) = protobuf::crd_schema() {
            self.fields(bytes, message, &mut map, depth)?;
        }
        let mut value = Value::Object(map);
        if let Some(schema) = schema::builtin(CRD_SCHEMA) {
            crate::fit::prune(&mut value, schema);
        }
        Ok(value)
    }
}

fn float(value: f64) -> Value {
    if value.fract() == 0.0 && value.abs() <= WHOLE_FLOAT_MAX {
        return Value::from(value as i64);
    }
    // JSON has neither infinities nor NaN; Go's encoder would fail on them.
    Number::from_f64(value).map_or(Value::Null, Value::Number)
}
