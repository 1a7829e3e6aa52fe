//! Fits a parsed value to its schema in one pass: checks types, prunes unknown and disabled fields and values that mean
//! "unset", and canonicalizes scalars.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::FieldPath;
use coracle_api::encoding::{Base64Error, canonicalize_base64};
use coracle_api::quantity::{ParseError, Quantity};
use coracle_api::schema::{Field, Format, Schema, Type};
use coracle_api::time::UtcTime;
use serde_json::{Map, Number, Value};

mod custom;
pub(crate) mod empty;

/// A value does not fit its schema. The messages are those of Go's JSON decoder and unstructured converter.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// The document is not an object.
    #[error("json: cannot unmarshal {found} into Go value")]
    NotObject {
        /// The document's JSON type.
        found: &'static str,
    },
    /// A field has the wrong JSON type, or a number is out of range.
    #[error("json: cannot unmarshal {found} into Go struct field {field} of type {go_type}")]
    Field {
        /// The JSON type, followed by the value if a number is out of range.
        found: String,
        /// The Go struct's name and the field's path.
        field: String,
        /// The field's Go type.
        go_type: String,
    },
    /// The `apiVersion`, `kind` or `metadata` of an embedded resource has the wrong type.
    #[error("{path}: Invalid value: {value}: {cause}")]
    Embedded {
        /// The field's path.
        path: String,
        /// The field's value, as JSON.
        value: String,
        /// Why it is invalid.
        cause: String,
    },
    /// A byte string is not base64.
    #[error(transparent)]
    Base64(Base64Error),
    /// A quantity is malformed.
    #[error(transparent)]
    Quantity(ParseError),
    /// A time is malformed.
    #[error("parsing time {text:?} as {layout:?}: cannot parse {unread:?} as {expected:?}")]
    Time {
        /// The time, as written.
        text: String,
        /// The Go layout that it must match.
        layout: String,
        /// The part of the time that does not match.
        unread: String,
        /// The part of the layout that it does not match.
        expected: &'static str,
    },
    /// The lists contain too many objects.
    #[error("lists contain more than {} objects in total", LIST_OBJECTS_MAX)]
    TooManyObjects,
    /// A keyword of a CRD's schema holds neither a boolean nor a schema.
    #[error("boolean or JSON schema expected")]
    NotSchema,
    /// A merge result has another type in a map field.
    #[error("cannot restore map from {found}")]
    NotMap {
        /// The value's type.
        found: &'static str,
    },
    /// A merge result has another type in a struct field.
    #[error("cannot restore struct from: {found}")]
    NotStruct {
        /// The value's type.
        found: &'static str,
    },
    /// A merge result has another type in a list or byte string field.
    #[error("cannot restore slice from {found}")]
    NotSlice {
        /// The value's type.
        found: &'static str,
    },
    /// A merge result has a number that its field cannot hold.
    #[error("cannot convert {found} to {go_type}")]
    Number {
        /// The value's type.
        found: &'static str,
        /// The field's Go type.
        go_type: String,
    },
    /// A merge result has another type in a scalar field.
    #[error("unrecognized type: {go_type}")]
    NotScalar {
        /// The field's Go type.
        go_type: String,
    },
}

/// Prunes unknown fields, ignoring type errors. A stored object has some if its CRD has changed since.
pub fn prune(value: &mut Value, schema: &Schema) {
    let _ = fit(value, schema, true);
    if schema.from_crd {
        normalize_numbers(value);
    }
}

/// Maximum number of unknown fields reported; further ones are only pruned.
pub(crate) const UNKNOWN_MAX: usize = 100;
/// Maximum total number of objects in the lists of a built-in object; a body with more is rejected. Each may
/// cause several errors, and all are reported. A body of the maximum size holds a million empty objects, and
/// no real object has a tenth as many. In a custom resource, only empty objects that get defaults count, since
/// each grows from three bytes to hundreds.
const LIST_OBJECTS_MAX: usize = 100_000;
/// The suffix of the definition name of a CRD's schema type.
const SCHEMA_PROPS_SUFFIX: &str = ".JSONSchemaProps";

/// Fits `value` to `schema`. Returns messages for the unknown fields that were pruned, or the first type
/// error, worded as by Go's decoder.
pub(crate) fn check_and_prune(value: &mut Value, schema: &Schema) -> Result<Vec<String>, ValueError> {
    fit(value, schema, false)
}

