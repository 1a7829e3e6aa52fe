//! One pass over a schema that validates its keywords, list types and rule fields, and compiles the CEL rules
//! where there are no other errors.

use coracle_api::schema::{Schema, Type};
use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::lists::{self, ValidationOptions};
use super::rules;
use super::schema::{EMBEDDED, META_FIELDS, PRESERVE_UNKNOWN, UNSUPPORTED, has_keyword, subschema};
use crate::cel;
use crate::custom::{self, Costs};
use crate::view::{at, entries, flag, has, list, text};

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];

/// Validates the keywords of a root schema. CEL rules are compiled only if `structural` is given.
pub(super) fn validate(
    schema: &Value,
    structural: Option<&Schema>,
    options: ValidationOptions,
    path: &FieldPath<'_>,
    costs: &mut Costs,
    errors: &mut FieldErrors,
) {
    let mut rule_errors = FieldErrors::new();
    let context = SchemaContext {
        is_root: true,
        structural: structural.map(|schema| (schema, Some(1))),
        ..SchemaContext::default()
    };
    let mut walk = Walk { options, costs, errors: &mut *errors, rule_errors: &mut rule_errors };
    walk.schema(schema, context, path);
    errors.append(&mut rule_errors);
}

/// The position of a schema in the tree.
#[derive(Clone, Copy, Default)]
struct SchemaContext<'a> {
    is_root: bool,
    /// Whether it describes metadata or a part of it.
    in_metadata: bool,
    /// The reason why a default is forbidden here, if it is.
    no_default: Option<&'a str>,
    /// The path of the enclosing list whose items cannot be correlated with those of the old object.
    uncorrelatable: Option<&'a FieldPath<'a>>,
    /// The structural schema and its maximum cardinality, if bounded. `None` inside `allOf` and the like.
    structural: Option<(&'a Schema, Option<u64>)>,
    /// Whether it or an ancestor has rules. kube-apiserver then derives its CEL type from that of its parent.
    in_rule_scope: bool,
    /// Whether that derivation fails, so that it cannot have rules.
    lacks_type: bool,
}

impl<'a> SchemaContext<'a> {
    /// The context of items or map values. An int-or-string has no type for them.
    fn of_elements(self) -> Self {
        let is_union = self.structural.is_some_and(|(structural, _)| structural.ty == Type::IntOrString);
        Self { lacks_type: self.lacks_type || (self.in_rule_scope && is_union), ..self }
    }

    /// Returns the structural schema and the cardinality of a child of `schema`.
    fn child(
        &self,
        schema: &Value,
        select: impl FnOnce(&'a Schema) -> Option<&'a Schema>,
    ) -> Option<(&'a Schema, Option<u64>)> {
        let (structural, count) = self.structural?;
        let rules = structural.rules.as_deref();
        let max = match text(schema, "type") {
            "array" => rules.and_then(|rules| rules.max_items),
            "object" if has(schema, "additionalProperties") => rules.and_then(|rules| rules.max_properties),
            _ => Some(1),
        };
        let max = max.map(|max| max.max(0).unsigned_abs());
        Some((select(structural)?, max.zip(count).map(|(max, count)| max.saturating_mul(count))))
    }
}

struct Walk<'w> {
    options: ValidationOptions,
    costs: &'w mut Costs,
    errors: &'w mut FieldErrors,
    rule_errors: &'w mut FieldErrors,
}

