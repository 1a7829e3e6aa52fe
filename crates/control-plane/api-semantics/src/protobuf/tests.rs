//! Real kubectl bodies, round trips of every kind, and malicious input.

use super::*;
use crate::decode::{self, FieldValidation, Format};
use coracle_api::protobuf::{Field, Shape, Type};
use coracle_api::{meta, resource, schema};
use serde_json::json;

/// What kubectl 1.33 sends: hexadecimal body, definition, and the same object as JSON.
fn bodies() -> Vec<(&'static str, &'static str, Value)> {
    vec![
        (
            "6b3873000a0f0a02763112094e616d657370616365121a0a120a026e3112001a0022002a0032003800420012001a020a001a002200",
            "core.v1.Namespace",
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "n1"}, "spec": {}, "status": {}}),
        ),
        (
            "6b3873000a0f0a0276311209436f6e6669674d617012240a120a02633112001a0022002a0032003800420012060a016112016212060a017a1201791a002200",
            "core.v1.ConfigMap",
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c1"}, "data": {"a": "b", "z": "y"}}),
        ),
        (
            "6b3873000a0c0a0276311206536563726574121e0a120a02733112001a0022002a0032003800420012060a01611201621a001a002200",
            "core.v1.Secret",
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s1"}, "data": {"a": "Yg=="}}),
        ),
        (
            "6b3873000a150a07617070732f7631120a4465706c6f796d656e7412a7010a1b0a016412001a0022002a003200380042005a080a03617070120164127a0802120a0a080a036170701201641a620a1a0a0012001a0022002a003200380042005a080a03617070120164124412260a01781201782a00320a0a001000185022002a0042006a007200800100880100900100a201001a00320042004a0052005800600068008201008a01009a0100c2010022020a00280038001a0c0800100018002000280038001a002200",
            "apps.v1.Deployment",
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d", "labels": {"app": "d"}},
                "spec": {"replicas": 2, "selector": {"matchLabels": {"app": "d"}}, "strategy": {},
                    "template": {"metadata": {"labels": {"app": "d"}}, "spec": {"containers": [
                        {"name": "x", "image": "x", "ports": [{"containerPort": 80}], "resources": {}}]}}},
                "status": {}}),
        ),
        (
            "6b3873000a320a17617574686f72697a6174696f6e2e6b38732e696f2f7631121753656c665375626a656374416363657373526576696577123c0a100a0012001a0022002a00320038004200121e0a1c0a0764656661756c7412036765741a0022002a04706f647332003a001a08080012001a0020001a002200",
            "authorization.v1.SelfSubjectAccessReview",
            json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "metadata": {},
                "spec": {"resourceAttributes": {"namespace": "default", "verb": "get", "resource": "pods"}},
                "status": {"allowed": false}}),
        ),
        (
            "6b3873000a130a027631120d5265736f7572636551756f746112340a110a017112001a0022002a00320038004200121d0a0a0a0363707512030a01310a0f0a066d656d6f727912050a033147691a001a002200",
            "core.v1.ResourceQuota",
            json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q"},
                "spec": {"hard": {"cpu": "1", "memory": "1Gi"}}, "status": {}}),
        ),
        (
            "6b3873000a130a0862617463682f7631120743726f6e4a6f621295010a120a02636a12001a0022002a00320038004200127d0a092a202a202a202a202a1a002a6e0a120a02636a12001a0022002a00320038004200125832560a100a0012001a0022002a003200380042001242121b0a02636a1201782a0042006a007200800100880100900100a201001a094f6e4661696c757265320042004a0052005800600068008201008a01009a0100c201001a001a002200",
            "batch.v1.CronJob",
            json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "cj"},
                "spec": {"schedule": "* * * * *", "jobTemplate": {"metadata": {"name": "cj"}, "spec": {
                    "template": {"metadata": {}, "spec": {"restartPolicy": "OnFailure", "containers": [
                        {"name": "cj", "image": "x", "resources": {}}]}}}}}, "status": {}}),
        ),
        (
            "6b3873000a1f0a146e6574776f726b696e672e6b38732e696f2f76311207496e6772657373125a0a110a016912001a0022002a003200380042001241120d0a07666f6f2e636f6d12026d791a2d0a07666f6f2e636f6d12220a200a1e0a042f626172120f220d0a047376633112050a0010903f1a0545786163742201631a020a001a002200",
            "networking.v1.Ingress",
            json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "i"},
                "spec": {"ingressClassName": "c", "tls": [{"hosts": ["foo.com"], "secretName": "my"}],
                    "rules": [{"host": "foo.com", "http": {"paths": [{"path": "/bar", "pathType": "Exact",
                        "backend": {"service": {"name": "svc1", "port": {"number": 8080}}}}]}}]},
                "status": {"loadBalancer": {}}}),
        ),
        (
            "6b3873000a200a09706f6c6963792f76311213506f6444697372757074696f6e42756467657412360a110a017012001a0022002a0032003800420012150a09080110001a0335302512080a060a01611201621a0a080018002000280030001a002200",
            "policy.v1.PodDisruptionBudget",
            json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "p"},
                "spec": {"minAvailable": "50%", "selector": {"matchLabels": {"a": "b"}}},
                "status": {"disruptionsAllowed": 0, "currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0}}),
        ),
        (
            "6b3873000a250a147363686564756c696e672e6b38732e696f2f7631120d5072696f72697479436c61737312310a120a02706312001a0022002a0032003800420010e807180022002a14507265656d70744c6f7765725072696f726974791a002200",
            "scheduling.v1.PriorityClass",
            json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "pc"},
                "value": 1000, "preemptionPolicy": "PreemptLowerPriority"}),
        ),
        (
            "6b3873000a0d0a027631120753657276696365126f0a210a047376633212001a0022002a003200380042005a0b0a0361707012047376633212460a1e0a0738302d6874747012035443501850220a080110001a04687474702800120b0a036170701204737663321a002209436c757374657249503a00420052005a00600068001a020a001a002200",
            "core.v1.Service",
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "svc2", "labels": {"app": "svc2"}},
                "spec": {"type": "ClusterIP", "selector": {"app": "svc2"},
                    "ports": [{"name": "80-http", "protocol": "TCP", "port": 80, "targetPort": "http"}]},
                "status": {"loadBalancer": {}}}),
        ),
        (
            "6b3873000a280a1861757468656e7469636174696f6e2e6b38732e696f2f7631120c546f6b656e52657175657374121d0a100a0012001a0022002a00320038004200120320901c1a040a0012001a002200",
            "authentication.v1.TokenRequest",
            json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "metadata": {},
                "spec": {"audiences": null, "expirationSeconds": 3600}, "status": {"token": "", "expirationTimestamp": null}}),
        ),
        (
            "6b3873000a320a1c726261632e617574686f72697a6174696f6e2e6b38732e696f2f76311212436c7573746572526f6c6542696e64696e67125c0a130a0363726212001a0022002a0032003800420012180a0e536572766963654163636f756e7412001a01622201611a2b0a19726261632e617574686f72697a6174696f6e2e6b38732e696f120b436c7573746572526f6c651a01721a002200",
            "rbac.v1.ClusterRoleBinding",
            json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "crb"},
                "subjects": [{"kind": "ServiceAccount", "name": "b", "namespace": "a"}],
                "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "r"}}),
        ),
    ]
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

