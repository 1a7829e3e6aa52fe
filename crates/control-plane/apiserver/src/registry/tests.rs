//! Tests of whole registry calls, as the HTTP layer makes them, over the in-memory store.

use std::collections::VecDeque;

use bytes::Bytes;
use coracle_api::user::UserInfo;
use coracle_api_semantics::decode::FieldValidation;
use coracle_api_semantics::protobuf;
use coracle_store::{Embedded, EmbeddedConfig};
use futures::StreamExt;
use http::Method;
use serde_json::{Value, json};

mod corrupt;
mod encryption;
mod paging;
mod patches;
mod permissions;
mod pods;
mod quotas;
mod runs;
mod selectable_fields;
mod shared;

use super::*;
use crate::endpoints::rendered::Rendered;
use crate::endpoints::transform::transform_reply;
use crate::request::{Encoding, ObjectFormat, RequestInfo, Shape};

mod admission;
mod tables;
mod versions;
mod watch_errors;
mod webhooks;

async fn registry() -> (Registry, CancellationToken) {
    registry_over(Embedded::open(EmbeddedConfig::default()).await.unwrap()).await
}

async fn registry_over(kv: Arc<dyn Kv>) -> (Registry, CancellationToken) {
    let registry = Registry::new(kv, Config::default());
    let shutdown = CancellationToken::new();
    registry.start(shutdown.clone()).await.unwrap();
    send(&registry, Method::POST, "/api/v1/namespaces", json!({"metadata": {"name": "ns"}})).await.unwrap();
    (registry, shutdown)
}

async fn registry_with_shares(store_shares: StoreShares) -> Registry {
    let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let registry = Registry::new(kv, Config { store_shares, ..Config::default() });
    registry.start(CancellationToken::new()).await.unwrap();
    registry
}

fn call(method: Method, uri: &str, body: &Value) -> Call {
    let (path, query) = uri.split_once('?').map_or((uri, None), |(path, query)| (path, Some(query)));
    let content_type =
        if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
    let info = RequestInfo::parse(&method, path, query);
    Call {
        dry_run: info.query.get("dryRun") == Some("All"),
        ignores_quota_usage: false,
        info,
        user: UserInfo::new("tester", [UserInfo::MASTERS]),
        format: ObjectFormat::default(),
        content_type: Some(content_type.to_owned()),
        field_manager: "tester".to_owned(),
        field_validation: FieldValidation::Warn,
        create_denial: None,
        user_agent: "tester".to_owned(),
        body: if body.is_null() { Bytes::new() } else { Bytes::from(body.to_string()) },
    }
}

async fn rendered(registry: &Registry, call: &Call) -> Result<Rendered, Status> {
    transform_reply(registry.handle(call).await?, call.format)
}

async fn send(registry: &Registry, method: Method, uri: &str, body: Value) -> Result<Value, Status> {
    match rendered(registry, &call(method, uri, &body)).await? {
        Rendered::Object { body, .. } => Ok(serde_json::from_slice(&body.into_bytes()).unwrap()),
        Rendered::Watch { .. } => panic!("unexpected watch response"),
    }
}

async fn get(registry: &Registry, uri: &str) -> Result<Value, Status> {
    send(registry, Method::GET, uri, Value::Null).await
}

/// The events of a watch, of which a frame may hold several.
struct Events {
    frames: Frames,
    ready: VecDeque<Value>,
}

async fn watch(registry: &Registry, uri: &str) -> Events {
    match rendered(registry, &call(Method::GET, uri, &Value::Null)).await.unwrap() {
        Rendered::Watch { frames, .. } => Events { frames, ready: VecDeque::new() },
        Rendered::Object { .. } => panic!("expected a watch response"),
    }
}

async fn event(events: &mut Events) -> (String, Value) {
    while events.ready.is_empty() {
        let frame = events.frames.next().await.unwrap();
        let all = serde_json::Deserializer::from_slice(&frame).into_iter();
        events.ready.extend(all.map(Result::<Value, _>::unwrap));
    }
    let mut event = events.ready.pop_front().unwrap();
    (event["type"].as_str().unwrap().to_owned(), event["object"].take())
}

