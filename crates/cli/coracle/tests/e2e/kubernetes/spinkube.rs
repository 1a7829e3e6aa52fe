//! SpinKube's manifests: its RuntimeClass, and SpinApps once their CRD is installed.

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use http::Request;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::Api;
use kube::api::ListParams;
use serde_json::{Value, json};

use crate::harness::Cluster;

const APPS: &str = "/apis/core.spinkube.dev/v1alpha1/namespaces/default/spinapps";
const EXECUTOR: &str = "
{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: wasmtime-spin-v2}, handler: spin}
---
apiVersion: core.spinkube.dev/v1alpha1
kind: SpinAppExecutor
metadata: {name: containerd-shim-spin}
spec: {createDeployment: true, deploymentConfig: {runtimeClassName: wasmtime-spin-v2}}
";
const OPERATOR: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: spin-operator}
webhooks:
- {name: mspinapp.kb.io, clientConfig: {url: 'https://127.0.0.1:1'}, sideEffects: None, admissionReviewVersions: [v1]}
";

fn definition(kind: &str) -> String {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let version = json!({"name": "v1alpha1", "served": true, "storage": true, "schema": schema, "subresources": {"status": {}}});
    let names = json!({"kind": kind, "plural": plural});
    let spec =
        json!({"group": "core.spinkube.dev", "scope": "Namespaced", "names": names, "versions": [version]});
    let metadata = json!({"name": format!("{plural}.core.spinkube.dev")});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": metadata, "spec": spec})
        .to_string()
}

async fn apply_app(cluster: &Cluster, name: &str, mut spec: Value) -> Result<()> {
    spec["image"] = json!("coracle.local/samples/hello");
    spec["executor"] = json!("containerd-shim-spin");
    let app = json!({"apiVersion": "core.spinkube.dev/v1alpha1", "kind": "SpinApp", "metadata": {"name": name}, "spec": spec});
    let manifest = app.to_string();
    eventually("the kind to be served", || cluster.apply(&manifest)).await
}

/// Waits for a condition's status and reason, and returns its message.
async fn condition(cluster: &Cluster, name: &str, kind: &str, status: &str, reason: &str) -> Result<String> {
    eventually(&format!("{name} to have {kind}={status} because of {reason}"), || async {
        let app: Value =
            cluster.client().request(Request::get(format!("{APPS}/{name}")).body(Vec::new())?).await?;
        let mut conditions = app["status"]["conditions"].as_array().into_iter().flatten();
        let found = conditions.find(|condition| {
            condition["type"] == kind && condition["status"] == status && condition["reason"] == reason
        });
        Ok(found.with_context(|| app["status"].to_string())?["message"].to_string())
    })
    .await
}

#[tokio::test]
async fn spin_apps_run_once_their_definition_is_installed() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster.apply(&format!("{}\n---\n{}", definition("SpinApp"), definition("SpinAppExecutor"))).await?;
    eventually("the kind to be served", || cluster.apply(EXECUTOR)).await?;
    let option = json!({"name": "url", "valueFrom": {"secretKeyRef": {"name": "cache", "key": "url"}}});
    let config = json!({"keyValueStores": [{"name": "cache", "type": "redis", "options": [option]}]});
    let variables = json!([{"name": "greeting", "value": "hi"}]);
    let spec =
        json!({"variables": variables, "runtimeConfig": config, "invocationLimits": {"memory": "1Mi"}});
    apply_app(&cluster, "shop", spec).await?;
    condition(&cluster, "shop", "Progressing", "False", "MissingSource").await?;
    ensure!(
        condition(&cluster, "shop", "Supported", "False", "UnsupportedFields")
            .await?
            .contains("invocationLimits")
    );

    cluster
        .apply("{apiVersion: v1, kind: Secret, metadata: {name: cache}, stringData: {url: 'redis://cache'}}")
        .await?;
    condition(&cluster, "shop", "Available", "True", "MinimumReplicasAvailable").await?;
    let proxy = "/api/v1/namespaces/default/services/shop:80/proxy/";
    let page = eventually("the Service to respond", || async {
        Ok(cluster.client().request_text(Request::get(proxy).body(Vec::new())?).await?)
    });
    ensure!(page.await?.starts_with("Hello from shop-"));
    let pods = Api::<Pod>::default_namespaced(cluster.client());
    let pods = pods.list(&ListParams::default().labels("core.spinkube.dev/app-name=shop")).await?;
    let has_class = |pod: &Pod| json!(pod)["spec"]["runtimeClassName"] == "wasmtime-spin-v2";
    ensure!(pods.iter().any(has_class), "{pods:?}");
    let secret = Api::<Secret>::default_namespaced(cluster.client()).get("shop-runtime-config").await?;
    let config = secret.data.unwrap_or_default().remove("runtime-config.toml").context("no file")?;
    ensure!(String::from_utf8(config.0)?.contains("redis://cache"));

    apply_app(&cluster, "invalid", json!({"podLabels": {"not a label": ""}})).await?;
    ensure!(
        condition(&cluster, "invalid", "Progressing", "False", "ApplyFailed").await?.contains("not a label")
    );
    apply_app(&cluster, "kubernetes", json!({})).await?;
    condition(&cluster, "kubernetes", "Progressing", "False", "NameConflict").await?;

    cluster.client().request_text(Request::delete(format!("{APPS}/shop")).body(Vec::new())?).await?;
    let deployments = Api::<Deployment>::default_namespaced(cluster.client());
    eventually("the Deployment to be deleted", || async {
        ensure!(deployments.get_opt("shop").await?.is_none());
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn the_controller_runs_only_without_spin_operator() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster.apply(&format!("{OPERATOR}---\n{}", definition("SpinApp"))).await?;
    apply_app(&cluster, "shop", json!({})).await?;
    // A running controller would have acted before a pod that is created later becomes ready.
    let pod = "{apiVersion: v1, kind: Pod, metadata: {name: later}, \
        spec: {containers: [{name: a, image: coracle.local/samples/hello}]}}";
    cluster.apply(pod).await?;
    cluster.ready_pod("default", "later").await?;
    ensure!(Api::<Deployment>::default_namespaced(cluster.client()).get_opt("shop").await?.is_none());

    let webhook = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/spin-operator";
    cluster.client().request_text(Request::delete(webhook).body(Vec::new())?).await?;
    condition(&cluster, "shop", "Available", "True", "MinimumReplicasAvailable").await?;
    Ok(())
}
