//! The value rules of a schema: types, bounds, formats, patterns and their combinations.

use std::cmp::Reverse;

use coracle_api::field::{ErrorType, FieldError, FieldErrors, FieldPath};
use coracle_api::schema::{Field, Format, Rules, Schema, Type};
use serde_json::{Map, Number, Value};

use super::ratcheting::{correlate, is_unchanged};
use super::{ERRORS_MAX, NIL_PATH};
use crate::decode::{exact_integer, normalize_numbers};
use crate::{formats, pattern};

/// The minor version of the first Kubernetes release that enforces the formats of numbers.
const NUMERIC_FORMATS_SINCE: u8 = 36;
/// The same for `k8s-short-name` and `k8s-long-name`.
const NAME_FORMATS_SINCE: u8 = 35;
/// The rounding error that a whole number may have.
const RELATIVE_TOLERANCE: f64 = 1e-9;

/// What is validated. kube-apiserver reads a schema differently for each.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    /// A custom resource. Formats that are not those of strings have no effect on its type.
    Resource,
    /// A default in a CRD. `x-kubernetes-int-or-string` has no effect on its type.
    Default,
}

impl Subject {
    /// Validates a value unless it is unchanged. Errors come in kube-apiserver's order.
    pub(super) fn validate(
        self,
        value: &Value,
        old: Option<&Value>,
        schema: &Schema,
        path: &FieldPath<'_>,
        errors: &mut FieldErrors,
    ) {
        if errors.len() >= ERRORS_MAX || is_unchanged(value, old, schema) {
            return;
        }
        errors.extend(self.type_error(value, schema, path));
        let rules = schema.rules.as_deref();
        if let Some(rules) = rules
            && !value.is_null()
        {
            validate_junctors(self, value, rules, path, errors);
        }
        match value {
            Value::String(text) => validate_string(self, text, schema, path, value, errors),
            Value::Number(number) => validate_number(number, schema, path, value, errors),
            Value::Array(items) => validate_array(self, items, old, schema, path, errors),
            _ => {}
        }
        if let Some(rules) = rules {
            validate_enum(value, rules, path, errors);
        }
        if let Value::Object(members) = value {
            validate_object(self, members, old, schema, path, errors);
        }
    }

    /// Returns the error for a value whose type differs from the schema's.
    fn type_error(self, value: &Value, schema: &Schema, path: &FieldPath<'_>) -> Option<FieldError> {
        let rules = schema.rules.as_deref();
        let ty = match (self, schema.ty) {
            (Self::Default, Type::IntOrString) => rules.map_or(Type::Any, |rules| rules.overridden_type),
            (_, ty) => ty,
        };
        let format = rules.map_or("", |rules| rules.format.as_str());
        let has_format = !format.is_empty() && (self == Self::Default || formats::is_for_strings(format));

        let (expected, fits) = expected_type(ty, value);
        let (actual, actual_format) = type_and_format(value);
        let mismatch = |expected: &str, actual: &str| {
            FieldError::type_invalid(
                path,
                actual,
                format!("{path} in body must be of type {expected}: {actual:?}"),
            )
        };
        let error = match value {
            _ if fits || (ty == Type::Any && !has_format) => return None,
            Value::Null if schema.nullable || ty == Type::Any => return None,
            // With a format, any type other than a number accepts strings and arrays.
            Value::String(_) | Value::Array(_) if has_format => match (self, ty) {
                (_, Type::Integer | Type::Number | Type::IntOrString) => mismatch(expected, actual),
                (Self::Default, _) | (_, Type::String | Type::Any) => return None,
                (Self::Resource, _) => mismatch(expected, actual).since(NUMERIC_FORMATS_SINCE),
            },
            _ if has_format && !value.is_null() && format != actual_format => mismatch(format, actual_format),
            _ => mismatch(expected, actual),
        };
        Some(error)
    }
}

/// Validates an object's properties, then reports missing required ones. The standard metadata of resources is
/// validated elsewhere.
fn validate_object(
    subject: Subject,
    members: &Map<String, Value>,
    old: Option<&Value>,
    schema: &Schema,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let rules = schema.rules.as_deref();
    let count = count_of(members.len());
    let bound = |get: fn(&Rules) -> Option<i64>| rules.and_then(get);
    if let Some(min) = bound(|rules| rules.min_properties).filter(|min| count < *min) {
        errors.push(invalid_in_body(path, &count.into(), format!("should have at least {min} properties")));
    }
    if let Some(max) = bound(|rules| rules.max_properties).filter(|max| count > *max) {
        errors.push(too_many(path, members.len(), max));
    }
    for (name, member) in members {
        let declared = schema.declared_field(name).map(Field::schema).or_else(|| schema.child(name));
        if let Some(child) = declared.filter(|child| child.from_crd) {
            subject.validate(member, old.and_then(|old| old.get(name)), child, &path.child(name), errors);
        }
    }
    let required = rules.map(|rules| rules.required.as_slice()).unwrap_or_default();
    for name in required.iter().filter(|name| !members.contains_key(*name)) {
        errors.push(FieldError::required(path.child(name), ""));
    }
}

/// Converts a length to the type of its limits, which can be negative.
fn count_of(length: usize) -> i64 {
    i64::try_from(length).unwrap_or(i64::MAX)
}

fn too_many(path: &FieldPath<'_>, count: usize, max: i64) -> FieldError {
    match usize::try_from(max) {
        Ok(max) => FieldError::too_many(path, count, max),
        Err(_) => FieldError::new(path, ErrorType::TooMany, Some(count.into()), "has too many items"),
    }
}

