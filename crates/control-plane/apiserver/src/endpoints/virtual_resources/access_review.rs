//! SelfSubjectAccessReview, SubjectAccessReview and LocalSubjectAccessReview: may this user
//! do that?

use coracle_api::field::{FieldError, FieldErrors};
use coracle_api::meta::text;
use coracle_api::names;
use coracle_api::selector::{FieldSelector, LabelSelector, Operator, Requirement};
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_authorization::rbac::{Attributes, Target};
use serde_json::{Map, Value, json};

use super::AUTHORIZATION;
use crate::authorization::{Authorizer, RawSelectors};

/// Evaluates a SelfSubjectAccessReview.
///
/// # Errors
/// 422 for invalid selectors, or unless exactly one kind of attributes is set.
pub(super) fn review_self(authorizer: &Authorizer, user: &UserInfo, review: Value) -> Result<Value, Status> {
    let mut errors = spec_errors(&review);
    errors.extend(selector_errors(&review));
    check(errors, &review, None)?;
    Ok(decide(authorizer, &user.name, &user.groups, review, "SelfSubjectAccessReview"))
}

/// Evaluates a SubjectAccessReview.
///
/// # Errors
/// 422 if both user and groups are empty, and as for [`review_self`].
pub(super) fn review_subject(authorizer: &Authorizer, review: Value) -> Result<Value, Status> {
    let mut errors = spec_errors(&review);
    errors.extend(subject_error(&review));
    errors.extend(selector_errors(&review));
    check(errors, &review, None)?;
    let (user, groups) = subject(&review);
    Ok(decide(authorizer, &user, &groups, review, "SubjectAccessReview"))
}

/// Evaluates a LocalSubjectAccessReview.
///
/// # Errors
/// 422 as for [`review_subject`], and if the attributes name another namespace.
pub(super) fn review_local(authorizer: &Authorizer, namespace: &str, review: Value) -> Result<Value, Status> {
    let mut errors = spec_errors(&review);
    errors.extend(subject_error(&review));
    errors.extend(selector_errors(&review));
    check(errors, &review, Some(namespace))?;
    let (user, groups) = subject(&review);
    Ok(decide(authorizer, &user, &groups, review, "LocalSubjectAccessReview"))
}

fn subject(review: &Value) -> (String, Vec<String>) {
    let user = review.pointer("/spec/user").and_then(Value::as_str).unwrap_or_default().to_owned();
    let groups = review.pointer("/spec/groups").and_then(Value::as_array);
    let groups = groups.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect();
    (user, groups)
}

fn subject_error(review: &Value) -> Option<FieldError> {
    let (user, groups) = subject(review);
    (user.is_empty() && groups.is_empty())
        .then(|| FieldError::invalid("spec.user", "", "at least one of user or group must be specified"))
}

fn spec_errors(review: &Value) -> FieldErrors {
    let resource = review.pointer("/spec/resourceAttributes");
    match (resource, review.pointer("/spec/nonResourceAttributes")) {
        (Some(_), Some(path)) => {
            let detail = "cannot be specified in combination with resourceAttributes";
            vec![FieldError::invalid("spec.nonResourceAttributes", go_path_attributes(path), detail)]
        }
        (None, None) => {
            let detail = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
            vec![FieldError::invalid("spec.resourceAttributes", Value::Null, detail)]
        }
        _ => FieldErrors::new(),
    }
}

