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
pub(super) struct Fault {
    /// The number that the parser gave the part which is wrong; 0 where that is not known.
    pub(super) id: u64,
    pub(super) why: String,
}

impl From<String> for Fault {
    fn from(why: String) -> Self {
        Self { id: 0, why }
    }
}

/// The type of `expression`, in which `variables` are known.
pub(super) fn check<'s>(expression: &IdedExpr, variables: &[(&str, Type<'s>)]) -> Result<Type<'s>, Fault> {
    let known = variables.iter().map(|(name, ty)| ((*name).to_owned(), ty.clone())).collect();
    Scope(known).of(expression)
}

/// The variables that are known; later ones hide earlier ones.
struct Scope<'s>(Vec<(String, Type<'s>)>);

impl<'s> Scope<'s> {
    fn find(&self, name: &str) -> Option<&Type<'s>> {
        self.0.iter().rev().find(|(known, _)| known == name).map(|(_, ty)| ty)
    }

    fn of(&mut self, expression: &IdedExpr) -> Result<Type<'s>, Fault> {
        // What macros have written has no number: the mistake is in what lies around it.
        self.found(expression).map_err(|fault| match fault.id {
            0 => Fault { id: expression.id, ..fault },
            _ => fault,
        })
    }

    fn found(&mut self, expression: &IdedExpr) -> Result<Type<'s>, Fault> {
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
                let types = list.elements.iter().map(|one| self.of(one)).collect::<Result<Vec<_>, _>>()?;
                Ok(Type::List(Box::new(common(types))))
            }
            Expr::Map(map) => {
                let (mut keys, mut values) = (Vec::new(), Vec::new());
                for entry in &map.entries {
                    if let EntryExpr::MapEntry(entry) = &entry.expr {
                        keys.push(self.of(&entry.key)?);
                        values.push(self.of(&entry.value)?);
                    }
                }
                // A type that holds another twice could double with every macro. Such keys fail anyway.
                let key = match common(keys) {
                    Type::List(_) | Type::Map(..) | Type::Optional(_) => Type::Dyn,
                    key => key,
                };
                Ok(Type::Map(Box::new(key), Box::new(common(values))))
            }
            Expr::Struct(literal) => {
                let mut fields = Vec::new();
                for entry in &literal.entries {
                    if let EntryExpr::StructField(field) = &entry.expr {
                        fields.push((field.field.as_str(), self.of(&field.value)?));
                    }
                }
                made(&literal.type_name, &fields).map_err(Fault::from)
            }
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::Unspecified => Err("an expression is missing".to_owned().into()),
        }
    }

    fn select(&mut self, select: &SelectExpr) -> Result<Type<'s>, Fault> {
        let known = match &select.operand.expr {
            Expr::Ident(name) => self.find(name),
            _ => None,
        };
        // A variable with many fields is not copied for one of them.
        let field = match known {
            Some(operand) => member(operand, &select.field)?,
            None => member(&self.of(&select.operand)?, &select.field)?,
        };
        Ok(if select.test { Type::Bool } else { field })
    }

    fn call(&mut self, call: &CallExpr) -> Result<Type<'s>, Fault> {
        let name = call.func_name.as_str();
        if name == operators::OPT_SELECT
            && let [operand, field] = &call.args[..]
        {
            let operand = self.of(operand)?;
            let field = match &field.expr {
                Expr::Literal(LiteralValue::String(name)) => member(&operand, name.inner())?,
                _ => Type::Dyn,
            };
            return Ok(if let Type::Optional(_) = field { field } else { Type::Optional(Box::new(field)) });
        }
        let mut arguments = Vec::with_capacity(call.args.len() + 1);
        let known = match &call.target {
            // `sets.contains(…)` is a function of that name, unless there is a variable `sets`.
            Some(target) => match &target.expr {
                Expr::Ident(space)
                    if self.find(space).is_none()
                        && !overloads(&format!("{space}.{name}"), false).is_empty() =>
                {
                    overloads(&format!("{space}.{name}"), false)
                }
                _ => {
                    arguments.push(self.of(target)?);
                    overloads(name, true)
                }
            },
            None => overloads(name, false),
        };
        let on_receiver = !arguments.is_empty();
        for argument in &call.args {
            arguments.push(self.of(argument)?);
        }
        // What is found out by authorizer checks and the like is known only when it runs.
        if on_receiver && matches!(arguments[0], Type::Dyn) && known.is_empty() {
            return Ok(Type::Dyn);
        }
        if known.is_empty() {
            return Err(format!("undeclared reference to '{name}' (in container '')").into());
        }
        resolve_overload(name, known, arguments, on_receiver).map_err(Fault::from)
    }

    /// A macro such as `all` or `map`, as the parser writes it out.
    fn comprehension(&mut self, one: &ComprehensionExpr) -> Result<Type<'s>, Fault> {
        let (is_list, key, value) = match self.of(&one.iter_range)? {
            Type::List(item) => (true, Type::Int, *item),
            Type::Map(key, value) => (false, *key, *value),
            Type::Dyn | Type::Null => (false, Type::Dyn, Type::Dyn),
            other => {
                let why = format!("expression of type '{other}' cannot be range of a comprehension");
                return Err(why.into());
            }
        };
        let initial = self.of(&one.accu_init)?;
        let before = self.0.len();
        match &one.iter_var2 {
            Some(second) => self.0.extend([(one.iter_var.clone(), key), (second.clone(), value)]),
            None => self.0.push((one.iter_var.clone(), if is_list { value } else { key })),
        }
        self.0.push((one.accu_var.clone(), initial.clone()));
        let stepped = self.of(&one.loop_cond).and_then(|_| self.of(&one.loop_step));
        self.0.truncate(before);
        let stepped = stepped?;
        if !initial.fits(&stepped) {
            return Err(format!("expected type '{initial}' but found '{stepped}'").into());
        }
        self.0.push((one.accu_var.clone(), stepped));
        let result = self.of(&one.result);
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
    on_receiver: bool,
) -> Result<Type<'s>, String> {
    // What is looked up in a value that may be absent may be absent itself.
    let behind = match (name, arguments.first()) {
        (operators::INDEX | operators::OPT_INDEX, Some(Type::Optional(value))) => Some((**value).clone()),
        _ => None,
    };
    let is_optional = behind.is_some();
    if let Some(value) = behind {
        arguments[0] = value;
    }
    let fitting: Vec<Type<'s>> = known.iter().filter_map(|one| result(one, &arguments)).collect();
    if fitting.is_empty() {
        let arguments = shown(&arguments, on_receiver);
        return Err(format!("found no matching overload for '{name}' applied to '{arguments}'"));
    }
    Ok(match common(fitting) {
        found @ Type::Optional(_) => found,
        found if is_optional => Type::Optional(Box::new(found)),
        found => found,
    })
}

