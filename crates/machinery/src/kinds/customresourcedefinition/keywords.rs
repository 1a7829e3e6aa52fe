//! One walk through all that a schema says: keywords that may not be there, how lists merge, the texts
//! of rules; and the rules themselves where nothing else is wrong.

use coracle_api::schema::Schema;
use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::lists::{self, ValidationOptions};
use super::rules;
use super::schema::{EMBEDDED, KEEPS_UNKNOWN, META_FIELDS, UNSUPPORTED, has_keyword, inner};
use crate::custom::{self, Costs};
use crate::view::{at, entries, flag, has, list, text};

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];

/// Finds what is wrong with the keywords of a whole object's schema. Its rules are looked at if `values`
/// says what they are about.
pub(super) fn validate(
    schema: &Value,
    values: Option<&Schema>,
    tolerated: ValidationOptions,
    path: &FieldPath<'_>,
    costs: &mut Costs,
    errors: &mut FieldErrors,
) {
    let mut of_rules = FieldErrors::new();
    let place = SchemaContext {
        is_root: true,
        values: values.map(|schema| (schema, Some(1))),
        ..SchemaContext::default()
    };
    let mut walk = Walk { tolerated, costs, errors: &mut *errors, of_rules: &mut of_rules };
    walk.schema(schema, place, path);
    errors.append(&mut of_rules);
}

/// Where a schema stands.
#[derive(Clone, Copy, Default)]
struct SchemaContext<'a> {
    is_root: bool,
    /// Whether it describes metadata or a part of it.
    in_metadata: bool,
    /// Why it may have no default.
    no_default: Option<&'a str>,
    /// The schema above it whose values cannot be found again in an older object.
    unmatched: Option<&'a FieldPath<'a>>,
    /// The values, and how many an object may have, if that has a limit. Rules that others combine have
    /// none.
    values: Option<(&'a Schema, Option<u64>)>,
}

struct Walk<'w> {
    tolerated: ValidationOptions,
    costs: &'w mut Costs,
    errors: &'w mut FieldErrors,
    of_rules: &'w mut FieldErrors,
}