/// Validates a review's selectors: each has either `rawSelector` or `requirements`.
fn selector_errors(review: &Value) -> FieldErrors {
    let mut errors = FieldErrors::new();
    for kind in ["fieldSelector", "labelSelector"] {
        let path = format!("spec.resourceAttributes.{kind}");
        let selector = review.pointer(&format!("/spec/resourceAttributes/{kind}"));
        let Some(selector) = selector.filter(|selector| !selector.is_null()) else { continue };
        let raw = selector.get("rawSelector").and_then(Value::as_str).unwrap_or_default();
        let requirements = selector.get("requirements").and_then(Value::as_array);
        let requirements = requirements.map(Vec::as_slice).unwrap_or_default();
        if !raw.is_empty() && !requirements.is_empty() {
            let detail = "may not specified at the same time as requirements";
            errors.push(FieldError::invalid(format!("{path}.rawSelector"), raw, detail));
        }
        if raw.is_empty() && requirements.is_empty() {
            let detail = format!("when {path} is specified, requirements or rawSelector is required");
            errors.push(FieldError::required(format!("{path}.requirements"), detail));
        }
        for (index, requirement) in requirements.iter().enumerate() {
            let path = format!("{path}.requirements[{index}]");
            requirement_errors(requirement, kind == "labelSelector", &path, &mut errors);
        }
    }
    errors
}

/// Validates a requirement. Unknown operators are accepted, since a newer client may send them.
fn requirement_errors(requirement: &Value, is_label: bool, path: &str, errors: &mut FieldErrors) {
    let text = |name: &str| requirement.get(name).and_then(Value::as_str).unwrap_or_default();
    let values = requirement.get("values").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    let key = text("key");
    if !is_label && key.is_empty() {
        errors.push(FieldError::required(format!("{path}.key"), "must be specified"));
    }
    match text("operator") {
        "In" | "NotIn" if values.is_empty() => {
            let detail = "must be specified when `operator` is 'In' or 'NotIn'";
            errors.push(FieldError::required(format!("{path}.values"), detail));
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.push(FieldError::forbidden(format!("{path}.values"), detail));
        }
        _ => {}
    }
    if is_label {
        let details = names::qualified_name(key).into_iter();
        errors.extend(details.map(|detail| FieldError::invalid(format!("{path}.key"), key, detail)));
        for (index, value) in values.iter().enumerate() {
            let value = value.as_str().unwrap_or_default();
            let details = names::label_value(value).into_iter();
            errors.extend(
                details.map(|detail| FieldError::invalid(format!("{path}.values[{index}]"), value, detail)),
            );
        }
    }
}

/// How Go prints the attributes in messages.
fn go_path_attributes(attributes: &Value) -> Value {
    let text = |key: &str| attributes.get(key).and_then(Value::as_str).unwrap_or_default();
    json!({ "Path": text("path"), "Verb": text("verb") })
}

