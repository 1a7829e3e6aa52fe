//! Pruning, defaulting and validation of custom resources.

use coracle_api::schema::from_crd;
use serde_json::json;

use super::*;

/// Returns the paths and messages of the errors in `spec` under `schema`.
fn spec_errors(schema: Value, spec: Value, old: Option<Value>) -> Vec<String> {
    validate_spec(schema, spec, old).0
}

/// Like `spec_errors`, but also returns the warnings.
fn validate_spec(schema: Value, spec: Value, old: Option<Value>) -> (Vec<String>, Vec<String>) {
    let schema = from_crd(&json!({"type": "object", "properties": {"spec": schema}})).unwrap();
    let whole =
        |spec: Value| json!({"apiVersion": "a/v1", "kind": "K", "metadata": {"name": "n"}, "spec": spec});
    let mut warnings = Vec::new();
    let rules = Rules::compile(&schema);
    let found = validate(
        &whole(spec),
        old.map(whole).as_ref(),
        &schema,
        &rules,
        coracle_api::Version::CURRENT,
        &mut warnings,
    );
    (found.iter().map(ToString::to_string).collect(), warnings)
}

#[test]
fn each_keyword_gives_its_own_error() {
    let schema = json!({"type": "object", "required": ["size"], "properties": {
        "size": {"type": "integer", "minimum": 1, "maximum": 9}, "color": {"type": "string", "enum": ["red", "blue"]},
        "tag": {"type": "string", "pattern": "^[a-z]+$", "minLength": 2, "maxLength": 4},
        "tails": {"type": "array", "items": {"type": "string"}, "maxItems": 2},
        "owner": {"type": "object", "required": ["name"], "properties": {"name": {"type": "string"}}},
        "port": {"x-kubernetes-int-or-string": true}, "ip": {"type": "string", "format": "ipv4"},
        "trio": {"type": "integer", "multipleOf": 3}}});
    let rows = [
        (json!({}), vec!["spec.size: Required value"]),
        (
            json!({"size": 10, "owner": {}}),
            vec![
                "spec.owner.name: Required value",
                "spec.size: Invalid value: 10: spec.size in body should be less than or equal to 9",
            ],
        ),
        (
            json!({"size": 1, "color": "pink"}),
            vec!["spec.color: Unsupported value: \"pink\": supported values: \"red\", \"blue\""],
        ),
        (
            json!({"size": 1, "tag": "A"}),
            vec!["spec.tag: Invalid value: \"A\": spec.tag in body should be at least 2 chars long"],
        ),
        (
            json!({"size": 1, "tag": "AB"}),
            vec!["spec.tag: Invalid value: \"AB\": spec.tag in body should match '^[a-z]+$'"],
        ),
        (
            json!({"size": 1, "tails": ["a", "b", "c"]}),
            vec!["spec.tails: Too many: 3: must have at most 2 items"],
        ),
        (
            json!({"size": 3.5}),
            vec![
                "spec.size: Invalid value: \"number\": spec.size in body must be of type integer: \"number\"",
                "<nil>: Invalid value: \"\": Checked value must be of type integer (default format) in spec.size",
            ],
        ),
        (
            json!({"size": 1, "port": true}),
            vec![
                "spec.port: Invalid value: \"boolean\": spec.port in body must be of type integer,string: \"boolean\"",
            ],
        ),
        (
            json!({"size": 1, "ip": "x"}),
            vec!["spec.ip: Invalid value: \"x\": spec.ip in body must be of type ipv4: \"x\""],
        ),
        (json!({"size": 3.0, "port": "http", "ip": "10.0.0.1", "tag": "abc"}), vec![]),
        (json!({"size": 1, "ip": ["x"]}), vec![]),
        (json!({"size": 1, "trio": 9_007_199_254_740_993_i64}), vec![]),
        (
            json!({"size": 1, "trio": i64::MAX}),
            vec![
                "spec.trio: Invalid value: 9223372036854775807: spec.trio in body should be a multiple of 3",
            ],
        ),
        (
            json!({"size": 1, "port": 1e17}),
            vec![
                "spec.port: Invalid value: \"number\": spec.port in body must be of type integer,string: \"number\"",
            ],
        ),
    ];
    for (spec, want) in rows {
        assert_eq!(spec_errors(schema.clone(), spec.clone(), None), want, "{spec}");
    }
}

