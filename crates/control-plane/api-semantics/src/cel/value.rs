//! The values of CEL expressions. They are cheap to clone.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::names::Cidr;
use serde_json::Value as Json;

use super::authorizer::{Check, Decision};
use super::equality::{self, Identity};
use super::error::EvaluationError;
use super::quantity::QuantityValue;
use super::semver::Semver;
use super::timestamp::{Timestamp, format_duration};
use super::types::unescape;
use crate::url::Url;

/// The result of an expression.
pub(super) type Outcome = Result<Value, EvaluationError>;

/// A CEL value.
#[derive(Clone, Debug, Default)]
pub enum Value {
    /// `null`.
    #[default]
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A signed integer.
    Int(i64),
    /// An unsigned integer.
    Uint(u64),
    /// A floating-point number.
    Double(f64),
    /// A string.
    String(Arc<String>),
    /// Bytes.
    Bytes(Arc<Vec<u8>>),
    /// A timestamp.
    Timestamp(Timestamp),
    /// A duration, in nanoseconds.
    Duration(i64),
    /// A list.
    List(Arc<List>),
    /// A map or an object.
    Map(Arc<Map>),
    /// A value that may be absent.
    Optional(Option<Arc<Value>>),
    /// A type, by name.
    Type(&'static str),
    /// A value of one of Kubernetes' libraries.
    Opaque(Arc<Opaque>),
    /// Stands for a value that could not be computed or converted. Only an expression that uses it fails.
    Invalid(Arc<EvaluationError>),
}

/// A value of one of Kubernetes' libraries.
#[derive(Debug)]
pub enum Opaque {
    Check(Check),
    Cidr(Cidr),
    Decision(Decision),
    Format(&'static str),
    Ip(IpAddr),
    Quantity(QuantityValue),
    Semver(Semver),
    Url(Url),
}

#[derive(Clone, Debug, Default)]
pub struct List {
    pub(super) items: Vec<Value>,
    pub(super) kind: ListKind,
}

/// Decides how a list is compared and concatenated.
#[derive(Clone, Debug, Default)]
pub(super) enum ListKind {
    /// A list without a schema.
    #[default]
    Plain,
    /// An ordered list with a schema.
    Atomic,
    /// A list of the type `set`, with the identity of each item.
    Set { identities: Vec<Option<Identity>>, allows_repeats: bool },
    /// A list of the type `map`, with the names of its keys.
    Map { keys: Vec<String>, allows_repeats: bool },
}

#[derive(Clone, Debug, Default)]
pub struct Map {
    pub(super) entries: BTreeMap<Key, Value>,
    pub(super) kind: MapKind,
}

#[derive(Clone, Debug, Default)]
pub(super) enum MapKind {
    /// A map without a schema.
    #[default]
    Plain,
    /// A map with a schema for its values.
    Typed,
    /// An object with declared fields. Expressions cannot select the `unknown` ones, but comparisons include them.
    Object { unknown: serde_json::Map<String, Json> },
}

/// The key of a map's entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Bool(bool),
    Int(i64),
    Uint(u64),
    String(Arc<String>),
}

impl Value {
    /// Converts the value to JSON.
    ///
    /// # Errors
    /// If it contains an invalid value.
    pub fn json(&self) -> Result<Json, EvaluationError> {
        Ok(match self {
            Self::Null | Self::Optional(None) | Self::Type(_) | Self::Opaque(_) => Json::Null,
            Self::Bool(flag) => (*flag).into(),
            Self::Int(number) => (*number).into(),
            Self::Uint(number) => (*number).into(),
            Self::Double(number) => (*number).into(),
            Self::String(text) => text.as_str().into(),
            Self::Bytes(bytes) => STANDARD.encode(bytes.as_slice()).into(),
            Self::Timestamp(moment) => moment.to_string().into(),
            Self::Duration(nanos) => format_duration(*nanos).into(),
            Self::List(list) => list.items.iter().map(Self::json).collect::<Result<_, _>>()?,
            Self::Map(map) => {
                let entries = map.entries.iter().map(|(key, value)| Ok((key.to_string(), value.json()?)));
                entries.collect::<Result<_, EvaluationError>>()?
            }
            Self::Optional(Some(value)) => value.json()?,
            Self::Invalid(error) => return Err((**error).clone()),
        })
    }

    /// Adds an entry, if this is a map. The map is copied only if it is shared.
    pub fn insert(&mut self, name: &str, value: Self) {
        if let Self::Map(map) = self {
            Arc::make_mut(map).entries.insert(name.into(), value);
        }
    }