/// Validates metadata and namespace, then returns 422 if there are any errors.
fn check(mut errors: FieldErrors, review: &Value, namespace: Option<&str>) -> Result<(), Status> {
    let empty = Map::new();
    let metadata = review.get("metadata").and_then(Value::as_object).unwrap_or(&empty);
    let allowed = |key: &str, value: &Value| match key {
        "managedFields" => true,
        "creationTimestamp" => value.is_null(),
        "namespace" => namespace.is_some_and(|n| value == n),
        _ => false,
    };
    if metadata.iter().any(|(key, value)| !allowed(key, value)) {
        let detail = if namespace.is_some() { "must be empty except for namespace" } else { "must be empty" };
        errors.push(FieldError::invalid("metadata", Value::Object(metadata.clone()), detail));
        coracle_api_semantics::quote::quote_objects(
            &mut errors,
            review,
            "authorization.k8s.io",
            coracle_api::meta::kind(review),
            coracle_api::Version::CURRENT,
        );
    }
    if let Some(namespace) = namespace {
        let requested =
            review.pointer("/spec/resourceAttributes").map(|requested| text(requested, "namespace"));
        if let Some(requested) = requested.filter(|requested| *requested != namespace) {
            let path = "spec.resourceAttributes.namespace";
            errors.push(FieldError::invalid(path, requested, "must match metadata.namespace"));
        }
        if let Some(attributes) = review.pointer("/spec/nonResourceAttributes") {
            let path = "spec.nonResourceAttributes";
            let detail = "disallowed on this kind of request";
            errors.push(FieldError::invalid(path, go_path_attributes(attributes), detail));
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(Status::invalid(AUTHORIZATION, "", "", errors)) }
}

fn decide(authorizer: &Authorizer, user: &str, groups: &[String], mut review: Value, kind: &str) -> Value {
    let [fields, labels] = selectors(&review);
    let selection = RawSelectors { fields: &fields, labels: &labels };
    let decision = authorizer.explain(&Attributes { user, groups, ..review_attributes(&review) }, selection);
    review["status"] = json!({ "allowed": decision.is_allowed });
    if !decision.reason.is_empty() {
        review["status"]["reason"] = decision.reason.into();
    }
    let ignored = ignored_selectors(&review);
    if !ignored.is_empty() {
        review["status"]["evaluationError"] = ignored.join("; ").into();
    }
    review["kind"] = kind.into();
    review["apiVersion"] = "authorization.k8s.io/v1".into();
    review
}

/// Describes the selectors that do not narrow the request, or only partly.
fn ignored_selectors(review: &Value) -> Vec<String> {
    let mut messages = Vec::new();
    for kind in ["fieldSelector", "labelSelector"] {
        let selector = &review["spec"]["resourceAttributes"][kind];
        let raw = text(selector, "rawSelector");
        let requirements = selector["requirements"].as_array().map(Vec::as_slice).unwrap_or_default();
        let (is_raw_valid, valid) = if kind == "fieldSelector" {
            (FieldSelector::parse(raw).is_ok(), requirements.iter().filter_map(field_term).count())
        } else {
            (LabelSelector::parse(raw).is_ok(), requirements.iter().filter_map(label_term).count())
        };
        if !is_raw_valid || valid < requirements.len() {
            let extent = if valid == 0 { "ignored" } else { "partially ignored" };
            messages.push(format!("spec.resourceAttributes.{kind} {extent} due to parse error"));
        }
    }
    messages
}

/// Consults the authorization webhook, if any, about a review that was not allowed locally.
pub(super) async fn consult_webhook(authorizer: &Authorizer, caller: &UserInfo, review: &mut Value) {
    let (name, groups) = subject(review);
    let user = if name.is_empty() && groups.is_empty() {
        caller.clone()
    } else {
        let uid = review.pointer("/spec/uid").and_then(Value::as_str).unwrap_or_default().to_owned();
        let extra = review.pointer("/spec/extra").cloned().unwrap_or_default();
        UserInfo { name, uid, groups, extra: serde_json::from_value(extra).unwrap_or_default() }
    };
    let version = review.pointer("/spec/resourceAttributes/version").and_then(Value::as_str);
    let version = version.unwrap_or_default();
    let [fields, labels] = selectors(review);
    let selection = RawSelectors { fields: &fields, labels: &labels };
    if authorizer.is_allowed_by_webhook(&user, &review_attributes(review), selection, version).await {
        review["status"] = json!({ "allowed": true });
    }
}

/// Verb and target of a checked review; the user is filled in by the caller.
fn review_attributes(review: &Value) -> Attributes<'_> {
    let user: &str = "";
    let groups: &[String] = &[];
    if let Some(attributes) = review.pointer("/spec/nonResourceAttributes") {
        let text = |key: &str| attributes.get(key).and_then(Value::as_str).unwrap_or_default();
        return Attributes { user, groups, verb: text("verb"), target: Target::Path(text("path")) };
    }
    let attributes = review.pointer("/spec/resourceAttributes").unwrap_or(&Value::Null);
    let text = |key: &str| attributes.get(key).and_then(Value::as_str).unwrap_or_default();
    let given = |key: &str| attributes.get(key).and_then(Value::as_str).filter(|text| !text.is_empty());
    Attributes {
        user,
        groups,
        verb: text("verb"),
        target: Target::Resource {
            group: text("group"),
            plural: text("resource"),
            subresource: given("subresource"),
            namespace: given("namespace"),
            name: given("name"),
        },
    }
}

