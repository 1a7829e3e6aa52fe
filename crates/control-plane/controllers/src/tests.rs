//! Tests which keys each controller enqueues for a change. Its decisions are tested in its `plan` module.
//!
//! The garbage collector and the issuer have no driver; their tables are in their own modules.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coracle_api::Version;
use coracle_client::driver::{Controller, Driver, Queue, QueueKey};
use coracle_routing::gateway::table::{Reference, ReferenceKind};
use coracle_test_support::fake_api::FakeApi;
use serde_json::{Value, json};
use tokio_util::sync::DropGuard;

use super::*;
use crate::nodeipam::plan::Range;

/// A change to an object, whose resource is given by its plural.
pub(crate) enum Step {
    Put(&'static str, Value),
    Delete(&'static str, Value),
}

use Step::{Delete, Put};

/// Runs a controller's event handlers over the initial objects, and checks the keys enqueued after each step.
async fn assert_enqueues<C: Controller>(
    driver: impl FnOnce(&kube::Client, &Informers) -> Driver<C>,
    objects: &[(&str, Value)],
    steps: impl IntoIterator<Item = (Step, &'static [&'static str])>,
) {
    let fixture = Fixture::new(objects);
    let (queue, _handlers) = driver(&fixture.client, &fixture.informers).run_handlers().await;
    fixture.assert_steps(&queue, steps.into_iter().collect()).await;
}

/// Like [`assert_enqueues`], but checks whether the key of each stored object waits for a batch.
async fn assert_batches<C: Controller>(
    driver: impl FnOnce(&kube::Client, &Informers) -> Driver<C>,
    objects: &[(&str, Value)],
    steps: &[(&str, Value, bool)],
) {
    let fixture = Fixture::new(objects);
    let (queue, _handlers) = driver(&fixture.client, &fixture.informers).run_handlers().await;
    for (number, (plural, object, is_batched)) in steps.iter().enumerate() {
        tokio::time::sleep(batching::PERIOD * 2).await;
        drain(&queue).await;
        let start = tokio::time::Instant::now();
        fixture.api.put(plural, object.clone());
        let key = tokio::time::timeout(batching::PERIOD * 2, queue.next()).await.unwrap().unwrap();
        queue.done(&key);
        assert_eq!(start.elapsed() >= batching::PERIOD, *is_batched, "step {number}");
    }
}

/// A fake API server and its informers, which stop on drop.
pub(crate) struct Fixture {
    api: FakeApi,
    pub(crate) client: kube::Client,
    pub(crate) informers: Informers,
    _stop: DropGuard,
}

impl Fixture {
    pub(crate) fn new(objects: &[(&str, Value)]) -> Self {
        let api = FakeApi::default();
        objects.iter().for_each(|(plural, object)| api.put(plural, object.clone()));
        let client = api.client("controller");
        let stop = CancellationToken::new();
        let informers = Informers::new(client.clone(), stop.clone());
        Self { api, client, informers, _stop: stop.drop_guard() }
    }

