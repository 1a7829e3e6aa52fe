//! Types of the request variables in admission policies and match conditions.

use super::types::Type;

/// The type of the variable `request`: an `AdmissionRequest` without its objects and its uid.
#[must_use]
pub fn request_type() -> Type<'static> {
    let kind = || string_record(&["group", "version", "kind"]);
    let resource = || string_record(&["group", "version", "resource"]);
    let mut user = string_fields(&["username", "uid"]);
    user.push(("groups".to_owned(), list(Type::String)));
    user.push(("extra".to_owned(), map(list(Type::String))));
    let mut fields = string_fields(&["subResource", "requestSubResource", "name", "namespace", "operation"]);
    let others = [
        ("kind", kind()),
        ("requestKind", kind()),
        ("resource", resource()),
        ("requestResource", resource()),
        ("userInfo", Type::Record(user)),
        ("dryRun", Type::Bool),
        ("options", Type::Dyn),
    ];
    fields.extend(others.map(|(name, ty)| (name.to_owned(), ty)));
    Type::Record(fields)
}

/// The type of the variable `namespaceObject`.
#[must_use]
pub fn namespace_type() -> Type<'static> {
    let named = |fields: Vec<(&str, Type<'static>)>| {
        fields.into_iter().map(|(name, ty)| (name.to_owned(), ty)).collect::<Vec<_>>()
    };
    // `UID` really is in upper case here.
    let mut metadata = string_fields(&["name", "generateName", "namespace", "UID", "resourceVersion"]);
    metadata.extend(named(vec![
        ("labels", map(Type::String)),
        ("annotations", map(Type::String)),
        ("creationTimestamp", Type::Timestamp),
        ("deletionTimestamp", Type::Timestamp),
        ("deletionGracePeriodSeconds", Type::Int),
        ("generation", Type::Int),
        ("finalizers", list(Type::String)),
    ]));
    let mut condition = string_fields(&["status", "type", "message", "reason"]);
    condition.extend(named(vec![("lastTransitionTime", Type::Timestamp)]));
    Type::Record(named(vec![
        ("metadata", Type::Record(metadata)),
        ("spec", Type::Record(named(vec![("finalizers", list(Type::String))]))),
        (
            "status",
            Type::Record(named(vec![("phase", Type::String), ("conditions", list(Type::Record(condition)))])),
        ),
    ]))
}

fn string_fields(names: &[&str]) -> Vec<(String, Type<'static>)> {
    names.iter().map(|name| ((*name).to_owned(), Type::String)).collect()
}

fn string_record(names: &[&str]) -> Type<'static> {
    Type::Record(string_fields(names))
}

fn list(item: Type<'static>) -> Type<'static> {
    Type::List(Box::new(item))
}

fn map(value: Type<'static>) -> Type<'static> {
    Type::Map(Box::new(Type::String), Box::new(value))
}

#[cfg(test)]
mod tests {
    use super::super::type_of;
    use super::*;

    #[test]
    fn type_checks_request_fields_at_compile_time() {
        let known = [("request", request_type()), ("namespaceObject", namespace_type())];
        let rows = [
            ("request.userInfo.username == 'x' && 'a' in request.userInfo.groups", None),
            ("request.resource.resource == 'pods' && request.options.x == 1", None),
            ("namespaceObject.metadata.labels.x == 'y' && namespaceObject.status.phase != ''", None),
            ("request.user.username == 'x'", Some("undefined field 'user'")),
            ("request.object.a", Some("undefined field 'object'")),
            ("namespaceObject.labels.x == 'y'", Some("undefined field 'labels'")),
            ("request.userInfo.username == 1", Some("found no matching overload for '_==_'")),
        ];
        for (source, wrong) in rows {
            let found = type_of(source, &known).map(|ty| ty.to_string());
            match wrong {
                None => assert_eq!(found.as_deref(), Ok("bool"), "{source}"),
                Some(wrong) => assert!(found.is_err_and(|why| why.to_string().contains(wrong)), "{source}"),
            }
        }
    }
}
