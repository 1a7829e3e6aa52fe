//! Making a parsed value fit its schema: one walk that checks types, removes unknown fields and
//! values that mean "not given", and brings scalars into their one form.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::quantity::Quantity;
use coracle_api::schema::{Field, Format, Schema, Type};
use coracle_api::{FieldPath, time};
use serde_json::{Map, Number, Value};

/// Removes what the schema does not know from a stored object, passing over what does not fit.
pub fn prune(value: &mut Value, schema: &Schema) {
    // What was stored fitted once; if a CRD changed since, the rest is served as it is.
    let _ = fit(value, schema);
}

/// Unknown fields that are told; beyond that they are only removed.
const UNKNOWN_MAX: usize = 100;
/// Objects that the lists of a built-in kind may hold in all; a body with more is refused. Each may break a
/// few rules, and all are told: a body of the size that is allowed has room for a million empty ones, and
/// no real object has a tenth of these.
const LIST_OBJECTS_MAX: usize = 100_000;
/// How the definition of a schema in a CustomResourceDefinition ends.
const SCHEMA_PROPS_SUFFIX: &str = ".JSONSchemaProps";

/// Fits `value` to `schema`. Answers the unknown fields that were removed, or the first value
/// that does not fit, in the words of Go's decoder.
pub(crate) fn fit(value: &mut Value, schema: &Schema) -> Result<Vec<String>, String> {
    if schema.from_crd {
        normalize_numbers(value);
    }
    let mut walk = Walk { unknown: Vec::new(), list_objects: 0 };
    let context = ValueContext { path: FieldPath::ROOT, owner: schema };
    walk.value(value, schema, &context)?;
    if schema.from_crd {
        // Kubernetes reads the metadata first, and then prunes.
        let is_other = |message: &str| !message.starts_with("unknown field \"metadata.");
        walk.unknown.sort_by(|a, b| (is_other(a), a).cmp(&(is_other(b), b)));
    }
    Ok(walk.unknown)
}

/// The largest of the integers that floats tell from their neighbours.
const EXACT_MAX: f64 = 9_007_199_254_740_991.0;

/// Takes the fraction from numbers that have an empty one, as Go writes them.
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

/// The integer that a number counts as: one with a fraction or an exponent only as far as every integer
/// has a float of its own.
pub(crate) fn exact_integer(number: &Number) -> Option<i64> {
    let is_exact = |float: &f64| float.fract() == 0.0 && float.abs() <= EXACT_MAX;
    number.as_i64().or_else(|| number.as_f64().filter(is_exact).map(|float| float as i64))
}

/// How Go names the JSON type of a value.
pub(crate) fn go_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

struct Walk {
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
    fn type_error(&self, value: &Value, schema: &Schema) -> String {
        let number = match value {
            Value::Number(n) if matches!(schema.ty, Type::Integer | Type::Number) => format!(" {n}"),
            _ => String::new(),
        };
        let struct_name = self.owner.short_definition();
        let dot = if struct_name.is_empty() { "" } else { "." };
        format!(
            "json: cannot unmarshal {}{number} into Go struct field {struct_name}{dot}{} of type {}",
            go_name(value),
            self.path.names(),
            schema.go_type()
        )
    }
}

impl Walk {
    fn value(
        &mut self,
        value: &mut Value,
        schema: &Schema,
        context: &ValueContext<'_>,
    ) -> Result<(), String> {
        match (schema.ty, &mut *value) {
            (Type::Any, _) => return Ok(()),
            (_, Value::Null) => return Ok(()),
            (Type::Object, Value::Object(map)) => return self.object(map, schema, context),
            (Type::Array, Value::Array(items)) => return self.array(items, schema, context),
            (Type::String, Value::String(text)) => return check_string_format(text, schema),
            (Type::String, Value::Array(items)) if schema.format == Format::Byte && !schema.from_crd => {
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
                *value = Value::String(Quantity::stored_text(value).map_err(|error| error.to_string())?);
                return Ok(());
            }
            _ => {}
        }
        // What a custom resource's values must be is a matter of validation, with all errors told.
        if schema.from_crd { Ok(()) } else { Err(context.type_error(value, schema)) }
    }

