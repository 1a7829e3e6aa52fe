//! Finds the type of an expression, or why it has none.

use std::collections::BTreeMap;

use cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, LiteralValue, SelectExpr, operators,
};

use super::functions::{Overload, Pattern, overloads};
use super::types::Type;

/// Names of types, which are values too.
const TYPES: [&str; 14] = [
    "bool",
    "int",
    "uint",
    "double",
    "string",
    "bytes",
    "list",
    "map",
    "null_type",
    "type",
    "dyn",
    "timestamp",
    "duration",
    "optional_type",
];

/// Why an expression has no type.
#[derive(Debug)]
pub(super) struct TypeError {
    /// The number that the parser gave the part which is wrong; 0 where that is not known.
    pub(super) id: u64,
    pub(super) message: String,
}

impl From<String> for TypeError {
    fn from(message: String) -> Self {
        Self { id: 0, message }
    }
}

/// The type of `expression`, in which `variables` are known.
pub(super) fn check<'s>(
    expression: &IdedExpr,
    variables: &[(&str, Type<'s>)],
) -> Result<Type<'s>, TypeError> {
    let known = variables.iter().map(|(name, ty)| ((*name).to_owned(), ty.clone())).collect();
    Scope(known).type_of(expression)
}

/// The variables that are known; later ones hide earlier ones.
struct Scope<'s>(Vec<(String, Type<'s>)>);

