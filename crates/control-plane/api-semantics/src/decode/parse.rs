//! Parses JSON and YAML into values, through one visitor that detects duplicate fields.
//!
//! The JSON parser is serde_json's, with the [repairs](super::repair) that Go's makes; the YAML parser is
//! serde-saphyr's, which bounds aliases and events. YAML is read as Kubernetes reads it, by the
//! rules of 1.1: `yes` and `on` are booleans, `0400` is octal.

use std::fmt;

use serde::de::{Deserialize as _, DeserializeSeed, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::de::Deserializer;
use serde_json::map::Entry;
use serde_json::value::RawValue;
use serde_json::{Map, Number, Value};

use super::repair::repair_strings;

/// The maximum nesting depth of most bodies. It is that of serde_json, which Rust clients parse objects with.
pub(super) const DEPTH_MAX: usize = 128;
/// For a higher limit, JSON is handed to a new parser at multiples of this depth.
const LEVELS_PER_PARSER: usize = 100;

/// A body is not valid JSON or YAML. The messages are Go's where possible.
#[derive(Debug, thiserror::Error)]
pub enum SyntaxError {
    /// The JSON ends within a value.
    #[error("unexpected end of JSON input")]
    Truncated,
    /// The JSON is malformed or nested too deeply.
    #[error("invalid JSON: {0}")]
    Json(serde_json::Error),
    /// The YAML is malformed or exceeds a limit.
    #[error("error converting YAML to JSON: {0}")]
    Yaml(Box<serde_saphyr::Error>),
}

/// A parsed body.
#[derive(Debug, PartialEq)]
pub(super) struct Parsed {
    /// The value; of a duplicate field the last one counts.
    pub(super) value: Value,
    /// Whether there are duplicate fields; [`super::strict`] lists them.
    pub(super) has_duplicates: bool,
}

/// How an object under a duplicate key is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DuplicateObject {
    /// The later object is merged into the earlier, as when Go decodes into a struct.
    Merged,
    /// The later object replaces the earlier, as in an untyped map.
    Replaced,
}

/// Parses JSON.
pub(super) fn json(
    bytes: &[u8],
    duplicates: DuplicateObject,
    depth_max: usize,
) -> Result<Parsed, SyntaxError> {
    // Validating UTF-8 once saves the parser from doing it for each key and value.
    let as_sent = std::str::from_utf8(bytes).ok().and_then(|text| document(text, duplicates, depth_max).ok());
    as_sent
        .map_or_else(|| document(&repair_strings(bytes), duplicates, depth_max), Ok)
        .map_err(|error| if error.is_eof() { SyntaxError::Truncated } else { SyntaxError::Json(error) })
}

/// Parses JSON without repairing it.
pub(super) fn document(
    text: &str,
    duplicates: DuplicateObject,
    depth_max: usize,
) -> serde_json::Result<Parsed> {
    let mut parser = Deserializer::from_str(text);
    let mut has_duplicates = false;
    let seed = Seed { has_duplicates: &mut has_duplicates, duplicates, depth: 0, depth_max };
    let value = seed.deserialize(&mut parser)?;
    parser.end()?;
    Ok(Parsed { value, has_duplicates })
}

/// Parses a YAML document.
pub(super) fn yaml(bytes: &[u8]) -> Result<Parsed, SyntaxError> {
    let mut has_duplicates = false;
    let duplicates = DuplicateObject::Replaced;
    let seed = Seed { has_duplicates: &mut has_duplicates, duplicates, depth: 0, depth_max: DEPTH_MAX };
    let value = first_document(bytes, |document| seed.deserialize(document));
    let value = value.map_err(|error| SyntaxError::Yaml(Box::new(error)))?;
    Ok(Parsed { value, has_duplicates })
}

/// Reads a YAML document. Of several the first counts, as for Go's library.
pub(super) fn first_document<'de, T: Default>(
    bytes: &'de [u8],
    read: impl for<'e> FnOnce(serde_saphyr::Deserializer<'de, 'e>) -> Result<T, serde_saphyr::Error>,
) -> Result<T, serde_saphyr::Error> {
    let mut first = T::default();
    let options = serde_saphyr::options! {
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::PassThrough,
        legacy_octal_numbers: true,
        strict_booleans: false,
        with_snippet: false,
    };
    let parsed = serde_saphyr::with_deserializer_from_slice_with_options(bytes, options, |document| {
        first = read(document)?;
        Ok(())
    });
    match parsed {
        Ok(()) | Err(serde_saphyr::Error::MultipleDocuments { .. }) => Ok(first),
        Err(error) => Err(error),
    }
}

struct Seed<'a> {
    has_duplicates: &'a mut bool,
    duplicates: DuplicateObject,
    depth: usize,
    depth_max: usize,
}

impl Seed<'_> {
    /// The seed for a nested value.
    fn child(&mut self) -> Seed<'_> {
        Seed { has_duplicates: self.has_duplicates, depth: self.depth + 1, ..*self }
    }
}

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = Value;

    fn deserialize<D: serde::Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        if self.depth > self.depth_max {
            return Err(D::Error::custom("nested too deeply"));
        }
        if self.depth_max > DEPTH_MAX && self.depth > 0 && self.depth.is_multiple_of(LEVELS_PER_PARSER) {
            // Skipping over a raw value is not recursive, and has no depth limit.
            let mut parser = Deserializer::from_str(<&RawValue>::deserialize(deserializer)?.get());
            return serde::Deserializer::deserialize_any(&mut parser, self).map_err(D::Error::custom);
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<Value, E> {
        // serde_json reads `-0` as a float, and Go as an integer.
        if value == 0.0 && value.is_sign_negative() {
            return Ok(0.into());
        }
        Number::from_f64(value).map(Value::Number).ok_or_else(|| E::custom("not a finite number"))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: serde::Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element_seed(self.child())? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut access: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(key) = access.next_key::<String>()? {
            let value = access.next_value_seed(self.child())?;
            match map.entry(key) {
                Entry::Vacant(entry) => {
                    entry.insert(value);
                }
                Entry::Occupied(mut first) => {
                    *self.has_duplicates = true;
                    match (self.duplicates, first.get_mut(), value) {
                        (DuplicateObject::Merged, Value::Object(first), Value::Object(second)) => {
                            first.extend(second);
                        }
                        (_, first, second) => *first = second,
                    }
                }
            }
        }
        Ok(Value::Object(map))
    }
}
