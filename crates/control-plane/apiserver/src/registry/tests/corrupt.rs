//! Objects that cannot be decoded: reads and writes fail, and only an unsafe delete removes them.

use coracle_authorization::rbac::{binding_of, rules_of};
use coracle_store::{Op, PutRequest, TxnRequest};

use super::*;
use crate::registry::options::IGNORE_READ_ERRORS;
use crate::storage::{self, key};

const BAD: &str = "/api/v1/namespaces/ns/configmaps/bad";
const BAD_KEY: &str = "core/configmaps/ns/bad";

/// Edits a stored value, and waits until the watch caches have seen the write.
async fn edit_stored(registry: &Registry, path: &str, edit: impl FnOnce(&mut Vec<u8>)) {
    let Storage { kv, caches, .. } = &registry.0.storage;
    let key = Bytes::from(format!("{}{path}", key::ROOT));
    let mut value = storage::get(&**kv, key.clone()).await.unwrap().unwrap().value.to_vec();
    edit(&mut value);
    let success = vec![Op::Put(PutRequest::new(key, value))];
    let revision = kv.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap().revision;
    assert!(caches.wait_for_revision(revision, std::time::Duration::MAX).await);
}

async fn corrupt(registry: &Registry, path: &str) {
    edit_stored(registry, path, |value| value.truncate(value.len() - 1)).await;
}

/// A registry with the ConfigMaps `a` and `bad`, both still readable.
async fn with_maps() -> (Registry, CancellationToken) {
    let (registry, shutdown) = registry().await;
    for name in ["a", "bad"] {
        send(&registry, Method::POST, MAPS, map(name, "1")).await.unwrap();
    }
    (registry, shutdown)
}

async fn restart(registry: &Registry, shutdown: &CancellationToken) -> Registry {
    let restarted = Registry::new(registry.0.storage.kv.clone(), Config::default());
    restarted.start(shutdown.clone()).await.unwrap();
    restarted
}

async fn unsafe_delete(registry: &Registry, uri: &str) -> Result<Value, Status> {
    send(registry, Method::DELETE, uri, json!({IGNORE_READ_ERRORS: true})).await
}

#[track_caller]
fn assert_corrupt(result: Result<Value, Status>, reason: &str) {
    let status = result.unwrap_err();
    assert_eq!((status.code, status.reason.as_str()), (500, reason), "{status}");
    assert!(failure::is_corrupt_object(&status), "{status}");
}

// Threat model: Corrupt data
#[tokio::test]
async fn reads_that_cover_a_corrupt_object_fail() {
    let (running, shutdown) = with_maps().await;
    get(&running, MAPS).await.unwrap();
    corrupt(&running, BAD_KEY).await;
    // A later write forces a list at this revision to read from the store.
    let exact =
        format!("resourceVersionMatch=Exact&resourceVersion={}", running.0.storage.caches.synced_revision());
    send(&running, Method::POST, MAPS, map("c", "1")).await.unwrap();
    for registry in [&running, &restart(&running, &shutdown).await] {
        assert_corrupt(get(registry, BAD).await, "InternalError");
        assert_corrupt(get(registry, &format!("{BAD}?resourceVersion=0")).await, "InternalError");
        for query in ["", "resourceVersion=0", "limit=2", "labelSelector=v%3D2", &exact] {
            assert_corrupt(get(registry, &format!("{MAPS}?{query}")).await, "StorageReadError");
        }
        let details = get(registry, "/api/v1/configmaps").await.unwrap_err().details.unwrap();
        assert_eq!((details.kind.as_str(), details.causes.len()), ("configmaps", 1));
        assert!(details.causes[0].field.ends_with(BAD_KEY));
        let (kind, status) = event(&mut watch(registry, &format!("{MAPS}?watch=true")).await).await;
        assert_eq!((kind.as_str(), &status["code"]), ("ERROR", &json!(500)));

        get(registry, &format!("{MAPS}/a")).await.unwrap();
        get(registry, &format!("{MAPS}?fieldSelector=metadata.name%3Da")).await.unwrap();
        get(registry, "/api/v1/namespaces/n/configmaps").await.unwrap();
    }
}