impl<'s> Scope<'s> {
    fn find(&self, name: &str) -> Option<&Type<'s>> {
        self.0.iter().rev().find(|(known, _)| known == name).map(|(_, ty)| ty)
    }

    fn type_of(&mut self, expression: &IdedExpr) -> Result<Type<'s>, TypeError> {
        // What macros have written has no number: the mistake is in what lies around it.
        self.infer(expression).map_err(|error| match error.id {
            0 => TypeError { id: expression.id, ..error },
            _ => error,
        })
    }

    fn infer(&mut self, expression: &IdedExpr) -> Result<Type<'s>, TypeError> {
        match &expression.expr {
            Expr::Literal(literal) => Ok(match literal {
                LiteralValue::Boolean(_) => Type::Bool,
                LiteralValue::Bytes(_) => Type::Bytes,
                LiteralValue::Double(_) => Type::Double,
                LiteralValue::Int(_) => Type::Int,
                LiteralValue::Null => Type::Null,
                LiteralValue::String(_) => Type::String,
                LiteralValue::UInt(_) => Type::Uint,
            }),
            Expr::Ident(name) => match self.find(name) {
                // All variables of a policy so far: a part of the next one's type, it would double each time.
                Some(Type::Record(_)) if name == "variables" => Ok(Type::Dyn),
                Some(ty) => Ok(ty.clone()),
                None if TYPES.contains(&name.as_str()) => Ok(Type::Named("type")),
                None => Err(format!("undeclared reference to '{name}' (in container '')").into()),
            },
            Expr::Select(select) => self.select(select),
            Expr::Call(call) => self.call(call),
            Expr::List(list) => {
                let types =
                    list.elements.iter().map(|one| self.type_of(one)).collect::<Result<Vec<_>, _>>()?;
                Ok(Type::List(Box::new(common_type(types))))
            }
            Expr::Map(map) => {
                let (mut keys, mut values) = (Vec::new(), Vec::new());
                for entry in &map.entries {
                    if let EntryExpr::MapEntry(entry) = &entry.expr {
                        keys.push(self.type_of(&entry.key)?);
                        values.push(self.type_of(&entry.value)?);
                    }
                }
                // A type that holds another twice could double with every macro. Such keys fail anyway.
                let key = match common_type(keys) {
                    Type::List(_) | Type::Map(..) | Type::Optional(_) => Type::Dyn,
                    key => key,
                };
                Ok(Type::Map(Box::new(key), Box::new(common_type(values))))
            }
            Expr::Struct(literal) => {
                let mut fields = Vec::new();
                for entry in &literal.entries {
                    if let EntryExpr::StructField(field) = &entry.expr {
                        fields.push((field.field.as_str(), self.type_of(&field.value)?));
                    }
                }
                struct_type(&literal.type_name, &fields).map_err(TypeError::from)
            }
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::Unspecified => Err("an expression is missing".to_owned().into()),
        }
    }

    fn select(&mut self, select: &SelectExpr) -> Result<Type<'s>, TypeError> {
        let known = match &select.operand.expr {
            Expr::Ident(name) => self.find(name),
            _ => None,
        };
        // A variable with many fields is not copied for one of them.
        let field = match known {
            Some(operand) => field_type(operand, &select.field)?,
            None => field_type(&self.type_of(&select.operand)?, &select.field)?,
        };
        Ok(if select.test { Type::Bool } else { field })
    }

    fn call(&mut self, call: &CallExpr) -> Result<Type<'s>, TypeError> {
        let name = call.func_name.as_str();
        if name == operators::OPT_SELECT
            && let [operand, field] = &call.args[..]
        {
            let operand = self.type_of(operand)?;
            let field = match &field.expr {
                Expr::Literal(LiteralValue::String(name)) => field_type(&operand, name.inner())?,
                _ => Type::Dyn,
            };
            return Ok(if let Type::Optional(_) = field { field } else { Type::Optional(Box::new(field)) });
        }
        let mut arguments = Vec::with_capacity(call.args.len() + 1);
        let known = match &call.target {
            // `sets.contains(…)` is a function of that name, unless there is a variable `sets`.
            Some(target) => match &target.expr {
                Expr::Ident(namespace)
                    if self.find(namespace).is_none()
                        && !overloads(&format!("{namespace}.{name}"), false).is_empty() =>
                {
                    overloads(&format!("{namespace}.{name}"), false)
                }
                _ => {
                    arguments.push(self.type_of(target)?);
                    overloads(name, true)
                }
            },
            None => overloads(name, false),
        };
        let has_receiver = !arguments.is_empty();
        for argument in &call.args {
            arguments.push(self.type_of(argument)?);
        }
        // What is found out by authorizer checks and the like is known only when it runs.
        if has_receiver && matches!(arguments[0], Type::Dyn) && known.is_empty() {
            return Ok(Type::Dyn);
        }
        if known.is_empty() {
            return Err(format!("undeclared reference to '{name}' (in container '')").into());
        }
        resolve_overload(name, known, arguments, has_receiver).map_err(TypeError::from)
    }

    /// A macro such as `all` or `map`, as the parser writes it out.
    fn comprehension(&mut self, one: &ComprehensionExpr) -> Result<Type<'s>, TypeError> {
        let (is_list, key, value) = match self.type_of(&one.iter_range)? {
            Type::List(item) => (true, Type::Int, *item),
            Type::Map(key, value) => (false, *key, *value),
            Type::Dyn | Type::Null => (false, Type::Dyn, Type::Dyn),
            other => {
                let message = format!("expression of type '{other}' cannot be range of a comprehension");
                return Err(message.into());
            }
        };
        let initial = self.type_of(&one.accu_init)?;
        let before = self.0.len();
        match &one.iter_var2 {
            Some(second) => self.0.extend([(one.iter_var.clone(), key), (second.clone(), value)]),
            None => self.0.push((one.iter_var.clone(), if is_list { value } else { key })),
        }
        self.0.push((one.accu_var.clone(), initial.clone()));
        let stepped = self.type_of(&one.loop_cond).and_then(|_| self.type_of(&one.loop_step));
        self.0.truncate(before);
        let stepped = stepped?;
        if !initial.is_compatible(&stepped) {
            return Err(format!("expected type '{initial}' but found '{stepped}'").into());
        }
        self.0.push((one.accu_var.clone(), stepped));
        let result = self.type_of(&one.result);
        self.0.truncate(before);
        result
    }
}

/// What a function with these overloads gives for arguments of these types, the receiver first if it has one.
///
/// # Errors
/// When none of them takes such.
pub(super) fn resolve_overload<'s>(
    name: &str,
    known: &[Overload],
    mut arguments: Vec<Type<'s>>,
    has_receiver: bool,
) -> Result<Type<'s>, String> {
    // What is looked up in a value that may be absent may be absent itself.
    let inner = match (name, arguments.first()) {
        (operators::INDEX | operators::OPT_INDEX, Some(Type::Optional(value))) => Some((**value).clone()),
        _ => None,
    };
    let is_optional = inner.is_some();
    if let Some(value) = inner {
        arguments[0] = value;
    }
    let matching: Vec<Type<'s>> = known.iter().filter_map(|one| result_type(one, &arguments)).collect();
    if matching.is_empty() {
        let arguments = format_arguments(&arguments, has_receiver);
        return Err(format!("found no matching overload for '{name}' applied to '{arguments}'"));
    }
    Ok(match common_type(matching) {
        found @ Type::Optional(_) => found,
        found if is_optional => Type::Optional(Box::new(found)),
        found => found,
    })
}

