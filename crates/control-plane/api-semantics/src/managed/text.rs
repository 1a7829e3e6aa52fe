//! Keeps `fieldsV1` as an unparsed string.
//!
//! Managed fields are half the JSON of many objects, and only field management reads them. So inside the
//! server each set is one string of JSON, much as kube-apiserver keeps raw bytes: [`parse_stored`] leaves it
//! unparsed, every update of the managers produces a string, and the store receives the JSON in it. Call
//! [`parse_fields_v1`] before showing such an object to anything else.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::decode;

/// Parses an object that the server stored, leaving each `fieldsV1` as a string.
///
/// # Errors
/// If `json` is not a JSON object.
pub fn parse_stored(json: &[u8]) -> Result<Value, serde_json::Error> {
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let object = ObjectSection::Object.deserialize(&mut deserializer);
    object.and_then(|object| deserializer.end().map(|()| object)).or_else(|error| {
        let mut object = decode::stored_if_too_deep(json, error)?;
        all_fields_v1(&mut object).for_each(|fields| *fields = fields.to_string().into());
        Ok(object)
    })
}

/// Parses every `fieldsV1` string into a JSON object.
pub fn parse_fields_v1(object: &mut Value) {
    for fields in all_fields_v1(object) {
        if let Some(read) = fields.as_str().map(|text| decode::stored(text.as_bytes())) {
            *fields = read.unwrap_or_default();
        }
    }
}

/// Turns each `fieldsV1` of a list of managers into a string, which undoes [`parse_fields_v1`].
#[must_use]
pub fn format_fields_v1(mut managers: Value) -> Value {
    let entries = managers.as_array_mut().into_iter().flatten();
    for fields in entries.filter_map(|entry| entry.get_mut("fieldsV1")) {
        *fields = fields.to_string().into();
    }
    managers
}

fn all_fields_v1(object: &mut Value) -> impl Iterator<Item = &mut Value> {
    let managers = object.get_mut("metadata").and_then(|metadata| metadata.get_mut("managedFields"));
    managers.and_then(Value::as_array_mut).into_iter().flatten().filter_map(|entry| entry.get_mut("fieldsV1"))
}

/// A part of an object on the way to its `fieldsV1`.
#[derive(Clone, Copy)]
enum ObjectSection {
    Object,
    Metadata,
    Managers,
    Manager,
}

impl ObjectSection {
    /// The section under `key`, if it leads to `fieldsV1`.
    fn child(self, key: &str) -> Option<Self> {
        match (self, key) {
            (Self::Object, "metadata") => Some(Self::Metadata),
            (Self::Metadata, "managedFields") => Some(Self::Managers),
            _ => None,
        }
    }
}

impl<'de> DeserializeSeed<'de> for ObjectSection {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        match self {
            Self::Managers => deserializer.deserialize_seq(self),
            _ => deserializer.deserialize_map(self),
        }
    }
}

impl<'de> Visitor<'de> for ObjectSection {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a stored object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some(key) = map.next_key::<String>()? {
            let value = match self.child(&key) {
                Some(part) => map.next_value_seed(part)?,
                None if key == "fieldsV1" && matches!(self, Self::Manager) => {
                    map.next_value::<&RawValue>()?.get().into()
                }
                None => map.next_value()?,
            };
            object.insert(key, value);
        }
        Ok(Value::Object(object))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        if !matches!(self, Self::Managers) {
            return Err(A::Error::custom("expected an object, found a list"));
        }
        let mut entries = Vec::new();
        while let Some(entry) = seq.next_element_seed(Self::Manager)? {
            entries.push(entry);
        }
        Ok(Value::Array(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn fields_are_text_internally_and_json_externally() {
        let object = json!({"kind": "ConfigMap", "fieldsV1": {"a": 1}, "metadata": {"name": "a", "managedFields": [
            {"manager": "m\"", "fieldsV1": {"f:data": {"f:\"": {}}}}, {"manager": "n"}]}});
        let folded = parse_stored(object.to_string().as_bytes()).unwrap();
        assert_eq!(folded["metadata"]["managedFields"][0]["fieldsV1"], r#"{"f:data":{"f:\"":{}}}"#);
        assert_eq!(folded["fieldsV1"], object["fieldsV1"]);
        let mut shown = folded;
        parse_fields_v1(&mut shown);
        assert_eq!(shown, object);
    }

    #[test]
    fn rejects_non_objects() {
        for text in ["", "[]", "{", "{} 1", r#"{"metadata": 1}"#, r#"{"metadata": {"managedFields": {}}}"#] {
            parse_stored(text.as_bytes()).unwrap_err();
        }
        assert_eq!(parse_stored(b"{}").unwrap(), json!({}));
    }
}
