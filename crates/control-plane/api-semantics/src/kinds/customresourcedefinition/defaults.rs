//! Validates the defaults in a schema against that schema and its rules.
//!
//! As in kube-apiserver, the defaults below `additionalProperties` are not validated.

use coracle_api::schema::Schema;
use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::{Value, json};

use super::schema::{META_FIELDS, subschema};
use crate::cel::Budget;
use crate::custom::{self, Rules};
use crate::view::entries;

/// Returns the errors of all defaults in `schema`, of which `structural` is the parsed form.
pub(super) fn validate(schema: &Value, structural: &Schema, path: &FieldPath<'_>) -> FieldErrors {
    let mut validator = Validator { budget: Budget::default(), errors: FieldErrors::new() };
    validator.visit(schema, structural, None, None, path);
    validator.errors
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
        } else if has_unknown_fields(default, schema) {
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
fn has_unknown_fields(value: &Value, schema: &Schema) -> bool {
    match value {
        Value::Array(items) => {
            schema.item().is_some_and(|of| items.iter().any(|item| has_unknown_fields(item, of)))
        }
        Value::Object(fields) => fields.iter().any(|(name, field)| match schema.child(name) {
            _ if schema.embedded && META_FIELDS.contains(&name.as_str()) => false,
            Some(of) => of.from_crd && has_unknown_fields(field, of),
            None => !schema.preserve_unknown,
        }),
        _ => false,
    }
}