fn builtin(name: &str) -> &'static Schema {
    schema::builtin(&format!("io.k8s.api.{name}")).unwrap()
}

fn read(bytes: &[u8], format: Format, schema: &Schema) -> Result<Value, String> {
    let decoded = decode::object(bytes, format, schema, FieldValidation::Strict);
    decoded.map(|decoded| decoded.value).map_err(|status| status.message)
}

#[test]
fn kubectl_protobuf_matches_its_json() {
    for (body, definition, want) in bodies() {
        let schema = builtin(definition);
        let as_json = read(want.to_string().as_bytes(), Format::Json, schema).unwrap();
        assert_eq!(read(&unhex(body), Format::Protobuf, schema).unwrap(), as_json, "{definition}");
    }
}

#[test]
fn encoding_matches_go_without_zero_values() {
    let body = unhex(
        "6b3873000a0f0a0276311209436f6e6669674d617012240a120a02633112001a0022002a0032003800420012060a016112016212060a017a1201791a002200",
    );
    let value = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c1", "generateName": "",
        "namespace": "", "selfLink": "", "uid": "", "resourceVersion": "", "generation": 0, "creationTimestamp": ""},
        "data": {"z": "y", "a": "b"}});
    assert_eq!(encode_object(&value).unwrap(), body);
}

