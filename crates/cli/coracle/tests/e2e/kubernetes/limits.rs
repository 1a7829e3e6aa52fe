//! Oversized or malformed input gets a clear 4xx, and the server keeps running.

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, PostParams};
use serde_json::{Value, json};

use crate::harness::Cluster;

async fn refused(client: &kube::Client, path: &str, body: Vec<u8>, expected: u16) -> Result<()> {
    let request = http_request(path, body)?;
    match client.request::<Value>(request).await {
        Err(kube::Error::Api(status)) => ensure!(status.code == expected, "{path}: {status:?}"),
        other => anyhow::bail!("{path}: {other:?}"),
    }
    Ok(())
}

fn http_request(path: &str, body: Vec<u8>) -> Result<http::Request<Vec<u8>>> {
    Ok(http::Request::post(path).header("content-type", "application/json").body(body)?)
}

#[tokio::test]
async fn malformed_requests_return_status() -> Result<()> {
    let cluster = Cluster::shared();
    let namespace = cluster.namespace();
    let client = cluster.client();
    let maps = &format!("/api/v1/namespaces/{namespace}/configmaps");
    let deep = format!("{{\"a\":{}1{}}}", "[".repeat(100_000), "]".repeat(100_000));
    refused(&client, maps, b"{".to_vec(), 400).await?;
    refused(&client, maps, b"\xff\xfe".to_vec(), 400).await?;
    refused(&client, maps, deep.into_bytes(), 400).await?;
    refused(&client, maps, vec![b' '; 4 << 20], 413).await?;
    let wrong =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "UPPER"}, "data": {"k": "v"}});
    refused(&client, maps, serde_json::to_vec(&wrong)?, 422).await?;
    let quantity = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
        "spec": {"containers": [{"name": "c", "image": "coracle.local/samples/hello", "resources": {"requests": {"cpu": "1e9999999999"}}}]}});
    let started_at = std::time::Instant::now();
    let request =
        http_request(&format!("/api/v1/namespaces/{namespace}/pods"), serde_json::to_vec(&quantity)?)?;
    ensure!(client.request::<Value>(request).await.is_err());
    ensure!(started_at.elapsed().as_secs() < 60, "a quantity took {:?}", started_at.elapsed());
    let api: Api<ConfigMap> = Api::default_namespaced(client);
    let good: ConfigMap = serde_json::from_value(json!({"metadata": {"name": "still-alive"}}))?;
    api.create(&PostParams::default(), &good).await?;
    Ok(())
}

#[tokio::test]
async fn server_side_apply_shares_fields_and_refuses_conflicts() -> Result<()> {
    use kube::api::{Patch, PatchParams};
    let cluster = Cluster::shared();
    let maps: Api<ConfigMap> = Api::default_namespaced(cluster.client());
    let apply = async |params: PatchParams, data: serde_json::Value| {
        let body =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "tug"}, "data": data});
        maps.patch("tug", &params, &Patch::Apply(&body)).await
    };
    apply(PatchParams::apply("alpha"), json!({"rope": "long", "flag": "red"})).await?;
    let response = apply(PatchParams::apply("beta"), json!({"rope": "short"})).await;
    ensure!(matches!(&response, Err(kube::Error::Api(s)) if s.code == 409), "{response:?}");
    apply(PatchParams::apply("beta").force(), json!({"rope": "short", "own": "b"})).await?;
    // alpha no longer owns `rope` and drops `flag`; beta's fields remain.
    let left = apply(PatchParams::apply("alpha"), json!({})).await?;
    let data = left.data.unwrap_or_default();
    ensure!(data.keys().eq(["own", "rope"]), "{data:?}");
    let mut managers: Vec<_> =
        left.metadata.managed_fields.into_iter().flatten().filter_map(|m| m.manager).collect();
    // Entries are ordered by the second in which they changed, and then by name.
    managers.sort();
    // An applied empty map is owned just like a non-empty one.
    ensure!(managers == ["alpha", "beta"], "{managers:?}");
    Ok(())
}

/// A quadratic algorithm would stall the server for minutes here.
#[tokio::test]
async fn long_lists_do_not_stall_server() -> Result<()> {
    const ITEMS: usize = 40_000;
    let cluster = Cluster::start().agents(0).await?;
    let client = cluster.client();
    let env: Vec<Value> = (0..ITEMS).map(|i| json!({"name": format!("a{i}")})).collect();
    let containers: Vec<Value> = (0..ITEMS).map(|i| json!({"name": format!("c{i}")})).collect();
    let finalizers: Vec<String> = (0..ITEMS).map(|i| format!("a/{i}")).collect();
    let pod = |containers: Value| json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"containers": containers}});
    let long = pod(json!([{"name": "c", "image": "i", "env": env}]));
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}});
    let pods = "/api/v1/namespaces/default/pods";
    let maps = "/api/v1/namespaces/default/configmaps";
    let started_at = std::time::Instant::now();
    for (method, path, kind, body) in [
        ("POST", maps.to_owned(), "application/json", map),
        ("POST", format!("{pods}?dryRun=All"), "application/json", long.clone()),
        ("POST", format!("{pods}?dryRun=All"), "application/json", pod(json!(containers))),
        ("PATCH", format!("{pods}/p?dryRun=All&fieldManager=x"), "application/apply-patch+yaml", long),
        (
            "PATCH",
            format!("{maps}/m?dryRun=All"),
            "application/strategic-merge-patch+json",
            json!({"metadata": {"finalizers": finalizers}}),
        ),
    ] {
        let request = http::Request::builder().method(method).uri(&path).header("content-type", kind);
        let response = client.request::<Value>(request.body(serde_json::to_vec(&body)?)?).await;
        ensure!(matches!(response, Ok(_) | Err(kube::Error::Api(_))), "{path}: {response:?}");
    }
    ensure!(started_at.elapsed().as_secs() < 240, "the requests took {:?}", started_at.elapsed());
    Ok(())
}

// Threat model: API requests
#[tokio::test]
async fn saturated_priority_level_does_not_block_others() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    cluster
        .apply(
            "apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata: {name: none}
spec: {type: Limited, limited: {nominalConcurrencyShares: 0, limitResponse: {type: Reject}}}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata: {name: eve}
spec:
  priorityLevelConfiguration: {name: none}
  matchingPrecedence: 10
  rules:
    - subjects: [{kind: User, user: {name: eve}}]
      resourceRules: [{verbs: ['*'], apiGroups: ['*'], resources: ['*'], namespaces: ['*'], clusterScope: true}]
",
        )
        .await?;
    let client = cluster.client();
    let ask = async |user: &str| {
        let request =
            http::Request::get("/api/v1/namespaces/default/configmaps").header("impersonate-user", user);
        match client.request::<Value>(request.body(Vec::new())?).await {
            Err(kube::Error::Api(status)) => {
                Ok((status.code, status.details.map_or(0, |d| d.retry_after_seconds)))
            }
            other => anyhow::bail!("{user}: {other:?}"),
        }
    };
    coracle_testkit::eventually("eve to be throttled", || async {
        let response = ask("eve").await?;
        ensure!(response == (429, 1), "{response:?}");
        Ok(())
    })
    .await?;
    // Adam is not authorized either, but his request was processed.
    ensure!(ask("adam").await?.0 == 403);
    Ok(())
}