/// A validated review's field and label selectors, in query syntax.
fn selectors(review: &Value) -> [String; 2] {
    let stated = |kind: &str, state: fn(&Value) -> Option<String>| {
        let selector = review.pointer("/spec/resourceAttributes").and_then(|requested| requested.get(kind));
        let Some(selector) = selector else { return String::new() };
        let raw = text(selector, "rawSelector");
        if !raw.is_empty() {
            return raw.to_owned();
        }
        let requirements = selector.get("requirements").and_then(Value::as_array).into_iter().flatten();
        requirements.filter_map(state).collect::<Vec<_>>().join(",")
    };
    [stated("fieldSelector", field_term), stated("labelSelector", label_term)]
}

/// Formats a field selector term; `None` unless it is `In` or `NotIn` with one value.
fn field_term(requirement: &Value) -> Option<String> {
    let [value] = requirement.get("values")?.as_array()?.as_slice() else { return None };
    let mut term = text(requirement, "key").to_owned();
    term.push_str(match text(requirement, "operator") {
        "In" => "=",
        "NotIn" => "!=",
        _ => return None,
    });
    for c in value.as_str()?.chars() {
        if matches!(c, '\\' | ',' | '=') {
            term.push('\\');
        }
        term.push(c);
    }
    Some(term)
}

/// Formats a label selector term; `None` for an unknown operator.
fn label_term(requirement: &Value) -> Option<String> {
    let operator = Operator::from_set_based_name(text(requirement, "operator"))?;
    let values = requirement.get("values").and_then(Value::as_array).into_iter().flatten();
    let values = values.filter_map(Value::as_str).map(str::to_owned).collect();
    Some(Requirement { key: text(requirement, "key").to_owned(), operator, values }.to_string())
}

#[cfg(test)]
mod tests {
    use coracle_authorization::rbac::{Index, RoleRef, Rule, Subject};

    use super::*;

    fn authorizer() -> Authorizer {
        let mut index = Index::new();
        let rule = Rule {
            verbs: vec!["get".into()],
            api_groups: vec![String::new()],
            resources: vec!["pods".into()],
            ..Rule::default()
        };
        index.set_role(None, "r", vec![rule]);
        let subject = Subject { kind: "User".into(), name: "ann".into(), namespace: None };
        index.set_binding(
            Some("a"),
            "b",
            &[subject],
            &RoleRef { kind: "ClusterRole".into(), name: "r".into() },
        );
        Authorizer::from_index(index)
    }

    fn pods(namespace: &str) -> Value {
        json!({"verb": "get", "resource": "pods", "namespace": namespace})
    }

    #[test]
    fn converts_selectors_to_request_format() {
        let reported = |fields: Value, labels: Value| {
            let requested = json!({ "fieldSelector": fields, "labelSelector": labels });
            selectors(&json!({ "spec": { "resourceAttributes": requested } }))
        };
        let fields = json!({ "requirements": [
            { "key": "spec.nodeName", "operator": "In", "values": ["a,b"] },
            { "key": "status.phase", "operator": "NotIn", "values": ["Failed"] },
            { "key": "x", "operator": "In", "values": ["a", "b"] },
        ] });
        let labels = json!({ "requirements": [
            { "key": "tier", "operator": "In", "values": ["b", "a"] },
            { "key": "old", "operator": "DoesNotExist" },
        ] });
        assert_eq!(
            reported(fields, labels),
            ["spec.nodeName=a\\,b,status.phase!=Failed", "tier in (a,b),!old"]
        );
        assert_eq!(reported(json!({ "rawSelector": "a=b" }), Value::Null), ["a=b", ""]);
    }

