//! The value rules of a schema: types, bounds, formats, patterns and their combinations.

use std::cmp::Reverse;
use std::collections::HashMap;

use coracle_api::field::{FieldError, FieldErrors, FieldPath};
use coracle_api::schema::{Field, Format, ListType, Rules, Schema, Type};
use serde_json::{Map, Number, Value};

use super::extensions::item_key;
use super::{ERRORS_MAX, NIL_PATH, formats};
use crate::decode::exact_integer;
use crate::pattern;

/// The minor version of the first Kubernetes release that enforces the formats of numbers.
const NUMERIC_FORMATS_SINCE: u8 = 36;
/// The same for `k8s-short-name` and `k8s-long-name`.
const NAME_FORMATS_SINCE: u8 = 35;
/// The rounding error that `multipleOf` tolerates.
const RELATIVE_TOLERANCE: f64 = 1e-9;

/// Validates a value unless it is unchanged. Errors come in kube-apiserver's order; only a wrong property
/// count stops the descent into an object.
pub(super) fn validate(
    value: &Value,
    old: Option<&Value>,
    schema: &Schema,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if old == Some(value) || errors.len() >= ERRORS_MAX {
        return;
    }
    validate_type(value, schema, path, errors);
    let rules = schema.rules.as_deref();
    if let Some(rules) = rules.filter(|_| !value.is_null()) {
        validate_junctors(value, rules, path, errors);
    }
    match value {
        Value::String(text) => self::validate_string(text, schema, path, value, errors),
        Value::Number(number) => self::validate_number(number, schema, path, value, errors),
        Value::Array(items) => validate_array(items, old, schema, path, errors),
        _ => {}
    }
    if let Some(rules) = rules {
        validate_enum(value, rules, path, errors);
    }
    if let Value::Object(members) = value {
        validate_object(members, old, schema, path, errors);
    }
}

/// Validates an object's properties, then reports missing required ones. The standard metadata of resources is
/// validated elsewhere.
fn validate_object(
    members: &Map<String, Value>,
    old: Option<&Value>,
    schema: &Schema,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let rules = schema.rules.as_deref();
    let count = members.len() as u64;
    let bound = |get: fn(&Rules) -> Option<u64>| rules.and_then(get);
    if let Some(min) = bound(|rules| rules.min_properties).filter(|min| count < *min) {
        let message = format!("should have at least {min} properties");
        errors.push(invalid_in_body(path, &Value::Object(members.clone()), message));
        return;
    }
    if let Some(max) = bound(|rules| rules.max_properties).filter(|max| count > *max) {
        errors.push(FieldError::too_many(path, members.len(), usize::try_from(max).unwrap_or(usize::MAX)));
        return;
    }
    for (name, member) in members {
        let declared = schema.declared_field(name).map(Field::schema).or_else(|| schema.child(name));
        if let Some(child) = declared.filter(|child| child.from_crd) {
            validate(member, old.and_then(|old| old.get(name)), child, &path.child(name), errors);
        }
    }
    let required = rules.map(|rules| rules.required.as_slice()).unwrap_or_default();
    for name in required.iter().filter(|name| !members.contains_key(*name)) {
        errors.push(FieldError::required(path.child(name), ""));
    }
}