fn map(name: &str, value: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"v": value}}, "data": {"k": value}})
}

const MAPS: &str = "/api/v1/namespaces/ns/configmaps";

#[tokio::test]
async fn objects_are_created_read_changed_and_deleted() {
    let (registry, _shutdown) = registry().await;
    let created = send(&registry, Method::POST, MAPS, map("a", "1")).await.unwrap();
    assert!(created["metadata"]["uid"].is_string() && created["metadata"]["resourceVersion"].is_string());
    assert_eq!(get(&registry, &format!("{MAPS}/a")).await.unwrap(), created);
    assert_eq!(send(&registry, Method::POST, MAPS, map("a", "1")).await.unwrap_err().reason, "AlreadyExists");

    let patch = json!({"data": {"k": "2"}});
    let patched = send(&registry, Method::PATCH, &format!("{MAPS}/a"), patch.clone()).await.unwrap();
    assert_eq!(patched["data"]["k"], "2");
    let again = send(&registry, Method::PATCH, &format!("{MAPS}/a"), patch).await.unwrap();
    assert_eq!(again, patched, "a write that changes nothing keeps the version");

    let mut stale = map("a", "3");
    stale["metadata"]["resourceVersion"] = created["metadata"]["resourceVersion"].clone();
    let rejected = send(&registry, Method::PUT, &format!("{MAPS}/a"), stale).await.unwrap_err();
    assert_eq!((rejected.code, rejected.reason.as_str()), (409, "Conflict"));

    let gone = send(&registry, Method::DELETE, &format!("{MAPS}/a"), Value::Null).await.unwrap();
    assert_eq!((&gone["status"], &gone["details"]["kind"]), (&json!("Success"), &json!("configmaps")));
    assert_eq!(get(&registry, &format!("{MAPS}/a")).await.unwrap_err().code, 404);
}

#[tokio::test]
async fn cached_write_matches_stored_object() {
    let (registry, _shutdown) = registry().await;
    let all = "/apis/apps/v1/namespaces/ns/deployments";
    let one = format!("{all}/a");
    let status = format!("{all}/a/status");
    let labels = json!({"app": "a"});
    let spec = json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels},
        "spec": {"containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 80}]}]}}});
    let writes = [
        (Method::POST, all, json!({"metadata": {"name": "a"}, "spec": spec})),
        (Method::PATCH, one.as_str(), json!({"spec": {"replicas": 3}})),
        (Method::PATCH, status.as_str(), json!({"status": {"replicas": 1}})),
    ];
    for (method, uri, body) in writes {
        send(&registry, method, uri, body).await.unwrap();
        // The next write finds this one in the watch cache, and so uses the recent-writes cache.
        get(&registry, &one).await.unwrap();
    }
    let index = registry.resources();
    let row = index.find("apps", "v1", "deployments").unwrap();
    let key = row.key("ns", "a").unwrap();
    let object = registry.lister().get_latest("apps", "deployments", "ns", "a").await.unwrap();
    let written = registry.0.recent_writes.take(&key, object.revision).unwrap();
    assert_eq!(written, row.decode_for_update(object.json()).unwrap());
    assert!(registry.0.recent_writes.take(&key, object.revision).is_none());
}

/// Like [`call`], with a protobuf response.
fn protobuf_call(method: Method, uri: &str, body: &Value) -> Call {
    let mut call = call(method, uri, &Value::Null);
    call.format.encoding = Encoding::Protobuf;
    if !body.is_null() {
        call.content_type = Some(protobuf::MEDIA_TYPE.to_owned());
        call.body = protobuf::encode_object(body).unwrap().into();
    }
    call
}

