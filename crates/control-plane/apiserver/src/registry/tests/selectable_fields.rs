//! Each version of a custom resource has separate selectable fields.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::meta::{self, text};

use super::*;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

fn version(name: &str, is_storage: bool, fields: &[&str]) -> Value {
    let properties: Value = fields.iter().map(|field| (*field, json!({"type": "string"}))).collect();
    let selectable: Vec<Value> =
        fields.iter().map(|field| json!({"jsonPath": format!(".{field}")})).collect();
    json!({"name": name, "served": true, "storage": is_storage, "selectableFields": selectable,
        "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}}})
}

fn berths(versions: [Value; 2], conversion: Value) -> Value {
    json!({"metadata": {"name": "berths.gold.test"}, "spec": {"group": "gold.test", "scope": "Namespaced",
        "names": {"plural": "berths", "kind": "Berth"}, "versions": versions, "conversion": conversion}})
}

fn path(version: &str) -> String {
    format!("/apis/gold.test/{version}/namespaces/ns/berths")
}

/// v2 splits one v1 field into two.
fn convert(_: &str, _: &str, review: &Value) -> Value {
    let request = &review["request"];
    let convert = |object: &Value| {
        let mut object = object.clone();
        object["apiVersion"] = request["desiredAPIVersion"].clone();
        if request["desiredAPIVersion"] == "gold.test/v1" {
            object["hostPort"] = json!(format!("{}:{}", text(&object, "host"), text(&object, "port")));
        } else if let Some((host, port)) =
            object["hostPort"].take().as_str().and_then(|both| both.split_once(':'))
        {
            object["host"] = json!(host);
            object["port"] = json!(port);
        }
        object
    };
    let objects: Vec<Value> = request["objects"].as_array().unwrap().iter().map(convert).collect();
    json!({"kind": "ConversionReview", "apiVersion": review["apiVersion"], "response":
        {"uid": request["uid"], "convertedObjects": objects, "result": {"status": "Success"}}})
}

async fn names(registry: &Registry, uri: &str) -> Vec<String> {
    let list = get(registry, uri).await.unwrap();
    let items = list["items"].as_array().unwrap().iter();
    items.map(|item| meta::name(item).to_owned()).collect()
}

async fn reported(events: &mut Events) -> (String, String) {
    let (change, object) = event(events).await;
    (change, meta::name(&object).to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn selects_on_fields_after_webhook_conversion() {
    let (registry, _shutdown) = registry().await;
    let (url, ca_pem) = crate::testing::serve(convert).await;
    let client = json!({"url": url, "caBundle": STANDARD.encode(ca_pem)});
    let conversion = json!({"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": client}});
    let versions = [version("v1", true, &["hostPort"]), version("v2", false, &["host", "port"])];
    send(&registry, Method::POST, DEFINITIONS, berths(versions, conversion)).await.unwrap();
    let v1 = path("v1");
    let v2 = path("v2");
    let mut on_host = watch(&registry, &format!("{v2}?watch=1&fieldSelector=host%3Da")).await;
    let mut on_port = watch(&registry, &format!("{v1}?watch=1&fieldSelector=hostPort%3Da:80")).await;
    for (name, host, port) in [("one", "a", "80"), ("two", "a", "81"), ("three", "b", "80")] {
        let berth = json!({"apiVersion": "gold.test/v2", "kind": "Berth", "metadata": {"name": name},
            "host": host, "port": port});
        send(&registry, Method::POST, &v2, berth).await.unwrap();
    }

    let rows = [
        (format!("{v2}?fieldSelector=host%3Da"), &["one", "two"][..]),
        (format!("{v2}?fieldSelector=host%3Da,port%3D80"), &["one"]),
        (format!("{v2}?fieldSelector=host!%3Da"), &["three"]),
        (format!("{v2}?fieldSelector=port%3D80,metadata.name!%3Done&limit=1"), &["three"]),
        (format!("{v1}?fieldSelector=hostPort%3Da:81"), &["two"]),
        (format!("{v2}?fieldSelector=metadata.namespace%3Dns,metadata.name%3Dtwo"), &["two"]),
    ];
    for (uri, want) in rows {
        assert_eq!(names(&registry, &uri).await, want, "{uri}");
    }
    let page = get(&registry, &format!("{v2}?fieldSelector=host%3Da&limit=1")).await.unwrap();
    let token = page["metadata"]["continue"].as_str().unwrap();
    assert_eq!(page["metadata"].get("remainingItemCount"), None);
    let rest = format!("{v2}?fieldSelector=host%3Da&limit=5&continue={token}");
    assert_eq!(names(&registry, &rest).await, ["two"]);

    let gone = format!("{v2}?fieldSelector=host%3Da,port%3D80");
    send(&registry, Method::DELETE, &gone, Value::Null).await.unwrap();
    send(&registry, Method::PATCH, &format!("{v2}/two"), json!({"host": "b"})).await.unwrap();
    assert_eq!(names(&registry, &v1).await, ["three", "two"]);
    let event = |change: &str, name: &str| (change.to_owned(), name.to_owned());
    for want in
        [event("ADDED", "one"), event("ADDED", "two"), event("DELETED", "one"), event("DELETED", "two")]
    {
        assert_eq!(reported(&mut on_host).await, want);
    }
    for want in [event("ADDED", "one"), event("DELETED", "one")] {
        assert_eq!(reported(&mut on_port).await, want);
    }
}

#[tokio::test]
async fn selects_on_fields_of_the_requested_version() {
    let (registry, _shutdown) = registry().await;
    let versions = [version("v1", true, &["colour"]), version("v2", false, &["colour", "size"])];
    send(&registry, Method::POST, DEFINITIONS, berths(versions, Value::Null)).await.unwrap();
    let v1 = path("v1");
    let v2 = path("v2");
    for (name, colour) in [("a", "red"), ("b", "blue")] {
        let berth = json!({"apiVersion": "gold.test/v2", "kind": "Berth", "metadata": {"name": name},
            "colour": colour});
        send(&registry, Method::POST, &v2, berth).await.unwrap();
    }
    for uri in [&v1, &v2] {
        assert_eq!(names(&registry, &format!("{uri}?fieldSelector=colour%3Dred")).await, ["a"]);
    }
    assert_eq!(names(&registry, &format!("{v2}?fieldSelector=size%3D")).await, ["a", "b"]);
    for uri in [format!("{v1}?fieldSelector=size%3D1"), format!("{v1}?watch=1&fieldSelector=size%3D1")] {
        let rejected = registry.handle(&call(Method::GET, &uri, &Value::Null)).await.err().unwrap();
        assert_eq!((rejected.code, &*rejected.message), (400, "field label not supported: size"), "{uri}");
    }
}
