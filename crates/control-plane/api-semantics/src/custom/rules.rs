//! `x-kubernetes-validations`: CEL rules on the values that a schema describes (KEP-2876).

use coracle_api::Version;
use coracle_api::field::{ErrorType, FieldError, FieldErrors, FieldPath, is_full};
use coracle_api::meta::text;
use coracle_api::schema::{Schema, Subschema, Type};
use serde_json::Value;

use super::ERRORS_MAX;
use super::costs::Costs;
use super::ratcheting::{self, correlate};
use crate::cel::{self, Budget, CelValue, CompileError, EvaluationError, Program};

/// Maximum warnings per object; more would not fit in a response.
const WARNINGS_MAX: usize = 100;

/// The minor version of the first Kubernetes release whose errors show a value, and not the name of its type.
const SHOWS_VALUES_SINCE: u8 = 35;
/// A longer result of a `messageExpression` is not used.
const MESSAGE_BYTES_MAX: usize = 5 * 1024;

/// The compiled rules of a schema, as a tree that omits branches without rules.
#[derive(Debug, Default)]
pub struct Rules {
    own: Vec<Rule>,
    fields: Vec<(String, Rules)>,
    items: Option<Box<Rules>>,
    additional: Option<Box<Rules>>,
}

#[derive(Debug)]
struct Rule {
    /// The program, or its compilation error: a stored CRD may have a rule that does not compile.
    program: Result<Program, CompileError>,
    source: String,
    message: String,
    message_expression: Option<Program>,
    kind: ErrorType,
    /// The rule's `fieldPath`, relative to the value, such as `.spec.replicas`.
    field_path: String,
    /// Whether the rule references `oldSelf`.
    is_transition: bool,
    /// `optionalOldSelf`: whether the rule also runs without an old value.
    old_is_optional: bool,
}

/// Why a rule has no result.
#[derive(Debug, thiserror::Error)]
enum RuleError {
    #[error(transparent)]
    Compile(CompileError),
    #[error(transparent)]
    Evaluate(EvaluationError),
}

impl Rules {
    /// Compiles the rules of a schema.
    #[must_use]
    pub fn compile(schema: &Schema) -> Self {
        let below = |node: &Option<Subschema>| {
            let rules =
                node.as_ref().map(|node| Self::compile(node.schema())).filter(|rules| !rules.is_empty());
            rules.map(Box::new)
        };
        let declared = schema.rules.as_ref().map(|rules| rules.validations.as_slice()).unwrap_or_default();
        let fields = schema.fields.iter().filter_map(|field| schema.declared_field(&field.name));
        let fields = fields.map(|field| (field.name.to_string(), Self::compile(field.schema())));
        Self {
            own: declared.iter().map(|rule| Rule::compile(rule, schema)).collect(),
            fields: fields.filter(|(_, rules)| !rules.is_empty()).collect(),
            items: below(&schema.items),
            additional: below(&schema.additional),
        }
    }

    /// The empty rule set.
    const NONE: &'static Self = &Self { own: Vec::new(), fields: Vec::new(), items: None, additional: None };

    /// The rules of a field.
    #[must_use]
    pub fn field(&self, name: &str) -> &Self {
        let found = self.fields.iter().find(|(known, _)| known == name);
        found.map_or(Self::NONE, |(_, rules)| rules)
    }

    /// The rules of a list's items.
    #[must_use]
    pub fn items(&self) -> &Self {
        self.items.as_deref().unwrap_or(Self::NONE)
    }

    /// The rules of `additionalProperties`.
    #[must_use]
    pub fn additional(&self) -> &Self {
        self.additional.as_deref().unwrap_or(Self::NONE)
    }