fn fit(value: &mut Value, schema: &Schema, drops_invalid: bool) -> Result<Vec<String>, ValueError> {
    if !schema.from_crd {
        preserve_managed_fields_reset(value);
    }
    let mut walk = Walk { root: schema, drops_invalid, unknown: Vec::new(), list_objects: 0 };
    let context = ValueContext { path: FieldPath::ROOT, owner: schema };
    walk.value(value, schema, &context).map_err(|error| *error)?;
    if schema.from_crd {
        // Kubernetes reads the metadata first, and then prunes.
        let is_other = |message: &str| !message.starts_with("unknown field \"metadata.");
        walk.unknown.sort_by(|a, b| (is_other(a), a).cmp(&(is_other(b), b)));
    }
    Ok(walk.unknown)
}

/// An empty `managedFields` list clears the managers of a built-in object, but would be pruned like any empty
/// list. A single empty entry has the same meaning.
fn preserve_managed_fields_reset(object: &mut Value) {
    let managers = object.get_mut("metadata").and_then(|metadata| metadata.get_mut("managedFields"));
    if let Some(entries) = managers.and_then(Value::as_array_mut).filter(|entries| entries.is_empty()) {
        entries.push(Value::Object(Map::new()));
    }
}

/// The largest integer that an `f64` distinguishes from its neighbors: 2^53 - 1.
const EXACT_MAX: f64 = 9_007_199_254_740_991.0;

/// Turns whole floats into integers at every depth, as Go serializes them.
pub fn normalize_numbers(value: &mut Value) {
    match value {
        Value::Object(members) => members.values_mut().for_each(normalize_numbers),
        Value::Array(items) => items.iter_mut().for_each(normalize_numbers),
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) = exact_integer(number) {
                *value = whole.into();
            }
        }
        _ => {}
    }
}

/// Returns a number as an integer. A float qualifies only if it is whole and within `EXACT_MAX`.
pub(crate) fn exact_integer(number: &Number) -> Option<i64> {
    let is_exact = |float: &f64| float.fract() == 0.0 && float.abs() <= EXACT_MAX;
    number.as_i64().or_else(|| number.as_f64().filter(is_exact).map(|float| float as i64))
}

/// How Go names the JSON type of a value.
#[must_use]
pub fn go_json_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// The type of a decoded JSON value in Go.
#[must_use]
pub fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_i64() => "int64",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}

struct Walk<'a> {
    root: &'a Schema,
    /// Whether invalid standard fields of custom and embedded resources are dropped, instead of rejected.
    drops_invalid: bool,
    unknown: Vec<String>,
    /// Objects in lists so far.
    list_objects: usize,
}

/// Where a value is, and the struct whose field it is (Go's messages name both).
struct ValueContext<'a> {
    path: FieldPath<'a>,
    owner: &'a Schema,
}

impl ValueContext<'_> {
    fn type_error(&self, value: &Value, schema: &Schema) -> Box<ValueError> {
        let number = match value {
            Value::Number(n) if matches!(schema.ty, Type::Integer | Type::Number | Type::IntOrString) => {
                format!(" {n}")
            }
            _ => String::new(),
        };
        let struct_name = self.owner.short_definition();
        let dot = if struct_name.is_empty() { "" } else { "." };
        Box::new(ValueError::Field {
            found: format!("{}{number}", go_json_type(value)),
            field: format!("{struct_name}{dot}{}", self.path.without_subscripts()),
            // Go decodes anything but a string as the integer.
            go_type: if schema.ty == Type::IntOrString { "int32".to_owned() } else { schema.go_type() },
        })
    }
}

