//! Table tests of request body decoding.

use super::*;
use coracle_api::{Gvk, schema};
use serde_json::json;

fn builtin(name: &str) -> &'static Schema {
    schema::builtin(&format!("io.k8s.api.{name}")).unwrap()
}

fn decode(schema: &str, body: &Value) -> Result<Decoded, Status> {
    object(body.to_string().as_bytes(), Format::Json, builtin(schema), FieldValidation::Warn)
}

fn pod(spec: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": spec})
}

#[test]
fn type_errors_match_go() {
    let rows = [
        (
            pod(json!({"containers": {"name": "x"}})),
            "json: cannot unmarshal object into Go struct field PodSpec.spec.containers of type []v1.Container",
        ),
        (
            pod(json!({"containers": [{"ports": [{"containerPort": "80"}]}]})),
            "json: cannot unmarshal string into Go struct field ContainerPort.spec.containers.ports.containerPort of type int32",
        ),
        (
            pod(json!({"containers": [{"ports": [{"containerPort": 99_999_999_999_i64}]}]})),
            "json: cannot unmarshal number 99999999999 into Go struct field ContainerPort.spec.containers.ports.containerPort of type int32",
        ),
        (
            pod(json!({"terminationGracePeriodSeconds": 1.5})),
            "json: cannot unmarshal number 1.5 into Go struct field PodSpec.spec.terminationGracePeriodSeconds of type int64",
        ),
        (
            pod(json!({"hostNetwork": "true"})),
            "json: cannot unmarshal string into Go struct field PodSpec.spec.hostNetwork of type bool",
        ),
        (
            pod(json!({"containers": [{"command": "sleep 1"}]})),
            "json: cannot unmarshal string into Go struct field Container.spec.containers.command of type []string",
        ),
        (
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"labels": {"a": 1}}}),
            "json: cannot unmarshal number into Go struct field ObjectMeta.metadata.labels of type string",
        ),
        (
            pod(json!({"activeDeadlineSeconds": 10.0})),
            "json: cannot unmarshal number 10.0 into Go struct field PodSpec.spec.activeDeadlineSeconds of type int64",
        ),
    ];
    for (body, why) in rows {
        let status = decode("core.v1.Pod", &body).unwrap_err();
        assert_eq!(status.code, 400);
        assert_eq!(status.message, format!("Pod in version \"v1\" cannot be handled as a Pod: {why}"));
    }
}

#[test]
fn base64_and_times_are_checked() {
    let secret = |data: &str| json!({"kind": "Secret", "apiVersion": "v1", "data": {"a": data}});
    assert!(decode("core.v1.Secret", &secret("b2xkCg==")).is_ok());
    for bad in ["not base64!", "b2xkCg", "***"] {
        let status = decode("core.v1.Secret", &secret(bad)).unwrap_err();
        assert!(status.message.contains("illegal base64 data at input byte"), "{}", status.message);
    }
    let listed =
        |data: Value| decode("core.v1.Secret", &json!({"kind": "Secret", "apiVersion": "v1", "data": data}));
    assert_eq!(
        listed(json!({"a": [104, 105], "b": []})).unwrap().value["data"],
        json!({"a": "aGk=", "b": ""})
    );
    assert!(listed(json!({"a": [300]})).is_err());
    let event = json!({"kind": "Event", "apiVersion": "v1", "firstTimestamp": "yesterday"});
    assert!(decode("core.v1.Event", &event).unwrap_err().message.contains("parsing time \"yesterday\""));
}

#[test]
fn unknown_and_duplicate_fields() {
    let body = br#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a"},"spec":{"containers":[{"name":"x","imagePulPolicy":"y"}],"replicas":3}}"#;
    let schema = builtin("core.v1.Pod");
    let warned = object(body, Format::Json, schema, FieldValidation::Warn).unwrap();
    assert_eq!(
        warned.warnings,
        [r#"unknown field "spec.containers[0].imagePulPolicy""#, r#"unknown field "spec.replicas""#]
    );
    assert_eq!(warned.value["spec"], json!({"containers": [{"name": "x"}]}));
    assert!(object(body, Format::Json, schema, FieldValidation::Ignore).unwrap().warnings.is_empty());
    let status = object(body, Format::Json, schema, FieldValidation::Strict).unwrap_err();
    assert_eq!(
        status.message,
        r#"Pod in version "v1" cannot be handled as a Pod: strict decoding error: unknown field "spec.containers[0].imagePulPolicy", unknown field "spec.replicas""#
    );
    let twice = br#"{"apiVersion":"v1","kind":"ConfigMap","data":{"a":"1"},"data":{"b":"2","b":"3"}}"#;
    let decoded = object(twice, Format::Json, builtin("core.v1.ConfigMap"), FieldValidation::Warn).unwrap();
    assert_eq!(decoded.warnings, [r#"duplicate field "data""#, r#"duplicate field "data.b""#]);
    assert_eq!(decoded.value["data"], json!({"a": "1", "b": "3"}));
}

#[test]
fn omits_empty_values() {
    let body = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "a", "labels": {}, "annotations": null, "finalizers": []},
        "spec": {"containers": [null, {"name": "x", "command": [], "env": null, "stdin": false, "securityContext": {}}],
            "nodeName": "", "nodeSelector": {}, "terminationGracePeriodSeconds": 0, "hostNetwork": false}});
    assert_eq!(
        decode("core.v1.Pod", &body).unwrap().value,
        json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "a"},
            "spec": {"containers": [{}, {"name": "x", "securityContext": {}}], "terminationGracePeriodSeconds": 0}})
    );
    let map = json!({"kind": "ConfigMap", "apiVersion": "v1", "data": {"x": null, "y": ""}});
    assert_eq!(decode("core.v1.ConfigMap", &map).unwrap().value["data"], json!({"x": "", "y": ""}));
}

