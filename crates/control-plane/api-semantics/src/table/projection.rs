//! Parses only the fields needed for an object's table cells, about a fifth of a pod.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// A field name and the subfields to read from it, or from its items if it is a list; empty for all.
pub(super) struct Field(pub(super) &'static str, pub(super) &'static [Field]);

/// A field that is read in full.
pub(super) const fn whole(name: &'static str) -> Field {
    Field(name, &[])
}

pub(super) fn read(json: &[u8], fields: &'static [Field]) -> Result<Value, serde_json::Error> {
    Projection(fields).deserialize(&mut serde_json::Deserializer::from_slice(json))
}

#[derive(Clone, Copy)]
struct Projection(&'static [Field]);

impl<'de> DeserializeSeed<'de> for Projection {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        if self.0.is_empty() {
            serde::Deserialize::deserialize(deserializer)
        } else {
            deserializer.deserialize_any(self)
        }
    }
}

impl<'de> Visitor<'de> for Projection {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object, a list or null")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        // The names in built-in kinds need no escapes, so they can be borrowed.
        while let Some(key) = map.next_key::<&str>()? {
            match self.0.iter().find(|Field(name, _)| *name == key) {
                Some(Field(_, below)) => {
                    drop(object.insert(key.to_owned(), map.next_value_seed(Self(below))?))
                }
                None => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        Ok(Value::Object(object))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| seq.next_element_seed(self).transpose()).collect()
    }
}
