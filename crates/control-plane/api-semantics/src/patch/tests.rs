//! Tables of patches of every kind.

use super::*;
use coracle_api::schema;
use serde_json::json;

#[test]
fn json_patches() {
    let object = json!({"data": {"a": "1"}, "list": [1, 2]});
    let rows = [
        (
            json!([{"op": "add", "path": "/data/b", "value": "2"}]),
            json!({"data": {"a": "1", "b": "2"}, "list": [1, 2]}),
        ),
        (
            json!([{"op": "replace", "path": "/data/b", "value": "2"}]),
            json!({"data": {"a": "1", "b": "2"}, "list": [1, 2]}),
        ),
        (json!([{"op": "remove", "path": "/data/a"}]), json!({"data": {}, "list": [1, 2]})),
        (
            json!([{"op": "add", "path": "/list/-", "value": 3}]),
            json!({"data": {"a": "1"}, "list": [1, 2, 3]}),
        ),
        (
            json!([{"op": "copy", "from": "/data/a", "path": "/data/c"}]),
            json!({"data": {"a": "1", "c": "1"}, "list": [1, 2]}),
        ),
        (
            json!([{"op": "test", "path": "/data/a", "value": "1"}, {"op": "move", "from": "/data/a", "path": "/b"}]),
            json!({"data": {}, "list": [1, 2], "b": "1"}),
        ),
    ];
    for (patch, expected) in rows {
        assert_eq!(json(&object, patch.to_string().as_bytes()).unwrap(), expected, "{patch}");
    }
}