fn invalid_in_body(path: &FieldPath<'_>, value: &Value, message: String) -> FieldError {
    FieldError::invalid(path, value.clone(), format!("{path} in body {message}"))
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if exact_integer(number).is_some() => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Returns the number as an `i64`, if it is whole and in range.
fn integer(number: &Number) -> Option<i64> {
    let fits = |float: &f64| float.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(float);
    number.as_i64().or_else(|| number.as_f64().filter(fits).map(|float| float as i64))
}

/// Reports a value whose type differs from the schema's.
fn validate_type(value: &Value, schema: &Schema, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let actual = type_name(value);
    let (expected, fits) = match schema.ty {
        Type::Any | Type::Quantity => return,
        _ if value.is_null() && schema.nullable => return,
        Type::Object => ("object", actual == "object"),
        Type::Array => ("array", actual == "array"),
        // As in kube-apiserver, an array is accepted for a string that has a format.
        Type::String => ("string", actual == "string" || (actual == "array" && has_format(schema))),
        Type::Integer => ("integer", actual == "integer"),
        Type::Number => ("number", value.is_number()),
        Type::Boolean => ("boolean", actual == "boolean"),
        Type::IntOrString => ("integer,string", matches!(actual, "integer" | "string")),
    };
    if !fits {
        let message = format!("{path} in body must be of type {expected}: {actual:?}");
        errors.push(FieldError::type_invalid(path, actual, message));
    }
}

fn has_format(schema: &Schema) -> bool {
    schema.rules.as_ref().is_some_and(|rules| !rules.format.is_empty())
}

/// Checks the schema's `enum`, if it has one.
fn validate_enum(value: &Value, rules: &Rules, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    // 3 and 3.0 are one number.
    let number = value.as_f64();
    let is_it = |one: &Value| one == value || (number.is_some() && one.as_f64() == number);
    if !rules.enums.is_empty() && !rules.enums.iter().any(is_it) {
        let shown = rules.enums.iter().map(|one| one.as_str().map_or_else(|| one.to_string(), str::to_owned));
        errors.push(FieldError::not_supported(path, value.clone(), &shown.collect::<Vec<_>>()));
    }
}

fn validate_string(
    text: &str,
    schema: &Schema,
    path: &FieldPath<'_>,
    value: &Value,
    errors: &mut FieldErrors,
) {
    let Some(rules) = &schema.rules else { return };
    errors.extend(length_or_pattern(text, rules, path, value));
    let wrong = !rules.format.is_empty() && formats::check(&rules.format, text) == Some(false);
    if wrong {
        let message = format!("{path} in body must be of type {}: {text:?}", rules.format);
        let error = FieldError::type_invalid(path, value.clone(), message);
        errors.push(if rules.format.starts_with("k8s") { error.since(NAME_FORMATS_SINCE) } else { error });
    }
}

fn validate_number(
    number: &Number,
    schema: &Schema,
    path: &FieldPath<'_>,
    value: &Value,
    errors: &mut FieldErrors,
) {
    let whole = integer(number);
    let is_written_whole = number.is_i64();
    let number = number.as_f64().unwrap_or_default();
    validate_range(whole, number, schema, path, errors);
    let Some(rules) = &schema.rules else { return };

    // kube-apiserver converts the limits to the type of the value.
    let convert = |limit: f64| if is_written_whole { limit.trunc() } else { limit };
    // Floats lose precision on large integers.
    let is_multiple = |factor: f64| match whole {
        Some(whole) if factor.fract() == 0.0 => whole % (factor as i64) == 0,
        _ => is_nearly_whole(number / factor),
    };
    match rules.multiple_of.map(convert) {
        Some(factor) if factor <= 0.0 => {
            let message = format!("factor MultipleOf declared for {path} must be positive: {factor}");
            errors.push(FieldError::invalid(path, factor as i64, message));
        }
        Some(factor) if !is_multiple(factor) => {
            errors.push(invalid_in_body(path, value, format!("should be a multiple of {factor}")));
        }
        _ => {}
    }
    match rules.minimum.map(convert) {
        Some(min) if rules.exclusive_minimum && number <= min => {
            errors.push(invalid_in_body(path, value, format!("should be greater than {min}")));
        }
        Some(min) if number < min => {
            errors.push(invalid_in_body(path, value, format!("should be greater than or equal to {min}")));
        }
        _ => {}
    }
    match rules.maximum.map(convert) {
        Some(max) if rules.exclusive_maximum && number >= max => {
            errors.push(invalid_in_body(path, value, format!("should be less than {max}")));
        }
        Some(max) if number > max => {
            errors.push(invalid_in_body(path, value, format!("should be less than or equal to {max}")));
        }
        _ => {}
    }
}

/// Checks that a number fits the format of its schema.
fn validate_range(
    whole: Option<i64>,
    number: f64,
    schema: &Schema,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let format = schema.rules.as_ref().map_or("", |rules| rules.format.as_str());
    let (expected, fits) = match (schema.ty, schema.format) {
        (Type::Integer, Format::Int32) => {
            ("integer with format int32", whole.is_some_and(|whole| i32::try_from(whole).is_ok()))
        }
        (Type::Integer, Format::Int64) => ("integer with format int64", whole.is_some()),
        (Type::Integer, _) => ("integer (default format)", whole.is_some()),
        (Type::Number, _) if format == "float" => {
            ("number with format float", number.abs() <= f64::from(f32::MAX))
        }
        _ => return,
    };
    if !fits {
        let message = format!("Checked value must be of type {expected} in {path}");
        errors.push(FieldError::invalid(NIL_PATH, "", message).since(NUMERIC_FORMATS_SINCE));
    }
}

fn is_nearly_whole(number: f64) -> bool {
    let nearest = number.round();
    Number::from_f64(nearest).as_ref().and_then(exact_integer).is_some()
        && (number - nearest).abs() <= number.abs() * RELATIVE_TOLERANCE
}

/// Returns the first length or pattern error of a string.
fn length_or_pattern(text: &str, rules: &Rules, path: &FieldPath<'_>, value: &Value) -> Option<FieldError> {
    let length = text.chars().count() as u64;
    if let Some(max) = rules.max_length.filter(|max| length > *max) {
        return Some(FieldError::too_long(path, usize::try_from(max).unwrap_or(usize::MAX)));
    }
    if let Some(min) = rules.min_length.filter(|min| length < *min) {
        return Some(invalid_in_body(path, value, format!("should be at least {min} chars long")));
    }
    // CRD validation rejects invalid patterns. If one is stored anyway, it matches nothing.
    let misses = !rules.pattern.is_empty()
        && !pattern::cached(&rules.pattern).is_ok_and(|pattern| pattern.is_match(text));
    misses.then(|| invalid_in_body(path, value, format!("should match '{}'", rules.pattern)))
}

fn validate_array(
    items: &[Value],
    old: Option<&Value>,
    schema: &Schema,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if let Some(child) = schema.item() {
        let before = correlate(items, old, &schema.list_type);
        for (at, (item, old)) in items.iter().zip(before).enumerate() {
            validate(item, old, child, &path.index(at), errors);
        }
    }
    let Some(rules) = &schema.rules else { return };
    let count = items.len() as u64;
    if let Some(min) = rules.min_items.filter(|min| count < *min) {
        errors.push(FieldError::invalid(
            path,
            count,
            format!("{path} in body should have at least {min} items"),
        ));
    }
    if let Some(max) = rules.max_items.filter(|max| count > *max) {
        errors.push(FieldError::too_many(path, items.len(), usize::try_from(max).unwrap_or(usize::MAX)));
    }
}

/// Returns the matching old item for each item. Only map lists correlate, by their keys.
pub(super) fn correlate<'v>(
    items: &[Value],
    old: Option<&'v Value>,
    list_type: &ListType,
) -> Vec<Option<&'v Value>> {
    let before = old.and_then(Value::as_array).filter(|_| matches!(list_type, ListType::Map(_)));
    let Some(before) = before else { return vec![None; items.len()] };
    let name = |item: &Value| item_key(item, list_type).map(|identity| identity.to_string());
    let mut known: HashMap<Option<String>, &Value> = HashMap::new();
    for item in before {
        known.entry(name(item)).or_insert(item);
    }
    items.iter().map(|item| known.get(&name(item)).copied()).collect()
}