/// The type of a struct literal. Only mutating admission policies make such: patches, and objects whose
/// fields are known when they are applied.
fn made<'s>(name: &str, fields: &[(&str, Type<'s>)]) -> Result<Type<'s>, String> {
    match name {
        "JSONPatch" => {
            for (field, found) in fields {
                let wanted = of_patch(field)?;
                if !wanted.fits(found) {
                    return Err(format!(
                        "expected type of field '{field}' is '{wanted}' but provided type is '{found}'"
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
fn of_patch<'s>(field: &str) -> Result<Type<'s>, String> {
    match field {
        "from" | "op" | "path" => Ok(Type::String),
        "value" => Ok(Type::Dyn),
        _ => Err(format!("undefined field '{field}'")),
    }
}

/// The type of a member of a value.
pub(super) fn member<'s>(operand: &Type<'s>, field: &str) -> Result<Type<'s>, String> {
    match operand {
        Type::Object(_) | Type::Record(_) => {
            operand.field(field).ok_or_else(|| format!("undefined field '{field}'"))
        }
        Type::Map(_, value) => Ok((**value).clone()),
        Type::Optional(value) => Ok(Type::Optional(Box::new(member(value, field)?))),
        Type::Dyn | Type::Free => Ok(Type::Dyn),
        Type::Named("authorizer") if field == "requestResource" => Ok(Type::Named("resourceCheck")),
        Type::Named("JSONPatch") => of_patch(field),
        Type::Named("Object") => Ok(Type::Dyn),
        other => Err(format!("type '{other}' does not support field selection")),
    }
}

/// The type that all have, or `dyn`.
pub(super) fn common(types: Vec<Type<'_>>) -> Type<'_> {
    let types = types.into_iter();
    types.reduce(|one, other| if one.fits(&other) { one.or(other) } else { Type::Dyn }).unwrap_or(Type::Free)
}

/// What an overload gives for these arguments; `None` when it does not take them.
fn result<'s>(overload: &Overload, arguments: &[Type<'s>]) -> Option<Type<'s>> {
    let mut bound = BTreeMap::new();
    let takes = overload.takes.len() == arguments.len()
        && overload.takes.iter().zip(arguments).all(|(pattern, ty)| matches(pattern, ty, &mut bound));
    takes.then(|| filled(&overload.gives, &bound))
}

fn matches<'s>(pattern: &Pattern, ty: &Type<'s>, bound: &mut BTreeMap<char, Type<'s>>) -> bool {
    match (pattern, ty) {
        (Pattern::Any(name), ty) => {
            let before = bound.remove(name).unwrap_or(Type::Free);
            let fits = before.fits(ty);
            bound.insert(*name, before.or(ty.clone()));
            fits
        }
        (_, Type::Dyn | Type::Free) => true,
        (Pattern::One(one), ty) => one.fits(ty) && !matches!(ty, Type::Null),
        (Pattern::List(item), Type::List(ty)) | (Pattern::Optional(item), Type::Optional(ty)) => {
            matches(item, ty, bound)
        }
        (Pattern::Map(key, value), Type::Map(of, to)) => matches(key, of, bound) && matches(value, to, bound),
        _ => false,
    }
}

fn filled<'s>(pattern: &Pattern, bound: &BTreeMap<char, Type<'s>>) -> Type<'s> {
    match pattern {
        Pattern::Any(name) => bound.get(name).cloned().unwrap_or_default(),
        Pattern::List(item) => Type::List(Box::new(filled(item, bound))),
        Pattern::Optional(value) => Type::Optional(Box::new(filled(value, bound))),
        Pattern::Map(key, value) => Type::Map(Box::new(filled(key, bound)), Box::new(filled(value, bound))),
        Pattern::One(ty) => ty.clone(),
    }
}

fn shown(arguments: &[Type<'_>], on_receiver: bool) -> String {
    let list = |types: &[Type<'_>]| types.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match arguments {
        [receiver, rest @ ..] if on_receiver => format!("{receiver}.({})", list(rest)),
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
        let of = |source: &str| match Program::compile(source, &[("self", Type::of(&schema))]) {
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
