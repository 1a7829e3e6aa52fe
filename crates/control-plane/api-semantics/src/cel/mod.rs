//! CEL, the language of validation rules and admission policies.
//!
//! The crate `cel` provides the parser. This module adds stack overflow protection (`tokens`), newer `macros`,
//! type checking so that a bad rule is rejected on write (`check` over the overloads in `functions`), error
//! positions (`position`), and an evaluator (`lower`, `evaluate`) with Kubernetes' functions (`library`) and
//! schema-typed values (`convert`). The cost is bounded from the schema when a rule is written (`estimate`), and metered
//! when it is evaluated (`cost`).

mod authorizer;
mod check;
mod convert;
mod cost;
mod equality;
mod error;
mod estimate;
mod evaluate;
mod formats;
mod functions;
mod library;
mod lower;
mod macros;
mod parse;
mod position;
mod quantity;
mod request;
mod semver;
mod timestamp;
mod tokens;
mod types;
mod value;

use std::fmt;

use cel::common::ast::{Expr, IdedExpr, LiteralValue, SourceInfo};
use coracle_api::schema::Schema;

use check::Findings;

pub use authorizer::{CheckAttributes, CheckAuthorizer, Decision, authorizer};
pub(crate) use convert::EXACT_SETS_SINCE;
pub use convert::{from_json, from_json_with_schema};
pub use error::{CompileError, EvaluationError, ExpressionError};
pub use estimate::Size;
pub use request::{namespace_type, request_type};
pub use types::{Type, is_typed};
pub use value::Value as CelValue;

/// The cost budget shared by all evaluations of one request, in steps (kube-apiserver's figure).
const BUDGET: u64 = 10_000_000;

/// The remaining cost budget of a request; `None` once it is exceeded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Budget(Option<u64>);

impl Default for Budget {
    fn default() -> Self {
        Self(Some(BUDGET))
    }
}

impl Budget {
    /// Whether the budget is exceeded, so that nothing more may be evaluated.
    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.0.is_none()
    }

    /// Prevents further evaluations.
    pub(crate) fn exhaust(&mut self) {
        self.0 = None;
    }

    fn charge(&mut self, cost: u64) -> Result<(), EvaluationError> {
        self.0 = self.0.and_then(|left| left.checked_sub(cost));
        if self.is_spent() {
            return Err(EvaluationError::BudgetSpent);
        }
        Ok(())
    }
}

/// How many values of a schema one request can hold.
#[must_use]
pub fn max_cardinality(schema: &Schema) -> u64 {
    estimate::max_cardinality(schema)
}

/// A compiled expression and its result type.
#[derive(Debug)]
pub struct Program {
    /// The AST after macro expansion; costs are estimated from it.
    expression: IdedExpr,
    /// The tree that is evaluated.
    lowered: evaluate::Node,
    /// The error of a constant part, such as `int('a')`. kube-apiserver evaluates these in advance.
    pub constant_error: Option<EvaluationError>,
    /// The static result type.
    pub result: OutputType,
    /// The minor version of the first Kubernetes release that accepts it as a new expression, and the error of earlier
    /// ones. `None` if all do.
    pub first_release: Option<(u8, CompileError)>,
}

/// The type of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutputType {
    /// True or false.
    Bool,
    /// A string.
    String,
    /// `null`.
    Null,
    /// Known only at run time.
    Dyn,
    /// Any other type, by name.
    Other(String),
}

impl fmt::Display for OutputType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bool => "bool",
            Self::String => "string",
            Self::Null => "null_type",
            Self::Dyn => "dyn",
            Self::Other(name) => name,
        })
    }
}

impl From<&Type<'_>> for OutputType {
    fn from(ty: &Type<'_>) -> Self {
        match ty {
            Type::Bool => Self::Bool,
            Type::String => Self::String,
            Type::Null => Self::Null,
            Type::Dyn => Self::Dyn,
            other => Self::Other(other.to_string()),
        }
    }
}

/// Returns the type of `source` with `variables` in scope, so that it can be declared as a variable of other
/// expressions.
///
/// # Errors
/// If the expression is invalid.
pub fn type_of<'s>(source: &str, variables: &[(&str, Type<'s>)]) -> Result<Type<'s>, ExpressionError> {
    let (expression, _, findings) = parse_and_check(source, variables, macros::expand, None)?;
    match lower::lower(&expression, &findings) {
        (_, Some(error)) => Err(ExpressionError::Constant(error)),
        (_, None) => Ok(findings.ty),
    }
}

