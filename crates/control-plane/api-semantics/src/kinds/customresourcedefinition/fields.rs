//! Validation of a CRD's JSON paths: printer columns, the scale subresource, selectable fields.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::super::check;
use crate::view::{at, has, text};

/// Maximum number of selectable fields.
const SELECTABLE_MAX: usize = 8;
const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: [&str; 8] =
    ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];
/// The scale subresource's paths, each with its allowed prefixes and error message.
const SCALE_PATHS: [(&str, &[&str], &str); 3] = [
    ("specReplicasPath", &[".spec."], "should be a json path under .spec"),
    ("statusReplicasPath", &[".status."], "should be a json path under .status"),
    ("labelSelectorPath", &[".spec.", ".status."], "should be a json path under either .spec or .status"),
];
const SIMPLE: &str = "must be a simple json path starting with .";

/// Validates a version's subresources.
pub(super) fn validate_subresources(subresources: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let scale = at(subresources, "scale");
    let at_scale = path.child("scale");
    for (name, above, detail) in SCALE_PATHS.into_iter().filter(|_| !scale.is_null()) {
        let json_path = text(scale, name);
        let at_field = at_scale.child(name);
        if json_path.is_empty() {
            if name != "labelSelectorPath" {
                errors.push(FieldError::required(at_field, ""));
            }
        } else if !json_path.starts_with('.') {
            errors.push(FieldError::invalid(at_field, json_path, SIMPLE));
        } else if !above.iter().any(|above| json_path.starts_with(above)) {
            errors.push(FieldError::invalid(at_field, json_path, detail));
        }
    }
}

/// Validates `additionalPrinterColumns`.
pub(super) fn validate_columns(columns: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for (i, column) in columns.iter().enumerate() {
        let item = path.index(i);
        check::required(column, "name", &item, errors);
        let ty = text(column, "type");
        let format = text(column, "format");
        let json_path = text(column, "jsonPath");
        let detail = format!("must be one of {}", COLUMN_TYPES.join(","));
        if ty.is_empty() {
            errors.push(FieldError::required(item.child("type"), detail));
        } else if !COLUMN_TYPES.contains(&ty) {
            errors.push(FieldError::invalid(item.child("type"), ty, detail));
        }
        if !format.is_empty() && !COLUMN_FORMATS.contains(&format) {
            let detail = format!("must be one of {}", COLUMN_FORMATS.join(","));
            errors.push(FieldError::invalid(item.child("format"), format, detail));
        }
        if json_path.is_empty() {
            errors.push(FieldError::required(item.child("JSONPath"), ""));
        } else if !json_path.starts_with('.') {
            errors.push(FieldError::invalid(item.child("JSONPath"), json_path, SIMPLE));
        }
    }
}

/// Validates `selectableFields`. `is_stored` means that they are unchanged, which waives the limit on their
/// number.
pub(super) fn validate_selectable(
    fields: &[Value],
    schema: &Value,
    is_stored: bool,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let mut seen = HashSet::new();
    for (i, field) in fields.iter().enumerate() {
        let item = path.index(i);
        let json_path = text(field, "jsonPath");
        let at_field = item.child("jsonPath");
        if json_path.is_empty() {
            errors.push(FieldError::required(at_field, ""));
            continue;
        }
        let (names, found) = match resolve_path(json_path, schema, false) {
            Ok(found) => found,
            Err(detail) => {
                errors.push(FieldError::invalid(
                    at_field,
                    json_path,
                    format!("is an invalid path: {detail}"),
                ));
                continue;
            }
        };
        if names.first().is_some_and(|first| first == "metadata") {
            errors.push(FieldError::invalid(at_field, json_path, "must not point to fields in metadata"));
        }
        if !matches!(text(found, "type"), "string" | "boolean" | "integer") {
            let detail = "must point to a field of type string, boolean or integer. Enum string fields and strings with \
                       formats are allowed.";
            errors.push(FieldError::invalid(at_field, json_path, detail));
        }
        if !seen.insert(names) {
            errors.push(FieldError::duplicate(at_field, json_path));
        }
    }
    if seen.len() > SELECTABLE_MAX && !is_stored {
        errors.push(FieldError::too_many(path, seen.len(), SELECTABLE_MAX));
    }
}

/// Resolves a path such as `.spec.replicas` or `.spec['a.b']` in a schema. Returns its field names and the
/// schema at its end.
///
/// # Errors
/// If the path is malformed or names no field.
pub(super) fn resolve_path<'s>(
    path: &str,
    schema: &'s Value,
    may_have_brackets: bool,
) -> Result<(Vec<String>, &'s Value), String> {
    const NO_SUCH_FIELD: &str = "does not refer to a valid field";
    const TRUNCATED: &str = "unexpected end of JSON path";
    let mut names = Vec::new();
    let mut found = schema;
    let mut tokens = tokens(path);
    while let Some(token) = tokens.next() {
        let name = match token {
            "." => tokens.next().ok_or(TRUNCATED)?.to_owned(),
            "[" if !may_have_brackets => return Err("array notation is not allowed".to_owned()),
            "[" => {
                let quoted = tokens.next().ok_or(TRUNCATED)?;
                let name = quoted.strip_prefix('\'').and_then(|name| name.strip_suffix('\''));
                let name = name.ok_or_else(|| format!("expected single quoted string but got {quoted}"))?;
                match tokens.next().ok_or(TRUNCATED)? {
                    "]" => name.replace("\\'", "'").replace("\\\\", "\\"),
                    other => return Err(format!("expected ] but got {other}")),
                }
            }
            other => return Err(format!("expected [ or . but got: {other}")),
        };
        let next = if has(found, "properties") {
            at(found, "properties").get(&name)
        } else {
            // Even a boolean allows one more step.
            found.get("additionalProperties").filter(|values| !values.is_null())
        };
        found = next.ok_or(NO_SUCH_FIELD)?;
        names.push(name);
    }
    Ok((names, found))
}

/// Splits a path into dots, brackets, quoted strings and names.
fn tokens(path: &str) -> impl Iterator<Item = &str> {
    let mut rest = path;
    std::iter::from_fn(move || {
        let mut quotes = rest.match_indices('\'').map(|(at, _)| at);
        let length = match rest.find(['.', '[', ']']) {
            _ if rest.starts_with('\'') => {
                let end = quotes.find(|at| *at > 0 && rest.as_bytes()[*at - 1] != b'\\');
                end.map_or(rest.len(), |end| end + 1)
            }
            Some(0) => 1,
            Some(end) => end,
            None => rest.len(),
        };
        let (token, after) = rest.split_at(length);
        rest = after;
        (!token.is_empty()).then_some(token)
    })
}