#[test]
fn reports_all_errors_in_order() {
    let text = json!({"type": "string"});
    let named = |more: Value| {
        let mut schema = json!({"type": "object", "properties": {"a": text, "b": text}});
        schema.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        schema
    };
    let one = named(json!({"oneOf": [{"required": ["a"]}, {"required": ["b"]}]}));
    let letter = json!({"type": "object", "properties": {"e": {"type": "string", "enum": ["a", "b"], "pattern": "^[a-z]$"}}});
    let two = json!({"type": "object", "maxProperties": 2, "additionalProperties": {"type": "string", "maxLength": 2}});
    let only = "\"spec\" must validate one and only one schema (oneOf). Found";
    let rows = [
        (one.clone(), json!({"a": "x"}), vec![]),
        (
            one.clone(),
            json!({}),
            vec![
                format!("<nil>: Invalid value: \"\": {only} none valid"),
                "spec.a: Required value".to_owned(),
            ],
        ),
        (
            one,
            json!({"a": "x", "b": "y"}),
            vec![format!("<nil>: Invalid value: \"\": {only} 2 valid alternatives")],
        ),
        (named(json!({"not": {"required": ["a", "b"]}})), json!({"a": "x"}), vec![]),
        (
            named(json!({"required": ["zed", "b", "a"]})),
            json!({}),
            ["zed", "b", "a"].map(|name| format!("spec.{name}: Required value")).to_vec(),
        ),
        (
            letter.clone(),
            json!({"e": 5}),
            vec![
                "spec.e: Invalid value: \"integer\": spec.e in body must be of type string: \"integer\""
                    .to_owned(),
                "spec.e: Unsupported value: 5: supported values: \"a\", \"b\"".to_owned(),
            ],
        ),
        (
            letter,
            json!({"e": "ZZ"}),
            vec![
                "spec.e: Invalid value: \"ZZ\": spec.e in body should match '^[a-z]$'".to_owned(),
                "spec.e: Unsupported value: \"ZZ\": supported values: \"a\", \"b\"".to_owned(),
            ],
        ),
        (
            two,
            json!({"a": "a", "b": "too long", "c": "c"}),
            vec![
                "spec: Too many: 3: must have at most 2 items".to_owned(),
                "spec.b: Too long: may not be more than 2 bytes".to_owned(),
            ],
        ),
    ];
    for (schema, spec, want) in rows {
        assert_eq!(spec_errors(schema, spec.clone(), None), want, "{spec}");
    }
}

#[test]
fn validates_schema_combinators() {
    let schema = json!({"type": "object", "properties": {"a": {"type": "integer",
        "anyOf": [{"minimum": 5}, {"maximum": 1}], "not": {"enum": [7]}}}});
    assert!(spec_errors(schema.clone(), json!({"a": 6}), None).is_empty());
    assert_eq!(spec_errors(schema.clone(), json!({"a": 7}), None).len(), 1);
    let found = spec_errors(schema, json!({"a": 3}), None);
    assert!(found[0].contains("must validate at least one schema (anyOf)") && found.len() == 2, "{found:?}");
}

#[test]
fn rules_report_message_and_field_path() {
    let schema = json!({"type": "object", "properties": {"low": {"type": "integer"}, "high": {"type": "integer"},
        "name": {"type": "string"}}, "x-kubernetes-validations": [
        {"rule": "self.low <= self.high", "message": "low must not exceed high"},
        {"rule": "self.high < 100", "messageExpression": "self.high > 150 ? 'far too high' : 'too high'", "fieldPath": ".high"},
        {"rule": "!has(self.name) || self.name.startsWith('k')", "reason": "FieldValueForbidden", "fieldPath": ".name",
            "message": "names start with k"},
        {"rule": "self.low != 13"}]});
    let rows = [
        (json!({"low": 5, "high": 3}), vec!["spec: Invalid value: low must not exceed high"]),
        (
            json!({"low": 1, "high": 200, "name": "z"}),
            vec!["spec.high: Invalid value: far too high", "spec.name: Forbidden: names start with k"],
        ),
        (
            json!({"low": 13}),
            vec![
                "spec: Invalid value: \"object\": no such key: high evaluating rule: low must not exceed high",
                "spec: Invalid value: \"object\": no such key: high evaluating rule: self.high < 100",
                "spec: Invalid value: failed rule: self.low != 13",
            ],
        ),
        (json!({"low": 1, "high": 3, "name": "kit"}), vec![]),
    ];
    for (spec, want) in rows {
        assert_eq!(spec_errors(schema.clone(), spec.clone(), None), want, "{spec}");
    }
}