/// A small xorshift generator, so that samples vary and failures are reproducible.
struct Xorshift(u64);

impl Xorshift {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % sides
    }

    fn pick<'a>(&mut self, from: &[&'a str]) -> &'a str {
        from[self.roll(from.len() as u64) as usize]
    }
}

/// An object with about half of the fields of a message.
fn sample(message: &'static Message, rng: &mut Xorshift, depth: usize) -> Map<String, Value> {
    let mut map = Map::new();
    for field in &message.fields {
        if field.shape == Shape::Inlined {
            map.extend(sample(field.ty.message().unwrap(), rng, depth));
            continue;
        }
        let leaf = field.ty.message().is_none();
        if rng.roll(2) == 0 || (!leaf && depth > 7) {
            continue;
        }
        let value = match field.shape {
            Shape::List => (0..1 + rng.roll(3)).map(|_| one(field, rng, depth)).collect(),
            Shape::Map => {
                let keys = (0..1 + rng.roll(3)).map(|n| format!("k{n}"));
                keys.map(|key| (key, one(field, rng, depth))).collect::<Map<_, _>>().into()
            }
            _ => one(field, rng, depth),
        };
        map.insert(field.name.to_owned(), value);
    }
    map
}

fn one(field: &Field, rng: &mut Xorshift, depth: usize) -> Value {
    let schema = |rng: &mut Xorshift| Value::Object(sample(field.ty.message().unwrap(), rng, depth + 2));
    match field.ty {
        Type::Bool => (rng.roll(2) == 1).into(),
        Type::Int32 => (rng.roll(1 << 32) as i32).into(),
        Type::Int64 => (rng.roll(u64::MAX) as i64).into(),
        Type::Double => [json!(0.5), json!(3), json!(-7), json!(1e300)][rng.roll(4) as usize].clone(),
        Type::String => rng.pick(&["a", "some text", "ünï ☃", "\u{0}\"\\"]).into(),
        Type::Bytes => rng.pick(&["", "AA==", "b2xkCg=="]).into(),
        Type::Time => rng.pick(&["1970-01-01T00:00:00Z", "2024-02-29T01:02:03Z"]).into(),
        Type::MicroTime => rng.pick(&["1969-12-31T23:59:59.000001Z", "2024-02-29T01:02:03.456789Z"]).into(),
        Type::Quantity => rng.pick(&["0", "100m", "1Gi", "-5", "1e3"]).into(),
        Type::IntOrString => [json!(-3), json!(8080), json!("25%")][rng.roll(3) as usize].clone(),
        Type::Json => {
            [json!({"a": [1, null, {"b": 1.5}]}), json!("text"), json!(false)][rng.roll(3) as usize].clone()
        }
        Type::Strings => json!(["x", "y"]),
        Type::SchemaOrList if rng.roll(2) == 0 => json!([schema(rng), schema(rng)]),
        Type::SchemaOrBool if rng.roll(2) == 0 => (rng.roll(2) == 1).into(),
        Type::SchemaOrStrings if rng.roll(2) == 0 => json!(["one", "two"]),
        _ => schema(rng),
    }
}

/// Every kind with a message, and its list.
fn kinds() -> Vec<(String, String)> {
    let mut kinds = vec![
        ("v1".to_owned(), "Status".to_owned()),
        ("v1".to_owned(), "APIResourceList".to_owned()),
        ("meta.k8s.io/v1".to_owned(), "PartialObjectMetadataList".to_owned()),
        ("apidiscovery.k8s.io/v2".to_owned(), "APIGroupDiscoveryList".to_owned()),
    ];
    for row in resource::builtin() {
        kinds.push((row.api_version(), row.kind.to_string()));
        if row.is_stored() {
            kinds.push((row.api_version(), row.list_kind.to_string()));
        }
        for part in row.subresources.iter().filter(|part| !part.version.is_empty()) {
            kinds.push((resource::api_version(&part.group, &part.version), part.kind.to_string()));
        }
    }
    kinds
}