#[test]
fn rejects_inapplicable_json_patches() {
    let object = json!({"data": {"a": "1"}});
    let rows = [
        ("", 400),
        ("{}", 400),
        (r#"[{"op":"add","path":"/data/two""#, 400),
        (r#"[{"op":"frobnicate","path":"/data/a"}]"#, 422),
        (r#"[{"path":"/data/a"}]"#, 422),
        (r#"[{"op":"remove","path":"/data/b"}]"#, 422),
        (r#"[{"op":"replace","path":"/x/b","value":1}]"#, 422),
        (r#"[{"op":"add","path":"/x/b","value":1}]"#, 422),
        (r#"[{"op":"test","path":"/data/a","value":"2"}]"#, 422),
    ];
    for (patch, code) in rows {
        assert_eq!(json(&object, patch.as_bytes()).unwrap_err().code, code, "{patch}");
    }
    let many = format!("[{}]", vec![r#"{"op":"test","path":"/data/a","value":"1"}"#; 10_001].join(","));
    assert_eq!(json(&object, many.as_bytes()).unwrap_err().code, 413);
}

#[test]
fn json_patch_behavior_matches_upstream() {
    let object = json!({"data": {"a": "1"}, "list": [{"n": 1}, {"n": 2}]});
    let same = |pointer: &str, value: Value| {
        let mut out = object.clone();
        *out.pointer_mut(pointer).unwrap() = value;
        out
    };
    let rows = [
        ("null", object.clone()),
        (r#"[{"op":"add","path":"/data/b"}]"#, same("/data", json!({"a": "1", "b": null}))),
        (
            r#"[{"op":"copy","from":"/data/none","path":"/data/b"}]"#,
            same("/data", json!({"a": "1", "b": null})),
        ),
        (r#"[{"op":"test","path":"/data/none"}]"#, object.clone()),
        (r#"[{"op":"replace","path":"spec/data/a","value":"2"}]"#, same("/data/a", json!("2"))),
        (r#"[{"op":"remove","path":"/list/-1"}]"#, same("/list", json!([{"n": 1}]))),
        (r#"[{"op":"replace","path":"/list/-2","value":0}]"#, same("/list/0", json!(0))),
        (r#"[{"op":"add","path":"/list/-1","value":3}]"#, same("/list", json!([{"n": 1}, {"n": 2}, 3]))),
        (r#"[{"op":"add","path":"/list/-3","value":3}]"#, same("/list", json!([3, {"n": 1}, {"n": 2}]))),
        (r#"[{"op":"replace","path":"/list/00/n","value":3}]"#, same("/list/0/n", json!(3))),
        (r#"[{"op":"replace","path":"","value":{"x":1}}]"#, json!({"x": 1})),
    ];
    for (patch, expected) in rows {
        assert_eq!(json(&object, patch.as_bytes()).unwrap(), expected, "{patch}");
    }
    let rejected = [
        ("[1]", 400),
        ("[null]", 422),
        (r#"[{"op":1,"path":"/data/a"}]"#, 422),
        (r#"[{"op":"add","path":"","value":{}}]"#, 422),
        (r#"[{"op":"add","path":"data","value":{}}]"#, 422),
        (r#"[{"op":"test","path":"/nope/none","value":null}]"#, 422),
        (r#"[{"op":"add","path":"/list/3","value":3}]"#, 422),
        (r#"[{"op":"remove","path":"/list/-3"}]"#, 422),
        (r#"[{"op":"replace","path":"/list/2","value":3}]"#, 422),
        (r#"[{"op":"move","from":"/data/none","path":"/data/b"}]"#, 422),
    ];
    for (patch, code) in rejected {
        assert_eq!(json(&object, patch.as_bytes()).unwrap_err().code, code, "{patch}");
    }
}

#[test]
fn strict_mode_reports_unknown_operation_fields() {
    let patch = r#"[{"op":"add","path":"/a","foo":1},{"op":"add","path":"/a","value":1,"value":2,"Op":""}]"#;
    let reported = [
        r#"json patch unknown field "[0].foo""#,
        r#"json patch duplicate field "[1].value""#,
        r#"json patch unknown field "[1].Op""#,
    ];
    assert_eq!(check_json(patch.as_bytes()).unwrap(), reported);
    assert_eq!(check_json(b"null").unwrap(), [""; 0]);
    let rows = [
        ("{}", "json: cannot unmarshal object into Go value of type []handlers.jsonPatchOp"),
        ("[1]", "json: cannot unmarshal number into Go value of type handlers.jsonPatchOp"),
        (r#"[{"op":1}]"#, "json: cannot unmarshal number into Go struct field jsonPatchOp.op of type string"),
        ("[", "unexpected end of JSON input"),
    ];
    for (patch, why) in rows {
        let rejected = check_json(patch.as_bytes()).unwrap_err();
        assert_eq!((rejected.code, rejected.message), (400, format!("error decoding patch: {why}")));
    }
}

#[test]
fn copies_of_copies_are_bounded() {
    let object = json!({"a": {"x": "x".repeat(1024)}});
    let doubling: Vec<Value> =
        (0..64).map(|i| json!({"op": "copy", "from": "/a", "path": format!("/a/c{i}")})).collect();
    let result = json(&object, json!(doubling).to_string().as_bytes());
    assert_eq!(result.unwrap_err().code, 422);
}

#[test]
fn limits_patched_object_depth() {
    let mut deep = json!(1);
    for _ in 0..100 {
        deep = json!({ "a": deep });
    }
    let object = json!({"one": deep, "two": deep, "x": 1});
    let bottom = "/a".repeat(99);
    let patch = |to: &str| json!([{"op": "move", "from": "/one", "path": format!("/two{to}/b")}]);
    let high = patch("/a").to_string();
    let low = patch(&bottom).to_string();
    json(&object, high.as_bytes()).unwrap();
    assert_eq!(json(&object, low.as_bytes()).unwrap_err().code, 422);
    // Moves a value there and back again.
    let often = |here: &str, there: &str| {
        let moves = [(here, there), (there, here)].into_iter().cycle().take(1_000);
        let moves: Vec<Value> =
            moves.map(|(from, path)| json!({"op": "move", "from": from, "path": path})).collect();
        json(&object, json!(moves).to_string().as_bytes()).is_ok()
    };
    assert!(often("/one", "/three"), "depth is not rechecked when unchanged");
    let inside = format!("/two{}/b", "/a".repeat(28));
    assert!(!often("/x", &inside), "the number of depth checks is limited");
}

#[test]
fn merge_patches() {
    let object = json!({"a": {"b": 1, "c": 2}, "l": [1, 2]});
    let out = merge(&object, &json!({"a": {"b": null, "d": 3}, "l": [9], "n": {"x": null, "y": 1}})).unwrap();
    assert_eq!(out, json!({"a": {"c": 2, "d": 3}, "l": [9], "n": {"y": 1}}));
    let rows = [
        (json!({"l": [{"x": null, "y": [{"z": null}]}, null]}), json!([{"y": [{}]}, null])),
        (json!({"l": {"x": null, "y": {}}}), json!({"y": {}})),
    ];
    for (patch, list) in rows {
        assert_eq!(merge(&object, &patch).unwrap()["l"], list, "{patch}");
    }
    assert_eq!(merge(&object, &json!({"a": [{"x": null}]})).unwrap()["a"], json!([{"x": null}]));
    assert_eq!(merge(&object, &json!([])).unwrap_err().code, 400);
    assert_eq!(merge(&object, &Value::Null).unwrap_err().code, 400);
    let (_, reported) = parse(br#"{"a": {"b": 1, "b": 2}}"#).unwrap();
    assert_eq!(reported, [r#"duplicate field "a.b""#]);
}

fn deployment(containers: Value) -> Value {
    json!({"spec": {"strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 2}},
        "template": {"spec": {"containers": containers, "nodeSelector": {"disk": "ssd"}}}}})
}

fn apply(object: &Value, patch: &Value) -> Result<Value, Status> {
    strategic(object, patch.clone(), schema::builtin("io.k8s.api.apps.v1.Deployment").unwrap())
}

fn containers(patch: Value) -> Value {
    let live = deployment(
        json!([{"name": "a", "image": "a:1", "env": [{"name": "X", "value": "1"}, {"name": "Y", "value": "2"}]},
        {"name": "b", "image": "b:1"}, {"name": "c", "image": "c:1"}]),
    );
    let out = apply(&live, &json!({"spec": {"template": {"spec": patch}}})).unwrap();
    out["spec"]["template"]["spec"]["containers"].clone()
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|c| c["name"].as_str().unwrap()).collect()
}

#[test]
fn strategic_lists_merge_by_key() {
    let out = containers(
        json!({"containers": [{"name": "b", "image": "b:2"}, {"name": "a", "env": [{"name": "X", "value": "9"}]}]}),
    );
    assert_eq!(names(&out), ["b", "a", "c"]);
    assert_eq!(out[0], json!({"name": "b", "image": "b:2"}));
    assert_eq!(out[1]["env"], json!([{"name": "X", "value": "9"}, {"name": "Y", "value": "2"}]));
}

#[test]
fn strategic_delete_and_replace() {
    let out = containers(
        json!({"containers": [{"name": "c", "$patch": "delete"}, {"name": "a", "env": [{"$patch": "delete", "name": "X"}]}]}),
    );
    assert_eq!(names(&out), ["a", "b"]);
    assert_eq!(out[0]["env"], json!([{"name": "Y", "value": "2"}]));
    let out = containers(json!({"containers": [{"$patch": "replace"}, {"name": "z", "image": "z"}]}));
    assert_eq!(out, json!([{"name": "z", "image": "z"}]));
    let live = deployment(json!([]));
    let out = apply(
        &live,
        &json!({"spec": {"template": {"spec": {"nodeSelector": {"$patch": "replace", "x": "y"}}}}}),
    )
    .unwrap();
    assert_eq!(out["spec"]["template"]["spec"]["nodeSelector"], json!({"x": "y"}));
    let out = apply(&live, &json!({"spec": {"template": {"spec": {"nodeSelector": {"$patch": "delete"}}}}}))
        .unwrap();
    assert_eq!(out["spec"]["template"]["spec"]["nodeSelector"], json!({}));
}

#[test]
fn strategic_order() {
    let rows = [
        (
            json!({"$setElementOrder/containers": [{"name": "c"}, {"name": "new"}, {"name": "a"}, {"name": "b"}],
            "containers": [{"name": "new", "image": "n"}]}),
            vec!["c", "new", "a", "b"],
        ),
        (
            json!({"$setElementOrder/containers": [{"name": "b"}, {"name": "a"}], "containers": [{"name": "a", "image": "a:2"}]}),
            vec!["b", "a", "c"],
        ),
        (
            json!({"$setElementOrder/containers": [{"name": "c"}, {"name": "b"}, {"name": "a"}]}),
            vec!["c", "b", "a"],
        ),
        (json!({"containers": [{"name": "new", "image": "n"}]}), vec!["new", "a", "b", "c"]),
    ];
    for (patch, expected) in rows {
        assert_eq!(names(&containers(patch.clone())), expected, "{patch}");
    }
}

#[test]
fn strategic_retain_keys_and_primitive_lists() {
    let live = deployment(json!([]));
    let out =
        apply(&live, &json!({"spec": {"strategy": {"$retainKeys": ["type"], "type": "Recreate"}}})).unwrap();
    assert_eq!(out["spec"]["strategy"], json!({"type": "Recreate"}));
    let rejected = apply(&live, &json!({"spec": {"strategy": {"$retainKeys": ["x"], "type": "Recreate"}}}));
    assert_eq!(rejected.unwrap_err().code, 400);
    let held = json!({"metadata": {"finalizers": ["one", "two", "three"]}});
    let patch = json!({"metadata": {"$deleteFromPrimitiveList/finalizers": ["two", "absent"], "finalizers": ["four", "one"]}});
    assert_eq!(apply(&held, &patch).unwrap()["metadata"]["finalizers"], json!(["four", "one", "three"]));
}

#[test]
fn rejects_invalid_strategic_patches() {
    let live = deployment(json!([{"name": "a"}]));
    let of_pod = |patch: Value| json!({"spec": {"template": {"spec": patch}}});
    let rows = [
        (json!(["data"]), 400, "json: cannot unmarshal array into Go value of type map[string]interface {}"),
        (
            json!({"spec": {"$patch": "explode"}}),
            500,
            "unknown patch type: explode in map: map[$patch:explode]",
        ),
        (json!({"spec": {"$patch": "merge"}}), 500, "unknown patch type: merge in map: map[$patch:merge]"),
        (
            of_pod(json!({"containers": [{"image": "x", "args": ["y", 1]}]})),
            500,
            "map: map[args:[y 1] image:x] does not contain declared merge key: name",
        ),
        (
            of_pod(json!({"containers": ["x"]})),
            500,
            "list element types are not identical: [[map[name:a]] [x]]",
        ),
        (
            of_pod(json!({"containers": [{"$patch": "merge"}]})),
            500,
            "merging lists cannot yet be specified in the patch",
        ),
        (
            of_pod(json!({"$setElementOrder/containers": [{"name": "b"}, {"name": "c"}],
                "containers": [{"name": "c"}, {"name": "b"}]})),
            500,
            "The order in patch list:\n[map[name:c] map[name:b]]\n doesn't match $setElementOrder list:\n\
             [map[name:b] map[name:c]]\n",
        ),
        (
            of_pod(json!({"$setElementOrder/containers": "x"})),
            500,
            "expected a []interface {}, but received a string",
        ),
        (json!({"spec": {"$deleteFromPrimitiveList": ["x"]}}), 400, "invalid patch format of primitive list"),
        (json!({"spec": {"$retainKeys": "x"}}), 400, "invalid patch format of retainKeys"),
    ];
    for (patch, code, message) in rows {
        let status = apply(&live, &patch).unwrap_err();
        assert_eq!((status.code, &*status.message), (code, message), "{patch}");
    }
}

#[test]
fn strategic_patch_copies_values_for_absent_fields() {
    let patch = json!({"spec": {"template": {"spec": {
        "volumes": [{"name": "v", "emptyDir": null}, {"name": "v"}, {"name": "w", "$patch": "delete"}],
        "affinity": {"$patch": "replace", "nodeAffinity": {}},
        "securityContext": {"runAsUser": null, "seLinuxOptions": {"$patch": "delete"}, "runAsGroup": 1},
    }}}});
    let out = apply(&deployment(json!([])), &patch).unwrap();
    let spec = out["spec"]["template"]["spec"].as_object().unwrap();
    assert_eq!(spec["volumes"], json!([{"name": "v"}, {"name": "v"}]));
    assert_eq!(spec["securityContext"], json!({"runAsGroup": 1}));
    assert!(!spec.contains_key("affinity"), "{spec:?}");
}

#[test]
fn strategic_patch_replaces_non_merging_lists() {
    let live = json!({"spec": {"template": {"spec": {"tolerations": [{"key": "a"}]}}}});
    let patch = json!({"spec": {"template": {"spec": {"tolerations": [{"key": "b", "$patch": "merge"}, {"key": "c"}]}}}});
    assert_eq!(apply(&live, &patch).unwrap(), patch);
    let named = json!({"spec": {"template": {"spec": {"containers": [{"name": null, "image": "x"}]}}}});
    let out = apply(&deployment(json!([{"name": "a"}])), &named).unwrap();
    assert_eq!(
        out["spec"]["template"]["spec"]["containers"],
        json!([{"name": null, "image": "x"}, {"name": "a"}])
    );
}

#[test]
fn strategic_patch_is_idempotent() {
    let live = deployment(json!([{"name": "a", "image": "a:1"}, {"name": "b", "image": "b:1"}]));
    let patch = json!({"spec": {"replicas": 3, "template": {"spec": {"containers": [{"name": "b", "image": "b:2"}, {"name": "n", "image": "n"}]}}}});
    let once = apply(&live, &patch).unwrap();
    assert_eq!(apply(&once, &patch).unwrap(), once);
    assert_eq!(apply(&once, &Value::Null).unwrap(), once);
}