#[test]
fn updates_validate_only_changed_fields() {
    let schema = json!({"type": "object", "properties": {
        "owner": {"type": "string", "x-kubernetes-validations": [{"rule": "self == oldSelf", "message": "owner is fixed"}]},
        "count": {"type": "integer", "maximum": 9}, "list": {"type": "array", "x-kubernetes-list-type": "map",
            "x-kubernetes-list-map-keys": ["k"], "items": {"type": "object", "properties": {"k": {"type": "string"},
                "v": {"type": "integer", "x-kubernetes-validations": [{"rule": "self >= oldSelf"}]}}}}}});
    let old = json!({"owner": "ann", "count": 50, "list": [{"k": "a", "v": 2}]});
    let on = |new: Value| spec_errors(schema.clone(), new, Some(old.clone()));
    assert!(on(old.clone()).is_empty(), "unchanged invalid values are allowed");
    assert_eq!(on(json!({"owner": "bob"})), ["spec.owner: Invalid value: \"bob\": owner is fixed"]);
    assert_eq!(on(json!({"count": 51})).len(), 1);
    let list = |v: i64| json!({"list": [{"k": "b", "v": 0}, {"k": "a", "v": v}]});
    assert!(on(list(3)).is_empty());
    assert_eq!(on(list(1)), ["spec.list[1].v: Invalid value: 1: failed rule: self >= oldSelf"]);
}

#[test]
fn new_rules_only_warn_on_unchanged_values() {
    let schema = json!({"type": "object", "properties": {"n": {"type": "integer"}, "l": {"type": "array",
        "items": {"type": "string", "x-kubernetes-validations": [{"rule": "self == 'ok'"}]}}}});
    let on = |new: Value| validate_spec(schema.clone(), new, Some(json!({"l": ["bad", "bad"]})));
    let broken = |at: usize| format!("spec.l[{at}]: Invalid value: \"bad\": failed rule: self == 'ok'");
    // A list without keys is ratcheted as a whole or not at all.
    assert_eq!(on(json!({"n": 1, "l": ["bad", "bad"]})), (vec![], vec![broken(0), broken(1)]));
    assert_eq!(on(json!({"l": ["ok", "bad"]})), (vec![broken(1)], vec![]));
}

#[test]
fn validates_embedded_resources() {
    let schema = json!({"type": "object", "properties": {"template": {"type": "object",
        "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true}}});
    let reported = |template: Value| -> Vec<String> {
        let found = spec_errors(schema.clone(), json!({"template": template}), None);
        found.iter().map(|error| error.split(" value").next().unwrap_or_default().to_owned()).collect()
    };
    let rows = [
        (
            json!({"metadata": {"name": "x"}}),
            vec!["spec.template.apiVersion: Required", "spec.template.kind: Required"],
        ),
        (
            json!({"apiVersion": "", "kind": "Bad Kind"}),
            vec!["spec.template.apiVersion: Invalid", "spec.template.kind: Invalid"],
        ),
        (
            json!({"apiVersion": "a/b/c", "kind": "Pod", "metadata": {"name": "a/b", "namespace": "B"}}),
            vec![
                "spec.template.apiVersion: Invalid",
                "spec.template.metadata.name: Invalid",
                "spec.template.metadata.namespace: Invalid",
            ],
        ),
        (
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "BAD", "labels": {"a b": "x"}, "finalizers": ["c d"]}}),
            vec!["spec.template.metadata.labels: Invalid", "spec.template.metadata.finalizers: Invalid"],
        ),
    ];
    for (template, want) in rows {
        assert_eq!(reported(template.clone()), want, "{template}");
    }
}

#[test]
fn reports_each_duplicate_once() {
    let schema = json!({"type": "object", "properties": {"n": {"type": "integer"},
        "set": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}}}});
    let thrice = json!({"set": ["a", "a", "b", "a"]});
    assert_eq!(spec_errors(schema.clone(), thrice.clone(), None), ["spec.set[1]: Duplicate value: \"a\""]);
    assert!(spec_errors(schema, json!({"n": 1, "set": ["b", "b"]}), Some(thrice)).is_empty());
}