/// Decoding prunes zero values from schemas inside unions, so prune the samples too before comparing.
fn tidy(value: &mut Value) {
    let definition = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";
    let schema = schema::builtin(definition).unwrap();
    match value {
        Value::Object(map) if map.contains_key("openAPIV3Schema") => {
            map.values_mut().for_each(|value| tidy_schema(value, schema));
        }
        Value::Object(map) => map.values_mut().for_each(tidy),
        Value::Array(items) => items.iter_mut().for_each(tidy),
        _ => {}
    }
}

fn tidy_schema(value: &mut Value, schema: &Schema) {
    match value {
        Value::Object(map) => {
            for key in ["items", "additionalItems", "additionalProperties"] {
                if let Some(inner) = map.get_mut(key).filter(|inner| inner.is_object()) {
                    decode::prune(inner, schema);
                }
            }
            if let Some(Value::Array(items)) = map.get_mut("items") {
                items.iter_mut().filter(|item| item.is_object()).for_each(|item| decode::prune(item, schema));
            }
            if let Some(Value::Object(entries)) = map.get_mut("dependencies") {
                entries.values_mut().filter(|v| v.is_object()).for_each(|v| decode::prune(v, schema));
            }
            map.values_mut().for_each(|value| tidy_schema(value, schema));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| tidy_schema(item, schema)),
        _ => {}
    }
}

#[test]
fn all_kinds_round_trip() {
    let mut rng = Xorshift(0x9e37_79b9_7f4a_7c15);
    for (api_version, kind) in kinds() {
        let message =
            protobuf::for_kind(&api_version, &kind).unwrap_or_else(|| panic!("{api_version} {kind}"));
        for _ in 0..12 {
            let mut map = sample(message, &mut rng, 0);
            map.insert("apiVersion".to_owned(), api_version.clone().into());
            map.insert("kind".to_owned(), kind.clone().into());
            let mut object = Value::Object(map);
            match object.get_mut("items") {
                Some(Value::Array(items)) if kind.ends_with("List") => items.iter_mut().for_each(tidy),
                _ => tidy(&mut object),
            }
            let bytes = encode_object(&object).unwrap();
            assert_eq!(bytes, encode_object(&object).unwrap(), "{kind}");
            let envelope = decode_envelope(&bytes).unwrap();
            let mut back = Value::Object(super::decode::message(envelope.raw, message).unwrap());
            back["apiVersion"] = envelope.api_version.into();
            back["kind"] = envelope.kind.into();
            assert_eq!(back, object, "{kind}");
            if let Some(schema) = schema::builtin(&resource_definition(&api_version, &kind)) {
                let as_json = read(object.to_string().as_bytes(), Format::Json, schema);
                assert_eq!(read(&bytes, Format::Protobuf, schema), as_json, "{kind}");
            }
        }
    }
}

fn resource_definition(api_version: &str, kind: &str) -> String {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    resource::Resource::definition_name(group, version, kind)
}

#[test]
fn incrementally_encoded_lists_decode() {
    let items = [json!({"metadata": {"name": "a"}, "data": {"k": "v"}}), json!({"metadata": {"name": "b"}})];
    let metadata = json!({"resourceVersion": "7", "continue": "x", "remainingItemCount": 3});
    for (api_version, kind) in [("v1", "ConfigMapList"), ("meta.k8s.io/v1beta1", "PartialObjectMetadataList")]
    {
        let list = ListEncoder::for_kind(api_version, kind).unwrap();
        let mut body = Vec::new();
        items.iter().for_each(|item| list.item(item, &mut body).unwrap());
        let mut bytes = list.head(&metadata, body.len()).unwrap();
        bytes.extend(body);
        bytes.extend_from_slice(list.tail());
        let envelope = decode_envelope(&bytes).unwrap();
        let message = protobuf::for_kind(api_version, kind).unwrap();
        let back = super::decode::message(envelope.raw, message).unwrap();
        assert_eq!(back["metadata"], metadata);
        assert_eq!(back["items"][1]["metadata"]["name"], "b");
        assert_eq!((envelope.api_version.as_str(), envelope.kind.as_str()), (api_version, kind));
    }
    assert!(ListEncoder::for_kind("v1", "Pod").is_err());
}