    #[test]
    fn decisions_follow_rbac() {
        let ask = |namespace: &str| {
            let review = json!({"spec": {"user": "ann", "resourceAttributes": pods(namespace)}});
            review_subject(&authorizer(), review).unwrap()["status"]["allowed"].clone()
        };
        assert_eq!((ask("a"), ask("b")), (json!(true), json!(false)));
        let own = json!({"spec": {"resourceAttributes": pods("a")}});
        let response = review_self(&authorizer(), &UserInfo::new("eve", ["x"]), own).unwrap();
        assert_eq!(response["status"], json!({"allowed": false}));
        let admin = UserInfo::new("root", [UserInfo::MASTERS]);
        let path = json!({"spec": {"nonResourceAttributes": {"path": "/metrics", "verb": "get"}}});
        assert_eq!(review_self(&authorizer(), &admin, path).unwrap()["status"], json!({"allowed": true}));
        let other = json!({"verb": "get", "resource": "nodes", "name": "b"});
        let node = json!({"spec": {"user": "system:node:a", "groups": ["system:nodes"], "resourceAttributes": other}});
        let reason = "node 'a' cannot read 'b', only its own Node object";
        let response = review_subject(&authorizer(), node).unwrap();
        assert_eq!(response["status"], json!({"allowed": false, "reason": reason}));
    }

    #[test]
    fn selectors_are_text_or_requirements() {
        let both = json!({"rawSelector": "a=b", "requirements": [{"key": "a", "operator": "Exists"}]});
        let rows = [
            (json!({"labelSelector": both}), vec!["labelSelector.rawSelector"]),
            (json!({"labelSelector": {}}), vec!["labelSelector.requirements"]),
            (
                json!({"fieldSelector": {"requirements": [{"operator": "In"}]}}),
                vec!["fieldSelector.requirements[0].key", "fieldSelector.requirements[0].values"],
            ),
            (
                json!({"labelSelector": {"requirements": [{"key": "a b", "operator": "In", "values": ["-"]}]}}),
                vec!["labelSelector.requirements[0].key", "labelSelector.requirements[0].values[0]"],
            ),
            (json!({"labelSelector": {"requirements": [{"key": "a", "operator": "Like"}]}}), vec![]),
        ];
        for (attributes, expected) in rows {
            let errors = selector_errors(&json!({"spec": {"resourceAttributes": attributes}}));
            let paths: Vec<&str> =
                errors.iter().filter_map(|e| e.path.strip_prefix("spec.resourceAttributes.")).collect();
            assert_eq!(paths, expected);
        }
    }

    #[test]
    fn rejects_malformed_reviews_like_upstream() {
        let user = UserInfo::new("u", ["g"]);
        let own = |spec: Value| review_self(&authorizer(), &user, json!({ "spec": spec })).unwrap_err();
        assert_eq!(
            own(json!({})).message,
            ".authorization.k8s.io \"\" is invalid: spec.resourceAttributes: Invalid value: null: \
             exactly one of nonResourceAttributes or resourceAttributes must be specified"
        );
        assert_eq!(
            own(json!({"resourceAttributes": {"verb": "get"}, "nonResourceAttributes": {"verb": "get"}}))
                .message,
            ".authorization.k8s.io \"\" is invalid: spec.nonResourceAttributes: Invalid value: \
             {\"Path\":\"\",\"Verb\":\"get\"}: cannot be specified in combination with resourceAttributes"
        );
        let no_user = json!({"spec": {"resourceAttributes": pods("a")}});
        assert!(review_subject(&authorizer(), no_user).unwrap_err().message.contains("spec.user"));
        let named =
            json!({"metadata": {"name": "x"}, "spec": {"user": "u", "resourceAttributes": pods("a")}});
        assert!(
            review_subject(&authorizer(), named).unwrap_err().message.contains("metadata: Invalid value")
        );
        let local =
            json!({"metadata": {"namespace": "a"}, "spec": {"user": "u", "resourceAttributes": pods("b")}});
        let rejected = review_local(&authorizer(), "a", local).unwrap_err();
        assert!(rejected.message.ends_with("must match metadata.namespace"), "{}", rejected.message);
    }
}