/// Parses an expression, expands its macros and type-checks it.
fn parse_and_check<'s>(
    source: &str,
    variables: &[(&str, Type<'s>)],
    expand: fn(&mut IdedExpr) -> Result<(), String>,
    schema: Option<&'s Schema>,
) -> Result<(IdedExpr, SourceInfo, Findings<'s>), CompileError> {
    let (mut expression, offsets) = parse::parse(source).map_err(|report| CompileError { report })?;
    let found = match expand(&mut expression) {
        Ok(()) => check::check(&expression, variables, schema),
        Err(message) => Err(vec![message.into()]),
    };
    let found = found.and_then(|findings| match formats::check_literals(&mut expression) {
        Ok(()) => Ok(findings),
        Err(error) => Err(vec![error]),
    });
    let findings = found
        .map_err(|errors| CompileError { report: position::format_type_errors(source, &offsets, &errors) })?;
    Ok((expression, offsets, findings))
}

impl Program {
    /// Compiles `source` with `variables` in scope.
    ///
    /// # Errors
    /// The compilation error, worded as by kube-apiserver.
    pub fn compile(source: &str, variables: &[(&str, Type<'_>)]) -> Result<Self, CompileError> {
        Ok(Self::new(source, parse_and_check(source, variables, macros::expand, None)?))
    }

    /// Compiles an expression of a CRD, in which `self` is a value of `schema`.
    ///
    /// # Errors
    /// See [`Program::compile`].
    pub fn compile_rule(source: &str, schema: &Schema, old_is_optional: bool) -> Result<Self, CompileError> {
        let ty = Type::from_schema(schema);
        let old = if old_is_optional { Type::Optional(Box::new(ty.clone())) } else { ty.clone() };
        let variables = [("self", ty), ("oldSelf", old)];
        Ok(Self::new(source, parse_and_check(source, &variables, macros::expand, Some(schema))?))
    }

    /// Compiles `source`, allowing `cel.bind(name, value, expression)`.
    ///
    /// # Errors
    /// See [`Program::compile`].
    pub fn compile_with_bind(source: &str, variables: &[(&str, Type<'_>)]) -> Result<Self, CompileError> {
        Ok(Self::new(source, parse_and_check(source, variables, macros::expand_with_bindings, None)?))
    }

    fn new(source: &str, (expression, offsets, findings): (IdedExpr, SourceInfo, Findings<'_>)) -> Self {
        let (lowered, constant_error) = lower::lower(&expression, &findings);
        let first_release = findings.newest_function.map(|(release, error)| {
            let location = position::from_node_id(source, &offsets, error.id);
            (release, CompileError { report: position::format_error(source, location, &error.message) })
        });
        Self { expression, lowered, constant_error, result: OutputType::from(&findings.ty), first_release }
    }

    /// Whether the expression references `variable`.
    #[must_use]
    pub fn uses(&self, variable: &str) -> bool {
        self.expression.references().has_variable(variable)
    }

    /// Whether the expression has `name` as a field or as a string, as in `a.name` and `a['name']`.
    #[must_use]
    pub fn mentions(&self, name: &str) -> bool {
        let mut expression = self.expression.clone();
        let mut pending = vec![&mut expression];
        while let Some(part) = pending.pop() {
            match &part.expr {
                Expr::Select(select) if select.field == name => return true,
                Expr::Literal(LiteralValue::String(text)) if text.inner() == name => return true,
                _ => {}
            }
            pending.extend(macros::subexpressions(&mut part.expr));
        }
        false
    }

    /// Returns the worst-case cost with `variables` at their maximum sizes.
    #[must_use]
    pub fn estimate(&self, variables: &[(&str, Size<'_>)]) -> u64 {
        estimate::worst_case(&self.expression, variables)
    }

    /// Evaluates the program.
    ///
    /// # Errors
    /// If the cost exceeds the limit or the budget, or evaluation fails.
    pub fn evaluate(
        &self,
        variables: &[(&str, CelValue)],
        budget: &mut Budget,
    ) -> Result<CelValue, EvaluationError> {
        if budget.is_spent() {
            return Err(EvaluationError::BudgetSpent);
        }
        let (outcome, steps) = evaluate::evaluate(&self.lowered, variables);
        budget.charge(steps)?;
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn run(source: &str, object: &Value) -> Result<CelValue, String> {
        let program = Program::compile(source, &[("self", Type::Dyn)]).map_err(|error| error.to_string())?;
        let outcome = program.evaluate(&[("self", from_json(object))], &mut Budget::default());
        outcome.map_err(|error| error.to_string())
    }

    #[test]
    fn evaluates_expressions() {
        let object = json!({"a": 3, "names": ["x", "yy"], "labels": {"k": "v"}});
        let rows = [
            ("self.a > 2 && self.names.all(n, size(n) < 3)", true),
            ("self.names.exists(n, n.startsWith('y')) && 'k' in self.labels", true),
            ("has(self.missing) || self.labels['k'] != 'v'", false),
            ("self.names.map(n, n + '!') == ['x!', 'yy!']", true),
            ("quantity('1Ki').isGreaterThan(quantity('1k'))", true),
        ];
        for (source, want) in rows {
            assert_eq!(run(source, &object), Ok(CelValue::Bool(want)), "{source}");
        }
        assert_eq!(run("self.missing > 1", &object), Err("no such key: missing".to_owned()));
    }

    #[test]
    fn supports_optional_field_access() {
        let object = json!({"meta": {"labels": {"x": "1"}}, "data": {"a": "b"}, "none": null});
        let rows = [
            ("self.?spec.orValue('n') == 'n' && self.data.?zed.orValue('none') == 'none'", true),
            ("self.?data.a.orValue('') == 'b' && self.?spec.a.b.orValue('') == ''", true),
            ("self.meta.?labels['x'].orValue('') == '1'", true),
            ("has(self.?spec.a) || !has(self.?data.a)", false),
            ("self.?spec.hasValue()", false),
            ("self.data.?a.optMap(a, a + '!').orValue('') == 'b!'", true),
            ("self.data.?z.optMap(z, z + '!').hasValue()", false),
            ("self.?meta.optFlatMap(m, m.?labels).hasValue()", true),
        ];
        for (source, want) in rows {
            assert_eq!(run(source, &object), Ok(CelValue::Bool(want)), "{source}");
        }
        assert!(run("self.none.a == 'x'", &object).is_err());
    }

    #[test]
    fn macros_bind_indexes_and_keys() {
        let object = json!({"m": {"a": 1, "b": 2}, "l": [3, 4], "o": [{"n": 2}, {"n": 1}]});
        let rows = [
            "self.m.all(k, v, k != '' && v < 3) && !self.m.exists(k, v, k == 'a' && v == 2)",
            "self.l.existsOne(i, v, v == i + 3 && i == 1)",
            "self.l.transformList(i, v, i * v) == [0, 4] && self.l.transformList(i, v, i > 0, v) == [4]",
            "self.m.transformMap(k, v, v + 1) == {'a': 2, 'b': 3}",
            "self.m.transformMap(k, v, v > 1, k) == {'b': 'b'}",
            "self.l.transformMapEntry(i, v, {string(v): i}) == {'3': 0, '4': 1}",
            "self.o.sortBy(o, o.n).map(o, o.n) == [1, 2]",
            "self.l.all(i, v, self.m.exists(k, w, w == i + 1))",
        ];
        for source in rows {
            assert_eq!(run(source, &object), Ok(CelValue::Bool(true)), "{source}");
        }
        assert!(run("self.l.transformMapEntry(i, v, {'same': i})", &object).is_err());
    }

    #[test]
    fn evaluates_standard_functions() {
        let object = json!({"q": "80%", "n": 3});
        let rows = [
            "type(self.q) == string && type(self.n) == int && type([]) != map && type(type(1)) == type",
            "dyn(self.n) == 3.0 && self.n == 3.0 && self.n != 3.5",
            "string(true) == 'true' && string(1e20) == '1e+20' && string(2.5) == '2.5' && string(3.0) == '3'",
            "size('héllo') == 5 && 'é'.size() == 1 && size([1, 2]) == 2",
            "string(duration('90m')) == '5400s' && string(duration('1500ms')) == '1.5s'",
            "string(timestamp('2024-02-29T11:30:00Z')) == '2024-02-29T11:30:00Z'",
            "string(timestamp('2024-02-29T11:30:00.500+02:00')) == '2024-02-29T11:30:00.5+02:00'",
            "timestamp('2024-02-29T10:00:00Z').getHours('+02:00') == 12",
            "timestamp('2024-02-29T23:00:00Z').getDate('Europe/Berlin') == 1",
            "timestamp('2024-02-29T23:00:00Z').getMonth() == 1 && duration('90m').getMinutes() == 90",
            "int(timestamp('1970-01-01T00:01:00Z')) == 60 && timestamp(60) == timestamp('1970-01-01T00:01:00Z')",
            "!format.named('dns1123Subdomain').value().validate('a.b').hasValue()",
            "!format.named('nonsense').hasValue()",
            "string(ip('10.0.0.1')) == '10.0.0.1' && bool('true')",
            "!!true && !(!!!true) && --self.n == 3 && 5 - -self.n == 8",
        ];
        for source in rows {
            assert_eq!(run(source, &object), Ok(CelValue::Bool(true)), "{source}");
        }
    }

    #[test]
    fn struct_literals_are_maps() {
        let value = run("[JSONPatch{op: 'add', path: '/a', value: 1}]", &json!({})).unwrap();
        assert_eq!(value.json().unwrap(), json!([{"op": "add", "path": "/a", "value": 1}]));
    }

    #[test]
    fn supports_cel_bind_where_enabled() {
        let source = "cel.bind(n, self.names, n.size() == 2 && cel.bind(m, n[0], m == 'x'))";
        let object = json!({"names": ["x", "y"]});
        let program = Program::compile_with_bind(source, &[("self", Type::Dyn)]).unwrap();
        let value = program.evaluate(&[("self", from_json(&object))], &mut Budget::default());
        assert_eq!((value, &program.result), (Ok(CelValue::Bool(true)), &OutputType::Bool));
        assert!(Program::compile_with_bind("cel.bind(1, 2, 3)", &[]).is_err());
        assert!(Program::compile(source, &[("self", Type::Dyn)]).unwrap_err().report.contains("'cel'"));
    }

    #[test]
    fn stops_expensive_expression() {
        let object = json!({"l": (0..200).collect::<Vec<_>>()});
        let thrice = "self.l.all(a, self.l.all(b, self.l.all(c, a + b + c >= 0)))";
        assert!(run(thrice, &object).unwrap_err().contains("cost limit"));
        assert_eq!(run("self.l.all(a, self.l.exists(b, a == b))", &object), Ok(CelValue::Bool(true)));
    }

    // Threat model: CEL expressions and patterns; Expensive expressions
    #[test]
    fn charges_for_the_size_of_operands() {
        let object = json!({"s": "a".repeat(1_000_000), "m": {}, "n": 2_000_000, "a": "a".repeat(300)});
        let shared = format!("[1]{}", ".map(x, [x, x])".repeat(40));
        for source in [
            "''.replace('', self.a).replace('', self.a).replace('', self.a) != ''",
            "lists.range(self.n).size() > 0",
            "lists.range(20000).all(i, self.m[self.s] == 1 || true)",
            "self.s.findAll('a').size() > 0",
            "self.s.split('').size() > 0",
            "lists.range(600).map(i, lists.range(100) + [i]).distinct().size() > 0",
            &format!("{shared} == {shared}"),
            &shared,
        ] {
            assert!(run(source, &object).is_err_and(|error| error.contains("cost limit")), "{source}");
        }
    }

    #[test]
    fn charges_only_for_what_is_evaluated() {
        let object = json!({"n": 3, "l": (0..15_000).collect::<Vec<_>>()});
        for source in [
            "lists.range(self.n).size() == 3",
            "self.l.map(x, x).size() > 0 && self.l.all(x, x < size(self.l))",
            "self.n == 3 || self.l.all(a, self.l.all(b, true))",
            "[self].all(authorizer, authorizer.n == 3)",
        ] {
            assert_eq!(run(source, &object), Ok(CelValue::Bool(true)), "{source}");
        }
    }

    // Threat model: Expensive expressions
    #[test]
    fn rejects_chains_that_would_overflow_the_stack() {
        for (start, link) in [("[1]", ".map(x, x)"), ("optional.of(1)", ".optMap(x, x)")] {
            let error = run(&format!("{start}{}", link.repeat(900)), &Value::Null).unwrap_err();
            assert!(error.contains("max recursion depth exceeded"), "{error:.80}");
        }
    }

    #[test]
    fn limits_the_length_of_an_expression_in_code_points() {
        let literal = |length: usize| format!("'{}'", "é".repeat(length - 2));
        assert!(run(&literal(100_000), &Value::Null).is_ok());

        let error = run(&literal(100_001), &Value::Null).unwrap_err();
        let expected = "<input>:-1:0: expression code point size exceeds limit: size: 100001, limit 100000";
        assert!(error.contains(expected), "{error:.120}");
    }

    #[test]
    fn accepts_leading_dots_and_repeated_negations() {
        for source in
            [".self.a == 1", ".size([1]) == 1", "!!true", "! ! !false", "1 - - - 1 == 0", "--1 == 1"]
        {
            assert_eq!(run(source, &json!({"a": 1})), Ok(CelValue::Bool(true)), "{source}");
        }
    }

    #[test]
    fn accepts_expressions_as_deep_as_kubernetes_does() {
        let nested = |depth| format!("{}1{}", "int(".repeat(depth), ")".repeat(depth));
        assert_eq!(run(&format!("0{}", " + 1".repeat(240)), &Value::Null), Ok(CelValue::Int(240)));
        assert_eq!(run(&nested(240), &Value::Null), Ok(CelValue::Int(1)));
        let error = run(&nested(5_000), &Value::Null).unwrap_err();
        assert!(error.contains("max recursion depth exceeded"), "{error:.80}");
    }

    #[test]
    fn filter_and_join_costs_are_bounded_by_input() {
        let env = vec![json!({"name": "A", "value": "x".repeat(60)}); 25];
        let container = |name: &str| json!({"name": name, "image": "registry.example.com/app:1", "env": env});
        let object = json!({"c": [container("b"), container("a"), container("c")], "i": [container("i")]});
        let rows = [
            "self.c.filter(c, c.image.endsWith(':1')).map(c, c.name).join(', ') == 'b, a, c'",
            "(self.c + self.i).all(c, c.image.startsWith('registry.') && c.env.all(e, e.value != ''))",
            "(has(self.none) ? self.none : []).all(c, c.name != '') && dyn(self.c).exists(c, c.name == 'a')",
            "self.c.sortBy(c, c.name).map(c, string(c.name)).join('') == 'abc'",
            "self.c.map(c, c.env).flatten().map(e, e.name).distinct() == ['A']",
            "'%s has %d'.format([self.c.map(c, c.name).join(','), size(self.c)]) == 'b,a,c has 3'",
        ];
        for source in rows {
            assert_eq!(run(source, &object), Ok(CelValue::Bool(true)), "{source}");
        }
    }

    #[test]
    fn iterating_a_map_costs_by_its_keys_not_its_values() {
        let long = "k".repeat(100_000);
        let map_with = |key: &str, value: &str| {
            let mut map: Value = (0..200).map(|n| (format!("k{n}"), "")).collect();
            map[key] = json!(value);
            map
        };
        for source in ["self.all(k, k.contains('k'))", "self.all(k, v, k.contains('k'))"] {
            assert_eq!(run(source, &map_with("k", &long)), Ok(CelValue::Bool(true)), "{source}");
        }
        for source in [
            "self.all(a, self.all(k, k.contains('k')))",
            "self.all(a, self.transformMap(k, v, 1).all(k, k.contains('k')))",
        ] {
            assert_eq!(run(source, &map_with("k", "")), Ok(CelValue::Bool(true)), "{source}");
            assert!(run(source, &map_with(&long, "")).unwrap_err().contains("cost limit"), "{source}");
        }
    }

    #[test]
    fn a_transformed_map_keeps_the_bounds_of_its_values() {
        let object = json!({"a": {"text": "x".repeat(100_000), "ports": [1, 2]}});
        let source = "self.transformMap(k, v, v).all(k, v, v.ports.all(p, p > 0))";
        assert_eq!(run(source, &object), Ok(CelValue::Bool(true)));
    }
}