    /// Returns a copy, or the error that an invalid value stands for.
    pub(super) fn valid(&self) -> Outcome {
        match self {
            Self::Invalid(error) => Err((**error).clone()),
            _ => Ok(self.clone()),
        }
    }

    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Timestamp(_) => "google.protobuf.Timestamp",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Optional(_) => "optional_type",
            Self::Type(_) => "type",
            Self::Invalid(_) => "error",
            Self::Opaque(opaque) => match **opaque {
                Opaque::Check(_) => "kubernetes.authorization.Authorizer",
                Opaque::Cidr(_) => "net.CIDR",
                Opaque::Decision(_) => "kubernetes.authorization.Decision",
                Opaque::Format(_) => "kubernetes.NamedFormat",
                Opaque::Ip(_) => "net.IP",
                Opaque::Quantity(_) => "kubernetes.Quantity",
                Opaque::Semver(_) => "kubernetes.Semver",
                Opaque::Url(_) => "kubernetes.URL",
            },
        }
    }

    pub(super) fn as_opaque(&self) -> Option<&Opaque> {
        match self {
            Self::Opaque(opaque) => Some(opaque),
            _ => None,
        }
    }

    /// Returns a number of any type as an integer, if no precision is lost.
    pub(super) fn as_whole(&self) -> Option<i128> {
        match self {
            Self::Int(number) => Some((*number).into()),
            Self::Uint(number) => Some((*number).into()),
            Self::Double(number) if number.fract() == 0.0 => Some(*number as i128),
            _ => None,
        }
    }
}

impl Map {
    /// Looks up a key. Numbers of different types are the same key, and a field that is `null` is absent.
    pub(super) fn find(&self, key: &Value) -> Result<Option<&Value>, EvaluationError> {
        let get = |key: Key| self.entries.get(&key);
        Ok(match (&self.kind, key) {
            (MapKind::Object { .. }, Value::String(name)) => {
                let name = if name.contains("__") { Arc::new(unescape(name)) } else { name.clone() };
                get(Key::String(name)).filter(|value| !matches!(value, Value::Null))
            }
            (_, Value::String(name)) => get(Key::String(name.clone())),
            (MapKind::Plain, Value::Bool(flag)) => get(Key::Bool(*flag)),
            (MapKind::Plain, number) => number.as_whole().and_then(|whole| {
                let signed = i64::try_from(whole).ok().map(Key::Int);
                let unsigned = u64::try_from(whole).ok().map(Key::Uint);
                signed.into_iter().chain(unsigned).find_map(get)
            }),
            _ => return Err(EvaluationError::NoSuchOverload),
        })
    }

    pub(super) fn size(&self) -> usize {
        match &self.kind {
            MapKind::Object { unknown } => self.entries.len() + unknown.len(),
            _ => self.entries.len(),
        }
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        equality::equals(self, other) == Ok(true)
    }
}

impl TryFrom<&Value> for Key {
    type Error = EvaluationError;

    fn try_from(value: &Value) -> Result<Self, EvaluationError> {
        match value {
            Value::Bool(flag) => Ok(Self::Bool(*flag)),
            Value::Int(number) => Ok(Self::Int(*number)),
            Value::Uint(number) => Ok(Self::Uint(*number)),
            Value::String(text) => Ok(Self::String(text.clone())),
            other => Err(format!("unsupported key type: {}", other.type_name()).into()),
        }
    }
}

impl From<&str> for Key {
    fn from(name: &str) -> Self {
        Self::String(Arc::new(name.to_owned()))
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bool(flag) => flag.fmt(f),
            Self::Int(number) => number.fmt(f),
            Self::Uint(number) => number.fmt(f),
            Self::String(text) => text.fmt(f),
        }
    }
}

impl From<&Key> for Value {
    fn from(key: &Key) -> Self {
        match key {
            Key::Bool(flag) => Self::Bool(*flag),
            Key::Int(number) => Self::Int(*number),
            Key::Uint(number) => Self::Uint(*number),
            Key::String(text) => Self::String(text.clone()),
        }
    }
}

impl From<bool> for Value {
    fn from(flag: bool) -> Self {
        Self::Bool(flag)
    }
}

impl From<usize> for Value {
    fn from(count: usize) -> Self {
        Self::Int(i64::try_from(count).unwrap_or(i64::MAX))
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::String(Arc::new(text))
    }
}

impl From<Option<Self>> for Value {
    fn from(value: Option<Self>) -> Self {
        Self::Optional(value.map(Arc::new))
    }
}

impl From<List> for Value {
    fn from(list: List) -> Self {
        Self::List(Arc::new(list))
    }
}

impl From<Map> for Value {
    fn from(map: Map) -> Self {
        Self::Map(Arc::new(map))
    }
}

impl From<Opaque> for Value {
    fn from(opaque: Opaque) -> Self {
        Self::Opaque(Arc::new(opaque))
    }
}

impl From<EvaluationError> for Value {
    fn from(error: EvaluationError) -> Self {
        Self::Invalid(Arc::new(error))
    }
}

impl<T: Into<Self>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        List { items: items.into_iter().map(Into::into).collect(), kind: ListKind::Plain }.into()
    }
}