#[tokio::test]
async fn protobuf_and_json_responses_agree() {
    let (registry, _shutdown) = registry().await;
    let mut sent = map("a", "1");
    coracle_api::meta::set_type(&mut sent, "v1", "ConfigMap");
    registry.handle(&protobuf_call(Method::POST, MAPS, &sent)).await.unwrap();
    let created = get(&registry, &format!("{MAPS}/a")).await.unwrap();
    assert_eq!(created["data"], sent["data"]);

    let listed = rendered(&registry, &protobuf_call(Method::GET, MAPS, &Value::Null)).await.unwrap();
    let Rendered::Object { encoding, body, .. } = listed else { panic!("unexpected watch response") };
    assert_eq!(encoding, Encoding::Protobuf);
    let as_json = get(&registry, MAPS).await.unwrap();
    assert_eq!(body.into_bytes(), protobuf::encode_object(&as_json).unwrap());

    let cached = protobuf_call(Method::GET, &format!("{MAPS}/a?resourceVersion=0"), &Value::Null);
    let cached = rendered(&registry, &cached).await.unwrap();
    let Rendered::Object { encoding, body, .. } = cached else { panic!("unexpected watch response") };
    assert_eq!(encoding, Encoding::Protobuf);
    assert_eq!(body.into_bytes(), protobuf::encode_object(&created).unwrap());

    for (shape, object) in [
        (Shape::Object, created.clone()),
        (
            Shape::Metadata { version: Default::default() },
            json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata", "metadata": created["metadata"]}),
        ),
    ] {
        let mut watching = protobuf_call(Method::GET, &format!("{MAPS}?watch=1"), &Value::Null);
        watching.format.shape = shape;
        let Rendered::Watch { mut frames, .. } = rendered(&registry, &watching).await.unwrap() else {
            panic!()
        };
        let sealed = protobuf::encode_object(&object).unwrap();
        assert_eq!(frames.next().await.unwrap(), protobuf::watch_event("ADDED", &sealed), "{shape:?}");
    }

    let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": {"uid": "another"}});
    let rejected = registry.handle(&protobuf_call(Method::DELETE, &format!("{MAPS}/a"), &options)).await;
    assert_eq!(rejected.err().unwrap().code, 409);
}

// Threat model: API objects; Cached API objects
#[tokio::test]
async fn namespace_cannot_exceed_its_share_of_the_store() {
    let store_shares = StoreShares { namespace_bytes: 250_000, ..StoreShares::default() };
    let registry = registry_with_shares(store_shares).await;
    for name in ["ns", "other"] {
        send(&registry, Method::POST, "/api/v1/namespaces", json!({"metadata": {"name": name}}))
            .await
            .unwrap();
    }

    let map = |name: &str, value: &str| json!({"metadata": {"name": name}, "data": {"k": value}});
    let large = "x".repeat(100_000);
    let maps = "/api/v1/namespaces/ns/configmaps";
    let first = format!("{maps}/a");
    for (method, uri, body, expected) in [
        (Method::POST, maps, map("a", &large), None),
        (Method::POST, maps, map("b", &large), None),
        (Method::POST, maps, map("c", &large), Some(403)),
        (Method::PATCH, &first, json!({"data": {"more": large}}), Some(403)),
        (Method::POST, "/api/v1/namespaces/other/configmaps", map("c", &large), None),
        (Method::PUT, &first, map("a", "small"), None),
        (Method::POST, maps, map("c", &large), None),
    ] {
        let call = Call { user: UserInfo::new("tenant", ["tenants"]), ..call(method, uri, &body) };
        let denial = rendered(&registry, &call).await.err();
        assert_eq!(denial.as_ref().map(Status::http_code), expected, "{uri}: {denial:?}");
        // A list waits for the cache.
        get(&registry, maps).await.unwrap();
    }
    let user = UserInfo::new("system:kube-controller-manager", ["controllers"]);
    let by_controller = Call { user, ..call(Method::POST, maps, &map("by-controller", &large)) };
    assert_eq!(rendered(&registry, &by_controller).await.err().as_ref().map(Status::http_code), Some(403));
    send(&registry, Method::POST, maps, map("by-administrator", &large)).await.unwrap();
}