#[tokio::test]
async fn detects_corruption_outside_selectable_fields() {
    fn overwrite(value: &mut [u8], text: &[u8], byte: u8) {
        value[memchr::memmem::find(value, text).unwrap()] = byte;
    }
    let edits: [fn(&mut Vec<u8>); 4] = [
        Vec::clear,
        |value| value.push(b'}'),
        |value| overwrite(value, b"tester", 0xf4),
        |value| overwrite(value, b"bad", b'm'),
    ];
    for edit in edits {
        let (registry, _shutdown) = registry().await;
        send(&registry, Method::POST, MAPS, map("bad", "1")).await.unwrap();
        edit_stored(&registry, BAD_KEY, edit).await;
        assert_corrupt(get(&registry, BAD).await, "InternalError");
    }
}

#[tokio::test]
async fn writes_do_not_replace_a_corrupt_object() {
    let (registry, _shutdown) = with_maps().await;
    corrupt(&registry, BAD_KEY).await;
    assert_corrupt(send(&registry, Method::DELETE, MAPS, Value::Null).await, "StorageReadError");
    let mut body = map("bad", "2");
    coracle_api::meta::set_type(&mut body, "v1", "ConfigMap");
    assert_corrupt(send(&registry, Method::PUT, BAD, body.clone()).await, "InternalError");
    assert_corrupt(send(&registry, Method::PATCH, BAD, body.clone()).await, "InternalError");
    assert_corrupt(send(&registry, Method::DELETE, BAD, Value::Null).await, "InternalError");
    let mut apply = call(Method::PATCH, &format!("{BAD}?fieldManager=tester"), &body);
    apply.content_type = Some("application/apply-patch+yaml".to_owned());
    assert_corrupt(registry.handle(&apply).await.map(|_| Value::Null), "InternalError");
    assert_eq!(send(&registry, Method::POST, MAPS, body).await.unwrap_err().reason, "AlreadyExists");
}

// Threat model: Corrupt data
#[tokio::test]
async fn watchers_never_see_a_corrupt_object_as_deleted() {
    let (registry, _shutdown) = with_maps().await;
    let list = get(&registry, MAPS).await.unwrap();
    let uri = format!("{MAPS}?watch=true&resourceVersion={}", coracle_api::meta::resource_version(&list));
    let mut live = watch(&registry, &uri).await;
    send(&registry, Method::POST, MAPS, map("c", "1")).await.unwrap();
    assert_eq!(event(&mut live).await.0, "ADDED");
    corrupt(&registry, BAD_KEY).await;
    for mut events in [live, watch(&registry, &uri).await] {
        let (kind, status) = event(&mut events).await;
        assert_eq!((kind.as_str(), &status["reason"]), ("ERROR", &json!("StorageReadError")));
    }
    unsafe_delete(&registry, BAD).await.unwrap();
    assert_eq!(event(&mut watch(&registry, &uri).await).await.1["code"], 410);
    assert_eq!(get(&registry, MAPS).await.unwrap()["items"].as_array().unwrap().len(), 2);
}

// Threat model: Corrupt data
#[tokio::test]
async fn unsafe_delete_requires_its_own_verb() {
    let (registry, _shutdown) = with_maps().await;
    corrupt(&registry, BAD_KEY).await;
    let mut request = call(Method::DELETE, &format!("{BAD}?{IGNORE_READ_ERRORS}=true"), &Value::Null);
    request.user = UserInfo::new("ann", ["staff"]);
    let binding = json!({"subjects": [{"kind": "User", "name": "ann"}], "roleRef": {"kind": "ClusterRole", "name": "r"}});
    let (subjects, role) = binding_of(&binding);
    registry.rbac_index().write().set_binding(Some("ns"), "b", &subjects, &role);
    for (verb, denial, afterwards) in
        [("delete", Some(403), 500), ("unsafe-delete-ignore-read-errors", None, 404)]
    {
        let role = json!({"rules": [{"apiGroups": [""], "resources": ["configmaps"], "verbs": [verb]}]});
        registry.rbac_index().write().set_role(None, "r", rules_of(&role));
        assert_eq!(registry.handle(&request).await.err().map(|status| status.code), denial);
        assert_eq!(get(&registry, BAD).await.unwrap_err().code, afterwards);
    }
}

