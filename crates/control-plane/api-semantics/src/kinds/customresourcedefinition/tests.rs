//! Table tests of CRD validation and the causes that clients see.

use super::*;

/// A CRD for lamps with these versions, defaulted and prepared for creation.
fn lamp_crd(versions: Value) -> Value {
    let mut object = json!({"metadata": {"name": "lamps.gold.test"}, "spec": {"group": "gold.test",
        "scope": "Namespaced", "names": {"plural": "lamps", "kind": "Lamp"}, "versions": versions}});
    CustomResourceDefinition.default(&mut object);
    CustomResourceDefinition.prepare_create(&mut object);
    object
}

/// The version `v1` with a schema and further fields.
fn version(schema: Value, more: Value) -> Value {
    let mut version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    for (name, value) in more.as_object().unwrap() {
        version[name] = value.clone();
    }
    version
}

/// The causes in order, each like `Required spec.group`.
fn causes(errors: &FieldErrors) -> Vec<String> {
    let cause = |error: &FieldError| {
        format!("{} {}", error.kind.reason().trim_start_matches("FieldValue"), error.path)
    };
    errors.iter().map(cause).collect()
}

fn errors_of(object: &Value) -> Vec<String> {
    let mut errors = FieldErrors::new();
    CustomResourceDefinition.validate(object, &mut errors);
    causes(&errors)
}

fn update_errors_of(new: &Value, old: &Value) -> Vec<String> {
    let mut errors = FieldErrors::new();
    CustomResourceDefinition.validate_update(new, old, &mut errors);
    causes(&errors)
}

/// The schema of an object with the field `a` in its spec.
fn with_field(schema: Value) -> Value {
    json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {"a": schema}}}})
}

const ROOT: &str = "spec.validation.openAPIV3Schema";