impl Walk<'_> {
    fn schema(&mut self, schema: &Value, place: SchemaContext<'_>, path: &FieldPath<'_>) {
        let told = self.errors.len();
        self.own(schema, place, path);
        self.members(schema, place, path);
        self.combined(schema, place, path);
        self.items(schema, place, path);
        if schema.get(KEEPS_UNKNOWN) == Some(&Value::Bool(false)) {
            let why = "must be true or undefined";
            self.errors.push(FieldError::invalid(path.child(KEEPS_UNKNOWN), false, why));
        }
        lists::validate(schema, self.tolerated, path, self.errors);
        rules::texts(schema, path, self.errors);
        if self.errors.len() == told {
            self.rules(schema, place, path);
        }
    }

    fn own(&mut self, schema: &Value, place: SchemaContext<'_>, path: &FieldPath<'_>) {
        let (ty, at_type) = (text(schema, "type"), path.child("type"));
        if !ty.is_empty() && !TYPES.contains(&ty) {
            self.errors.push(FieldError::not_supported(at_type, ty, &TYPES));
        }
        if let Some(reason) = place.no_default.filter(|_| has(schema, "default")) {
            let why = format!("must not be set {reason}");
            self.errors.push(FieldError::forbidden(path.child("default"), why));
        }
        for name in UNSUPPORTED.into_iter().filter(|name| has_keyword(schema, name)) {
            self.errors.push(FieldError::forbidden(path.child(name), format!("{name} is not supported")));
        }
        if ty == "null" {
            let why = "type cannot be set to null, use nullable as an alternative";
            self.errors.push(FieldError::forbidden(at_type, why));
        }
        if !list(schema, "items").is_empty() {
            let why = "items must be a schema object and not an array";
            self.errors.push(FieldError::forbidden(path.child("items"), why));
        }
        if place.in_metadata && flag(schema, EMBEDDED) {
            let why = "must not be used inside of resource meta";
            self.errors.push(FieldError::forbidden(path.child(EMBEDDED), why));
        }
        if flag(schema, "uniqueItems") {
            let why = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
            self.errors.push(FieldError::forbidden(path.child("uniqueItems"), why));
        }
    }

    fn members(&mut self, schema: &Value, place: SchemaContext<'_>, path: &FieldPath<'_>) {
        let (additional, at_additional) =
            (at(schema, "additionalProperties"), path.child("additionalProperties"));
        let has_properties = entries(schema, "properties").next().is_some();
        if has_properties && !matches!(additional, Value::Null | Value::Bool(true)) {
            let why = "additionalProperties and properties are mutual exclusive";
            self.errors.push(FieldError::forbidden(at_additional, why));
        }
        if additional.is_object() {
            let why = "inside additionalProperties applying to object metadata";
            let no_default = if place.in_metadata { Some(why) } else { place.no_default };
            let values = place.values.and_then(|(values, count)| {
                let max = values.rules.as_ref().and_then(|rules| rules.max_properties);
                Some((values.additional.as_ref()?.schema(), product(count, max)))
            });
            let below = SchemaContext { is_root: false, no_default, values, ..place };
            self.schema(additional, below, &at_additional);
        }
        let at_properties = path.child("properties");
        for (name, property) in entries(schema, "properties") {
            let is_meta = META_FIELDS.contains(&name.as_str()) && (place.is_root || flag(schema, EMBEDDED));
            let why = (is_meta && place.is_root).then(|| format!("in top-level {name}"));
            let values = place.values.and_then(|(values, count)| {
                // Of metadata rules see what all objects have, whatever a schema says of it.
                let field = values.field(name).filter(|_| !(is_meta && name == "metadata"))?;
                Some((field.schema(), count))
            });
            let below = SchemaContext {
                is_root: false,
                in_metadata: place.in_metadata || is_meta,
                no_default: why.as_deref().or(place.no_default),
                values,
                ..place
            };
            self.schema(property, below, &at_properties.key(name));
        }
    }

    fn combined(&mut self, schema: &Value, place: SchemaContext<'_>, path: &FieldPath<'_>) {
        let place = SchemaContext { is_root: false, values: None, ..place };
        if let Some(not) = inner(schema, "not") {
            self.schema(not, place, &path.child("not"));
        }
        for name in ["allOf", "oneOf", "anyOf"] {
            let at_list = path.child(name);
            for (i, one) in list(schema, name).iter().enumerate() {
                self.schema(one, place, &at_list.index(i));
            }
        }
        for name in ["definitions", "dependencies"] {
            let at_map = path.child(name);
            for (name, one) in entries(schema, name).filter(|(_, one)| one.is_object()) {
                self.schema(one, place, &at_map.key(name));
            }
        }
    }

    fn items(&mut self, schema: &Value, place: SchemaContext<'_>, path: &FieldPath<'_>) {
        let is_matched = text(schema, lists::LIST_TYPE) == "map";
        let unmatched = place.unmatched.or((!is_matched).then_some(path));
        let values = place.values.and_then(|(values, count)| {
            let max = values.rules.as_ref().and_then(|rules| rules.max_items);
            Some((values.item()?, product(count, max)))
        });
        let (below, at_items) =
            (SchemaContext { is_root: false, unmatched, values, ..place }, path.child("items"));
        if let Some(items) = inner(schema, "items") {
            self.schema(items, below, &at_items);
        }
        for (i, one) in list(schema, "items").iter().enumerate() {
            self.schema(one, below, &at_items.index(i));
        }
    }

    fn rules(&mut self, schema: &Value, place: SchemaContext<'_>, path: &FieldPath<'_>) {
        let Some((values, count)) = place.values else { return };
        let at_rules = path.child(rules::NAME);
        for (i, rule) in list(schema, rules::NAME).iter().enumerate() {
            let item = at_rules.index(i);
            let compares = custom::check_rule(rule, values, &item, count, self.costs, self.of_rules);
            let optional = at(rule, "optionalOldSelf");
            if let Some(above) = place.unmatched.filter(|_| compares) {
                let why = format!(
                    "oldSelf cannot be used on the uncorrelatable portion of the schema within {above}"
                );
                self.of_rules.push(FieldError::invalid(item.child("rule"), text(rule, "rule"), why));
            } else if !compares && !optional.is_null() {
                let why = "may not be set if oldSelf is not used in rule";
                self.of_rules.push(FieldError::invalid(item.child("optionalOldSelf"), optional.clone(), why));
            }
        }
    }
}

/// How many values there may be in so many others that have at most `max` each.
fn product(count: Option<u64>, max: Option<u64>) -> Option<u64> {
    max.zip(count).map(|(max, count)| max.saturating_mul(count))
}
