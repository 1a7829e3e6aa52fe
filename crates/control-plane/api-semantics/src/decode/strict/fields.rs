//! Unknown and duplicate fields in document order, as `sigs.k8s.io/json` reports them.
//!
//! This is a second pass over a body in which the first found such fields: parsed values do not keep their
//! field order.

use std::collections::HashSet;
use std::fmt;

use coracle_api::FieldPath;
use coracle_api::schema::{Schema, Type};
use serde::de::{Deserialize as _, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use crate::decode::repair::repair_strings;

/// Maximum number of fields reported.
const REPORTED_MAX: usize = 100;

/// The type that Kubernetes decodes a value into, which determines the allowed fields.
#[derive(Clone, Copy)]
pub(crate) enum Shape<'a> {
    /// A built-in type.
    Typed(&'a Schema),
    /// An untyped map.
    Untyped,
    /// The operations of a JSON Patch.
    PatchOperations,
    /// One JSON Patch operation.
    PatchOperation,
    /// A type with its own decoder, which reports nothing.
    Opaque,
}

impl<'a> Shape<'a> {
    /// The shape of a member; `None` if there is no such member.
    fn member(self, name: &str) -> Option<Self> {
        match self {
            Self::Typed(schema) => {
                let is_opaque = schema.ty != Type::Object || schema.preserve_unknown;
                schema.child(name).map(Self::from_schema).or(is_opaque.then_some(Self::Opaque))
            }
            Self::Untyped => Some(Self::Untyped),
            Self::PatchOperation => match name {
                "value" => Some(Self::Untyped),
                "op" | "path" | "from" => Some(Self::Opaque),
                _ => None,
            },
            Self::PatchOperations | Self::Opaque => Some(Self::Opaque),
        }
    }

    /// The shape of the items of a list.
    fn item(self) -> Self {
        match self {
            Self::Typed(schema) => schema.item().map_or(Self::Opaque, Self::from_schema),
            Self::PatchOperations => Self::PatchOperation,
            Self::Untyped => Self::Untyped,
            Self::PatchOperation | Self::Opaque => Self::Opaque,
        }
    }

    fn from_schema(schema: &'a Schema) -> Self {
        if schema.ty == Type::Any { Self::Opaque } else { Self::Typed(schema) }
    }
}

/// Returns the strict decoding errors of a JSON document, without repeats.
pub(crate) fn field_errors(json: &[u8], shape: Shape<'_>) -> Vec<String> {
    let mut errors = Vec::new();
    let walk = Walk { shape, path: FieldPath::ROOT, errors: &mut errors };
    // The first pass has already rejected invalid JSON.
    let _ = walk.deserialize(&mut serde_json::Deserializer::from_str(&repair_strings(json)));
    errors
}

struct Walk<'a> {
    shape: Shape<'a>,
    path: FieldPath<'a>,
    errors: &'a mut Vec<String>,
}

impl Walk<'_> {
    fn report(&mut self, what: &str, name: &str) {
        if self.errors.len() == REPORTED_MAX {
            return;
        }
        let text = format!("{what} field {:?}", self.path.child(name).with_dotted_keys());
        if !self.errors.contains(&text) {
            self.errors.push(text);
        }
    }
}

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<(), D::Error> {
        match self.shape {
            Shape::Opaque => IgnoredAny::deserialize(source).map(drop),
            _ => source.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        let mut seen = HashSet::new();
        while let Some(name) = map.next_key::<String>()? {
            let Some(shape) = self.shape.member(&name) else {
                self.report("unknown", &name);
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            if seen.contains(&name) {
                self.report("duplicate", &name);
            }
            map.next_value_seed(Walk { shape, path: self.path.child(&name), errors: &mut *self.errors })?;
            seen.insert(name);
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let shape = self.shape.item();
        let mut at = 0;
        while list
            .next_element_seed(Walk { shape, path: self.path.index(at), errors: &mut *self.errors })?
            .is_some()
        {
            at += 1;
        }
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }
}
