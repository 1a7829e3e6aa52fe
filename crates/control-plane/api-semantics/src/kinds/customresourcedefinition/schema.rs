//! Validates a version's schema: the root's keywords, whether it is structural, its defaults, and then each
//! keyword. CEL rules come last, and only where there are no other errors.

use coracle_api::schema::{Schema, builtin, from_crd};
use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::lists::ValidationOptions;
use super::{defaults, keywords, rules, structural};
use crate::custom::{self, Costs};
use crate::decode;
use crate::view::{at, flag, list, text};

pub(super) const EMBEDDED: &str = "x-kubernetes-embedded-resource";
pub(super) const PRESERVE_UNKNOWN: &str = "x-kubernetes-preserve-unknown-fields";
/// The fields that every resource has.
pub(super) const META_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];
/// JSON Schema keywords that CRDs do not support.
pub(super) const UNSUPPORTED: [&str; 6] =
    ["id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref"];
/// Keywords that hold subschemas: a map of them if `true`, otherwise one or a list.
const SUBSCHEMA_KEYWORDS: [(&str, bool); 11] = [
    ("items", false),
    ("allOf", false),
    ("anyOf", false),
    ("oneOf", false),
    ("not", false),
    ("properties", true),
    ("additionalProperties", false),
    ("patternProperties", true),
    ("additionalItems", false),
    ("definitions", true),
    ("dependencies", true),
];
/// Keywords that may also hold something other than a schema, so the body's schema leaves them untyped.
const UNION_KEYWORDS: [&str; 4] = ["items", "additionalProperties", "additionalItems", "dependencies"];
/// The definition that lists a schema's keywords.
const SCHEMA_PROPS: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";
/// Keywords allowed at the root when the status subresource is enabled, with their Go names.
const ROOT_KEYWORDS_WITH_STATUS: [(&str, &str); 22] = [
    ("description", "Description"),
    ("type", "Type"),
    ("format", "Format"),
    ("title", "Title"),
    ("maximum", "Maximum"),
    ("exclusiveMaximum", "ExclusiveMaximum"),
    ("minimum", "Minimum"),
    ("exclusiveMinimum", "ExclusiveMinimum"),
    ("maxLength", "MaxLength"),
    ("minLength", "MinLength"),
    ("pattern", "Pattern"),
    ("maxItems", "MaxItems"),
    ("minItems", "MinItems"),
    ("uniqueItems", "UniqueItems"),
    ("multipleOf", "MultipleOf"),
    ("required", "Required"),
    ("items", "Items"),
    ("properties", "Properties"),
    ("externalDocs", "ExternalDocs"),
    ("example", "Example"),
    (PRESERVE_UNKNOWN, "XPreserveUnknownFields"),
    (rules::NAME, "XValidations"),
];

/// Options for validating a schema.
#[derive(Clone, Copy)]
pub(super) struct SchemaOptions {
    /// Whether the status subresource is enabled.
    pub(super) has_status: bool,
    /// Whether the schema equals the stored one.
    pub(super) is_stored: bool,
    /// The existing violations that it may keep.
    pub(super) tolerated: ValidationOptions,
}

/// Returns the subschema under the keyword `name`; `None` if that is not an object.
pub(super) fn subschema<'s>(schema: &'s Value, name: &str) -> Option<&'s Value> {
    schema.get(name).filter(|inner| inner.is_object())
}

/// Returns all direct subschemas.
pub(super) fn subschemas(schema: &Value) -> Vec<&Value> {
    let mut found: Vec<&Value> = Vec::new();
    for (name, is_map) in SUBSCHEMA_KEYWORDS {
        match schema.get(name) {
            Some(Value::Array(schemas)) => found.extend(schemas),
            Some(Value::Object(schemas)) if is_map => found.extend(schemas.values()),
            Some(one @ Value::Object(_)) => found.push(one),
            _ => {}
        }
    }
    found
}

/// Whether `predicate` holds for a schema or any schema nested in it.
pub(super) fn any(schema: &Value, predicate: fn(&Value) -> bool) -> bool {
    predicate(schema) || subschemas(schema).into_iter().any(|one| any(one, predicate))
}

