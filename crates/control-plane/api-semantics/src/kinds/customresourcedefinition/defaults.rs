//! Validates the defaults in a schema against that schema and its rules.
//!
//! As in kube-apiserver, the defaults below `additionalProperties` are not validated.

use coracle_api::schema::{Schema, builtin};
use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::{Value, json};

use super::schema::{EMBEDDED, META_FIELDS, subschema};
use crate::cel::Budget;
use crate::custom::{self, Rules};
use crate::decode;
use crate::view::{entries, flag};

/// Returns the errors of all defaults in `schema`, of which `structural` is the parsed form.
pub(super) fn validate(schema: &Value, structural: &Schema, path: &FieldPath<'_>) -> FieldErrors {
    let mut validator = Validator { budget: Budget::default(), errors: FieldErrors::new() };
    validator.visit(schema, structural, None, None, path);
    validator.errors
}

/// Normalizes the metadata of the resources in the defaults that are validated.
pub(super) fn normalize_metadata(schema: &mut Value) {
    if let Some(mut default) = schema.get_mut("default").map(Value::take) {
        normalize_resources(&mut default, schema);
        schema["default"] = default;
    }
    schema.get_mut("items").into_iter().for_each(normalize_metadata);
    let properties = schema.get_mut("properties").and_then(Value::as_object_mut);
    properties.into_iter().flat_map(|properties| properties.values_mut()).for_each(normalize_metadata);
}

fn normalize_resources(value: &mut Value, schema: &Value) {
    if flag(schema, EMBEDDED)
        && let Some(metadata) = value.get_mut("metadata")
        && let Some(object_meta) = builtin(custom::OBJECT_META)
    {
        // Invalid metadata is left for validation.
        let mut normalized = if metadata.is_null() { json!({}) } else { metadata.clone() };
        if decode::check_patched(&mut normalized, object_meta).is_ok() {
            *metadata = normalized;
        }
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| normalize_resources(item, &schema["items"])),
        Value::Object(fields) => {
            for (name, field) in fields {
                normalize_resources(
                    field,
                    schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]),
                );
            }
        }
        _ => {}
    }
}

/// Builds a resource that has the given value at some place in its `apiVersion`, `kind` or `metadata`.
type Surround<'a> = &'a dyn Fn(Value) -> Value;

struct Validator {
    /// The CEL cost budget shared by all defaults.
    budget: Budget,
    errors: FieldErrors,
}

impl Validator {
    /// `rules` holds the schema's compiled rules if an ancestor has a default.
    fn visit(
        &mut self,
        schema: &Value,
        structural: &Schema,
        rules: Option<&Rules>,
        surround: Option<Surround<'_>>,
        path: &FieldPath<'_>,
    ) {
        if self.errors.len() >= custom::ERRORS_MAX {
            return;
        }
        let default = schema.get("default");
        // Compiling is expensive, so do it once for all nested defaults.
        let compiled = (default.is_some() && rules.is_none()).then(|| Rules::compile(structural));
        let rules = rules.or(compiled.as_ref());
        if let (Some(default), Some(rules)) = (default, rules) {
            self.check(default, structural, rules, surround, &path.child("default"));
        }

        if let (Some(items), Some(item)) = (subschema(schema, "items"), structural.item()) {
            let in_list = surround.map(|surround| move |value: Value| surround(json!([value])));
            let surround = in_list.as_ref().map(|surround| surround as Surround<'_>);
            self.visit(items, item, rules.map(Rules::items), surround, &path.child("items"));
        }
        let at_properties = path.child("properties");
        for (name, property) in entries(schema, "properties") {
            let Some(field) = structural.declared_field(name) else { continue };
            let is_meta = structural.embedded && META_FIELDS.contains(&name.as_str());
            let surround = if is_meta { Some(&as_resource as Surround<'_>) } else { surround };
            let in_field = surround.map(|surround| move |value: Value| surround(json!({name: value})));
            let surround = in_field.as_ref().map(|surround| surround as Surround<'_>);
            let rules = rules.map(|rules| rules.field(name));
            self.visit(property, field.schema(), rules, surround, &at_properties.key(name));
        }
    }

    fn check(
        &mut self,
        default: &Value,
        schema: &Schema,
        rules: &Rules,
        surround: Option<Surround<'_>>,
        path: &FieldPath<'_>,
    ) {
        if let Some(surround) = surround {
            let found = custom::validate_type_and_metadata(&surround(default.clone()));
            if let Some(error) = found.first() {
                let detail = format!("must result in valid metadata: {error}");
                self.errors.push(FieldError::invalid(path, default.clone(), detail));
                return;
            }
        } else if has_unknown_fields(default, Some(schema), false) {
            self.errors.push(FieldError::invalid(path, default.clone(), "must not have unknown fields"));
        }

        for mut error in custom::validate_default(default, schema, rules, &mut self.budget) {
            error.path = match error.path.as_str() {
                "" | custom::NIL_PATH => path.to_string(),
                below => format!("{path}.{below}"),
            };
            self.errors.push(error);
        }
    }
}

fn as_resource(mut fields: Value) -> Value {
    if let Value::Object(fields) = &mut fields {
        fields.entry("apiVersion").or_insert("validation/v1".into());
        fields.entry("kind").or_insert("Validation".into());
    }
    fields
}

/// Whether pruning would change a value. It does not apply to the metadata of a resource.
fn has_unknown_fields(value: &Value, schema: Option<&Schema>, in_preserved_list: bool) -> bool {
    let preserves = in_preserved_list || schema.is_some_and(|schema| schema.preserve_unknown);
    match value {
        Value::Array(items) => {
            items.iter().any(|item| has_unknown_fields(item, schema.and_then(Schema::item), preserves))
        }
        Value::Object(fields) => {
            fields.iter().any(|(name, field)| match schema.and_then(|schema| schema.child(name)) {
                _ if schema.is_some_and(|schema| schema.embedded) && META_FIELDS.contains(&name.as_str()) => {
                    false
                }
                Some(of) => has_unknown_fields(field, of.from_crd.then_some(of), false),
                None => !preserves,
            })
        }
        _ => false,
    }
}