impl Walk<'_> {
    fn schema(&mut self, schema: &Value, mut context: SchemaContext<'_>, path: &FieldPath<'_>) {
        let errors_before = self.errors.len();
        context.in_rule_scope |= !list(schema, rules::NAME).is_empty();
        context.lacks_type |= context.in_rule_scope
            && context.structural.is_some_and(|(structural, _)| !cel::is_typed(structural));
        self.keywords(schema, context, path);
        self.properties(schema, context, path);
        self.junctors(schema, context, path);
        self.items(schema, context, path);
        if schema.get(PRESERVE_UNKNOWN) == Some(&Value::Bool(false)) {
            let detail = "must be true or undefined";
            self.errors.push(FieldError::invalid(path.child(PRESERVE_UNKNOWN), false, detail));
        }
        lists::validate(schema, self.options, path, self.errors);
        rules::validate(schema, path, self.errors);
        if self.errors.len() == errors_before {
            self.rules(schema, context, path);
        }
    }

    fn keywords(&mut self, schema: &Value, context: SchemaContext<'_>, path: &FieldPath<'_>) {
        let ty = text(schema, "type");
        let at_type = path.child("type");
        if !ty.is_empty() && !TYPES.contains(&ty) {
            self.errors.push(FieldError::not_supported(at_type, ty, &TYPES));
        }
        if let Some(reason) = context.no_default.filter(|_| has(schema, "default")) {
            let detail = format!("must not be set {reason}");
            self.errors.push(FieldError::forbidden(path.child("default"), detail));
        }
        for name in UNSUPPORTED.into_iter().filter(|name| has_keyword(schema, name)) {
            self.errors.push(FieldError::forbidden(path.child(name), format!("{name} is not supported")));
        }
        if ty == "null" {
            let detail = "type cannot be set to null, use nullable as an alternative";
            self.errors.push(FieldError::forbidden(at_type, detail));
        }
        if !list(schema, "items").is_empty() {
            let detail = "items must be a schema object and not an array";
            self.errors.push(FieldError::forbidden(path.child("items"), detail));
        }
        if context.in_metadata && flag(schema, EMBEDDED) {
            let detail = "must not be used inside of resource meta";
            self.errors.push(FieldError::forbidden(path.child(EMBEDDED), detail));
        }
        if flag(schema, "uniqueItems") {
            let detail = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
            self.errors.push(FieldError::forbidden(path.child("uniqueItems"), detail));
        }
    }

    fn properties(&mut self, schema: &Value, context: SchemaContext<'_>, path: &FieldPath<'_>) {
        let additional = at(schema, "additionalProperties");
        let at_additional = path.child("additionalProperties");
        let has_properties = entries(schema, "properties").next().is_some();
        if has_properties && !matches!(additional, Value::Null | Value::Bool(true)) {
            let detail = "additionalProperties and properties are mutual exclusive";
            self.errors.push(FieldError::forbidden(at_additional, detail));
        }
        if additional.is_object() {
            let detail = "inside additionalProperties applying to object metadata";
            let no_default = if context.in_metadata { Some(detail) } else { context.no_default };
            let structural =
                context.child(schema, |structural| Some(structural.additional.as_ref()?.schema()));
            let below = SchemaContext { is_root: false, no_default, structural, ..context.of_elements() };
            self.schema(additional, below, &at_additional);
        }
        let at_properties = path.child("properties");
        for (name, property) in entries(schema, "properties") {
            let is_meta = META_FIELDS.contains(&name.as_str()) && (context.is_root || flag(schema, EMBEDDED));
            let detail = (is_meta && context.is_root).then(|| format!("in top-level {name}"));
            let structural =
                context.child(schema, |structural| Some(structural.declared_field(name)?.schema()));
            let below = SchemaContext {
                is_root: false,
                in_metadata: context.in_metadata || is_meta,
                no_default: detail.as_deref().or(context.no_default),
                structural,
                ..context
            };
            self.schema(property, below, &at_properties.key(name));
        }
    }

    fn junctors(&mut self, schema: &Value, context: SchemaContext<'_>, path: &FieldPath<'_>) {
        let context = SchemaContext { is_root: false, structural: None, ..context };
        if let Some(not) = subschema(schema, "not") {
            self.schema(not, context, &path.child("not"));
        }
        for name in ["allOf", "oneOf", "anyOf"] {
            let at_list = path.child(name);
            for (i, one) in list(schema, name).iter().enumerate() {
                self.schema(one, context, &at_list.index(i));
            }
        }
        for name in ["definitions", "dependencies"] {
            let at_map = path.child(name);
            for (name, one) in entries(schema, name).filter(|(_, one)| one.is_object()) {
                self.schema(one, context, &at_map.key(name));
            }
        }
    }

    fn items(&mut self, schema: &Value, context: SchemaContext<'_>, path: &FieldPath<'_>) {
        let is_correlatable = text(schema, lists::LIST_TYPE) == "map";
        let uncorrelatable = context.uncorrelatable.or((!is_correlatable).then_some(path));
        let structural = context.child(schema, Schema::item);
        let below = SchemaContext { is_root: false, uncorrelatable, structural, ..context.of_elements() };
        let at_items = path.child("items");
        if let Some(items) = subschema(schema, "items") {
            self.schema(items, below, &at_items);
        }
        for (i, one) in list(schema, "items").iter().enumerate() {
            self.schema(one, below, &at_items.index(i));
        }
    }

    fn rules(&mut self, schema: &Value, context: SchemaContext<'_>, path: &FieldPath<'_>) {
        let Some((structural, count)) = context.structural else { return };
        let at_rules = path.child(rules::NAME);
        if !list(schema, rules::NAME).is_empty() && context.lacks_type {
            let detail = "internal error: failed to construct type information for x-kubernetes-validations rules: \
                          unable to convert structural schema to CEL declarations";
            self.rule_errors.push(FieldError::internal(at_rules, detail));
            return;
        }
        for (i, rule) in list(schema, rules::NAME).iter().enumerate() {
            let item = at_rules.index(i);
            let is_transition =
                custom::check_rule(rule, structural, &item, count, self.costs, self.rule_errors);
            let optional = at(rule, "optionalOldSelf");
            if let Some(above) = context.uncorrelatable.filter(|_| is_transition) {
                let detail = format!(
                    "oldSelf cannot be used on the uncorrelatable portion of the schema within {above}"
                );
                self.rule_errors.push(FieldError::invalid(item.child("rule"), text(rule, "rule"), detail));
            } else if !is_transition && !optional.is_null() {
                let detail = "may not be set if oldSelf is not used in rule";
                self.rule_errors.push(FieldError::invalid(
                    item.child("optionalOldSelf"),
                    optional.clone(),
                    detail,
                ));
            }
        }
    }
}