#[test]
fn watch_events_are_framed() {
    for length in [3, 200, 70_000] {
        let object = vec![b'o'; length];
        let frame = watch_event("ADDED", &object);
        assert_eq!(u32::from_be_bytes(frame[..4].try_into().unwrap()) as usize, frame.len() - 4);
        let mut event = wire::Reader::new(&frame[4..], "WatchEvent");
        assert_eq!(event.next(), Ok(Some((1, wire::Wire::Bytes(b"ADDED")))));
        let Ok(Some((2, wire::Wire::Bytes(raw)))) = event.next() else { panic!("expected an object") };
        assert_eq!(wire::Reader::new(raw, "").next(), Ok(Some((1, wire::Wire::Bytes(&object[..])))));
        assert_eq!(event.next(), Ok(None));
    }
}

/// A body with the given message as its content.
fn body(api_version: &str, kind: &str, message: &[u8]) -> Vec<u8> {
    let mut types = Vec::new();
    wire::put_bytes(&mut types, 1, api_version.as_bytes());
    wire::put_bytes(&mut types, 2, kind.as_bytes());
    let mut out = b"k8s\0".to_vec();
    wire::put_bytes(&mut out, 1, &types);
    wire::put_bytes(&mut out, 2, message);
    out
}

#[test]
fn rejects_invalid_bodies_like_upstream() {
    let schema = builtin("core.v1.ConfigMap");
    let of = "the object provided is unrecognized (must be of type ConfigMap): ";
    let wrong = body("v1", "ConfigMap", &[0x08, 1]);
    let illegal = body("", "", &[0x00]);
    let rows: [(&[u8], String); 6] = [
        (b"", format!("{of}empty data (<empty>)")),
        (b"k8s\0", format!("{of}empty body (6b387300)")),
        (
            b"hello",
            format!(
                "{of}provided data does not appear to be a protobuf message, expected prefix [107 56 115 0] (68656c6c6f)"
            ),
        ),
        (b"k8s\0\x0a\x05", format!("{of}unexpected EOF (6b3873000a05)")),
        (
            &wrong,
            "ConfigMap in version \"v1\" cannot be handled as a ConfigMap: proto: wrong wireType = 0 for field Metadata".to_owned(),
        ),
        (
            &illegal,
            "ConfigMap in version \"v1\" cannot be handled as a ConfigMap: proto: ConfigMap: illegal tag 0 (wire type 0)".to_owned(),
        ),
    ];
    for (bytes, why) in rows {
        assert_eq!(read(bytes, Format::Protobuf, schema).unwrap_err(), why);
    }
    let custom = schema::from_crd(&json!({"type": "object"})).unwrap();
    let why = read(&body("gold.test/v1", "Kite", b""), Format::Protobuf, &custom).unwrap_err();
    assert_eq!(
        why,
        "Kite in version \"v1\" cannot be handled as a Kite: object *unstructured.Unstructured does not implement \
         the protobuf marshalling interface and cannot be encoded to a protobuf message"
    );
}

#[test]
fn defers_kind_mismatch_to_type_check() {
    let schema = builtin("core.v1.ConfigMap");
    let lamp = read(&body("gold.test/v1", "Lamp", &[0xff]), Format::Protobuf, schema).unwrap();
    assert_eq!(lamp, json!({"apiVersion": "gold.test/v1", "kind": "Lamp"}));
    let unsaid = read(&body("", "", &[]), Format::Protobuf, schema).unwrap();
    assert_eq!(unsaid, json!({}));
    let options = schema::builtin("io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions").unwrap();
    let read = read(
        &body("apps/v1", "DeleteOptions", &[0x08, 0, 0x22, 3, b'a', b'b', b'c']),
        Format::Protobuf,
        options,
    );
    assert_eq!(
        read.unwrap(),
        json!({"apiVersion": "apps/v1", "kind": "DeleteOptions", "gracePeriodSeconds": 0, "propagationPolicy": "abc"})
    );
}