#[test]
fn quantities_become_canonical() {
    let amounts = json!({"cpu": 0.5, "memory": "1024Mi", "a.b/c": "0.0001"});
    let body = pod(json!({"containers": [{"resources": {"limits": amounts}}]}));
    let limits =
        decode("core.v1.Pod", &body).unwrap().value["spec"]["containers"][0]["resources"]["limits"].clone();
    assert_eq!(limits, json!({"cpu": "500m", "memory": "1Gi", "a.b/c": "1m"}));
    let bad = pod(json!({"containers": [{"resources": {"limits": {"cpu": "1e9999999999"}}}]}));
    assert_eq!(decode("core.v1.Pod", &bad).unwrap_err().code, 400);
}

#[test]
fn rejects_non_object_bodies() {
    let schema = builtin("core.v1.ConfigMap");
    for body in ["", "{", "[]", "\"hello\"", "{\"a\":1}x", "nope", "{\"a\":}"] {
        let status = object(body.as_bytes(), Format::Json, schema, FieldValidation::Warn).unwrap_err();
        assert_eq!(status.code, 400, "{body}");
    }
    assert_eq!(object(b"null", Format::Json, schema, FieldValidation::Warn).unwrap().value, json!({}));
    let deep = "[".repeat(100_000);
    assert!(object(deep.as_bytes(), Format::Json, schema, FieldValidation::Warn).is_err());
}