    /// Whether there are no rules at any depth.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.own.is_empty() && self.fields.is_empty() && self.items.is_none() && self.additional.is_none()
    }

    /// Whether all rules compiled. CRD validation reports those that did not.
    pub(super) fn all_compiled(&self) -> bool {
        let inner = self.items.iter().chain(&self.additional).map(|rules| &**rules);
        let mut below = self.fields.iter().map(|(_, rules)| rules).chain(inner);
        self.own.iter().all(|rule| rule.program.is_ok()) && below.all(Self::all_compiled)
    }

    /// Evaluates the rules on an object. A failure on an unchanged value is only a warning, except for
    /// transition rules.
    pub(super) fn validate(
        &self,
        object: &Value,
        old: Option<&Value>,
        schema: &Schema,
        release: Version,
        errors: &mut FieldErrors,
        warnings: &mut FieldErrors,
    ) {
        let mut validator = Validator { release, budget: Budget::default(), errors, warnings };
        validator.visit(self, object, (old, false), schema, &FieldPath::ROOT);
    }

    /// Evaluates the rules on a default, once as a create and once as a no-op update. The more expensive of
    /// the two is charged to the budget, as in kube-apiserver.
    pub(super) fn validate_default(
        &self,
        default: &Value,
        schema: &Schema,
        budget: &mut Budget,
        errors: &mut FieldErrors,
    ) {
        let mut left = budget.clone();
        // The emulated release is not known here, and comparisons of sets depend on it.
        let change = Version::v1(cel::EXACT_SETS_SINCE);
        for releases in [Version::ALL.start..change, change..Version::ALL.end] {
            let mut found = FieldErrors::new();
            for old in [None, Some(default)] {
                let mut validator = Validator {
                    release: releases.start,
                    budget: budget.clone(),
                    errors: &mut found,
                    warnings: &mut Vec::new(),
                };
                validator.visit(self, default, (old, false), schema, &FieldPath::ROOT);
                left = left.min(validator.budget);
                if !found.is_empty() {
                    break;
                }
            }
            for mut error in found {
                error.releases =
                    error.releases.start.max(releases.start)..error.releases.end.min(releases.end);
                errors.extend((!error.releases.is_empty()).then_some(error));
            }
        }
        *budget = left;
    }
}

impl Rule {
    fn compile(declared: &Value, schema: &Schema) -> Self {
        let source = text(declared, "rule").to_owned();
        let flag = |name: &str| declared.get(name).and_then(Value::as_bool).unwrap_or_default();
        let old_is_optional = flag("optionalOldSelf");
        let message_expression = text(declared, "messageExpression");
        let program = Program::compile_rule(&source, schema, old_is_optional);
        Self {
            is_transition: program.as_ref().is_ok_and(|program| program.uses("oldSelf")),
            program,
            message: text(declared, "message").to_owned(),
            message_expression: Program::compile_rule(message_expression, schema, old_is_optional)
                .ok()
                .filter(|_| !message_expression.is_empty()),
            kind: match text(declared, "reason") {
                "FieldValueForbidden" => ErrorType::Forbidden,
                "FieldValueRequired" => ErrorType::Required,
                "FieldValueDuplicate" => ErrorType::Duplicate,
                _ => ErrorType::Invalid,
            },
            field_path: normalize_path(text(declared, "fieldPath"), schema),
            old_is_optional,
            source,
        }
    }
}

/// Rewrites a `fieldPath` as errors show it: with a dot before a property, and brackets around the key of a map.
fn normalize_path(mut rest: &str, mut schema: &Schema) -> String {
    let mut path = String::new();
    while !rest.is_empty() {
        let step = match rest.strip_prefix("['") {
            Some(quoted) => quoted.split_once("']"),
            None => rest
                .strip_prefix('.')
                .map(|plain| plain.split_at(plain.find(['.', '[']).unwrap_or(plain.len()))),
        };
        let Some((name, after)) = step else { break };
        let Some(child) = schema.child(name) else { break };
        path += &if schema.is_map() { format!("[{name}]") } else { format!(".{name}") };
        schema = child;
        rest = after;
    }
    path += rest;
    if path.starts_with('[') { format!(".{path}") } else { path }
}

struct Validator<'e> {
    release: Version,
    budget: Budget,
    errors: &'e mut FieldErrors,
    warnings: &'e mut FieldErrors,
}