/// The type of a struct literal. Only mutating admission policies make such: patches, and objects whose
/// fields are known when they are applied.
fn struct_type<'s>(name: &str, fields: &[(&str, Type<'s>)]) -> Result<Type<'s>, String> {
    match name {
        "JSONPatch" => {
            for (field, found) in fields {
                let expected = json_patch_field_type(field)?;
                if !expected.is_compatible(found) {
                    return Err(format!(
                        "expected type of field '{field}' is '{expected}' but provided type is '{found}'"
                    ));
                }
            }
            Ok(Type::Named("JSONPatch"))
        }
        "Object" => Ok(Type::Named("Object")),
        _ if name.starts_with("Object.") => Ok(Type::Dyn),
        _ => Err(format!("undeclared reference to '{name}' (in container '')")),
    }
}

/// The type of a field of a `JSONPatch`.
fn json_patch_field_type<'s>(field: &str) -> Result<Type<'s>, String> {
    match field {
        "from" | "op" | "path" => Ok(Type::String),
        "value" => Ok(Type::Dyn),
        _ => Err(format!("undefined field '{field}'")),
    }
}

/// The type of a member of a value.
pub(super) fn field_type<'s>(operand: &Type<'s>, field: &str) -> Result<Type<'s>, String> {
    match operand {
        Type::Object(_) | Type::Record(_) => {
            operand.field(field).ok_or_else(|| format!("undefined field '{field}'"))
        }
        Type::Map(_, value) => Ok((**value).clone()),
        Type::Optional(value) => Ok(Type::Optional(Box::new(field_type(value, field)?))),
        Type::Dyn | Type::Free => Ok(Type::Dyn),
        Type::Named("authorizer") if field == "requestResource" => Ok(Type::Named("resourceCheck")),
        Type::Named("JSONPatch") => json_patch_field_type(field),
        Type::Named("Object") => Ok(Type::Dyn),
        other => Err(format!("type '{other}' does not support field selection")),
    }
}

/// The type that all have, or `dyn`.
pub(super) fn common_type(types: Vec<Type<'_>>) -> Type<'_> {
    let types = types.into_iter();
    types
        .reduce(|one, other| if one.is_compatible(&other) { one.unify(other) } else { Type::Dyn })
        .unwrap_or(Type::Free)
}

/// What an overload gives for these arguments; `None` when it does not take them.
fn result_type<'s>(overload: &Overload, arguments: &[Type<'s>]) -> Option<Type<'s>> {
    let mut bound = BTreeMap::new();
    let takes = overload.params.len() == arguments.len()
        && overload.params.iter().zip(arguments).all(|(pattern, ty)| matches(pattern, ty, &mut bound));
    takes.then(|| substitute(&overload.result, &bound))
}

fn matches<'s>(pattern: &Pattern, ty: &Type<'s>, bound: &mut BTreeMap<char, Type<'s>>) -> bool {
    match (pattern, ty) {
        (Pattern::Param(name), ty) => {
            let before = bound.remove(name).unwrap_or(Type::Free);
            let fits = before.is_compatible(ty);
            bound.insert(*name, before.unify(ty.clone()));
            fits
        }
        (_, Type::Dyn | Type::Free) => true,
        (Pattern::Exact(one), ty) => one.is_compatible(ty) && !matches!(ty, Type::Null),
        (Pattern::List(item), Type::List(ty)) | (Pattern::Optional(item), Type::Optional(ty)) => {
            matches(item, ty, bound)
        }
        (Pattern::Map(key, value), Type::Map(of, to)) => matches(key, of, bound) && matches(value, to, bound),
        _ => false,
    }
}

fn substitute<'s>(pattern: &Pattern, bound: &BTreeMap<char, Type<'s>>) -> Type<'s> {
    match pattern {
        Pattern::Param(name) => bound.get(name).cloned().unwrap_or_default(),
        Pattern::List(item) => Type::List(Box::new(substitute(item, bound))),
        Pattern::Optional(value) => Type::Optional(Box::new(substitute(value, bound))),
        Pattern::Map(key, value) => {
            Type::Map(Box::new(substitute(key, bound)), Box::new(substitute(value, bound)))
        }
        Pattern::Exact(ty) => ty.clone(),
    }
}

