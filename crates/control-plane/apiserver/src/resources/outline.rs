//! Partial parsing of an object: only the fields that selectors can match (its outline).
//!
//! The watch cache needs the labels and a few fields of every object version. A full parse would dominate the
//! cost of a write, so everything else is skipped.

use std::borrow::Cow;
use std::fmt;

use coracle_api_semantics::decode;
use serde::de::{Deserialize, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use crate::resources::SelectableFields;

/// Reads the labels, every scalar on the first two levels, and what is selectable below them:
/// `names` are the selectable fields of built-in kinds, `custom` those of custom resources.
///
/// # Errors
/// If the JSON is invalid.
pub(super) fn parse_selectable(
    json: &[u8],
    names: &[&str],
    custom: &SelectableFields,
) -> Result<Value, serde_json::Error> {
    // The parser does not validate the encoding of strings that it skips.
    let json = std::str::from_utf8(json).map_err(<serde_json::Error as serde::de::Error>::custom)?;
    let mut source = serde_json::Deserializer::from_str(json);
    let outline = OutlineLevel::Root { names, custom }.deserialize(&mut source);
    let outline = outline.and_then(|outline| source.end().map(|()| outline));
    outline.or_else(|error| decode::stored_if_too_deep(json.as_bytes(), error))
}

/// The position in the object, which determines what is kept.
#[derive(Clone, Copy)]
enum OutlineLevel<'a> {
    Root {
        names: &'a [&'a str],
        custom: &'a SelectableFields,
    },
    /// A top-level field.
    Member {
        name: &'a str,
        names: &'a [&'a str],
    },
    /// A second-level field, kept only if it is a scalar.
    ScalarOnly,
    Whole,
}

impl OutlineLevel<'_> {
    /// The level of the child field `key`.
    fn child<'a>(&'a self, key: &'a str) -> OutlineLevel<'a> {
        match *self {
            // Custom resources select fields at any depth.
            OutlineLevel::Root { custom, .. } if custom.has_field_under(key) => OutlineLevel::Whole,
            OutlineLevel::Root { names, .. } => OutlineLevel::Member { name: key, names },
            OutlineLevel::Member { name: "metadata", .. } if key == "labels" => OutlineLevel::Whole,
            OutlineLevel::Member { name, names } => {
                let is_named = |full: &&str| {
                    full.strip_prefix(name).and_then(|rest| rest.strip_prefix('.')) == Some(key)
                };
                if names.iter().any(is_named) { OutlineLevel::Whole } else { OutlineLevel::ScalarOnly }
            }
            OutlineLevel::ScalarOnly | OutlineLevel::Whole => OutlineLevel::Whole,
        }
    }
}

impl<'de> DeserializeSeed<'de> for OutlineLevel<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<Value, D::Error> {
        match self {
            OutlineLevel::Whole => Value::deserialize(source),
            part => source.deserialize_any(part),
        }
    }
}

impl<'de> Visitor<'de> for OutlineLevel<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut out = Map::new();
        if let OutlineLevel::ScalarOnly = self {
            while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
            return Ok(Value::Null);
        }
        while let Some(Key(key)) = map.next_key()? {
            let value = map.next_value_seed(self.child(&key))?;
            if !value.is_null() {
                out.insert(key.into_owned(), value);
            }
        }
        Ok(Value::Object(out))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        while list.next_element::<IgnoredAny>()?.is_some() {}
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
}

/// An object key, copied only if it contains escapes.
struct Key<'de>(Cow<'de, str>);

impl<'de> Deserialize<'de> for Key<'de> {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        struct Text;

        impl<'de> Visitor<'de> for Text {
            type Value = Key<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a field name")
            }

            fn visit_borrowed_str<E>(self, name: &'de str) -> Result<Key<'de>, E> {
                Ok(Key(Cow::Borrowed(name)))
            }

            fn visit_str<E>(self, name: &str) -> Result<Key<'de>, E> {
                Ok(Key(Cow::Owned(name.to_owned())))
            }
        }

        source.deserialize_str(Text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn retains_only_selectable_fields() {
        let object = json!({
            "kind": "Pod",
            "metadata": {"name": "a", "labels": {"x": "y"}, "annotations": {"long": "…"}},
            "spec": {"nodeName": "n", "hostNetwork": true, "containers": [{"name": "c"}], "deep": {"a": 1}},
            "status": {"podIPs": [{"ip": "10.0.0.1"}], "conditions": [{}]},
            "data": ["x"],
        });
        let text = object.to_string();
        let none = SelectableFields::default();
        let seen = json!({
            "kind": "Pod",
            "metadata": {"name": "a", "labels": {"x": "y"}},
            "spec": {"nodeName": "n", "hostNetwork": true},
            "status": {"podIPs": [{"ip": "10.0.0.1"}]},
        });
        assert_eq!(parse_selectable(text.as_bytes(), &["status.podIPs"], &none).unwrap(), seen);
        let version = json!({"selectableFields": [{"jsonPath": ".spec.deep.a"}]});
        let custom = SelectableFields::of_version(&version);
        assert_eq!(parse_selectable(text.as_bytes(), &[], &custom).unwrap()["spec"], object["spec"]);
        assert!(parse_selectable(b"{\"a\":", &[], &none).is_err());
    }
}