#[test]
fn defaults_must_match_schema() {
    let schema = |value: Value| from_crd(&json!({"type": "object", "properties": {"a": value}})).unwrap();
    let of = |ty: Value, default: Value| -> Vec<String> {
        let schema = schema(ty);
        let schema = schema.field("a").unwrap().schema();
        let found = validate_default(&default, schema, &Rules::compile(schema), &mut Budget::default());
        let current = found.iter().filter(|error| error.releases.contains(&coracle_api::Version::CURRENT));
        current.map(FieldError::message_without_path).collect()
    };
    assert_eq!(
        of(json!({"type": "integer"}), json!("ten")),
        ["Invalid value: \"string\":  in body must be of type integer: \"string\""]
    );
    assert!(of(json!({"type": "integer", "minimum": 5}), json!(7)).is_empty());
    let ruled = json!({"type": "integer", "x-kubernetes-validations": [{"rule": "self > 1"}]});
    assert_eq!(of(ruled.clone(), json!(0)), ["Invalid value: 0: failed rule: self > 1"]);
    assert!(of(ruled, json!(2)).is_empty());
}

#[test]
fn rejects_crd_with_expensive_rules() {
    let definition = |schema: Value| {
        json!({"metadata": {"name": "lamps.gold.test"}, "status": {"storedVersions": ["v1"]},
            "spec": {"group": "gold.test", "scope": "Namespaced", "names": {"plural": "lamps", "singular": "lamp", "kind": "Lamp", "listKind": "LampList"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema":
                {"type": "object", "properties": {"spec": schema}}}}]}})
    };
    let complaints = |schema: Value| -> Vec<String> {
        let mut errors = FieldErrors::new();
        let rules = crate::kinds::rules("apiextensions.k8s.io", "CustomResourceDefinition");
        rules.validate(&definition(schema), &mut errors);
        errors.retain(|error| error.releases.contains(&Version::CURRENT));
        errors.iter().map(ToString::to_string).collect()
    };
    let twice = json!([{"rule": "self.all(a, self.exists_one(b, a == b))"}]);
    let bounded = json!({"type": "array", "maxItems": 99, "items": {"type": "integer"}, "x-kubernetes-validations": twice});
    assert_eq!(complaints(bounded), Vec::<String>::new());
    let unbounded = json!({"type": "array", "items": {"type": "integer"}, "x-kubernetes-validations": twice});
    let found = complaints(unbounded);
    let at = "spec.validation.openAPIV3Schema";
    let rule = format!("{at}.properties[spec].x-kubernetes-validations[0].rule: Forbidden");
    assert!(
        found[0]
            .starts_with(&format!("{rule}: estimated rule cost exceeds budget by factor of more than 100x")),
        "{found:?}"
    );
    assert!(found[1].starts_with(&format!("{rule}: contributed to estimated rule")), "{found:?}");
    assert!(
        found[2].starts_with(&format!("{at}: Forbidden: x-kubernetes-validations estimated")),
        "{found:?}"
    );
    assert_eq!(found.len(), 3);
    // Defaults are validated when the CRD is written; together they get the budget of one object.
    let dear = json!([{"rule": "self.all(a, self.exists_one(b, a == b))"}]);
    let filled = json!({"type": "array", "maxItems": 200, "items": {"type": "integer"},
        "default": (0..200).collect::<Vec<_>>(), "x-kubernetes-validations": dear});
    let fields: serde_json::Map<String, Value> =
        (0..200).map(|n| (format!("f{n}"), filled.clone())).collect();
    let found = complaints(json!({"type": "object", "properties": fields}));
    let reported =
        "validation failed due to running out of cost budget, no further validation rules will be run";
    assert!(found.len() == 1 && found[0].ends_with(reported), "{found:?}");
}