#[test]
fn decodes_unusual_valid_encodings() {
    let event = builtin("core.v1.Event");
    let decode = |bytes: &[u8], schema| read(&body("", "", bytes), Format::Protobuf, schema).unwrap();
    // A metadata in two parts, an unknown number, a count given twice, and a negative count.
    let bytes = [
        0x0a, 3, 0x0a, 1, b'n', 0xf8, 0x7f, 1, 0x0a, 3, 0x1a, 1, b's', 0x40, 7, 0x40, 0xff, 0xff, 0xff, 0xff,
        0x0f,
    ];
    assert_eq!(decode(&bytes, event), json!({"metadata": {"name": "n", "namespace": "s"}, "count": -1}));
    // A packed list where an unpacked one is written.
    let groups = [0x12, 7, 0x72, 5, 0x22, 3, 1, 0x81, 1];
    assert_eq!(
        decode(&groups, builtin("core.v1.Pod")),
        json!({"spec": {"securityContext": {"supplementalGroups": [1, 129]}}})
    );
    // An entry without a value, and invalid UTF-8.
    let entries = [0x12, 3, 0x0a, 1, b'k', 0x12, 6, 0x0a, 1, b'l', 0x12, 1, 0xff];
    assert_eq!(decode(&entries, builtin("core.v1.ConfigMap")), json!({"data": {"k": "", "l": "\u{fffd}"}}));
}

#[test]
fn enforces_limits() {
    let definition = builtin_crd();
    let nested = |levels: usize| {
        let mut schema = vec![0x2a, 1, b'x'];
        for _ in 0..levels {
            let mut outer = Vec::new();
            // not: a schema within a schema.
            wire::put_bytes(&mut outer, NOT, &schema);
            schema = outer;
        }
        let mut spec = vec![];
        let mut version = vec![];
        let mut validation = vec![];
        let mut crd = vec![];
        wire::put_bytes(&mut validation, 1, &schema);
        wire::put_bytes(&mut version, 4, &validation);
        wire::put_bytes(&mut spec, 7, &version);
        wire::put_bytes(&mut crd, 2, &spec);
        read(&body("", "", &crd), Format::Protobuf, definition)
    };
    assert!(nested(50).is_ok());
    assert!(nested(DEPTH_MAX + 1).unwrap_err().contains("nested too deeply"));
    assert!(nested(5_000).unwrap_err().contains("nested too deeply"));

    let many = [0x12, 0].repeat(VALUES_MAX + 1);
    let mut spec = Vec::new();
    wire::put_bytes(&mut spec, 2, &many);
    let why = read(&body("", "", &spec), Format::Protobuf, builtin("core.v1.Pod")).unwrap_err();
    assert!(why.contains("too many values"), "{why}");
}

/// The number of `not` in a schema.
const NOT: u32 = 28;

fn builtin_crd() -> &'static Schema {
    let definition = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinition";
    schema::builtin(definition).unwrap()
}

#[test]
fn corrupt_bodies_never_panic() {
    let mut rng = Xorshift(7);
    for (text, definition, _) in bodies() {
        let bytes = unhex(text);
        let schema = builtin(definition);
        for cut in 0..bytes.len() {
            let _ = read(&bytes[..cut], Format::Protobuf, schema);
        }
        for _ in 0..2_000 {
            let mut corrupt = bytes.clone();
            for _ in 0..=rng.roll(4) {
                let at = 4 + rng.roll(corrupt.len() as u64 - 4) as usize;
                corrupt[at] = rng.roll(256) as u8;
            }
            if let Ok(value) = read(&corrupt, Format::Protobuf, schema)
                && protobuf::for_kind(meta::api_version(&value), meta::kind(&value)).is_some()
            {
                encode_object(&value).unwrap();
            }
        }
    }
}

#[test]
fn decodes_evictions_from_old_clients() {
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}});
    let sealed = encode_object(&eviction).unwrap();
    let old = Envelope { api_version: "policy/v1beta1".to_owned(), ..decode_envelope(&sealed).unwrap() };
    assert_eq!(decode_object(&old, builtin("policy.v1.Eviction")).unwrap()["metadata"]["name"], "p");
}

#[test]
fn reports_unsupported_protobuf_encoding() {
    let lamp = json!({"apiVersion": "gold.test/v1", "kind": "Lamp"});
    assert_eq!(
        encode_object(&lamp).unwrap_err().to_string(),
        "\"Lamp\" in version \"gold.test/v1\" does not support protobuf encoding"
    );
    let odd = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": 1}});
    assert_eq!(
        encode_object(&odd).unwrap_err().to_string(),
        "failed to encode core.v1.ConfigMap.data as protobuf"
    );
}