impl Validator<'_> {
    /// `old` is the correlated old value, if any; `is_unchanged` is whether an ancestor is unchanged.
    fn visit(
        &mut self,
        rules: &Rules,
        value: &Value,
        (old, is_unchanged): (Option<&Value>, bool),
        schema: &Schema,
        path: &FieldPath<'_>,
    ) {
        if self.errors.len() >= ERRORS_MAX || self.budget.is_spent() {
            return;
        }
        let is_unchanged = is_unchanged || ratcheting::is_unchanged(value, old, schema);
        if !rules.own.is_empty() {
            self.run_rules(&rules.own, value, (old, is_unchanged), schema, path);
        }
        for (name, rules) in &rules.fields {
            if let (Some(value), Some(field)) = (non_null(value, name), schema.declared_field(name)) {
                let old = old.and_then(|old| non_null(old, name));
                self.visit(rules, value, (old, is_unchanged), field.schema(), &path.child(name));
            }
        }
        if let (Some(rules), Some(of), Some(items)) = (&rules.items, schema.item(), value.as_array()) {
            let before = correlate(items, old, &schema.list_type);
            for (at, (item, old)) in items.iter().zip(before).enumerate() {
                if !item.is_null() {
                    self.visit(rules, item, (old, is_unchanged), of, &path.index(at));
                }
            }
        }
        if let (Some(rules), Some(node), Some(members)) =
            (&rules.additional, &schema.additional, value.as_object())
        {
            let members =
                members.iter().filter(|(name, value)| schema.field(name).is_none() && !value.is_null());
            for (name, member) in members {
                let old = old.and_then(|old| non_null(old, name));
                self.visit(rules, member, (old, is_unchanged), node.schema(), &path.key(name));
            }
        }
    }

    /// Runs the rules of one value.
    fn run_rules(
        &mut self,
        rules: &[Rule],
        value: &Value,
        (old, is_unchanged): (Option<&Value>, bool),
        schema: &Schema,
        path: &FieldPath<'_>,
    ) {
        let current = cel::from_json_with_schema(value, schema, self.release);
        let before = old.filter(|_| rules.iter().any(|rule| rule.is_transition));
        let before = before.map(|old| cel::from_json_with_schema(old, schema, self.release));
        for rule in rules {
            // A transition rule is skipped without an old value, unless `optionalOldSelf` is set.
            if rule.is_transition && old.is_none() && !rule.old_is_optional {
                continue;
            }
            let before = before.clone();
            let before = if rule.old_is_optional { before.into() } else { before.unwrap_or_default() };
            let variables = [("self", current.clone()), ("oldSelf", before)];
            let mut evaluate = |program: &Program| program.evaluate(&variables, &mut self.budget);
            let outcome = match &rule.program {
                Ok(program) => evaluate(program).map_err(RuleError::Evaluate),
                Err(error) => Err(RuleError::Compile(error.clone())),
            };
            let is_too_costly = matches!(outcome, Err(RuleError::Evaluate(EvaluationError::CostLimit)));
            let is_false = outcome.is_ok();
            let found = rule.validate(outcome, value, schema, path, evaluate);
            if is_too_costly {
                self.errors.extend(found);
                return self.budget.exhaust();
            }
            if self.budget.is_spent() {
                let message = "validation failed due to running out of cost budget, no further validation rules will be run";
                self.errors.push(FieldError::invalid(path, type_name(schema), message));
                return;
            }
            if !is_unchanged || rule.is_transition || !is_false {
                self.errors.extend(found);
            } else if self.warnings.len() < WARNINGS_MAX {
                self.warnings.extend(found);
            }
        }
    }
}

impl Rule {
    /// Returns the rule's error if `outcome` is a failure, once for each range of releases with another wording.
    fn validate(
        &self,
        outcome: Result<CelValue, RuleError>,
        value: &Value,
        schema: &Schema,
        path: &FieldPath<'_>,
        mut evaluate: impl FnMut(&Program) -> Result<CelValue, EvaluationError>,
    ) -> FieldErrors {
        let error = match outcome {
            Ok(CelValue::Bool(true)) => return FieldErrors::new(),
            Ok(_) => {
                let message = self.message_expression.as_ref().and_then(|program| evaluate(program).ok());
                let message = message.and_then(|message| match message {
                    CelValue::String(text) => Some(text.trim().to_owned()),
                    _ => None,
                });
                let message = message.filter(|text| {
                    !text.is_empty() && !text.contains('\n') && text.len() <= MESSAGE_BYTES_MAX
                });
                let message =
                    message.or_else(|| Some(self.message.trim().to_owned()).filter(|text| !text.is_empty()));
                let detail = message.unwrap_or_else(|| format!("failed rule: {}", self.source.trim()));
                let path = format!("{path}{}", self.field_path);
                let path = path.trim_start_matches('.');
                let detail = if self.kind == ErrorType::Duplicate { String::new() } else { detail };
                let shown = (!value.is_object() && !value.is_array()).then(|| value.clone());
                let error = |shown| FieldError::new(path, self.kind, shown, detail.clone());
                return vec![
                    error(Some(type_name(schema).into())).before(SHOWS_VALUES_SINCE),
                    error(shown).since(SHOWS_VALUES_SINCE),
                ];
            }
            Err(error) => error,
        };
        let which = if self.message.is_empty() { self.source.trim() } else { self.message.trim() };
        let why = match &error {
            RuleError::Evaluate(EvaluationError::NoSuchOverload) => format!(
                "'{error}': call arguments did not match a supported operator, function or macro signature for rule: \
                 {which}"
            ),
            RuleError::Evaluate(EvaluationError::CostLimit) => format!(
                "'{error}': no further validation rules will be run due to call cost exceeds limit for rule: {which}"
            ),
            _ => format!("{error} evaluating rule: {which}"),
        };
        vec![FieldError::invalid(path, type_name(schema), why)]
    }
}