// Errors are boxed to keep the stack frames of this recursion small.
impl Walk<'_> {
    fn value(
        &mut self,
        value: &mut Value,
        schema: &Schema,
        context: &ValueContext<'_>,
    ) -> Result<(), Box<ValueError>> {
        match (schema.ty, &mut *value) {
            _ if schema.from_crd => return self.custom(value, Some(schema), false, &context.path),
            (Type::Any, _) => return Ok(()),
            (_, Value::Null) => return Ok(()),
            (Type::Object, Value::Object(map)) => return self.object(map, schema, context),
            (Type::Array, Value::Array(items)) => return self.array(items, schema, context),
            (Type::String, Value::String(text)) => {
                match schema.format {
                    Format::Byte => {
                        canonicalize_base64(text).map_err(|error| Box::new(ValueError::Base64(error)))?
                    }
                    Format::Time => *value = canonical_time(text)?,
                    Format::MicroTime => *value = canonical_micro_time(text)?,
                    _ => {}
                }
                return Ok(());
            }
            (Type::String, Value::Array(items)) if schema.format == Format::Byte => {
                if let Some(bytes) = bytes_from_array(items) {
                    *value = Value::String(STANDARD.encode(bytes));
                    return Ok(());
                }
            }
            (Type::Boolean, Value::Bool(_)) | (Type::Number, Value::Number(_)) => return Ok(()),
            (Type::Integer, Value::Number(number)) => {
                let fits = match schema.format {
                    Format::Int32 => is_int32(number),
                    _ => number.is_i64(),
                };
                if fits {
                    return Ok(());
                }
            }
            (Type::IntOrString, Value::String(_)) => return Ok(()),
            (Type::IntOrString, Value::Number(n)) if is_int32(n) => return Ok(()),
            (Type::Quantity, Value::String(_) | Value::Number(_)) => {
                *value = Value::String(
                    Quantity::stored_text(value).map_err(|error| Box::new(ValueError::Quantity(error)))?,
                );
                return Ok(());
            }
            (Type::Quantity, _) => {
                // Go parses the JSON text of any value.
                if let Err(error) = value.to_string().parse::<Quantity>() {
                    return Err(Box::new(ValueError::Quantity(error)));
                }
            }
            _ => {}
        }
        Err(context.type_error(value, schema))
    }

    fn count_list_objects(&mut self, count: usize) -> Result<(), Box<ValueError>> {
        self.list_objects += count;
        if self.list_objects > LIST_OBJECTS_MAX { Err(Box::new(ValueError::TooManyObjects)) } else { Ok(()) }
    }

    fn report_unknown(&mut self, path: &FieldPath<'_>) {
        if self.unknown.len() < UNKNOWN_MAX {
            self.unknown.push(format!("unknown field {:?}", path.with_dotted_keys()));
        }
    }

    fn array(
        &mut self,
        items: &mut [Value],
        schema: &Schema,
        context: &ValueContext<'_>,
    ) -> Result<(), Box<ValueError>> {
        let Some(child) = schema.item() else { return Ok(()) };
        if child.ty == Type::Object {
            self.count_list_objects(items.len())?;
        }
        for (i, item) in items.iter_mut().enumerate() {
            if item.is_null() {
                *item = zero(child);
            }
            let context = ValueContext { path: context.path.index(i), owner: context.owner };
            self.value(item, child, &context)?;
        }
        Ok(())
    }

    fn object(
        &mut self,
        map: &mut Map<String, Value>,
        schema: &Schema,
        context: &ValueContext<'_>,
    ) -> Result<(), Box<ValueError>> {
        let owner = if schema.definition.is_empty() { context.owner } else { schema };
        if schema.is_map() {
            return self.entries(map, schema, context);
        }
        let has_schemas = schema.definition.ends_with(SCHEMA_PROPS_SUFFIX);
        let mut drop: Vec<String> = Vec::new();
        for (name, value) in map.iter_mut() {
            let path = context.path.child(name);
            if let Some(field) = schema.field(name) {
                let was_text = value.is_string();
                self.value(value, field.schema(), &ValueContext { path, owner })?;
                if has_schemas {
                    fit_schema_union(name, value, schema)?;
                }
                let is_retained = || match value {
                    // The zero time is serialized as `null`, unlike an absent one.
                    Value::Null => was_text && !self.root.from_crd && name != "creationTimestamp",
                    Value::Array(_) | Value::Object(_) => empty::is_retained(self.root, &path),
                    _ => false,
                };
                if field.is_disabled || (is_omitted(value, field) && !is_retained()) {
                    drop.push(name.clone());
                }
            } else if let Some(additional) = &schema.additional {
                self.value(value, additional.schema(), &ValueContext { path, owner })?;
            } else if !schema.preserve_unknown {
                self.report_unknown(&path);
                drop.push(name.clone());
            }
        }
        for name in drop {
            map.remove(&name);
        }
        Ok(())
    }

    /// A map: any keys, values of one schema, where Go takes `null` for the value's zero.
    fn entries(
        &mut self,
        map: &mut Map<String, Value>,
        schema: &Schema,
        context: &ValueContext<'_>,
    ) -> Result<(), Box<ValueError>> {
        let Some(child) = schema.additional.as_ref().map(coracle_api::schema::Subschema::schema) else {
            return Ok(());
        };
        for (key, value) in map.iter_mut() {
            if value.is_null() {
                *value = zero(child);
            }
            self.value(value, child, &ValueContext { path: context.path.key(key), owner: context.owner })?;
            if child.ty == Type::Quantity {
                round_to_milli(value);
            }
        }
        Ok(())
    }
}

/// Fits a keyword that holds a schema or something else, such as `items`. Go decodes these separately: errors
/// have no path, and unknown fields are dropped silently.
fn fit_schema_union(name: &str, value: &mut Value, schema_props: &Schema) -> Result<(), Box<ValueError>> {
    match (name, value) {
        ("items", Value::Array(schemas)) => schemas
            .iter_mut()
            .try_for_each(|schema| check_and_prune(schema, schema_props).map(drop).map_err(Box::new)),
        ("items" | "additionalProperties" | "additionalItems", schema @ Value::Object(_)) => {
            check_and_prune(schema, schema_props).map(drop).map_err(Box::new)
        }
        ("additionalProperties" | "additionalItems", other) if !other.is_null() && !other.is_boolean() => {
            Err(Box::new(ValueError::NotSchema))
        }
        _ => Ok(()),
    }
}