/// Checks `anyOf`, `oneOf`, `allOf` and `not`. If no alternative matches, the errors of the closest one are
/// reported too.
fn validate_junctors(value: &Value, rules: &Rules, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let invalid = |message: String| FieldError::invalid(NIL_PATH, "", format!("\"{path}\" must {message}"));
    let errors_for = |schema: &Schema| {
        let mut found = FieldErrors::new();
        // No ratcheting here: an alternative must match the whole value.
        self::validate(value, None, schema, path, &mut found);
        found
    };
    // The first of the alternatives that cover most of the value.
    let nearest = |schemas: &[Schema], found: Vec<FieldErrors>| {
        let nearest = schemas.iter().zip(found).min_by_key(|(schema, _)| Reverse(coverage(value, schema)));
        nearest.map(|(_, found)| found).unwrap_or_default()
    };
    let any: Vec<FieldErrors> = rules.any_of.iter().map(errors_for).collect();
    if !any.is_empty() && !any.iter().any(Vec::is_empty) {
        errors.push(invalid("validate at least one schema (anyOf)".to_owned()));
        errors.extend(nearest(&rules.any_of, any));
    }
    let one: Vec<FieldErrors> = rules.one_of.iter().map(errors_for).collect();
    match one.iter().filter(|found| found.is_empty()).count() {
        1 => {}
        0 if one.is_empty() => {}
        0 => {
            errors.push(invalid("validate one and only one schema (oneOf). Found none valid".to_owned()));
            errors.extend(nearest(&rules.one_of, one));
        }
        count => errors.push(invalid(format!(
            "validate one and only one schema (oneOf). Found {count} valid alternatives"
        ))),
    }
    let all: Vec<FieldErrors> = rules.all_of.iter().map(errors_for).collect();
    let valid = all.iter().filter(|found| found.is_empty()).count();
    if valid < all.len() {
        let none = if valid == 0 { ". None validated" } else { "" };
        errors.extend(all.into_iter().flatten());
        errors.push(invalid(format!("validate all the schemas (allOf){none}")));
    }
    if let Some(not) = &rules.not
        && errors_for(not).is_empty()
    {
        errors.push(invalid("not validate the schema (not)".to_owned()));
    }
}

/// Counts the nodes of `value` that `schema` describes: the more, the closer the match.
fn coverage(value: &Value, schema: &Schema) -> usize {
    let inside: usize = match value {
        Value::Object(members) => {
            let known =
                members.iter().filter_map(|(name, member)| Some(coverage(member, schema.child(name)?)));
            known.sum()
        }
        Value::Array(items) => {
            schema.item().map_or(0, |child| items.iter().map(|item| coverage(item, child)).sum())
        }
        _ => 0,
    };
    inside + 1
}