fn type_name(schema: &Schema) -> &'static str {
    match schema.ty {
        Type::Object => "object",
        Type::Array => "array",
        Type::String => "string",
        Type::Boolean => "boolean",
        Type::Integer => "integer",
        Type::Number => "number",
        Type::Any | Type::IntOrString | Type::Quantity => "",
    }
}

fn non_null<'v>(object: &'v Value, name: &str) -> Option<&'v Value> {
    object.get(name).filter(|value| !value.is_null())
}

/// Validates the expressions of the CRD rule at `path`, which applies to values of `schema`. `cardinality` is
/// the maximum number of such values per object, if bounded. Returns whether it is a transition rule.
pub fn check(
    rule: &Value,
    schema: &Schema,
    path: &FieldPath<'_>,
    cardinality: Option<u64>,
    costs: &mut Costs,
    errors: &mut FieldErrors,
) -> bool {
    if is_full(errors) {
        return false;
    }

    let optional = rule.get("optionalOldSelf").and_then(Value::as_bool).unwrap_or_default();
    let shown = as_go_struct(rule);
    let is_stored = costs.is_stored();
    let compile = |name: &str, expected: cel::OutputType, errors: &mut FieldErrors| {
        let (subject, prefix) =
            if name == "rule" { ("cel expression", "") } else { (name, "messageExpression ") };
        let invalid = |detail: String| {
            FieldError::new(path.child(name), ErrorType::Invalid, None, format!("{shown}: {detail}"))
        };
        match Program::compile_rule(text(rule, name), schema, optional) {
            Ok(program) if program.result == expected => {
                if let Some((release, error)) = &program.first_release
                    && !is_stored
                {
                    errors.push(invalid(format!("{prefix}{error}")).before(*release));
                }
                let Some(error) = &program.constant_error else { return Some(program) };
                let subject = if name == "rule" { "program" } else { name };
                errors.push(invalid(format!("{subject} instantiation failed: {error}")));
            }
            Ok(_) => errors.push(invalid(format!("{subject} must evaluate to a {expected}"))),
            Err(error) => errors.push(invalid(format!("{prefix}{error}"))),
        }
        None
    };

    let Some(program) = compile("rule", cel::OutputType::Bool, errors) else { return false };
    costs.add(&program, schema, optional, cardinality, ("rule", path.child("rule")), errors);
    let name = "messageExpression";
    if !text(rule, name).is_empty()
        && let Some(message) = compile(name, cel::OutputType::String, errors)
    {
        // kube-apiserver counts a message once, however many values can fail.
        costs.add(&message, schema, optional, Some(1), (name, path.child(name)), errors);
    }
    program.uses("oldSelf")
}

/// Formats a rule as kube-apiserver quotes it: as its internal type, with Go's order of fields and its escapes.
fn as_go_struct(rule: &Value) -> String {
    let string = |name: &str| Value::from(text(rule, name));
    let json = format!(
        r#"{{"Rule":{},"Message":{},"MessageExpression":{},"Reason":{},"FieldPath":{},"OptionalOldSelf":{}}}"#,
        string("rule"),
        string("message"),
        string("messageExpression"),
        rule["reason"],
        string("fieldPath"),
        rule["optionalOldSelf"],
    );
    json.replace('<', r"\u003c").replace('>', r"\u003e").replace('&', r"\u0026")
}
