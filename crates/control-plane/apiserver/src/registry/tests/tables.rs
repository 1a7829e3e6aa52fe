//! Table responses for things other than stored objects.

use super::*;
use crate::request::{Include, MetaVersion};

const TABLE: Shape = Shape::Table { version: MetaVersion::V1, include: Include::Metadata };

fn table_call(uri: &str) -> Call {
    let mut call = call(Method::GET, uri, &Value::Null);
    call.format.shape = TABLE;
    call
}

#[tokio::test]
async fn a_scale_is_shown_as_a_table() {
    let (registry, _shutdown) = registry().await;
    let template =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"replicas": 2, "selector": {"matchLabels": {"a": "b"}}, "template": template});
    let all = "/apis/apps/v1/namespaces/ns/deployments";
    send(&registry, Method::POST, all, json!({"metadata": {"name": "d"}, "spec": spec})).await.unwrap();
    let shown = rendered(&registry, &table_call(&format!("{all}/d/scale"))).await.unwrap();
    let Rendered::Object { body, .. } = shown else { panic!("unexpected watch response") };
    let table: Value = serde_json::from_slice(&body.into_bytes()).unwrap();
    assert_eq!(table["columnDefinitions"][1]["name"], "Desired");
    assert_eq!((&table["rows"][0]["cells"][0], &table["rows"][0]["cells"][1]), (&json!("d"), &json!(2)));
}

#[tokio::test]
async fn a_bookmark_is_a_table_too() {
    let (registry, _shutdown) = registry().await;
    let query = "watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let watching = rendered(&registry, &table_call(&format!("{MAPS}?{query}"))).await.unwrap();
    let Rendered::Watch { mut frames, .. } = watching else { panic!("expected a watch response") };
    let event: Value = serde_json::from_slice(&frames.next().await.unwrap()).unwrap();
    let table = &event["object"];
    let row = &event["object"]["rows"][0];
    assert_eq!((&event["type"], &table["kind"]), (&json!("BOOKMARK"), &json!("Table")));
    assert_eq!(row["cells"], json!(["", 0, "<unknown>"]));
    assert_eq!(row["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    assert_eq!(table["metadata"]["resourceVersion"], row["object"]["metadata"]["resourceVersion"]);
}

#[tokio::test]
async fn table_row_objects_use_the_requested_version() {
    let (registry, _shutdown) = registry().await;
    send(&registry, Method::POST, MAPS, json!({"metadata": {"name": "m"}})).await.unwrap();
    let mut call = table_call(MAPS);
    call.format.shape = Shape::Table { version: MetaVersion::V1Beta1, include: Include::Metadata };
    let Rendered::Object { body, .. } = rendered(&registry, &call).await.unwrap() else {
        panic!("unexpected watch response")
    };
    let table: Value = serde_json::from_slice(&body.into_bytes()).unwrap();
    assert_eq!(table["rows"][0]["object"]["apiVersion"], "meta.k8s.io/v1beta1");
}