#[test]
fn distinguishes_options_from_other_bodies() {
    let schema = schema::builtin("io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions").unwrap();
    let read = |body: &str| options(body.as_bytes(), Format::Json, schema).map_err(|error| error.to_string());
    assert_eq!(read("null"), Ok(json!({})));
    let empty = json!({"propagationPolicy": "", "preconditions": {"uid": ""}});
    assert_eq!(read(&empty.to_string()), Ok(empty), "an empty string differs from an absent field");
    let rejected = |body: &str| read(body).unwrap_err();
    assert_eq!(rejected("{"), "couldn't get version/kind; json parse error: unexpected end of JSON input");
    assert_eq!(rejected("[]"), "json: cannot unmarshal array into Go value");
    assert_eq!(
        rejected(r#"{"dryRun": "All"}"#),
        "json: cannot unmarshal string into Go struct field DeleteOptions.dryRun of type []string"
    );
}

#[test]
fn yaml_integers_beyond_64_bits_are_floats_or_strings() {
    let parsed = parse::yaml(b"[100000000000000000000, 0x10000000000000000]").unwrap();
    assert_eq!(parsed.value, json!([1e20, "0x10000000000000000"]));
}

#[test]
fn parses_yaml_1_1() {
    let text = "apiVersion: v1\nkind: Pod\nmetadata: {name: octal}\nspec:\n  automountServiceAccountToken: no\n  containers:\n  - {name: one, image: &i \"a:1\"}\n  - {name: two, image: *i}\n  volumes:\n  - name: v\n    secret: {secretName: s, defaultMode: 0400}\n";
    let pod =
        object(text.as_bytes(), Format::Yaml, builtin("core.v1.Pod"), FieldValidation::Strict).unwrap().value;
    assert_eq!(pod["spec"]["automountServiceAccountToken"], json!(false));
    assert_eq!(pod["spec"]["containers"][1]["image"], json!("a:1"));
    assert_eq!(pod["spec"]["volumes"][0]["secret"]["defaultMode"], json!(256));
    let flag = "kind: ConfigMap\napiVersion: v1\ndata: {a: on}\n";
    let status = object(flag.as_bytes(), Format::Yaml, builtin("core.v1.ConfigMap"), FieldValidation::Warn)
        .unwrap_err();
    assert!(status.message.contains("cannot unmarshal bool"), "{}", status.message);
    assert!(yaml(b"a: 1\n\tb: 2\n").is_err());
}

#[test]
fn kind_must_match_request_path() {
    let gvk = Gvk::new("apps", "v1", "Deployment");
    let mut bare = json!({});
    check_type(&mut bare, &gvk).unwrap();
    assert_eq!(bare, json!({"apiVersion": "apps/v1", "kind": "Deployment"}));
    let rows = [
        ("apps/v1", "StatefulSet", "converting (v1.StatefulSet) to (apps.Deployment): unknown conversion"),
        ("apps/v1beta2", "Deployment", "does not match the expected API version (apps/v1)"),
        ("v1", "Deployment", "no kind \"Deployment\" is registered for version \"v1\""),
        ("apps/v9", "", "no kind \"Deployment\" is registered for version \"apps/v9\""),
    ];
    for (api_version, kind, why) in rows {
        let mut body = json!({"apiVersion": api_version, "kind": kind});
        let rejected = check_type(&mut body, &gvk).unwrap_err();
        assert_eq!(rejected.code, 400);
        assert!(rejected.message.contains(why), "{}", rejected.message);
        assert_eq!(check_patched_type(&mut body, &gvk).is_ok(), api_version == "apps/v1beta2");
    }
}

#[test]
fn lists_hold_a_bounded_number_of_objects() {
    let of = |count: usize| decode("core.v1.Pod", &pod(json!({ "containers": vec![json!({}); count] })));
    assert!(of(1_000).is_ok());
    assert!(of(100_001).unwrap_err().message.contains("more than 100000 objects"));
}

#[test]
fn nested_schemas_must_be_valid() {
    let definition = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";
    let keywords = schema::builtin(definition).unwrap();
    let wrong = "json: cannot unmarshal number into Go struct field JSONSchemaProps.type of type string";
    let rows = [
        (json!({"items": {"type": "string", "stray": 1}}), None),
        (json!({"items": 5}), None),
        (json!({"items": {"type": 5}}), Some(wrong)),
        (json!({"items": [{"items": {"type": 5}}]}), Some(wrong)),
        (json!({"additionalProperties": true}), None),
        (json!({"additionalProperties": {"type": 5}}), Some(wrong)),
        (json!({"additionalProperties": 5}), Some("boolean or JSON schema expected")),
    ];
    for (mut schema, why) in rows {
        let reported = check_patched(&mut schema, keywords).map_err(|error| error.to_string());
        assert_eq!(reported.as_ref().err().map(String::as_str), why, "{schema}");
        assert!(
            reported.is_ok_and(|reported| reported.is_empty()) || why.is_some(),
            "unknown fields are pruned silently"
        );
    }
}

#[test]
fn custom_resources_are_pruned_but_not_type_checked() {
    let schema = schema::from_crd(&json!({"type": "object", "properties": {"spec": {"type": "object",
        "properties": {"size": {"type": "integer"}, "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}}}))
    .unwrap();
    let body = json!({"apiVersion": "x/v1", "kind": "X", "metadata": {"name": "a"},
        "spec": {"size": "big", "stray": 1, "free": {"kept": [], "one": 1.0, "half": 0.5}}});
    let decoded = object(body.to_string().as_bytes(), Format::Json, &schema, FieldValidation::Warn).unwrap();
    assert_eq!(decoded.value["spec"], json!({"size": "big", "free": {"kept": [], "one": 1.0, "half": 0.5}}));
    assert_eq!(decoded.warnings, [r#"unknown field "spec.stray""#]);
}

#[test]
fn prunes_non_nullable_custom_resource_nulls() {
    let text = json!({"type": "string"});
    let schema = schema::from_crd(&json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
        "a": text, "o": {"type": "object", "properties": {"k": text}}, "may": {"type": "string", "nullable": true},
        "set": {"type": "string", "default": "x"}, "m": {"type": "object", "additionalProperties": text},
        "l": {"type": "array", "items": text}}}}}))
    .unwrap();
    let body = json!({"spec": {"a": null, "o": {"k": null}, "may": null, "set": null, "m": {"x": null},
        "l": ["y", null]}});
    let decoded = object(body.to_string().as_bytes(), Format::Json, &schema, FieldValidation::Warn).unwrap();
    assert_eq!(decoded.value["spec"], json!({"o": {}, "may": null, "set": null, "m": {}, "l": ["y", null]}));
    assert!(decoded.warnings.is_empty());
}

#[test]
fn normalizes_patched_objects_like_request_bodies() {
    let schema = builtin("core.v1.Pod");
    assert_eq!(
        check_patched(&mut pod(json!({"colour": 1})), schema).unwrap(),
        [r#"unknown field "spec.colour""#]
    );
    let why = check_patched(&mut pod(json!({"hostNetwork": 1})), schema).unwrap_err().to_string();
    assert!(why.starts_with("json: cannot unmarshal number into Go struct field"), "{why}");
    check_patched(&mut json!([]), schema).unwrap_err();
    let mut merged_pod = pod(json!({"priority": 3.0}));
    check_patched(&mut merged_pod, schema).unwrap_err();
    check_merged(&mut merged_pod, schema).unwrap();
    assert_eq!(merged_pod["spec"]["priority"], json!(3));
    let mut with_status = merged_pod.clone();
    with_status["status"] = json!({"colour": 1, "observedGeneration": 2.0});
    let unknown = check_merged_changes(&mut with_status, &merged_pod, schema).unwrap();
    assert_eq!(unknown, [r#"unknown field "status.colour""#]);
    merged_pod["status"] = json!({"observedGeneration": 2});
    assert_eq!(with_status, merged_pod);
}

#[test]
fn uses_first_yaml_document() {
    assert_eq!(yaml(b"---\na: 1\n---\nb: 2\n").unwrap(), json!({"a": 1}));
}