fn format_arguments(arguments: &[Type<'_>], has_receiver: bool) -> String {
    let list = |types: &[Type<'_>]| types.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match arguments {
        [receiver, rest @ ..] if has_receiver => format!("{receiver}.({})", list(rest)),
        all => format!("({})", list(all)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Program;
    use super::*;
    use coracle_api::schema::from_crd;
    use serde_json::json;

    #[test]
    fn types_are_found_and_wrong_rules_refused() {
        let schema = json!({"type": "object", "properties": {
            "a": {"type": "integer"}, "s": {"type": "string"}, "if": {"type": "boolean"},
            "l": {"type": "array", "items": {"type": "object", "properties": {"n": {"type": "integer"}}}},
            "m": {"type": "object", "additionalProperties": {"type": "string"}},
            "t": {"type": "string", "format": "date-time"}, "any": {"x-kubernetes-int-or-string": true}}});
        let schema = from_crd(&schema).unwrap();
        let of = |source: &str| match Program::compile(source, &[("self", Type::from_schema(&schema))]) {
            Ok(program) => format!("{:?}", program.result),
            Err(error) => {
                let told = error.lines().next().unwrap_or_default();
                told.rsplit(": ").next().unwrap_or_default().to_owned()
            }
        };
        let rows = [
            ("self.a + 1", "Other(\"int\")"),
            ("self.a > 1.5", "Bool"),
            ("self.a == 'x'", "found no matching overload for '_==_' applied to '(int, string)'"),
            ("self.zed > 1", "undefined field 'zed'"),
            ("!has(self.s) || self.s.startsWith('k')", "Bool"),
            ("has(self.zed)", "undefined field 'zed'"),
            ("self.l.all(x, x.n > 0)", "Bool"),
            ("self.l.all(x, x.zed > 0)", "undefined field 'zed'"),
            ("self.l.map(x, x.n)", "Other(\"list(int)\")"),
            ("self.l.filter(x, x.n > 1).size() < 3", "Bool"),
            ("self.m.all(k, self.m[k] != '')", "Bool"),
            ("self.m.exists(k, k == 1)", "found no matching overload for '_==_' applied to '(string, int)'"),
            ("self.__if__ ? 'yes' : self.s", "String"),
            ("self.t < timestamp('2024-01-01T00:00:00Z')", "Bool"),
            ("self.any == 1 || self.any == 'x'", "Bool"),
            ("other.a", "undeclared reference to 'other' (in container '')"),
            ("nope(self.a)", "undeclared reference to 'nope' (in container '')"),
            ("self.metadata.name.size() < 9 && self.kind != ''", "Bool"),
            ("self.metadata.labels", "undefined field 'labels'"),
            ("sets.contains([1], [self.a])", "Bool"),
            ("self.?s.orValue('') == ''", "Bool"),
            ("quantity('1').isGreaterThan(quantity('2'))", "Bool"),
            ("self.s.matches('a')", "Bool"),
            ("type(self.any) == string ? 'text' : 'number'", "String"),
            ("self.?m['k'].orValue('') == ''", "Bool"),
            ("self.?l[0].?n.orValue(1) > 0", "Bool"),
            ("self.m.all(k, v, k != v)", "Bool"),
            ("self.l.exists(i, one, one.n == i)", "Bool"),
            (
                "self.m.exists(k, v, v == 1)",
                "found no matching overload for '_==_' applied to '(string, int)'",
            ),
            ("self.m.transformList(k, v, v != '', k + v)", "Other(\"list(string)\")"),
            ("self.m.transformMap(k, v, size(v))", "Other(\"map(string, int)\")"),
            ("self.l.sortBy(one, one.n)[0].n", "Other(\"int\")"),
            ("self.?s.optMap(s, size(s)).orValue(0)", "Other(\"int\")"),
            ("self.m.all(1, v, true)", "argument is not an identifier"),
            ("[JSONPatch{op: 'add', path: '/a', value: 1}]", "Other(\"list(JSONPatch)\")"),
            ("[JSONPatch{op: 'add', at: '/a'}]", "undefined field 'at'"),
            ("[JSONPatch{op: 'add'}].all(one, one.op == 'add')", "Bool"),
            ("[JSONPatch{op: 'add'}].map(one, one.at)", "undefined field 'at'"),
            ("Object{spec: Object.spec{replicas: 1}}", "Other(\"Object\")"),
            ("math.abs(1)", "undeclared reference to 'math' (in container '')"),
        ];
        for (source, want) in rows {
            assert_eq!(of(source), want, "{source}");
        }
        assert!(of("self.a >").contains("<EOF>"), "{}", of("self.a >"));
    }
}
