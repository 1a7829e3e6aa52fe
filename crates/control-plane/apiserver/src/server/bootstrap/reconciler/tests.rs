//! Maintained objects are restored, and user-owned changes are kept.

use std::time::Duration;

use coracle_store::{Embedded, EmbeddedConfig};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::{loopback, registry};

/// How long to wait for a drift notification.
const WATCH_TIMEOUT: Duration = Duration::from_secs(30);

async fn cluster() -> (Registry, Reconciler, ServerLeases) {
    let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let config = registry::Config::default();
    let mut reconciler = Reconciler::with_objects(config.service_ranges, Vec::new());
    let registry = Registry::new(kv, config);
    registry.start(CancellationToken::new()).await.unwrap();
    let servers = ServerLeases::from([("10.127.255.1".parse().unwrap(), "127.0.0.1:6443".parse().unwrap())]);
    reconciler.reconcile(&registry, &servers).await.unwrap();
    (registry, reconciler, servers)
}

/// Each object's name and resourceVersion.
async fn versions(registry: &Registry, reconciler: &Reconciler) -> Vec<(String, Value)> {
    let mut versions = Vec::new();
    for maintained in reconciler.objects.iter().chain(&reconciler.endpoints) {
        let at = maintained.desired.path();
        let stored = loopback::get(registry, at.named(meta::name(&maintained.desired.value))).await;
        let version = stored.map_or(Value::Null, |stored| stored["metadata"]["resourceVersion"].clone());
        versions.push((maintained.desired.describe(), version));
    }
    versions
}

#[tokio::test]
async fn skips_up_to_date_objects() {
    let (registry, mut reconciler, servers) = cluster().await;
    // The range's status is written after the range.
    reconciler.reconcile(&registry, &servers).await.unwrap();
    let before = versions(&registry, &reconciler).await;
    assert!(before.iter().all(|(_, version)| !version.is_null()), "{before:?}");
    for maintained in reconciler.objects.iter_mut().chain(&mut reconciler.endpoints) {
        maintained.synced_revision = 0;
    }
    reconciler.reconcile(&registry, &servers).await.unwrap();
    assert_eq!(versions(&registry, &reconciler).await, before);
    assert!(
        reconciler
            .objects
            .iter()
            .chain(&reconciler.endpoints)
            .all(|maintained| maintained.synced_revision > 0)
    );
}

#[tokio::test]
async fn detects_and_recreates_deleted_objects() {
    let (registry, mut reconciler, servers) = cluster().await;
    let deleted = [
        ResourcePath::core("services").in_namespace("default").named("kubernetes"),
        ResourcePath::core("endpoints").in_namespace("default").named("kubernetes"),
        ResourcePath::v1("discovery.k8s.io", "endpointslices").in_namespace("default").named("kubernetes"),
        ResourcePath::v1("flowcontrol.apiserver.k8s.io", "flowschemas").named("catch-all"),
        ResourcePath::v1("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations").named("workload-low"),
    ];
    for at in deleted {
        loopback::delete(&registry, at).await.unwrap();
        let mut back = loopback::get(&registry, at).await;
        assert_eq!(back.as_ref().unwrap_err().code, 404, "{at:?}");
        // The previous round's own writes may be reported first.
        while back.is_err() {
            tokio::time::timeout(WATCH_TIMEOUT, reconciler.drifted()).await.unwrap();
            reconciler.reconcile(&registry, &servers).await.unwrap();
            back = loopback::get(&registry, at).await;
        }
    }
}

#[tokio::test]
async fn repairs_endpoints_and_preserves_user_flow_schema() {
    let (registry, mut reconciler, servers) = cluster().await;
    let endpoints = ResourcePath::core("endpoints").in_namespace("default").named("kubernetes");
    let mut stored = loopback::get(&registry, endpoints).await.unwrap();
    let expected = stored["subsets"].clone();
    stored["subsets"][0]["ports"][0]["port"] = 1.into();
    loopback::update(&registry, endpoints, &stored).await.unwrap();
    let schema = ResourcePath::v1("flowcontrol.apiserver.k8s.io", "flowschemas").named("service-accounts");
    let mut theirs = loopback::get(&registry, schema).await.unwrap();
    theirs["metadata"]["annotations"] = json!({ "apf.kubernetes.io/autoupdate-spec": "false" });
    theirs["spec"]["matchingPrecedence"] = 77.into();
    loopback::update(&registry, schema, &theirs).await.unwrap();

    reconciler.reconcile(&registry, &servers).await.unwrap();
    assert_eq!(loopback::get(&registry, endpoints).await.unwrap()["subsets"], expected);
    assert_eq!(loopback::get(&registry, schema).await.unwrap()["spec"]["matchingPrecedence"], 77);
}

#[test]
fn detects_drift_in_all_managed_objects() {
    let servers = ServerLeases::new();
    let reconciler = Reconciler::with_objects(registry::Config::default().service_ranges, Vec::new());
    let endpoints = api_service::endpoints(&servers);
    for expected in reconciler.objects.iter().map(|maintained| &maintained.desired).chain(&endpoints) {
        let at = expected.path();
        let covers = |watched: &ResourcePath<'_>| {
            (watched.group, watched.plural, watched.namespace) == (at.group, at.plural, at.namespace)
                && watched.name.is_none_or(|name| name == meta::name(&expected.value))
        };
        assert!(WATCHED.iter().any(covers), "{}", expected.describe());
    }
}
