//! Tests the sync loop against a fake API.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use coracle_client::Informers;
use coracle_objects::gateway::NAMESPACE;
use coracle_pod_network::Fabric;
use coracle_test_support::fake_api::FakeApi;
use k8s_openapi::api::core::v1::Namespace;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::{Clients, Config, Network, Service, Settings};

/// A paused clock advances only when every task is idle.
async fn run_until_idle() {
    tokio::time::sleep(Duration::from_secs(1)).await;
}

#[tokio::test(start_paused = true)]
async fn does_not_retain_deleted_namespaces() {
    let api = FakeApi::default();
    // The Ingress starts the loop, and the namespace starts its watch of Secrets.
    api.put(
        "ingresses",
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "a"}}),
    );
    let readable = json!({"name": NAMESPACE, "annotations": {"gateway.coracle.dev/readable": "true"}});
    api.put("namespaces", json!({"apiVersion": "v1", "kind": "Namespace", "metadata": readable}));
    let node_ip = Ipv4Addr::LOCALHOST.into();
    let config = Config {
        node_name: "node".into(),
        node_ip,
        network: Network::in_process(Fabric::new(coracle_pod_network::Config::new("node", node_ip)).unwrap()),
        checkpoint: None,
        local_pods: None,
        telemetry: coracle_telemetry::Telemetry::default(),
        metrics: coracle_metrics::Registry::default(),
        settings: Settings { http_port: Some(0), https_port: Some(0), ..Settings::default() },
    };
    let client = api.client("gateway");
    let stop = CancellationToken::new();
    let informers = Informers::new(client.clone(), stop.clone());
    let namespaces = informers.get::<Namespace>();
    let clients = Clients { node: client.clone(), client, informers };
    let gateway = tokio::spawn(Service::new(config, clients).unwrap().run(stop.clone()));
    run_until_idle().await;

    let temporary = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "temporary"}});
    api.put("namespaces", temporary.clone());
    run_until_idle().await;
    let cached = namespaces.get(None, "temporary").unwrap();
    api.delete("namespaces", &temporary);
    run_until_idle().await;
    assert_eq!(Arc::strong_count(&cached), 1);
    assert!(!gateway.is_finished());
    stop.cancel();
}
