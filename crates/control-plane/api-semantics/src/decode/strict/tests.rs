//! Table tests of strict decoding.

use super::super::{FieldValidation, Format, object, yaml_document};
use coracle_api::schema::{self, Schema};
use serde_json::json;

fn builtin(name: &str) -> &'static Schema {
    schema::builtin(&format!("io.k8s.api.{name}")).unwrap()
}

/// Returns a body's warnings under `Warn` and its errors under `Strict`.
fn warnings_and_error(body: &str, format: Format, schema: &Schema) -> (Vec<String>, String) {
    let decode = |validation| object(body.as_bytes(), format, schema, validation);
    let rejected = decode(FieldValidation::Strict).unwrap_err();
    assert_eq!(rejected.code, 400);
    assert!(decode(FieldValidation::Ignore).unwrap().warnings.is_empty());
    let errors = rejected.message.split_once(": strict decoding error: ").unwrap().1;
    (decode(FieldValidation::Warn).unwrap().warnings, errors.to_owned())
}

#[test]
fn reports_fields_in_document_order() {
    let rows = [
        (
            r#"{"metadata": {"name": "x"}, "spec": {"unknownField": "foo", "replicas": 2, "replicas": 3}}"#,
            &[r#"unknown field "spec.unknownField""#, r#"duplicate field "spec.replicas""#][..],
        ),
        (
            r#"{"top": 1, "spec": {"z": 1, "a": 1}, "metadata": {"x": 1, "labels": {"b/c": "", "b/c": ""}}}"#,
            &[
                r#"unknown field "top""#,
                r#"unknown field "spec.z""#,
                r#"unknown field "spec.a""#,
                r#"unknown field "metadata.x""#,
                r#"duplicate field "metadata.labels.b/c""#,
            ],
        ),
        (
            r#"{"spec": {"paused": true}, "spec": {"x": {"y": 1, "y": 2}, "paused": true, "paused": true}, "spec": {}}"#,
            &[r#"duplicate field "spec""#, r#"unknown field "spec.x""#, r#"duplicate field "spec.paused""#],
        ),
        (
            r#"{"spec": {"template": {"spec": {"containers": [{}, {"Name": "", "image": "", "image": ""}]}}}}"#,
            &[
                r#"unknown field "spec.template.spec.containers[1].Name""#,
                r#"duplicate field "spec.template.spec.containers[1].image""#,
            ],
        ),
    ];
    for (body, want) in rows {
        let (warnings, errors) = warnings_and_error(body, Format::Json, builtin("apps.v1.Deployment"));
        assert_eq!(warnings, want, "{body}");
        assert_eq!(errors, want.join(", "), "{body}");
    }
}

#[test]
fn checks_custom_resource_before_pruning() {
    let text = json!({"type": "string"});
    let schema = schema::from_crd(&json!({"type": "object", "properties": {"spec": {"type": "object",
        "properties": {"foo": text, "list": {"type": "array", "items": {"type": "object"}}}}}}))
    .unwrap();
    let body = r#"{"spec": {"zz": 1, "list": [{}, {}, {"b": 1}], "foo": "1", "foo": "2"}, "metadata": {"odd": 1}, "a": 1}"#;
    let want = [
        r#"duplicate field "spec.foo""#,
        r#"unknown field "metadata.odd""#,
        r#"unknown field "a""#,
        r#"unknown field "spec.list[2].b""#,
        r#"unknown field "spec.zz""#,
    ];
    assert_eq!(warnings_and_error(body, Format::Json, &schema).0, want);
    let twice = br#"{"spec": {"foo": "1"}, "spec": {"list": []}}"#;
    let decoded = object(twice, Format::Json, &schema, FieldValidation::Warn).unwrap();
    assert_eq!(decoded.value["spec"], json!({"list": []}), "the last value wins");
}

#[test]
fn reports_duplicate_yaml_keys_before_unknown_fields() {
    let body = "apiVersion: apps/v1\nkind: Deployment\nspec:\n  unknown: 1\n  replicas: 2\n  replicas: 3\n\
                metadata:\n  name: one\n  name: two\n";
    let (warnings, errors) = warnings_and_error(body, Format::Yaml, builtin("apps.v1.Deployment"));
    let keys = [r#"line 6: key "replicas" already set in map"#, r#"line 9: key "name" already set in map"#];
    let unknown = r#"unknown field "spec.unknown""#;
    assert_eq!(warnings, [keys[0], keys[1], unknown]);
    assert_eq!(errors, format!("yaml: unmarshal errors:\n  {}\n  {}, {unknown}", keys[0], keys[1]));
}

#[test]
fn duplicate_key_error_uses_line_of_later_value() {
    let rows = [
        ("a: 1\nb: 2\na: 3\n", &[r#"line 3: key "a""#][..]),
        ("a:\n  x: 1\na:\n  x: 1\n  x: 2\n", &[r#"line 5: key "x""#, r#"line 4: key "a""#]),
        ("a:\n- 1\na:\n- 2\n", &[r#"line 4: key "a""#]),
        ("a: |\n  text\na: |\n  text\n", &[r#"line 3: key "a""#]),
        (
            "a: |\n  text\na: >2- # folded\n\n  text\nb: x |\nb:\n  text\n",
            &[r#"line 3: key "a""#, r#"line 8: key "b""#],
        ),
        ("a: x\na:\nb: 1\n", &[r#"line 2: key "a""#]),
        ("# first\n\n---\na: &n {b: 1}\na: *n\n", &[r#"line 5: key "a""#]),
        (r#"{"a": 1, "a": 2}"#, &[r#"line 1: key "a""#]),
        ("1: x\n1: y\n", &["line 2: key 1"]),
        ("a: 1\n---\na: 1\na: 1\n", &[]),
    ];
    for (body, want) in rows {
        let (_, errors) = yaml_document(body.as_bytes()).unwrap();
        let want: Vec<String> = want.iter().map(|key| format!("{key} already set in map")).collect();
        assert_eq!(errors.into_warnings(), want, "{body}");
    }
}