#[tokio::test]
async fn unsafe_delete_validates_its_target_and_options() {
    let (registry, _shutdown) = with_maps().await;
    assert_eq!(unsafe_delete(&registry, BAD).await.unwrap_err().code, 422);
    assert_eq!(unsafe_delete(&registry, MAPS).await.unwrap_err().code, 422);
    corrupt(&registry, BAD_KEY).await;
    for (field, value) in [
        ("propagationPolicy", json!("Orphan")),
        ("orphanDependents", json!(false)),
        ("gracePeriodSeconds", json!(0)),
        ("preconditions", json!({"uid": "u"})),
    ] {
        let options = json!({IGNORE_READ_ERRORS: true, field: value});
        let status = send(&registry, Method::DELETE, BAD, options).await.unwrap_err();
        assert!(status.message.ends_with(&format!("cannot be set together with .{field}")), "{status}");
    }
    send(&registry, Method::DELETE, BAD, json!({IGNORE_READ_ERRORS: true, "dryRun": ["All"]})).await.unwrap();
    assert_corrupt(get(&registry, BAD).await, "InternalError");
}

#[tokio::test]
async fn corrupt_admission_objects_fail_closed_until_deleted() {
    let (registry, _shutdown) = registry().await;
    let webhooks = "admissionregistration.k8s.io/validatingwebhookconfigurations/x";
    for (uri, path) in [
        ("/api/v1/namespaces/ns/resourcequotas", "core/resourcequotas/ns/x"),
        ("/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", webhooks),
    ] {
        send(&registry, Method::POST, uri, json!({"metadata": {"name": "x"}})).await.unwrap();
        corrupt(&registry, path).await;
        let body = json!({"metadata": {"generateName": "a"}});
        assert_corrupt(send(&registry, Method::POST, MAPS, body.clone()).await, "StorageReadError");
        unsafe_delete(&registry, &format!("{uri}/x")).await.unwrap();
        send(&registry, Method::POST, MAPS, body).await.unwrap();
    }
}

#[tokio::test]
async fn corrupt_service_keeps_its_allocations_until_deleted() {
    let (first, shutdown) = registry().await;
    let services = "/api/v1/namespaces/ns/services";
    let address = "/apis/networking.k8s.io/v1/ipaddresses/10.47.0.77";
    let spec =
        json!({"type": "NodePort", "clusterIP": "10.47.0.77", "ports": [{"port": 80, "nodePort": 30077}]});
    let service = |name: &str| json!({"metadata": {"name": name}, "spec": spec});
    send(&first, Method::POST, services, service("a")).await.unwrap();
    corrupt(&first, "core/services/ns/a").await;
    let registry = restart(&first, &shutdown).await;
    get(&registry, address).await.unwrap();
    assert_eq!(send(&registry, Method::POST, services, service("b")).await.unwrap_err().code, 422);
    unsafe_delete(&registry, &format!("{services}/a")).await.unwrap();
    assert_eq!(get(&registry, address).await.unwrap_err().code, 404);
    send(&registry, Method::POST, services, service("b")).await.unwrap();
}

#[tokio::test]
async fn corrupt_definition_does_not_hide_its_resources() {
    let (running, shutdown) = registry().await;
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let definition = json!({"metadata": {"name": "lamps.x.test"}, "spec": {"group": "x.test",
        "scope": "Namespaced", "names": {"plural": "lamps", "kind": "Lamp"},
        "versions": [{"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": {"type": "object"}}}]}});
    send(&running, Method::POST, definitions, definition).await.unwrap();
    corrupt(&running, "apiextensions.k8s.io/customresourcedefinitions/lamps.x.test").await;
    catch_up_definitions(&running).await;
    get(&running, "/apis/x.test/v1/lamps").await.unwrap();

    let registry = restart(&running, &shutdown).await;
    assert_eq!(
        registry.lister().check_definition_readable("x.test", "v1", "lamps").await.unwrap_err().code,
        500
    );
    let mut namespace = send(&registry, Method::DELETE, "/api/v1/namespaces/ns", Value::Null).await.unwrap();
    namespace["spec"] = json!({});
    let finalize = || send(&registry, Method::PUT, "/api/v1/namespaces/ns/finalize", namespace.clone());
    assert_corrupt(finalize().await, "StorageReadError");
    unsafe_delete(&registry, &format!("{definitions}/lamps.x.test")).await.unwrap();
    finalize().await.unwrap();
}