fn invalid_in_body(path: &FieldPath<'_>, value: &Value, message: String) -> FieldError {
    let mut shown = value.clone();
    normalize_numbers(&mut shown);
    FieldError::invalid(path, shown, format!("{path} in body {message}"))
}

/// Returns a value's type, and the format of its Go type.
fn type_and_format(value: &Value) -> (&'static str, &'static str) {
    match value {
        Value::Null => ("null", ""),
        Value::Bool(_) => ("boolean", ""),
        Value::Number(number) if number.is_i64() => ("integer", "int64"),
        Value::Number(_) => ("number", "float64"),
        Value::String(_) => ("string", ""),
        Value::Array(_) => ("array", ""),
        Value::Object(_) => ("object", ""),
    }
}

/// Returns the number as an `i64`, if it is whole and in range.
fn integer(number: &Number) -> Option<i64> {
    let fits = |float: &f64| float.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(float);
    number.as_i64().or_else(|| number.as_f64().filter(fits).map(|float| float as i64))
}

/// Returns the name of a type, and whether `value` has it.
fn expected_type(ty: Type, value: &Value) -> (&'static str, bool) {
    let is_integer = value.is_i64() || value.as_f64().is_some_and(is_nearly_whole);
    match ty {
        Type::Any | Type::Quantity => ("", false),
        Type::Object => ("object", value.is_object()),
        Type::Array => ("array", value.is_array()),
        Type::String => ("string", value.is_string()),
        Type::Integer => ("integer", is_integer),
        Type::Number => ("number", value.is_number()),
        Type::Boolean => ("boolean", value.is_boolean()),
        Type::IntOrString => ("integer,string", is_integer || value.is_string()),
    }
}

/// Checks the schema's `enum`, if it has one.
fn validate_enum(value: &Value, rules: &Rules, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    // kube-apiserver converts the value to the Go type of each option: 1.5 becomes 1, and 97 becomes "a".
    let character = value.as_u64().and_then(|code| char::from_u32(code.try_into().ok()?));
    let is_it = |option: &Value| match option {
        Value::Null => false,
        Value::Number(_) if option.is_f64() => option.as_f64() == value.as_f64(),
        Value::Number(_) if value.is_f64() => option.as_f64() == value.as_f64().map(f64::trunc),
        Value::String(text) if character.is_some() => text.chars().eq(character),
        _ => option == value,
    };
    if !rules.enums.is_empty() && !rules.enums.iter().any(is_it) {
        let shown = rules.enums.iter().map(|one| one.as_str().map_or_else(|| one.to_string(), str::to_owned));
        errors.push(FieldError::not_supported(path, value.clone(), &shown.collect::<Vec<_>>()));
    }
}

fn validate_string(
    subject: Subject,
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
        let is_new = subject == Subject::Resource && rules.format.starts_with("k8s");
        errors.push(if is_new { error.since(NAME_FORMATS_SINCE) } else { error });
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
        Some(whole) if is_written_whole => whole % (factor as i64) == 0,
        _ if factor < 1.0 => is_nearly_whole(factor.recip() * number),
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

/// As in kube-apiserver, a positive number may be slightly larger than an integer, but not smaller.
fn is_nearly_whole(number: f64) -> bool {
    let whole = number.trunc();
    let tolerance = if whole > 0.0 { (number + whole) * RELATIVE_TOLERANCE } else { 0.0 };
    Number::from_f64(whole).as_ref().and_then(exact_integer).is_some() && number.fract().abs() <= tolerance
}

/// Returns the first length or pattern error of a string.
fn length_or_pattern(text: &str, rules: &Rules, path: &FieldPath<'_>, value: &Value) -> Option<FieldError> {
    let length = count_of(text.chars().count());
    if let Some(max) = rules.max_length.filter(|max| length > *max) {
        return Some(match usize::try_from(max) {
            Ok(max) => FieldError::too_long(path, max),
            Err(_) => FieldError::new(path, ErrorType::TooLong, None, "value is too long"),
        });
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
    subject: Subject,
    items: &[Value],
    old: Option<&Value>,
    schema: &Schema,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if let Some(child) = schema.item() {
        let before = correlate(items, old, &schema.list_type);
        for (at, (item, old)) in items.iter().zip(before).enumerate() {
            subject.validate(item, old, child, &path.index(at), errors);
        }
    }
    let Some(rules) = &schema.rules else { return };
    let count = count_of(items.len());
    if let Some(min) = rules.min_items.filter(|min| count < *min) {
        errors.push(FieldError::invalid(
            path,
            count,
            format!("{path} in body should have at least {min} items"),
        ));
    }
    if let Some(max) = rules.max_items.filter(|max| count > *max) {
        errors.push(too_many(path, items.len(), max));
    }
}

/// Checks `anyOf`, `oneOf`, `allOf` and `not`. If no alternative matches, the errors of the closest one are
/// reported too.
fn validate_junctors(
    subject: Subject,
    value: &Value,
    rules: &Rules,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let invalid = |message: String| FieldError::invalid(NIL_PATH, "", format!("\"{path}\" must {message}"));
    let errors_for = |schema: &Schema| {
        let mut found = FieldErrors::new();
        // No ratcheting here: an alternative must match the whole value.
        subject.validate(value, None, schema, path, &mut found);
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
