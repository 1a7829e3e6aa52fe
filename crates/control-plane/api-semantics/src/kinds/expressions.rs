//! Compiles the CEL expressions of admission policies and match conditions, and checks their result types.

use coracle_api::{FieldError, FieldErrors, FieldPath, field};
use serde_json::Value;

use crate::cel::{Type, namespace_type, request_type, type_of};
use crate::view::{has, list, text};

/// The required result type of an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResultType {
    Bool,
    String,
    StringOrNull,
    /// An apply configuration: an `Object` with the fields to change.
    Object,
    Patches,
    Anything,
}

impl ResultType {
    fn accepts(self, found: &Type<'_>) -> bool {
        match self {
            Self::Bool => matches!(found, Type::Bool),
            Self::String => matches!(found, Type::String),
            Self::StringOrNull => matches!(found, Type::String | Type::Null),
            Self::Object => matches!(found, Type::Named("Object")),
            Self::Patches => matches!(found, Type::List(item) if matches!(**item, Type::Named("JSONPatch"))),
            Self::Anything => true,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::String => "string",
            Self::StringOrNull => "one of [string null_type]",
            Self::Object => "Object",
            Self::Patches => "list(JSONPatch)",
            Self::Anything => "any",
        }
    }
}

/// The variables in scope: those of the request, a policy's `params`, and its earlier `variables`.
#[derive(Clone)]
pub(super) struct DeclaredVariables<'a>(Vec<(&'a str, Type<'static>)>);

impl<'a> DeclaredVariables<'a> {
    /// The variables of match conditions.
    pub(super) fn request(has_parameters: bool) -> Self {
        let mut declared = vec![
            ("object", Type::Dyn),
            ("oldObject", Type::Dyn),
            ("request", request_type()),
            ("namespaceObject", namespace_type()),
            ("authorizer", Type::Named("authorizer")),
        ];
        if has_parameters {
            declared.push(("params", Type::Dyn));
        }
        Self(declared)
    }

    /// The variables of a policy. Validates `spec.variables`, each with the earlier ones in scope;
    /// `name_errors` validates their names.
    pub(super) fn policy(
        spec: &Value,
        name_errors: fn(&str, &FieldPath<'_>, &mut FieldErrors),
        path: &FieldPath<'_>,
        errors: &mut FieldErrors,
    ) -> Self {
        let mut declared = Self::request(has(spec, "paramKind"));
        let at_variables = path.child("variables");
        let mut named = Vec::new();
        for (i, variable) in list(spec, "variables").iter().enumerate() {
            let item = at_variables.index(i);
            let name = text(variable, "name");
            let source = text(variable, "expression");
            name_errors(name, &item.child("name"), errors);
            if source.trim().is_empty() {
                errors.push(FieldError::required(item.child("expression"), "expression is not specified"));
            }
            let found = declared.check(source, ResultType::Anything, &item.child("expression"), errors);
            named.push((name.to_owned(), found));
            declared.0.retain(|(name, _)| *name != "variables");
            declared.0.push(("variables", Type::Record(named.clone())));
        }
        declared
    }

    /// Removes `authorizer`, for expressions that may not use it.
    pub(super) fn without_authorizer(mut self) -> Self {
        self.0.retain(|(name, _)| *name != "authorizer");
        self
    }

    /// Type-checks an expression and returns its type. An empty one is reported elsewhere.
    pub(super) fn check(
        &self,
        source: &str,
        expected: ResultType,
        path: &FieldPath<'_>,
        errors: &mut FieldErrors,
    ) -> Type<'static> {
        if source.trim().is_empty() || field::is_full(errors) {
            return Type::Dyn;
        }
        let detail = match type_of(source, &self.0) {
            Ok(found) if expected.accepts(&found) => return found,
            Ok(found) => format!("must evaluate to {} but got {found}", expected.name()),
            Err(error) => error.to_string(),
        };
        errors.push(FieldError::invalid(path, source, detail));
        Type::Dyn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expression_must_have_expected_type() {
        let rows = [
            ("object.spec.paused", ResultType::Bool, "must evaluate to bool but got dyn"),
            ("object.spec.paused == true", ResultType::Bool, ""),
            ("object.a ? true : object.b", ResultType::Bool, "must evaluate to bool but got dyn"),
            ("object.l.all(x, x > 1)", ResultType::Bool, ""),
            ("request.userInfo.groups.exists(g, g == 'a') && !request.dryRun", ResultType::Bool, ""),
            ("request.user.username == 'x'", ResultType::Bool, "undefined field 'user'"),
            ("request.userInfo.username == 1", ResultType::Bool, "found no matching overload for '_==_'"),
            ("namespaceObject.metadata.labels['a'] == 'b'", ResultType::Bool, ""),
            ("namespaceObject.metadata.foo == 'b'", ResultType::Bool, "undefined field 'foo'"),
            ("authorizer.group('').resource('pods').check('get').allowed()", ResultType::Bool, ""),
            ("authorizer.requestResource.check('get').reason()", ResultType::String, ""),
            ("'a' + object.metadata.name", ResultType::String, ""),
            ("null", ResultType::StringOrNull, ""),
            ("1", ResultType::StringOrNull, "must evaluate to one of [string null_type] but got int"),
            ("Object{metadata: Object.metadata{generateName: 'tug-'}}", ResultType::Object, ""),
            ("{'a': 1}", ResultType::Object, "must evaluate to Object but got map(string, int)"),
            ("object.a == 1 ? [] : [JSONPatch{op: 'add', path: '/a', value: 1}]", ResultType::Patches, ""),
            ("[JSONPatch{op: 'add', foo: 'x'}]", ResultType::Patches, "undefined field 'foo'"),
            ("'x'", ResultType::Patches, "must evaluate to list(JSONPatch) but got string"),
        ];
        for (source, desired, expected) in rows {
            let mut errors = FieldErrors::new();
            DeclaredVariables::request(false).check(source, desired, &FieldPath::new("x"), &mut errors);
            let found: String = errors.into_iter().map(|error| error.detail).collect();
            assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{source}: {found}");
        }
    }
}