/// Normalizes a schema for storage: removes a `null` default, and writes whole limits as integers.
pub(super) fn normalize(schema: &mut Value) {
    let Some(schema) = schema.as_object_mut() else { return };
    if schema.get("default") == Some(&Value::Null) {
        schema.remove("default");
    }
    for name in ["maximum", "minimum", "multipleOf"] {
        schema.get_mut(name).into_iter().for_each(decode::normalize_numbers);
    }
    for (name, is_map) in SUBSCHEMA_KEYWORDS {
        let each: fn(&mut Value) = if UNION_KEYWORDS.contains(&name) { normalize_untyped } else { normalize };
        match schema.get_mut(name) {
            Some(Value::Array(schemas)) => schemas.iter_mut().for_each(each),
            Some(Value::Object(schemas)) if is_map => schemas.values_mut().for_each(each),
            Some(schema @ Value::Object(_)) => each(schema),
            _ => {}
        }
    }
}

/// Normalizes a schema that was decoded untyped, silently pruning unknown keywords.
fn normalize_untyped(schema: &mut Value) {
    if let Some(keywords) = builtin(SCHEMA_PROPS).filter(|_| schema.is_object()) {
        decode::prune(schema, keywords);
    }
    normalize(schema);
}

/// Whether a keyword is set; an empty string counts as unset.
pub(super) fn has_keyword(schema: &Value, name: &str) -> bool {
    let value = at(schema, name);
    !value.is_null() && value.as_str() != Some("")
}

/// Validates a schema; `path` is the parent of `openAPIV3Schema`.
pub(super) fn validate(
    schema: &Value,
    options: SchemaOptions,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let path = path.child("openAPIV3Schema");
    let errors_before = errors.len();
    if options.has_status {
        root_with_status(schema, &path, errors);
    }
    if flag(schema, "nullable") {
        errors.push(FieldError::forbidden(path.child("nullable"), "nullable cannot be true at the root"));
    }
    // A schema with such keywords cannot be structural, and is not validated as one.
    let is_unsupported = any(schema, has_unsupported_keywords);
    let structural = if is_unsupported { None } else { to_structural(schema, &path, errors) };
    let mut costs = Costs::new(options.is_stored);
    keywords::validate(schema, structural.as_ref(), options.tolerated, &path, &mut costs, errors);
    if is_unsupported && errors.len() == errors_before {
        errors.push(FieldError::invalid(path, "", "OpenAPIV3Schema 'schema' is not supported"));
    }
    costs.validate_total(&path, errors);
}

/// With the status subresource enabled, the root may have only `ROOT_KEYWORDS_WITH_STATUS`.
fn root_with_status(schema: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let names = schema.as_object().into_iter().flatten().map(|(name, _)| name.as_str());
    let forbidden: Vec<&str> = names
        .filter(|name| has_keyword(schema, name))
        .filter(|name| !ROOT_KEYWORDS_WITH_STATUS.iter().any(|(known, _)| known == name))
        .collect();
    let ty = text(schema, "type");
    // Only the first error is reported, and these keywords come before `type`.
    let is_first = forbidden.iter().any(|name| matches!(*name, "id" | "$schema" | "$ref"));
    if !is_first && !matches!(ty, "" | "object") {
        let detail = "only \"object\" is allowed as the type at the root of the schema if the status subresource is enabled";
        errors.push(FieldError::invalid(path.child("type"), ty, detail));
    } else if !forbidden.is_empty() {
        let known: Vec<&str> = ROOT_KEYWORDS_WITH_STATUS.iter().map(|(_, name)| *name).collect();
        let detail = format!(
            "only [{}] fields are allowed at the root of the schema if the status subresource is enabled",
            known.join(" ")
        );
        errors.push(FieldError::invalid(path, schema.clone(), detail));
    }
}

fn has_unsupported_keywords(schema: &Value) -> bool {
    UNSUPPORTED.into_iter().chain(["$schema"]).any(|name| has_keyword(schema, name))
        || !list(schema, "items").is_empty()
        || schema.get(PRESERVE_UNKNOWN) == Some(&Value::Bool(false))
}

/// Returns the structural schema. If it is not structural or a default is invalid, reports that instead.
fn to_structural(schema: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) -> Option<Schema> {
    let mut found = structural::validate(schema, path);
    if found.is_empty() {
        match from_crd(schema) {
            Ok(structural) => {
                found = defaults::validate(schema, &structural, path);
                if !custom::fails_in_every_release(&found) {
                    errors.append(&mut found);
                    return Some(structural);
                }
            }
            Err(rejected) => found.extend(rejected.into_iter().map(|mut error| {
                error.path = format!("{path}{}", error.path.trim_start_matches("openAPIV3Schema"));
                error
            })),
        }
    }
    errors.append(&mut found);
    None
}