    /// Discards the keys of the initial objects, then checks those enqueued after each step.
    pub(crate) async fn assert_steps<K: QueueKey>(&self, queue: &Queue<K>, steps: Vec<(Step, &[&str])>) {
        drain(queue).await;
        for (number, (step, keys)) in steps.into_iter().enumerate() {
            match step {
                Put(plural, object) => self.api.put(plural, object),
                Delete(plural, object) => self.api.delete(plural, &object),
            }
            let mut keys = keys.to_vec();
            keys.sort_unstable();
            assert_eq!(drain(queue).await, keys, "step {number}");
        }
    }
}

/// Takes all keys, sorted. The clock is paused, so the timeout fires only once every task is idle.
async fn drain<K: QueueKey>(queue: &Queue<K>) -> Vec<String> {
    let mut keys = BTreeSet::new();
    while let Ok(Some(key)) = tokio::time::timeout(Duration::from_millis(100), queue.next()).await {
        keys.insert(key.to_string());
        queue.done(&key);
    }
    keys.into_iter().collect()
}

/// An object with this name and the fields of `rest`.
pub(crate) fn object(name: &str, mut rest: Value) -> Value {
    rest["metadata"]["name"] = name.into();
    rest
}

pub(crate) fn named(name: &str) -> Value {
    object(name, json!({}))
}

fn labelled(name: &str, key: &str, value: &str) -> Value {
    object(name, json!({ "metadata": { "labels": { key: value } } }))
}

/// An object with a controller owner reference.
fn owned(name: &str, kind: &str, owner: &str) -> Value {
    let owner =
        json!({ "apiVersion": "v1", "kind": kind, "name": owner, "uid": "of-owner", "controller": true });
    object(name, json!({ "metadata": { "ownerReferences": [owner] } }))
}

/// A workload that selects `app: web`.
fn workload(name: &str) -> Value {
    object(name, json!({ "spec": { "selector": { "matchLabels": { "app": "web" } } } }))
}

fn tainted(name: &str, key: &str, effect: &str) -> Value {
    object(name, json!({ "spec": { "taints": [{ "key": key, "effect": effect }] } }))
}

/// A Ready node with this address.
fn ready_node(name: &str, address: &str) -> Value {
    let addresses = json!([{ "type": "InternalIP", "address": address }]);
    let conditions = json!([{ "type": "Ready", "status": "True" }]);
    object(name, json!({ "status": { "addresses": addresses, "conditions": conditions } }))
}

fn annotated(mut object: Value, key: &str, value: &str) -> Value {
    object["metadata"]["annotations"][key] = value.into();
    object
}

fn in_namespace(namespace: &str, mut object: Value) -> Value {
    object["metadata"]["namespace"] = namespace.into();
    object
}

fn gateway_node(name: &str, ports: &str) -> Value {
    annotated(ready_node(name, "10.0.0.1"), "gateway.coracle.dev/ports", ports)
}

/// An Ingress whose backend is the Service of the same name.
fn tls_ingress(name: &str, secret: &str) -> Value {
    let backend = json!({ "service": { "name": name } });
    object(name, json!({ "spec": { "defaultBackend": backend, "tls": [{ "secretName": secret }] } }))
}

/// A Secret that is marked as a copy of `default/tls`.
fn certificate_copy(namespace: &str) -> Value {
    annotated(in_namespace(namespace, named("copy")), "gateway.coracle.dev/original", "Secret/default/tls")
}

/// A workload `web` that opts in to scale to zero; its pods have `app: web`.
fn scaling_to_zero() -> Value {
    let mut web = annotated(workload("web"), "scale.coracle.dev/idle-time", "1m");
    web["spec"]["template"] = json!({ "metadata": { "labels": { "app": "web" } } });
    web
}

fn service_selecting(name: &str, app: &str) -> Value {
    object(name, json!({ "spec": { "selector": { "app": app } } }))
}

/// Steps shared by all controllers that manage pods by selector.
fn pods_of(kind: &'static str) -> [(Step, &'static [&'static str]); 7] {
    let elsewhere = object("b", json!({ "metadata": { "namespace": "other", "labels": { "app": "web" } } }));
    [
        (Put("pods", owned("a", kind, "web")), &["default/web"]),
        (Put("pods", owned("a", "Other", "web")), &["default/web"]),
        (Delete("pods", named("a")), &[]),
        (Put("pods", labelled("b", "app", "web")), &["default/web"]),
        (Put("pods", labelled("c", "app", "other")), &[]),
        (Put("pods", elsewhere), &[]),
        (Delete("pods", named("b")), &[]),
    ]
}

#[tokio::test(start_paused = true)]
async fn replicasets() {
    let sets = [("replicasets", workload("web"))];
    assert_enqueues(
        |client, informers| replicaset::driver(client, informers, Version::CURRENT),
        &sets,
        pods_of("ReplicaSet"),
    )
    .await;
    assert_enqueues(
        |client, informers| replicaset::driver(client, informers, Version::CURRENT),
        &sets,
        [(Put("replicasets", workload("web")), &["default/web"][..])],
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn replicationcontrollers() {
    let controller = object("web", json!({ "spec": { "selector": { "app": "web" } } }));
    let steps = pods_of("ReplicationController");
    assert_enqueues(replicationcontroller::driver, &[("replicationcontrollers", controller)], steps).await;
}

#[tokio::test(start_paused = true)]
async fn statefulsets() {
    let sets = [("statefulsets", workload("web"))];
    assert_enqueues(statefulset::driver, &sets, pods_of("StatefulSet")).await;
    let claim = || owned("data-web-0", "Pod", "web-0");
    let steps: [(Step, &[&str]); 3] = [
        (Put("controllerrevisions", owned("web-1", "StatefulSet", "web")), &["default/web"]),
        (Put("persistentvolumeclaims", claim()), &[]),
        (Delete("persistentvolumeclaims", claim()), &["default/web"]),
    ];
    assert_enqueues(statefulset::driver, &sets, steps).await;
}

#[tokio::test(start_paused = true)]
async fn daemonsets() {
    let objects = [("daemonsets", workload("web")), ("nodes", named("one"))];
    assert_enqueues(daemonset::driver, &objects, pods_of("DaemonSet")).await;
    let heartbeat =
        object("one", json!({ "status": { "conditions": [{ "type": "Ready", "status": "True" }] } }));
    let steps: [(Step, &[&str]); 8] = [
        (Put("nodes", heartbeat), &[]),
        (Put("nodes", labelled("one", "disk", "fast")), &[]),
        (Put("nodes", tainted("one", "gone", "NoSchedule")), &[]),
        (Put("nodes", tainted("one", "gone", "NoExecute")), &["default/web"]),
        (Put("nodes", named("one")), &["default/web"]),
        (Put("nodes", tainted("three", "gone", "NoExecute")), &[]),
        (Put("nodes", named("two")), &["default/web"]),
        (Delete("nodes", named("two")), &["default/web"]),
    ];
    assert_enqueues(daemonset::driver, &objects, steps).await;
}

#[tokio::test(start_paused = true)]
async fn jobs() {
    let job = object("web", json!({ "spec": { "selector": { "matchLabels": { "app": "web" } } } }));
    let driver =
        |client: &_, informers: &_| job::driver(client, informers, Default::default(), Version::CURRENT);
    assert_enqueues(driver, &[("jobs", job)], pods_of("Job")).await;
    // An orphaned pod that has not been counted yet.
    let orphan = json!({ "metadata": {
        "labels": { "batch.kubernetes.io/job-name": "past" }, "finalizers": ["batch.kubernetes.io/job-tracking"],
    } });
    assert_enqueues(driver, &[], [(Put("pods", object("a", orphan)), &["default/past"][..])]).await;
}

#[tokio::test(start_paused = true)]
async fn cronjobs() {
    let steps: [(Step, &[&str]); 3] = [
        (Put("cronjobs", named("nightly")), &["default/nightly"]),
        (Put("jobs", owned("nightly-1", "CronJob", "nightly")), &["default/nightly"]),
        (Put("jobs", named("other")), &[]),
    ];
    assert_enqueues(
        |client, informers| cronjob::driver(client, informers, Default::default(), Default::default()),
        &[],
        steps,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn deployments() {
    let mut recreating = workload("web");
    recreating["spec"]["strategy"] = json!({ "type": "Recreate" });
    let objects = [
        ("deployments", recreating),
        (
            "deployments",
            object("rolling", json!({ "spec": { "selector": { "matchLabels": { "app": "rolling" } } } })),
        ),
        ("replicasets", owned("web-1", "Deployment", "web")),
        ("replicasets", owned("rolling-1", "Deployment", "rolling")),
    ];
    let finished = |owner: &str| {
        let mut pod = owned("a", "ReplicaSet", owner);
        pod["status"] = json!({ "phase": "Failed" });
        pod
    };
    let steps: [(Step, &[&str]); 8] = [
        (Put("replicasets", owned("web-1", "Deployment", "web")), &["default/web"]),
        (Put("replicasets", labelled("orphan", "app", "web")), &["default/web"]),
        // Only a `Recreate` Deployment is enqueued when old pods terminate.
        (Put("pods", owned("a", "ReplicaSet", "web-1")), &[]),
        (Put("pods", finished("web-1")), &["default/web"]),
        (Delete("pods", named("a")), &["default/web"]),
        (Put("pods", owned("a", "ReplicaSet", "rolling-1")), &[]),
        (Put("pods", finished("rolling-1")), &[]),
        (Delete("pods", named("a")), &[]),
    ];
    assert_enqueues(
        |client, informers| deployment::driver(client, informers, Version::CURRENT),
        &objects,
        steps,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn disruptions() {
    let sized = |replicas: i32| object("web", json!({ "spec": { "replicas": replicas } }));
    let steps: [(Step, &[&str]); 8] = [
        (Put("pods", labelled("a", "app", "web")), &["default/web"]),
        (Put("pods", labelled("a", "app", "other")), &["default/web"]),
        (Put("pods", labelled("a", "app", "none")), &[]),
        (Put("deployments", sized(1)), &["default/web"]),
        (Put("deployments", sized(1)), &[]),
        (Put("deployments", sized(2)), &["default/web"]),
        (Put("replicasets", owned("web-1", "Deployment", "web")), &[]),
        (Put("statefulsets", sized(3)), &["default/web"]),
    ];
    assert_enqueues(disruption::driver, &[("poddisruptionbudgets", workload("web"))], steps).await;
}

#[tokio::test(start_paused = true)]
async fn endpointslices() {
    let service = object("web", json!({ "spec": { "selector": { "app": "web" } } }));
    let ready = |ip: &str| {
        let mut pod = labelled("a", "app", "web");
        pod["status"] = json!({ "podIP": ip });
        pod
    };
    let slice = |manager: &str| {
        let labels =
            json!({ "kubernetes.io/service-name": "web", "endpointslice.kubernetes.io/managed-by": manager });
        object("web-1", json!({ "metadata": { "labels": labels }, "addressType": "IPv4", "endpoints": [] }))
    };
    let steps: [(Step, &[&str]); 8] = [
        (Put("pods", labelled("a", "app", "web")), &[]),
        (Put("pods", ready("10.0.0.1")), &["default/web"]),
        (Put("pods", ready("10.0.0.1")), &[]),
        (Put("pods", ready("10.0.0.2")), &["default/web"]),
        (Put("pods", labelled("a", "app", "other")), &["default/web"]),
        (Put("endpointslices", slice("endpointslice-controller.k8s.io")), &["default/web"]),
        (Put("endpointslices", slice("somebody")), &[]),
        (Put("endpoints", labelled("old", "endpoints.kubernetes.io/managed-by", "x")), &["default/old"]),
    ];
    assert_enqueues(endpointslice::driver, &[("services", service.clone())], steps).await;

    let mut on_host = ready("192.0.2.1");
    on_host["spec"] = json!({ "nodeName": "edge", "hostNetwork": true, "containers": [] });
    let steps: [(Step, &[&str]); 3] = [
        (Put("nodes", named("other")), &[]),
        (Put("nodes", named("edge")), &["default/web"]),
        (Delete("nodes", named("edge")), &["default/web"]),
    ];
    assert_enqueues(endpointslice::driver, &[("services", service), ("pods", on_host)], steps).await;
}

#[tokio::test(start_paused = true)]
async fn large_workloads_batch_changes() {
    let most = batching::UNBATCHED_PODS_MAX;
    let mut resized = workload("web");
    resized["metadata"]["generation"] = 2.into();
    for (plural, kind) in [("replicasets", "ReplicaSet"), ("daemonsets", "DaemonSet")] {
        let pod = |number: usize| {
            let mut pod = owned(&format!("p{number}"), kind, "web");
            // The UID that the fake API assigns to its first object.
            pod["metadata"]["ownerReferences"][0]["uid"] = "uid-1".into();
            pod
        };
        let mut objects = vec![(plural, workload("web"))];
        objects.extend((0..most).map(|number| ("pods", pod(number))));
        let steps = [
            ("pods", pod(0), false),
            (plural, workload("web"), false),
            ("pods", pod(most), true),
            (plural, workload("web"), true),
            (plural, resized.clone(), false),
        ];
        match kind {
            "ReplicaSet" => {
                assert_batches(
                    |client, informers| replicaset::driver(client, informers, Version::CURRENT),
                    &objects,
                    &steps,
                )
                .await
            }
            _ => assert_batches(daemonset::driver, &objects, &steps).await,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn large_services_and_budgets_batch_all_but_lost_pods() {
    let many = batching::UNBATCHED_PODS_MAX + 1;
    let pod = |ready: &str| {
        let mut pod = labelled("a", "app", "web");
        pod["status"] = json!({ "podIP": "10.0.0.1", "conditions": [{ "type": "Ready", "status": ready }] });
        pod
    };
    let steps = |plural: &'static str, small: Value, large: Value| {
        [
            (plural, small, false),
            ("pods", pod("False"), false),
            (plural, large, true),
            ("pods", pod("True"), true),
            ("pods", pod("False"), false),
        ]
    };
    let slice = |ready: bool| {
        let labels = json!({
            "kubernetes.io/service-name": "web",
            "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
        });
        let endpoints = vec![json!({ "addresses": ["10.0.0.2"], "conditions": { "ready": ready } }); many];
        object(
            "web-1",
            json!({ "metadata": { "labels": labels }, "addressType": "IPv4", "endpoints": endpoints }),
        )
    };
    let services = [("services", service_selecting("web", "web"))];
    assert_batches(endpointslice::driver, &services, &steps("endpointslices", slice(false), slice(true)))
        .await;

    let mut large = workload("web");
    large["status"] = json!({ "currentHealthy": many });
    assert_batches(disruption::driver, &[], &steps("poddisruptionbudgets", workload("web"), large)).await;
}

#[tokio::test(start_paused = true)]
async fn mirrored_endpoints() {
    let steps: [(Step, &[&str]); 2] =
        [(Put("endpoints", named("db")), &["default/db"]), (Put("services", named("db")), &["default/db"])];
    assert_enqueues(endpointslicemirroring::driver, &[], steps).await;
}

#[tokio::test(start_paused = true)]
async fn ephemeral_volumes() {
    let pod = object("a", json!({ "spec": { "volumes": [{ "name": "tmp", "ephemeral": {} }] } }));
    let steps: [(Step, &[&str]); 4] = [
        (Put("pods", pod), &["default/a"]),
        (Put("pods", named("b")), &[]),
        (Put("persistentvolumeclaims", owned("a-tmp", "Pod", "a")), &[]),
        (Delete("persistentvolumeclaims", named("a-tmp")), &["default/a"]),
    ];
    assert_enqueues(ephemeralvolume::driver, &[], steps).await;
}

#[tokio::test(start_paused = true)]
async fn flow_schemas() {
    let of = |level: &str| {
        let reference = json!({ "priorityLevelConfiguration": { "name": level } });
        object(level, json!({ "spec": reference }))
    };
    let steps: [(Step, &[&str]); 3] = [
        (Put("prioritylevelconfigurations", named("high")), &["high"]),
        (Put("prioritylevelconfigurations", named("high")), &[]),
        (Delete("prioritylevelconfigurations", named("high")), &["high"]),
    ];
    assert_enqueues(flowschema::driver, &[("flowschemas", of("high")), ("flowschemas", of("low"))], steps)
        .await;
}

#[tokio::test(start_paused = true)]
async fn autoscalers() {
    let scaler = |most: i32, now: i32| {
        let target = json!({ "kind": "Deployment", "name": "web" });
        let spec = json!({ "maxReplicas": most, "scaleTargetRef": target });
        object("web", json!({ "spec": spec, "status": { "desiredReplicas": now } }))
    };
    let steps: [(Step, &[&str]); 3] = [
        (Put("horizontalpodautoscalers", scaler(3, 1)), &["default/web"]),
        (Put("horizontalpodautoscalers", scaler(3, 2)), &[]),
        (Put("horizontalpodautoscalers", scaler(4, 2)), &["default/web"]),
    ];
    assert_enqueues(horizontalpodautoscaler::driver, &[], steps).await;
}

#[tokio::test(start_paused = true)]
async fn namespaces() {
    let going =
        |name: &str| object(name, json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }));
    let pod = |namespace: &str| object("a", json!({ "metadata": { "namespace": namespace } }));
    let objects = [
        ("namespaces", named("stays")),
        ("pods", pod("stays")),
        ("namespaces", going("goes")),
        ("pods", pod("goes")),
    ];
    let steps: [(Step, &[&str]); 4] = [
        (Put("namespaces", named("new")), &[]),
        (Put("namespaces", going("new")), &["new"]),
        (Delete("pods", pod("stays")), &[]),
        (Delete("pods", pod("goes")), &["goes"]),
    ];
    assert_enqueues(namespace::driver, &objects, steps).await;
}

#[tokio::test(start_paused = true)]
async fn nodes() {
    let pod = |node: &str| object("a", json!({ "spec": { "nodeName": node } }));
    let objects = [("nodes", named("one")), ("nodes", tainted("bad", "x", "NoExecute"))];
    let steps: [(Step, &[&str]); 4] = [
        (Put("nodes", named("one")), &["one"]),
        (Put("pods", pod("one")), &[]),
        (Put("pods", pod("bad")), &["bad"]),
        (Delete("pods", pod("bad")), &[]),
    ];
    assert_enqueues(
        |client, informers| nodelifecycle::driver(client, informers, Arc::default(), Default::default()),
        &objects,
        steps,
    )
    .await;

    let out_of_service = tainted("bad", "node.kubernetes.io/out-of-service", "NoExecute");
    let steps: [(Step, &[&str]); 5] = [
        (Put("nodes", out_of_service), &["bad"]),
        (Put("pods", pod("one")), &[]),
        (Put("pods", pod("bad")), &["bad"]),
        (Put("pods", pod("unknown")), &["unknown"]),
        (Delete("nodes", named("one")), &["one"]),
    ];
    assert_enqueues(
        |client, informers| podgc::driver(client, informers, Default::default()),
        &objects,
        steps,
    )
    .await;

    let range = Range { cluster: "10.0.0.0/8".parse().unwrap(), node_mask: 24 };
    let with_range = || object("one", json!({ "spec": { "podCIDR": "10.0.0.0/24" } }));
    let steps: [(Step, &[&str]); 3] = [
        (Put("nodes", named("two")), &["all nodes"]),
        (Put("nodes", with_range()), &[]),
        (Delete("nodes", with_range()), &["all nodes"]),
    ];
    assert_enqueues(|client, informers| nodeipam::driver(client, informers, range), &objects, steps).await;
}

#[tokio::test(start_paused = true)]
async fn volumes() {
    let claim = |name: &str, spec: Value, phase: &str| {
        object(name, json!({ "spec": spec, "status": { "phase": phase } }))
    };
    let objects = [
        ("persistentvolumeclaims", claim("waits", json!({ "storageClassName": "fast" }), "Pending")),
        (
            "persistentvolumeclaims",
            claim("has", json!({ "storageClassName": "fast", "volumeName": "v" }), "Bound"),
        ),
        ("persistentvolumeclaims", claim("other", json!({ "storageClassName": "slow" }), "Pending")),
    ];
    let volume = |spec: Value| object("v", json!({ "spec": spec }));
    let reference =
        json!({ "storageClassName": "fast", "claimRef": { "namespace": "default", "name": "has" } });
    let steps: [(Step, &[&str]); 4] = [
        (Put("persistentvolumes", volume(json!({ "storageClassName": "fast" }))), &["default/waits", "v"]),
        (Put("persistentvolumes", volume(reference)), &["default/has", "v"]),
        (Put("storageclasses", object("slow", json!({ "provisioner": "x" }))), &["default/other"]),
        (Delete("persistentvolumeclaims", named("has")), &["default/has", "v"]),
    ];
    assert_enqueues(persistentvolume::driver, &objects, steps).await;

    let pod = json!({ "spec": { "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "has" } }] } });
    let steps: [(Step, &[&str]); 3] = [
        (Put("pods", object("a", pod)), &["default/has"]),
        (Delete("pods", named("a")), &["default/has"]),
        (Put("persistentvolumes", volume(json!({}))), &["v"]),
    ];
    assert_enqueues(volumeprotection::driver, &objects, steps).await;
}

#[tokio::test(start_paused = true)]
async fn service_accounts() {
    let driver = |client: &kube::Client, informers: &Informers| {
        serviceaccount::driver(client, informers, Arc::from("certificate"))
    };
    let steps: [(Step, &[&str]); 4] = [
        (Put("namespaces", named("new")), &["new"]),
        (Put("serviceaccounts", named("default")), &["default"]),
        (Put("serviceaccounts", named("other")), &[]),
        (Put("configmaps", named("kube-root-ca.crt")), &["default"]),
    ];
    assert_enqueues(driver, &[], steps).await;

    let signer: TokenSigner = Arc::new(|_, _| Err(coracle_pki::Error::Refused("not in this test")));
    let driver = |client: &kube::Client, informers: &Informers| {
        serviceaccounttoken::driver(client, informers, Arc::from("certificate"), signer)
    };
    let annotation = json!({ "kubernetes.io/service-account.name": "deployer" });
    let secret =
        json!({ "metadata": { "annotations": annotation }, "type": "kubernetes.io/service-account-token" });
    let steps: [(Step, &[&str]); 3] = [
        (Put("secrets", object("token", secret)), &["default/token"]),
        (Put("serviceaccounts", named("deployer")), &["default/token"]),
        (Put("serviceaccounts", named("other")), &[]),
    ];
    assert_enqueues(driver, &[], steps).await;
}

#[tokio::test(start_paused = true)]
async fn cluster_wide_objects() {
    let aggregated = object("admin", json!({ "aggregationRule": { "clusterRoleSelectors": [] } }));
    let steps: [(Step, &[&str]); 1] = [(Put("clusterroles", named("new")), &["admin"])];
    assert_enqueues(clusterroleaggregation::driver, &[("clusterroles", aggregated)], steps).await;

    let request = || object("node", json!({ "spec": { "request": "", "signerName": "x" } }));
    let steps: [(Step, &[&str]); 1] = [(Put("certificatesigningrequests", request()), &["node"])];
    assert_enqueues(|client, informers| certificates::driver(client, informers, None), &[], steps).await;

    let steps: [(Step, &[&str]); 1] = [(Put("validatingadmissionpolicies", named("rule")), &["rule"])];
    assert_enqueues(validatingadmissionpolicystatus::driver, &[], steps).await;

    let responses =
        object("one", json!({ "status": { "daemonEndpoints": { "kubeletEndpoint": { "Port": 10250 } } } }));
    let api_service = || named("v1beta1.metrics.k8s.io");
    let steps: [(Step, &[&str]); 5] = [
        (Put("nodes", named("one")), &[]),
        (Put("nodes", responses.clone()), &["v1beta1.metrics.k8s.io"]),
        (Put("nodes", responses), &[]),
        (Put("apiservices", api_service()), &[]),
        (Delete("apiservices", api_service()), &["v1beta1.metrics.k8s.io"]),
    ];
    assert_enqueues(metricsapi::driver, &[], steps).await;

    let offers = json!({ "metadata": { "annotations": { "storage.coracle.dev/local-path": "/data" } } });
    let steps: [(Step, &[&str]); 3] = [
        (Put("nodes", named("one")), &[]),
        (Put("nodes", object("one", offers.clone())), &["local-path"]),
        (Put("nodes", object("one", offers)), &[]),
    ];
    assert_enqueues(localpath::driver, &[], steps).await;
}

#[tokio::test(start_paused = true)]
async fn load_balancers() {
    let balanced = |name: &str, policy: &str| {
        object(name, json!({ "spec": { "type": "LoadBalancer", "externalTrafficPolicy": policy } }))
    };
    let slice = |service: &str| {
        let labels = json!({ "kubernetes.io/service-name": service });
        object(service, json!({ "metadata": { "labels": labels }, "addressType": "IPv4", "endpoints": [] }))
    };
    let steps: [(Step, &[&str]); 12] = [
        (Put("services", named("plain")), &[]),
        (Put("services", balanced("web", "Cluster")), &["load-balancers"]),
        (Put("endpointslices", slice("web")), &[]),
        (Put("services", balanced("web", "Local")), &["load-balancers"]),
        (Put("endpointslices", slice("web")), &["load-balancers"]),
        (Put("endpointslices", slice("plain")), &[]),
        (Put("services", named("web")), &["load-balancers"]),
        (Put("nodes", named("one")), &[]),
        (Put("nodes", ready_node("one", "10.0.0.1")), &["load-balancers"]),
        (Put("nodes", ready_node("one", "10.0.0.1")), &[]),
        (Put("nodes", ready_node("one", "10.0.0.2")), &["load-balancers"]),
        (Delete("nodes", named("one")), &["load-balancers"]),
    ];
    assert_enqueues(|client, informers| loadbalancer::driver(client, informers, None), &[], steps).await;
}

#[tokio::test(start_paused = true)]
async fn scale_to_zero_workloads_and_services() {
    let activated = annotated(service_selecting("db", "db"), "scale.coracle.dev/activation", "{}");
    let steps: [(Step, &[&str]); 11] = [
        (Put("deployments", workload("web")), &[]),
        (Put("deployments", scaling_to_zero()), &["Deployment default/web"]),
        (
            Put("services", service_selecting("web", "web")),
            &["Deployment default/web", "Service default/web"],
        ),
        (Put("deployments", workload("web")), &["Deployment default/web", "Service default/web"]),
        (Put("statefulsets", scaling_to_zero()), &["StatefulSet default/web", "Service default/web"]),
        (Put("replicasets", scaling_to_zero()), &["ReplicaSet default/web", "Service default/web"]),
        (Put("services", service_selecting("db", "db")), &[]),
        (Put("pods", labelled("a", "app", "db")), &[]),
        (Put("services", activated), &["Service default/db"]),
        (Put("pods", labelled("a", "app", "db")), &[]),
        (Delete("pods", named("a")), &["Service default/db"]),
    ];
    assert_enqueues(scaletozero::driver, &[], steps).await;
}

#[tokio::test(start_paused = true)]
async fn scale_to_zero_reports_and_autoscalers() {
    let lease = || in_namespace("kube-public", labelled("one", "scale.coracle.dev/reporter", "one"));
    let report = |load: &str| annotated(lease(), "scale.coracle.dev/load", load);
    let scaler = |name: &str| {
        let target = json!({ "kind": "Deployment", "name": name });
        object(name, json!({ "spec": { "maxReplicas": 3, "scaleTargetRef": target } }))
    };
    let objects = [("deployments", scaling_to_zero()), ("services", service_selecting("web", "web"))];
    let steps: [(Step, &[&str]); 6] = [
        (Put("leases", report("default/web=1")), &["Deployment default/web", "Lease one"]),
        (Put("leases", report("default/web=1,default/other=1")), &["Lease one"]),
        (Put("leases", report("default/web=2")), &["Deployment default/web", "Lease one"]),
        (Delete("leases", lease()), &["Deployment default/web", "Lease one"]),
        (Put("horizontalpodautoscalers", scaler("web")), &["Deployment default/web"]),
        (Put("horizontalpodautoscalers", scaler("other")), &[]),
    ];
    assert_enqueues(scaletozero::driver, &objects, steps).await;
}

#[tokio::test(start_paused = true)]
async fn scale_to_zero_custom_resources() {
    let definition = |subresources: Value| {
        let names = json!({ "kind": "App", "plural": "apps" });
        let versions =
            json!([{ "name": "v1", "served": true, "storage": true, "subresources": subresources }]);
        let spec = json!({ "group": "x.dev", "scope": "Namespaced", "names": names, "versions": versions });
        object("apps.x.dev", json!({ "spec": spec }))
    };
    let scalable = || definition(json!({ "scale": { "specReplicasPath": ".spec.replicas" } }));
    let steps: [(Step, &[&str]); 7] = [
        (Put("customresourcedefinitions", definition(json!({}))), &[]),
        (Put("apps", scaling_to_zero()), &[]),
        (Put("customresourcedefinitions", scalable()), &["App default/web"]),
        (Put("customresourcedefinitions", scalable()), &[]),
        (Put("apps", scaling_to_zero()), &["App default/web"]),
        (Delete("customresourcedefinitions", scalable()), &["App default/web"]),
        (Put("apps", scaling_to_zero()), &[]),
    ];
    assert_enqueues(scaletozero::driver, &[], steps).await;
}

#[tokio::test(start_paused = true)]
async fn ingresses() {
    let steps: [(Step, &[&str]); 10] = [
        (Put("ingresses", tls_ingress("web", "tls")), &["default/web"]),
        (Put("services", named("web")), &["default/web"]),
        (Put("services", in_namespace("other", named("web"))), &[]),
        (Put("secrets", named("tls")), &["default/web"]),
        (Put("secrets", named("other")), &[]),
        (Put("ingressclasses", named("any")), &["default/api", "default/web"]),
        (Put("nodes", ready_node("one", "10.0.0.1")), &[]),
        (Put("nodes", gateway_node("one", "80=80")), &["default/api", "default/web"]),
        (Put("nodes", gateway_node("one", "80=80")), &[]),
        (Delete("nodes", named("one")), &["default/api", "default/web"]),
    ];
    assert_enqueues(ingress::driver, &[("ingresses", tls_ingress("api", "api-tls"))], steps).await;
}

#[tokio::test(start_paused = true)]
async fn ingress_classes() {
    let steps: [(Step, &[&str]); 6] = [
        (Put("nodes", named("one")), &[]),
        (Put("nodes", gateway_node("one", "80=80")), &["coracle"]),
        (Put("nodes", gateway_node("one", "80=8080")), &[]),
        (Delete("nodes", named("one")), &[]),
        (Put("ingressclasses", named("any")), &["coracle"]),
        (Delete("ingressclasses", named("any")), &["coracle"]),
    ];
    assert_enqueues(|client, informers| ingress::class_driver(client, informers, None), &[], steps).await;
}

#[tokio::test(start_paused = true)]
async fn certificate_copies() {
    let (_sender, desired) = tokio::sync::watch::channel(None);
    let steps: [(Step, &[&str]); 9] = [
        (Put("ingresses", named("web")), &[]),
        (Put("ingresses", tls_ingress("web", "old")), &["Secret/default/old"]),
        (Put("ingresses", tls_ingress("web", "tls")), &["Secret/default/old", "Secret/default/tls"]),
        (Put("ingressclasses", named("any")), &["Secret/default/tls"]),
        (Put("secrets", named("tls")), &["Secret/default/tls"]),
        (Put("secrets", certificate_copy("coracle-gateway")), &["Secret/default/tls"]),
        (Put("secrets", certificate_copy("other")), &["Secret/other/copy"]),
        (Put("configmaps", named("ca")), &["ConfigMap/default/ca"]),
        (Put("namespaces", named("new")), &[]),
    ];
    assert_enqueues(|client, informers| certificatecopies::driver(client, informers, desired), &[], steps)
        .await;
}

#[tokio::test(start_paused = true)]
async fn desired_certificates() {
    let fixture = Fixture::new(&[("secrets", certificate_copy("coracle-gateway"))]);
    let (sender, desired) = tokio::sync::watch::channel(None);
    let queue = Queue::<Reference>::new();
    tokio::spawn(certificatecopies::watch_desired(desired, fixture.informers.get(), queue.clone()));
    drain(&queue).await;
    let ca = Reference { kind: ReferenceKind::ConfigMap, namespace: "default".into(), name: "ca".into() };
    sender.send_replace(Some(BTreeSet::from([ca])));
    assert_eq!(drain(&queue).await, ["ConfigMap/default/ca", "Secret/default/tls"]);
}

#[tokio::test(start_paused = true)]
async fn gateway_classes() {
    let class = || in_namespace("", named("any"));
    let steps: [(Step, &[&str]); 2] =
        [(Put("gatewayclasses", class()), &["any"]), (Delete("gatewayclasses", class()), &["any"])];
    assert_enqueues(gatewayapi::class_driver, &[], steps).await;
}

#[tokio::test(start_paused = true)]
async fn gateway_statuses() {
    let fixture = Fixture::new(&[("nodes", gateway_node("one", "80=80")), ("services", named("web"))]);
    let (desired, _) = tokio::sync::watch::channel(None);
    let (driver, handler) = gatewayapi::status_driver(&fixture.client, &fixture.informers, desired).await;
    tokio::spawn(handler);
    let steps: [(Step, &[&str]); 14] = [
        (Put("gatewayclasses", named("web")), &["all"]),
        (Put("gateways", named("web")), &["all"]),
        (Put("listenersets", named("web")), &["all"]),
        (Put("httproutes", named("web")), &["all"]),
        (Put("grpcroutes", named("web")), &["all"]),
        (Put("tlsroutes", named("web")), &["all"]),
        (Put("referencegrants", named("web")), &["all"]),
        (Put("backendtlspolicies", named("web")), &["all"]),
        (Put("namespaces", named("web")), &["all"]),
        (Put("services", labelled("web", "app", "web")), &[]),
        (Put("services", service_selecting("web", "web")), &["all"]),
        (Put("nodes", gateway_node("one", "80=80")), &[]),
        (Put("nodes", gateway_node("one", "80=8080")), &["all"]),
        (Put("secrets", certificate_copy("coracle-gateway")), &["all"]),
    ];
    fixture.assert_steps(&driver.queue(), steps.into()).await;
}