// Threat model: Store writes
#[tokio::test]
async fn node_has_its_own_rate_of_written_bytes() {
    let store_shares = StoreShares { written_bytes: 250_000, ..StoreShares::default() };
    let registry = registry_with_shares(store_shares).await;
    for (name, fill, expected) in
        [("a", "1", None), ("a", "2", None), ("a", "3", Some(429)), ("b", "1", None)]
    {
        let _ = send(&registry, Method::POST, "/api/v1/nodes", json!({"metadata": {"name": name}})).await;
        let patch = json!({"metadata": {"annotations": {"large": fill.repeat(100_000)}}});
        let user = UserInfo::new(format!("system:node:{name}"), ["system:nodes"]);
        let call = Call { user, ..call(Method::PATCH, &format!("/api/v1/nodes/{name}"), &patch) };
        let denial = rendered(&registry, &call).await.err();
        assert_eq!(denial.as_ref().map(Status::http_code), expected, "{name} {fill}: {denial:?}");
    }
}

// Threat model: Store writes
#[tokio::test]
async fn node_has_a_total_rate_for_its_pods() {
    let store_shares = StoreShares { written_bytes: 110_000, ..StoreShares::default() };
    let registry = registry_with_shares(store_shares).await;
    for (namespace, expected) in [("a", None), ("b", None), ("c", None), ("d", None), ("e", Some(429))] {
        let object = json!({"metadata": {"name": namespace}});
        send(&registry, Method::POST, "/api/v1/namespaces", object).await.unwrap();
        let account = json!({"metadata": {"name": "default"}});
        let prefix = format!("/api/v1/namespaces/{namespace}");
        send(&registry, Method::POST, &format!("{prefix}/serviceaccounts"), account).await.unwrap();
        let spec = json!({"nodeName": "node", "containers": [{"name": "c", "image": "image"}]});
        let pod = json!({"metadata": {"name": "pod"}, "spec": spec});
        send(&registry, Method::POST, &format!("{prefix}/pods"), pod).await.unwrap();

        let patch = json!({"status": {"message": "x".repeat(100_000)}});
        let user = UserInfo::new("system:node:node", ["system:nodes"]);
        let call = Call { user, ..call(Method::PATCH, &format!("{prefix}/pods/pod/status"), &patch) };
        let denial = rendered(&registry, &call).await.err();
        assert_eq!(denial.as_ref().map(Status::http_code), expected, "{namespace}: {denial:?}");
    }
}

#[tokio::test]
async fn a_dry_run_stores_nothing() {
    let (registry, _shutdown) = registry().await;
    send(&registry, Method::POST, &format!("{MAPS}?dryRun=All"), map("a", "1")).await.unwrap();
    assert_eq!(get(&registry, &format!("{MAPS}/a")).await.unwrap_err().code, 404);
}

#[tokio::test]
async fn rejects_missing_or_terminating_namespace() {
    let (registry, _shutdown) = registry().await;
    let missing =
        send(&registry, Method::POST, "/api/v1/namespaces/none/configmaps", map("a", "1")).await.unwrap_err();
    assert_eq!(missing.message, "namespaces \"none\" not found");
    let ns = send(&registry, Method::DELETE, "/api/v1/namespaces/ns", Value::Null).await.unwrap();
    assert_eq!(ns["status"]["phase"], "Terminating");
    // Admission reads the namespace from the cache; a consistent read makes sure that it has the deletion.
    get(&registry, "/api/v1/namespaces/ns").await.unwrap();
    let rejected = send(&registry, Method::POST, MAPS, map("a", "1")).await.unwrap_err();
    assert_eq!(
        (rejected.code, rejected.details.unwrap().causes[0].reason.as_str()),
        (403, "NamespaceTerminating")
    );
    let finalized = json!({"metadata": {"name": "ns"}, "spec": {"finalizers": []}});
    send(&registry, Method::PUT, "/api/v1/namespaces/ns/finalize", finalized).await.unwrap();
    assert_eq!(get(&registry, "/api/v1/namespaces/ns").await.unwrap_err().code, 404);
}