/// Converts an array of numbers to bytes; Go accepts this as well as base64.
fn bytes_from_array(items: &[Value]) -> Option<Vec<u8>> {
    let byte = |item: &Value| if item.is_null() { Some(0) } else { u8::try_from(item.as_u64()?).ok() };
    items.iter().map(byte).collect()
}

fn is_int32(number: &Number) -> bool {
    number.as_i64().is_some_and(|n| i32::try_from(n).is_ok())
}

/// Rounds a resource quantity to milli precision.
fn round_to_milli(amount: &mut Value) {
    let may_be_fine = |text: &&str| text.ends_with(['n', 'u']) || text.contains(['.', '-']);
    if let Some(Ok(given)) = amount.as_str().filter(may_be_fine).map(str::parse::<Quantity>)
        && given.round_up_to_milli() != given
    {
        *amount = Value::String(given.round_up_to_milli().to_string());
    }
}

/// Removes `null` fields from a custom resource unless they are nullable or have a default. `null` list items
/// stay, and fail validation.
pub(crate) fn drop_nulls(value: &mut Value, schema: &Schema) {
    match value {
        Value::Object(members) => members.retain(|name, member| {
            let field = schema.field(name).map(|field| &field.node);
            let Some(node) = field.or(schema.additional.as_ref()) else { return true };
            let child = node.schema();
            drop_nulls(member, child);
            !member.is_null() || !child.from_crd || child.nullable || node.default.is_some()
        }),
        Value::Array(items) => {
            if let Some(child) = schema.item() {
                items.iter_mut().for_each(|item| drop_nulls(item, child));
            }
        }
        _ => {}
    }
}

/// The zero value that replaces a `null` in a list or map.
fn zero(schema: &Schema) -> Value {
    match schema.ty {
        Type::Object if !schema.is_map() => Value::Object(Map::new()),
        Type::String if matches!(schema.format, Format::Time | Format::MicroTime) => Value::Null,
        Type::String => Value::String(String::new()),
        Type::Integer => 0.into(),
        Type::Boolean => false.into(),
        Type::Quantity => "0".into(),
        _ => Value::Null,
    }
}

/// Whether Go omits this field value when serializing. Never for custom resources: only Go structs have zero
/// values.
fn is_omitted(value: &Value, field: &Field) -> bool {
    let schema = field.schema();
    if schema.from_crd {
        return false;
    }
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty() && field.zero_is_absent,
        Value::Object(map) => map.is_empty() && !field.required && schema.is_map(),
        Value::String(text) => text.is_empty() && field.zero_is_absent,
        Value::Number(number) => field.zero_is_absent && number.as_i64() == Some(0),
        Value::Bool(flag) => field.zero_is_absent && !flag,
    }
}

/// Returns a time as Go serializes it: in UTC and whole seconds, or `null` for the zero time.
fn canonical_time(text: &str) -> Result<Value, Box<ValueError>> {
    let time = UtcTime::parse(text).ok_or_else(|| time_error(text, ""))?;
    Ok(if time.is_zero() { Value::Null } else { time.format_seconds().into() })
}

/// Like [`canonical_time`], for a `MicroTime`.
fn canonical_micro_time(text: &str) -> Result<Value, Box<ValueError>> {
    const FRACTION: &str = ".000000";
    let time = UtcTime::parse_micros(text).ok_or_else(|| time_error(text, FRACTION))?;
    Ok(if time.is_zero() { Value::Null } else { time.format_micros().into() })
}

/// Names the first part of the layout that `text` does not match.
fn time_error(text: &str, fraction: &'static str) -> Box<ValueError> {
    const ZONE: &str = "Z07:00";
    let mut unread = text;
    let mut expected = ZONE;
    for part in ["2006", "-", "01", "-", "02", "T", "15", ":", "04", ":", "05", fraction] {
        let matches = |(given, wanted): (u8, u8)| {
            given == wanted || (given.is_ascii_digit() && wanted.is_ascii_digit())
        };
        match unread.get(part.len()..) {
            Some(rest) if unread.bytes().zip(part.bytes()).all(matches) => unread = rest,
            _ => {
                expected = part;
                break;
            }
        }
    }
    let layout = format!("2006-01-02T15:04:05{fraction}Z07:00");
    Box::new(ValueError::Time { text: text.to_owned(), layout, unread: unread.to_owned(), expected })
}