#[test]
fn validates_every_schema_keyword() {
    let list = |items: Value, more: Value| {
        let mut list = json!({"type": "array", "items": items});
        list.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        list
    };
    let keyed = |items: Value, keys: Value| {
        list(items, json!({"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": keys}))
    };
    let item =
        |required: &str, k: Value| json!({"type": "object", "required": [required], "properties": {"k": k}});
    let text = || json!({"type": "string"});
    let rows = [
        (keyed(item("k", text()), json!(["k"])), vec![]),
        (keyed(item("x", text()), json!(["k"])), vec!["Required P.items.properties[k].default"]),
        (keyed(item("k", text()), json!([])), vec!["Required P.x-kubernetes-list-map-keys"]),
        (keyed(item("k", text()), json!(["z"])), vec!["Invalid P.x-kubernetes-list-map-keys"]),
        (keyed(item("k", text()), json!(["k", "k"])), vec!["Invalid P.x-kubernetes-list-map-keys"]),
        (
            keyed(item("k", json!({"type": "object"})), json!(["k"])),
            vec!["Invalid P.items.properties[k].type"],
        ),
        (
            keyed(item("k", json!({"type": "string", "nullable": true})), json!(["k"])),
            vec!["Forbidden P.items.properties[k].nullable"],
        ),
        (keyed(text(), json!(["k"])), vec!["Invalid P.items.type"]),
        (
            list(item("k", text()), json!({"x-kubernetes-list-map-keys": ["k"]})),
            vec!["Required P.x-kubernetes-list-type"],
        ),
        (
            list(json!({"type": "string", "nullable": true}), json!({"x-kubernetes-list-type": "set"})),
            vec!["Forbidden P.items.nullable"],
        ),
        (
            list(json!({"type": "object"}), json!({"x-kubernetes-list-type": "set"})),
            vec!["Invalid P.items.x-kubernetes-map-type"],
        ),
        (
            list(text(), json!({"x-kubernetes-list-type": "bag"})),
            vec!["NotSupported P.x-kubernetes-list-type"],
        ),
        (list(text(), json!({"uniqueItems": true})), vec!["Forbidden P.uniqueItems"]),
        (json!({"type": "array", "items": [text()]}), vec!["Forbidden P.items"]),
        (json!({"type": "object", "x-kubernetes-list-type": "atomic"}), vec!["Invalid P.type"]),
        (json!({"type": "string", "x-kubernetes-map-type": "atomic"}), vec!["Invalid P.type"]),
        (
            json!({"type": "object", "properties": {"b": text()}, "additionalProperties": false}),
            vec!["Forbidden P.additionalProperties"],
        ),
        (json!({"type": "object", "properties": {"b": text()}, "additionalProperties": true}), vec![]),
        (json!({"type": "string", "pattern": "["}), vec!["Invalid P.pattern"]),
        (json!({"type": "string", "$ref": "#/x"}), vec!["Forbidden P.$ref"]),
        (json!({"type": "null"}), vec!["NotSupported P.type", "Forbidden P.type"]),
        (
            json!({"type": "object", "x-kubernetes-preserve-unknown-fields": false}),
            vec!["Invalid P.x-kubernetes-preserve-unknown-fields"],
        ),
        (json!({"type": "object", "x-kubernetes-embedded-resource": true}), vec!["Required P.properties"]),
        (
            json!({"x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true}),
            vec!["Required P.type"],
        ),
        (
            json!({"x-kubernetes-int-or-string": true, "x-kubernetes-preserve-unknown-fields": true}),
            vec!["Invalid P.x-kubernetes-preserve-unknown-fields"],
        ),
        (json!({"type": "string", "not": {"type": "string", "enum": ["a"]}}), vec!["Forbidden P.not.type"]),
        (
            json!({"type": "object", "anyOf": [{"properties": {"metadata": {}}}]}),
            vec!["Forbidden P.anyOf[0].properties[metadata]"],
        ),
        (
            json!({"type": "string", "anyOf": [{"x-kubernetes-validations": [{"rule": "true"}]}]}),
            vec!["Forbidden P.anyOf[0].x-kubernetes-validations"],
        ),
        (json!({"anyOf": [{"type": "integer"}, {"type": "string"}]}), vec!["Required P.type"]),
        (
            json!({"anyOf": [{"type": "string"}, {"type": "integer"}]}),
            vec!["Forbidden P.anyOf[0].type", "Forbidden P.anyOf[1].type", "Required P.type"],
        ),
        (
            json!({"x-kubernetes-int-or-string": true, "allOf": [{"anyOf": [{"type": "integer"}, {"type": "string"}]}, {"pattern": "^a"}]}),
            vec![],
        ),
    ];
    for (schema, expected) in rows {
        let found = errors_of(&lamp_crd(json!([version(with_field(schema.clone()), json!({}))])));
        let place = format!("{ROOT}.properties[spec].properties[a]");
        let found: Vec<String> = found.iter().map(|cause| cause.replace(&place, "P")).collect();
        assert_eq!(found, expected, "{schema}");
    }
}

#[test]
fn validates_schema_root() {
    let status = json!({"subresources": {"status": {}}});
    let rows = [
        (json!({"type": "object", "nullable": true}), json!({}), vec!["Forbidden R.nullable"]),
        (json!({}), json!({}), vec!["Required R.type"]),
        (
            json!({"type": "object", "additionalProperties": {"type": "string"}}),
            json!({}),
            vec!["Forbidden R.additionalProperties"],
        ),
        (
            json!({"type": "object", "properties": {"metadata": {"type": "object", "default": {}}}}),
            json!({}),
            vec!["Forbidden R.properties[metadata].default"],
        ),
        (
            json!({"type": "object", "properties": {"kind": {"type": "integer"}}}),
            json!({}),
            vec!["Invalid R.properties[kind].type"],
        ),
        (
            json!({"type": "object", "oneOf": [{"properties": {"y": {"enum": ["a"]}}}]}),
            json!({}),
            vec!["Required R.properties[y]"],
        ),
        (json!({"type": "object", "$schema": "x"}), json!({}), vec!["Invalid R"]),
        (json!({"type": "object", "minProperties": 1}), json!({}), vec![]),
        (json!({"type": "object", "minProperties": 1}), status.clone(), vec!["Invalid R"]),
        (json!({"type": "object", "required": ["spec"], "description": "d"}), status, vec![]),
    ];
    for (schema, more, expected) in rows {
        let found = errors_of(&lamp_crd(json!([version(schema.clone(), more)])));
        let found: Vec<String> = found.iter().map(|cause| cause.replace(ROOT, "R")).collect();
        assert_eq!(found, expected, "{schema}");
    }
}

#[test]
fn validates_rule_fields_before_compiling() {
    let rows = [
        (json!({"rule": "self\n== 'a'"}), vec!["Required V.message"]),
        (json!({"rule": "self == 'a'", "messageExpression": "  "}), vec!["Required V.messageExpression"]),
        (json!({"rule": "self == 'a'", "optionalOldSelf": true}), vec!["Invalid V.optionalOldSelf"]),
        (json!({"rule": "self == 'a'", "reason": "Foo"}), vec!["NotSupported V.reason"]),
        (json!({"rule": "self == 'a'", "fieldPath": " "}), vec!["Invalid V.fieldPath"; 2]),
        (json!({"rule": "self > 1", "reason": "Foo"}), vec!["NotSupported V.reason"]),
        (json!({"rule": "self == oldSelf"}), vec![]),
    ];
    let place = format!("{ROOT}.properties[spec].properties[a]");
    for (rule, expected) in rows {
        let schema = with_field(json!({"type": "string", "x-kubernetes-validations": [rule]}));
        let found = errors_of(&lamp_crd(json!([version(schema, json!({}))])));
        let own = format!("{place}.x-kubernetes-validations[0]");
        let found: Vec<String> = found.iter().map(|cause| cause.replace(&own, "V")).collect();
        assert_eq!(found, expected, "{rule}");
    }
    let items =
        json!({"type": "string", "maxLength": 9, "x-kubernetes-validations": [{"rule": "self == oldSelf"}]});
    let schema = with_field(json!({"type": "array", "maxItems": 9, "items": items}));
    let expected = format!("Invalid {place}.items.x-kubernetes-validations[0].rule");
    assert_eq!(errors_of(&lamp_crd(json!([version(schema, json!({}))]))), [expected]);
}

#[test]
fn field_paths_must_resolve() {
    let columns = |column: Value| json!({"additionalPrinterColumns": [column]});
    let scale = |scale: Value| json!({"subresources": {"scale": scale}});
    let selectable = |paths: &[&str]| {
        let fields: Vec<Value> = paths.iter().map(|path| json!({"jsonPath": path})).collect();
        json!({"selectableFields": fields})
    };
    let column = "spec.additionalPrinterColumns[0]";
    let fields = "spec.selectableFields";
    let of = |reason: &str, place: &str, names: &[&str]| -> Vec<String> {
        names.iter().map(|name| format!("{reason} {place}{name}")).collect()
    };
    let rows = [
        (columns(json!({})), of("Required", column, &[".name", ".type", ".JSONPath"])),
        (
            columns(json!({"name": "A", "type": "strin", "format": "zz", "jsonPath": "spec.a"})),
            of("Invalid", column, &[".type", ".format", ".JSONPath"]),
        ),
        (
            scale(json!({})),
            of("Required", "spec.subresources.scale", &[".specReplicasPath", ".statusReplicasPath"]),
        ),
        (
            scale(
                json!({"specReplicasPath": ".foo", "statusReplicasPath": "status.x", "labelSelectorPath": ".x"}),
            ),
            of(
                "Invalid",
                "spec.subresources.scale",
                &[".specReplicasPath", ".statusReplicasPath", ".labelSelectorPath"],
            ),
        ),
        (selectable(&[".spec.a"]), vec![]),
        (selectable(&[".spec.zz"]), of("Invalid", fields, &["[0].jsonPath"])),
        (selectable(&[".metadata.name"]), of("Invalid", fields, &["[0].jsonPath"])),
        (selectable(&[".spec"]), of("Invalid", fields, &["[0].jsonPath"])),
        (selectable(&[".spec.a", ".spec.a"]), of("Duplicate", fields, &["[1].jsonPath"])),
        (selectable(&[""]), of("Required", fields, &["[0].jsonPath"])),
        (json!({"deprecationWarning": "old"}), of("Invalid", "spec.versions[0]", &[".deprecationWarning"])),
        (
            json!({"deprecated": true, "deprecationWarning": ""}),
            of("Invalid", "spec.versions[0]", &[".deprecationWarning"]),
        ),
    ];
    for (more, expected) in rows {
        let schema = with_field(json!({"type": "string"}));
        assert_eq!(errors_of(&lamp_crd(json!([version(schema, more.clone())]))), expected, "{more}");
    }
}

#[test]
fn paths_traverse_fields_and_map_keys() {
    let schema = json!({"properties": {"a.b": {"additionalProperties": {"type": "string"}}}});
    let ok = |path: &str| fields::resolve_path(path, &schema, true).map(|(names, _)| names.join("/"));
    assert_eq!(ok("['a.b'].c"), Ok("a.b/c".to_owned()));
    assert_eq!(ok(".a"), Err("does not refer to a valid field".to_owned()));
    assert_eq!(ok("a"), Err("expected [ or . but got: a".to_owned()));
    assert_eq!(ok("['a.b'"), Err("unexpected end of JSON path".to_owned()));
}

#[test]
fn reports_name_and_version_errors_in_order() {
    let good = || version(json!({"type": "object"}), json!({}));
    let changed = |pointer: &str, value: Value| {
        let mut object = lamp_crd(json!([good()]));
        *object.pointer_mut(pointer).unwrap() = value;
        object
    };
    let rows = [
        (lamp_crd(json!([good()])), vec![]),
        (changed("/metadata/name", json!("x.gold.test")), vec!["Invalid metadata.name"]),
        (
            changed("/spec/versions/0/name", json!("V1")),
            vec![
                "Invalid spec.versions[0].name",
                "Invalid spec.version",
                "Invalid status.storedVersions",
                "Invalid status.storedVersions[0]",
            ],
        ),
        (
            changed("/spec/versions/0/schema", json!({})),
            vec!["Required spec.versions[0].schema.openAPIV3Schema"],
        ),
        (
            changed("/spec/versions", json!([good(), good()])),
            vec!["Invalid spec.versions", "Invalid spec.versions", "Invalid status.storedVersions"],
        ),
        (
            changed("/spec/names", json!({})),
            vec![
                "Invalid metadata.name",
                "Required spec.names.plural",
                "Required spec.names.singular",
                "Required spec.names.kind",
                "Required spec.names.listKind",
            ],
        ),
        (
            changed("/status/acceptedNames", json!({"plural": "A_", "kind": "Lamp"})),
            vec!["Invalid status.acceptedNames.plural"],
        ),
    ];
    for (object, expected) in rows {
        assert_eq!(errors_of(&object), expected, "{object}");
    }
}

#[test]
fn protected_groups_require_approval() {
    let in_group = |annotation: &str| {
        let mut object = lamp_crd(json!([version(json!({"type": "object"}), json!({}))]));
        object["spec"]["group"] = json!("lamps.k8s.io");
        object["metadata"] =
            json!({"name": "lamps.lamps.k8s.io", "annotations": {"api-approved.kubernetes.io": annotation}});
        object
    };
    let at_annotation = "metadata.annotations[api-approved.kubernetes.io]";
    assert_eq!(errors_of(&in_group("")), [format!("Required {at_annotation}")]);
    assert_eq!(errors_of(&in_group("yes")), [format!("Invalid {at_annotation}")]);
    assert!(errors_of(&in_group("https://github.com/kubernetes/enhancements/pull/1")).is_empty());
    assert!(errors_of(&in_group("unapproved, a test")).is_empty());
    assert!(update_errors_of(&in_group("yes"), &in_group("no")).is_empty());
    let state = |object: &Value| api_approval_condition(object).map(|(status, reason, _)| (status, reason));
    assert_eq!(state(&in_group("unapproved")), Some(("False", "UnapprovedAnnotation")));
    assert_eq!(state(&lamp_crd(json!([]))), None);
}

#[test]
fn validates_conversion_webhook_config() {
    let client = |url: &str| json!({"url": url});
    let rows = [
        (
            json!({"strategy": "Webhook"}),
            vec!["Required C.webhookClientConfig", "Required C.conversionReviewVersions"],
        ),
        (
            json!({"strategy": "Webhook", "webhook": {"clientConfig": {}, "conversionReviewVersions": ["v3"]}}),
            vec!["Required C.webhookClientConfig", "Invalid C.conversionReviewVersions"],
        ),
        (
            json!({"strategy": "Webhook",
                "webhook": {"clientConfig": client("http://x"), "conversionReviewVersions": ["v1", "v1"]}}),
            vec!["Invalid C.webhookClientConfig.url", "Invalid C.conversionReviewVersions[1]"],
        ),
        (
            json!({"strategy": "None",
                "webhook": {"clientConfig": client("https://x"), "conversionReviewVersions": ["v1"]}}),
            vec!["Forbidden C.webhookClientConfig", "Forbidden C.conversionReviewVersions"],
        ),
    ];
    for (conversion, expected) in rows {
        let mut object = lamp_crd(json!([version(json!({"type": "object"}), json!({}))]));
        object["spec"]["conversion"] = conversion.clone();
        let found: Vec<String> =
            errors_of(&object).iter().map(|cause| cause.replace("spec.conversion", "C")).collect();
        assert_eq!(found, expected, "{conversion}");
    }
}

#[test]
fn update_tolerates_some_existing_errors() {
    let faulty =
        with_field(json!({"type": "array", "items": {"type": "object"}, "x-kubernetes-list-type": "set"}));
    let old = lamp_crd(json!([version(faulty, json!({}))]));
    assert_eq!(errors_of(&old).len(), 1);
    assert_eq!(update_errors_of(&old, &old), Vec::<String>::new());
    let mut new = old.clone();
    new["spec"]["scope"] = json!("Cluster");
    new["spec"]["group"] = json!("other.test");
    assert_eq!(update_errors_of(&new, &old), ["Invalid spec.group"]);
    let mut established = old;
    established["status"]["conditions"] = json!([{"type": "Established", "status": "True"}]);
    assert_eq!(update_errors_of(&new, &established), ["Invalid spec.scope", "Invalid spec.group"]);
}

#[test]
fn tracks_stored_versions() {
    let version = |name: &str, storage: bool| json!({"name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let old = lamp_crd(json!([version("v1", true), version("v2", false)]));
    let mut new = old.clone();
    new["spec"]["versions"] = json!([version("v1", false), version("v2", true)]);
    CustomResourceDefinition.prepare_update(&mut new, &old);
    assert_eq!(new["status"]["storedVersions"], json!(["v1", "v2"]));
    new["spec"]["versions"] = json!([version("v2", true)]);
    assert_eq!(update_errors_of(&new, &old), ["Invalid status.storedVersions[0]"]);
}

#[test]
fn preserves_item_schemas() {
    let items = json!({"type": "object", "odd": 1, "description": "", "default": null,
        "properties": {"b": {"type": "array", "items": {"type": "string", "odd": 1}}}});
    let definition =
        lamp_crd(json!([version(with_field(json!({"type": "array", "items": items})), json!({}))]));
    let kept =
        definition.pointer("/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/a/items");
    let desired =
        json!({"type": "object", "properties": {"b": {"type": "array", "items": {"type": "string"}}}});
    assert_eq!(kept, Some(&desired));
}

#[test]
fn warns_once_per_unknown_format() {
    let schema = |format: &str| with_field(json!({"type": "string", "format": format}));
    let old = lamp_crd(json!([version(schema("nosuch"), json!({}))]));
    let new = lamp_crd(json!([version(schema("int32"), json!({}))]));
    assert_eq!(CustomResourceDefinition.warnings(&old), ["unrecognized format \"nosuch\""]);
    assert!(CustomResourceDefinition.warnings_on_update(&old, &old).is_empty());
    assert_eq!(CustomResourceDefinition.warnings_on_update(&new, &old), ["unrecognized format \"int32\""]);
    let ranges = json!({"type": "array", "format": "cidr", "items": {"type": "string", "format": "cidr"}});
    let ranges = lamp_crd(json!([version(with_field(ranges), json!({}))]));
    assert_eq!(CustomResourceDefinition.warnings(&ranges), ["unrecognized format \"cidr\""], "of the list");
}