    fn array(
        &mut self,
        items: &mut [Value],
        schema: &Schema,
        context: &ValueContext<'_>,
    ) -> Result<(), String> {
        let Some(child) = schema.item() else { return Ok(()) };
        if child.ty == Type::Object && !child.from_crd {
            self.list_objects += items.len();
            if self.list_objects > LIST_OBJECTS_MAX {
                return Err(format!("there are more than {LIST_OBJECTS_MAX} objects in its lists"));
            }
        }
        for (i, item) in items.iter_mut().enumerate() {
            if item.is_null() && !child.from_crd {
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
    ) -> Result<(), String> {
        let owner = if schema.definition.is_empty() { context.owner } else { schema };
        if schema.is_map() {
            return self.entries(map, schema, context);
        }
        let has_schemas = schema.definition.ends_with(SCHEMA_PROPS_SUFFIX);
        let mut drop: Vec<String> = Vec::new();
        for (name, value) in map.iter_mut() {
            let path = context.path.child(name);
            if let Some(field) = schema.field(name) {
                self.value(value, field.schema(), &ValueContext { path, owner })?;
                if has_schemas {
                    fit_schema_union(name, value, schema)?;
                }
                if is_omitted(value, field) {
                    drop.push(name.clone());
                }
            } else if let Some(additional) = &schema.additional {
                self.value(value, additional.schema(), &ValueContext { path, owner })?;
            } else if !schema.preserve_unknown {
                if self.unknown.len() < UNKNOWN_MAX {
                    self.unknown.push(format!("unknown field {:?}", path.dotted()));
                }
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
    ) -> Result<(), String> {
        let Some(child) = schema.additional.as_ref().map(coracle_api::schema::Node::schema) else {
            return Ok(());
        };
        for (key, value) in map.iter_mut() {
            if value.is_null() && !child.from_crd {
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

/// Where a schema or something else may stand, Go reads it with a decoder of its own: what that finds wrong
/// has no path, and unknown fields go without a word.
fn fit_schema_union(name: &str, value: &mut Value, schema_props: &Schema) -> Result<(), String> {
    match (name, value) {
        ("items", Value::Array(schemas)) => {
            schemas.iter_mut().try_for_each(|schema| fit(schema, schema_props).map(drop))
        }
        ("items" | "additionalProperties" | "additionalItems", schema @ Value::Object(_)) => {
            fit(schema, schema_props).map(drop)
        }
        ("additionalProperties" | "additionalItems", other) if !other.is_null() && !other.is_boolean() => {
            Err("boolean or JSON schema expected".to_owned())
        }
        _ => Ok(()),
    }
}

/// The bytes that a list of numbers is, which Go takes as well as their base64.
fn bytes_from_array(items: &[Value]) -> Option<Vec<u8>> {
    let byte = |item: &Value| if item.is_null() { Some(0) } else { u8::try_from(item.as_u64()?).ok() };
    items.iter().map(byte).collect()
}

fn is_int32(number: &Number) -> bool {
    number.as_i64().is_some_and(|n| i32::try_from(n).is_ok())
}

/// Amounts of resources are kept to the thousandth.
fn round_to_milli(amount: &mut Value) {
    let may_be_fine = |text: &&str| text.ends_with(['n', 'u']) || text.contains(['.', '-']);
    if let Some(Ok(given)) = amount.as_str().filter(may_be_fine).map(str::parse::<Quantity>)
        && given.round_up_to_milli() != given
    {
        *amount = Value::String(given.round_up_to_milli().to_string());
    }
}

/// Removes from a custom resource the members that are `null` where that is no value and no default
/// comes instead. Items of lists stay, and are found wrong.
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

/// What a `null` in a list or map stands for.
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

/// Whether a field's value is one that Go does not write. Custom resources keep what they are
/// given: only Go structs have zero values.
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

/// Where the fraction of a second begins.
const MICRO_AT: usize = "2006-01-02T15:04:05".len();

/// Whether a time has exactly the six digits of a microsecond, without which Go does not read it.
fn is_micro_time(text: &str) -> bool {
    let digits = text.get(MICRO_AT + 1..).unwrap_or_default();
    let count = digits.bytes().take_while(u8::is_ascii_digit).count();
    time::parse(text).is_some() && text.as_bytes().get(MICRO_AT) == Some(&b'.') && count == 6
}

fn check_string_format(text: &str, schema: &Schema) -> Result<(), String> {
    match schema.format {
        Format::Time if !schema.from_crd && time::parse(text).is_none() => {
            let layout = "2006-01-02T15:04:05Z07:00";
            Err(format!("parsing time {text:?} as {layout:?}: cannot parse {text:?} as \"2006\""))
        }
        Format::MicroTime if !schema.from_crd && !is_micro_time(text) => {
            let layout = "2006-01-02T15:04:05.000000Z07:00";
            let (unread, expected) = match (time::parse(text), text.get(MICRO_AT..)) {
                (Some(_), Some(rest)) => (rest, ".000000"),
                _ => (text, "2006"),
            };
            Err(format!("parsing time {text:?} as {layout:?}: cannot parse {unread:?} as {expected:?}"))
        }
        Format::Byte if !schema.from_crd => match STANDARD.decode(text) {
            Ok(_) => Ok(()),
            Err(base64::DecodeError::InvalidByte(at, _) | base64::DecodeError::InvalidLastSymbol(at, _)) => {
                Err(format!("illegal base64 data at input byte {at}"))
            }
            Err(_) => Err(format!("illegal base64 data at input byte {}", text.len() / 4 * 4)),
        },
        _ => Ok(()),
    }
}
