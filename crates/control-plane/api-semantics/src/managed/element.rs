//! One step of a field path: a field, or a list item by keys, value or index. The text forms are those of
//! `FieldsV1` (`f:`, `k:`, `v:`, `i:`) and of conflict messages.

use std::cmp::Ordering;
use std::fmt;

use coracle_api::resource::Str;
use serde::Serialize;
use serde_json::Value;

/// The initial capacity for an encoded key; few are longer.
const KEY_BYTES: usize = 64;

/// One step of a path.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum PathElement {
    /// A field of an object, or an entry of a map.
    Field(Str),
    /// An item of a list of type map: its keys and their values, sorted by key.
    Key(Vec<(Str, Value)>),
    /// An item of a list of type set.
    Value(Value),
    /// An item by index. Never produced here, but clients may send one.
    Index(i64),
}

impl PathElement {
    /// Parses a `FieldsV1` key.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (kind, rest) = text.split_once(':')?;
        match kind {
            "f" => Some(Self::Field(rest.to_owned().into())),
            "k" => match serde_json::from_str(rest).ok()? {
                // The map is sorted by name.
                Value::Object(keys) => {
                    Some(Self::Key(keys.into_iter().map(|(name, value)| (name.into(), value)).collect()))
                }
                _ => None,
            },
            "v" => serde_json::from_str(rest).ok().map(Self::Value),
            "i" => rest.parse().ok().map(Self::Index),
            _ => None,
        }
    }

    /// Encodes the element as a `FieldsV1` key.
    pub(super) fn encode(&self) -> String {
        match self {
            Self::Field(name) => ["f:", name].concat(),
            Self::Key(keys) => {
                let mut text = String::with_capacity(KEY_BYTES);
                text.push_str("k:");
                for (at, (name, value)) in keys.iter().enumerate() {
                    text.push(if at == 0 { '{' } else { ',' });
                    write_text("", name, &mut text);
                    text.push(':');
                    match value {
                        Value::String(value) => write_text("", value, &mut text),
                        other => text.push_str(&json(other)),
                    }
                }
                text.push('}');
                text
            }
            Self::Value(value) => format!("v:{value}"),
            Self::Index(index) => format!("i:{index}"),
        }
    }

    /// Appends the `FieldsV1` key as a JSON string.
    pub(super) fn write(&self, out: &mut String) {
        match self {
            Self::Field(name) => write_text("f:", name, out),
            other => out.push_str(&json(&other.encode())),
        }
    }

    /// Compares the element with the field named `field`.
    pub(super) fn cmp_field(&self, field: &str) -> Ordering {
        match self {
            Self::Field(name) => (**name).cmp(field),
            _ => Ordering::Greater,
        }
    }

    fn rank(&self) -> u8 {
        match self {
            Self::Field(_) => 0,
            Self::Key(_) => 1,
            Self::Value(_) => 2,
            Self::Index(_) => 3,
        }
    }
}

/// Appends `prefix` and `text` as one JSON string. Few strings need escaping.
fn write_text(prefix: &str, text: &str, out: &mut String) {
    if text.bytes().any(|b| b < b' ' || matches!(b, b'"' | b'\\')) {
        out.push_str(&json(&[prefix, text].concat()));
    } else {
        out.extend(["\"", prefix, text, "\""]);
    }
}

/// The JSON of a scalar, which cannot fail.
fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

/// Lets callers pass a reference that is cloned only if needed.
impl From<&PathElement> for PathElement {
    fn from(element: &PathElement) -> Self {
        element.clone()
    }
}

impl Eq for PathElement {}

impl PartialOrd for PathElement {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for PathElement {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Field(a), Self::Field(b)) => a.cmp(b),
            (Self::Key(a), Self::Key(b)) => {
                for ((a_name, a_value), (b_name, b_value)) in a.iter().zip(b) {
                    let order = a_name.cmp(b_name).then_with(|| compare_values(a_value, b_value));
                    if order != Ordering::Equal {
                        return order;
                    }
                }
                a.len().cmp(&b.len())
            }
            (Self::Value(a), Self::Value(b)) => compare_values(a, b),
            (Self::Index(a), Self::Index(b)) => a.cmp(b),
            _ => self.rank().cmp(&other.rank()),
        }
    }
}

impl fmt::Display for PathElement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Field(name) => write!(f, ".{name}"),
            Self::Key(keys) => {
                f.write_str("[")?;
                for (at, (name, value)) in keys.iter().enumerate() {
                    let comma = if at == 0 { "" } else { "," };
                    write!(f, "{comma}{name}={value}")?;
                }
                f.write_str("]")
            }
            Self::Value(value) => write!(f, "[={value}]"),
            Self::Index(index) => write!(f, "[{index}]"),
        }
    }
}

/// A total order of scalars: numbers, strings, booleans, then the rest.
fn compare_values(a: &Value, b: &Value) -> Ordering {
    let rank = |value: &Value| match value {
        Value::Number(_) => 0,
        Value::String(_) => 1,
        Value::Bool(_) => 2,
        _ => 3,
    };
    match (a, b) {
        (Value::Number(x), Value::Number(y)) => match (x.as_i64(), y.as_i64()) {
            (Some(x), Some(y)) => x.cmp(&y),
            _ => x.as_f64().unwrap_or_default().total_cmp(&y.as_f64().unwrap_or_default()),
        },
        (Value::String(x), Value::String(y)) => x.cmp(y),
        (Value::Bool(x), Value::Bool(y)) => x.cmp(y),
        _ => rank(a).cmp(&rank(b)).then_with(|| a.to_string().cmp(&b.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_round_trip_through_text() {
        for text in ["f:a.b/c", r#"k:{"containerPort":80,"protocol":"TCP"}"#, r#"v:"x""#, "v:3", "i:2"] {
            assert_eq!(PathElement::parse(text).unwrap().encode(), text);
        }
        for text in ["", ".", "f", "x:y", "k:3", "v:{", "i:x"] {
            assert_eq!(PathElement::parse(text), None, "{text}");
        }
    }

    #[test]
    fn formats_elements_for_conflict_messages() {
        let rows = [
            ("f:a", ".a"),
            (r#"k:{"protocol":"TCP","port":80}"#, r#"[port=80,protocol="TCP"]"#),
            (r#"v:"x""#, r#"[="x"]"#),
            ("i:2", "[2]"),
        ];
        for (text, shown) in rows {
            assert_eq!(PathElement::parse(text).unwrap().to_string(), shown);
        }
    }
}