#[tokio::test]
async fn finalizers_block_deletion() {
    let (registry, _shutdown) = registry().await;
    let mut held = map("a", "1");
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    send(&registry, Method::POST, MAPS, held).await.unwrap();
    let marked = send(&registry, Method::DELETE, &format!("{MAPS}/a"), Value::Null).await.unwrap();
    assert_eq!(marked["metadata"]["deletionGracePeriodSeconds"], 0);
    let rejected = send(&registry, Method::POST, MAPS, map("a", "2")).await.unwrap_err();
    assert_eq!(rejected.message, "object is being deleted: configmaps \"a\" already exists");
    let release = json!({"metadata": {"finalizers": null}});
    send(&registry, Method::PATCH, &format!("{MAPS}/a"), release).await.unwrap();
    assert_eq!(get(&registry, &format!("{MAPS}/a")).await.unwrap_err().code, 404);
}

#[tokio::test]
async fn invalid_delete_options_delete_nothing() {
    let (registry, _shutdown) = registry().await;
    send(&registry, Method::POST, MAPS, map("a", "1")).await.unwrap();
    let uri = format!("{MAPS}/a");
    let rows = [
        ("?dryRun=all", Value::Null, 422),
        ("?propagationPolicy=", Value::Null, 422),
        ("?uid=another", Value::Null, 409),
        ("?resourceVersion=1", Value::Null, 409),
        ("", json!({"preconditions": {"uid": ""}}), 409),
        ("", json!({"dryRun": "All"}), 400),
        ("", json!({"kind": "Pod"}), 400),
    ];
    for (query, body, code) in rows {
        let rejected = send(&registry, Method::DELETE, &format!("{uri}{query}"), body).await.unwrap_err();
        assert_eq!(rejected.code, code, "{query}: {rejected}");
    }
    let hold = json!({"metadata": {"finalizers": ["example.com/hold"]}});
    send(&registry, Method::PATCH, &uri, hold).await.unwrap();
    let cascading = call(Method::DELETE, &format!("{uri}?orphanDependents=false"), &Value::Null);
    let Reply { code, .. } = registry.handle(&cascading).await.unwrap();
    assert_eq!(code, 202, "deletion waits for finalizers");
}

#[tokio::test]
async fn a_collection_is_deleted_up_to_its_limit() {
    let (registry, _shutdown) = registry().await;
    for name in ["a", "b", "c"] {
        send(&registry, Method::POST, MAPS, map(name, name)).await.unwrap();
    }
    let everywhere = "/api/v1/namespaces//configmaps";
    let rejected = send(&registry, Method::DELETE, everywhere, Value::Null).await.unwrap_err();
    assert_eq!((rejected.code, &*rejected.message), (400, "Namespace parameter required."));
    let gone = send(&registry, Method::DELETE, &format!("{MAPS}?limit=1"), Value::Null).await.unwrap();
    assert_eq!(
        (gone["items"].as_array().unwrap().len(), &gone["metadata"]["remainingItemCount"]),
        (1, &json!(2))
    );
    assert_eq!(get(&registry, MAPS).await.unwrap()["items"].as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn lists_paginate_consistently_and_apply_selectors() {
    let (registry, _shutdown) = registry().await;
    for name in ["c", "a", "b"] {
        send(&registry, Method::POST, MAPS, map(name, name)).await.unwrap();
    }
    let first = get(&registry, &format!("{MAPS}?limit=2")).await.unwrap();
    assert_eq!(
        (&first["items"][1]["metadata"]["name"], &first["metadata"]["remainingItemCount"]),
        (&json!("b"), &json!(1))
    );
    assert!(first["items"][0].get("kind").is_none(), "items of built-in lists have no kind");
    send(&registry, Method::POST, MAPS, map("d", "d")).await.unwrap();
    let token = first["metadata"]["continue"].as_str().unwrap();
    let second = get(&registry, &format!("{MAPS}?limit=2&continue={token}")).await.unwrap();
    assert_eq!(second["items"].as_array().unwrap().len(), 1, "later pages exclude newer objects");
    assert!(second["metadata"].get("continue").is_none());

    let full = get(&registry, &format!("{MAPS}?limit=1&labelSelector=v%3Da")).await.unwrap();
    let token = full["metadata"]["continue"].as_str().expect("more objects remain, even if none match");
    let none = get(&registry, &format!("{MAPS}?limit=1&labelSelector=v%3Da&continue={token}")).await.unwrap();
    assert_eq!((&none["items"], none["metadata"].get("continue")), (&json!([]), None));

    let chosen = get(&registry, &format!("{MAPS}?labelSelector=v+in+(a,d)")).await.unwrap();
    assert_eq!(chosen["items"].as_array().unwrap().len(), 2);
    let unknown = get(&registry, &format!("{MAPS}?fieldSelector=data.k%3Dv")).await.unwrap_err();
    assert!(unknown.message.starts_with("\"data.k\" is not a known field selector"));
}

#[tokio::test]
async fn a_watch_sees_selector_transitions_in_order() {
    let (registry, _shutdown) = registry().await;
    send(&registry, Method::POST, MAPS, map("a", "blue")).await.unwrap();
    let version =
        get(&registry, MAPS).await.unwrap()["metadata"]["resourceVersion"].as_str().unwrap().to_owned();
    let mut frames =
        watch(&registry, &format!("{MAPS}?watch=true&resourceVersion={version}&labelSelector=v%3Dred")).await;
    for value in ["red", "red2", "red"] {
        let patch = json!({"metadata": {"labels": {"v": value}}});
        send(&registry, Method::PATCH, &format!("{MAPS}/a"), patch).await.unwrap();
    }
    send(&registry, Method::DELETE, &format!("{MAPS}/a"), Value::Null).await.unwrap();
    let mut seen = Vec::new();
    for _ in 0..4 {
        let (kind, object) = event(&mut frames).await;
        assert_eq!(object["metadata"]["labels"]["v"], "red");
        seen.push(kind);
    }
    assert_eq!(seen, ["ADDED", "DELETED", "ADDED", "DELETED"]);
}

#[tokio::test]
async fn initial_events_end_with_a_bookmark() {
    let (registry, _shutdown) = registry().await;
    send(&registry, Method::POST, MAPS, map("a", "1")).await.unwrap();
    for query in ["&sendInitialEvents=true&resourceVersionMatch=NotOlderThan", "", "&resourceVersion=0"] {
        let mut frames =
            watch(&registry, &format!("{MAPS}?watch=true&allowWatchBookmarks=true{query}")).await;
        assert_eq!(event(&mut frames).await.0, "ADDED");
        let (kind, bookmark) = event(&mut frames).await;
        assert_eq!(
            (kind.as_str(), &bookmark["metadata"]["annotations"]["k8s.io/initial-events-end"]),
            ("BOOKMARK", &json!("true")),
            "{query}"
        );
    }
}

#[tokio::test]
async fn compacted_revision_yields_error_event() {
    let (registry, _shutdown) = registry().await;
    get(&registry, MAPS).await.unwrap();
    let mut frames = watch(&registry, &format!("{MAPS}?watch=true&resourceVersion=1")).await;
    let (kind, status) = event(&mut frames).await;
    assert_eq!((kind.as_str(), &status["reason"]), ("ERROR", &json!("Expired")));
    assert!(status["message"].as_str().unwrap().starts_with("too old resource version: 1 ("), "{status}");
    assert!(frames.frames.next().await.is_none());
}

#[tokio::test]
async fn services_get_addresses_that_deletion_frees() {
    let (registry, _shutdown) = registry().await;
    let uri = "/api/v1/namespaces/ns/services";
    let fixed = |name: &str| json!({"metadata": {"name": name}, "spec": {"clusterIP": "10.47.0.77", "ports": [{"port": 80}]}});
    send(&registry, Method::POST, uri, fixed("one")).await.unwrap();
    let rejected = send(&registry, Method::POST, uri, fixed("two")).await.unwrap_err();
    assert_eq!(rejected.details.unwrap().causes[0].field, "spec.clusterIPs");
    send(&registry, Method::DELETE, &format!("{uri}/one"), Value::Null).await.unwrap();
    send(&registry, Method::POST, uri, fixed("two")).await.unwrap();
}

#[tokio::test]
async fn a_custom_resource_is_served_as_soon_as_it_is_created() {
    let (registry, _shutdown) = registry().await;
    let definition = json!({"metadata": {"name": "lamps.gold.test"}, "spec": {"group": "gold.test", "scope": "Namespaced",
        "names": {"plural": "lamps", "kind": "Lamp"}, "versions": [{"name": "v1", "served": true, "storage": true,
        "subresources": {"status": {}}, "schema": {"openAPIV3Schema": {"type": "object", "properties": {
            "spec": {"type": "object", "properties": {"watts": {"type": "integer"}}},
            "status": {"type": "object", "default": {"lit": false}, "properties": {"lit": {"type": "boolean"}}}}}}}]}});
    let uri = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    send(&registry, Method::POST, uri, definition).await.unwrap();
    let lamps = "/apis/gold.test/v1/namespaces/ns/lamps";
    assert_eq!(get(&registry, lamps).await.unwrap()["kind"], "LampList");
    let lamp = json!({"apiVersion": "gold.test/v1", "kind": "Lamp", "metadata": {"name": "desk"}, "spec": {"watts": 5},
        "status": {"lit": true}});
    let created = send(&registry, Method::POST, lamps, lamp.clone()).await.unwrap();
    assert_eq!((&created["kind"], &created["metadata"]["generation"]), (&json!("Lamp"), &json!(1)));
    assert_eq!(created["status"], json!({"lit": false}), "the status sent by the client is ignored");
    let unconditional = send(&registry, Method::PUT, &format!("{lamps}/desk"), lamp).await.unwrap_err();
    assert_eq!(unconditional.code, 422);
    let more = send(&registry, Method::PATCH, &format!("{lamps}/desk"), json!({"spec": {"watts": 6}}))
        .await
        .unwrap();
    assert_eq!(more["metadata"]["generation"], 2);
}

#[tokio::test]
async fn checks_component_status_on_request() {
    let (registry, _shutdown) = registry().await;
    let uri = "/api/v1/componentstatuses";
    let all = get(&registry, uri).await.unwrap();
    let how = |one: &Value| format!("{} {}", one["metadata"]["name"], one["conditions"][0]["status"]);
    let seen: Vec<String> = all["items"].as_array().unwrap().iter().map(how).collect();
    assert_eq!(seen, [r#""scheduler" "False""#, r#""controller-manager" "False""#, r#""etcd-0" "True""#]);
    let one = get(&registry, &format!("{uri}?fieldSelector=metadata.name%3Detcd-0")).await.unwrap();
    assert_eq!(one["items"].as_array().unwrap().len(), 1);
    assert_eq!(get(&registry, &format!("{uri}/etcd-0")).await.unwrap()["kind"], "ComponentStatus");
    let rejected = get(&registry, &format!("{uri}/etcd-9")).await.unwrap_err();
    assert_eq!((rejected.code, rejected.details.unwrap().name.as_str()), (404, "etcd-9"));
    assert_eq!(
        get(&registry, &format!("{uri}?watch=1")).await.unwrap_err().details.unwrap().kind,
        "componentstatuses"
    );
}

#[tokio::test]
async fn create_on_update_warns_of_unknown_fields() {
    let (registry, _shutdown) = registry().await;
    let body = json!({"metadata": {"name": "a"}, "bogus": 1});
    let put = call(Method::PUT, "/api/v1/namespaces/ns/endpoints/a", &body);
    let Reply { code, warnings, .. } = registry.handle(&put).await.unwrap();
    assert_eq!(code, 201);
    assert!(warnings.iter().any(|warning| warning.contains("bogus")), "{warnings:?}");
}
