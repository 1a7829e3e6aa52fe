//! Admission policies that are WebAssembly components.

use anyhow::{Result, bail, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{DynamicObject, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::json;

use crate::cluster::Cluster;

fn pod(image: &str) -> Result<Pod> {
    Ok(serde_json::from_value(json!({"metadata": {"generateName": "p-"},
        "spec": {"containers": [{"name": "c", "image": image}]}}))?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn component_admits_pods_and_honors_failure_policy() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    let manifest = include_str!("../../wasm-samples/policy.yaml");
    let (definition, policy) = manifest.split_once("\n---\n").unwrap_or_default();
    cluster.apply(definition).await?;
    eventually("the policy to be accepted", || cluster.apply(policy)).await?;

    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let created = async |image: &str| match pods.create(&PostParams::default(), &pod(image)?).await {
        Ok(_) => Ok(None),
        Err(kube::Error::Api(status)) => Ok(Some((status.code, status.message))),
        Err(error) => bail!(error),
    };
    ensure!(created("coracle.local/samples/hello:latest").await?.is_none());
    let refused = created("docker.io/library/nginx").await?;
    ensure!(refused.as_ref().is_some_and(|(code, why)| *code == 403 && why.contains("nginx")), "{refused:?}");

    let kind = GroupVersionKind::gvk("admission.coracle.dev", "v1alpha1", "WasmAdmissionPolicy");
    let policies: Api<DynamicObject> =
        Api::all_with(cluster.client(), &ApiResource::from_gvk_with_plural(&kind, "wasmadmissionpolicies"));
    for (component, wanted) in [
        ("crash", "unreachable"),
        ("spin", "timed out after"),
        ("memhog", "memory limit of"),
        ("none", "samples/none:latest not found"),
    ] {
        for failure_policy in ["Fail", "Ignore"] {
            let spec = json!({"spec": {"image": format!("coracle.local/samples/{component}:latest"),
                "failurePolicy": failure_policy, "timeoutMilliseconds": 500, "memoryMebibytes": 16}});
            policies.patch("known-images", &PatchParams::default(), &Patch::Merge(spec)).await?;
            let outcome = created("docker.io/library/nginx").await?;
            let is_right = match &outcome {
                None => failure_policy == "Ignore",
                Some((code, why)) => failure_policy == "Fail" && *code == 500 && why.contains(wanted),
            };
            ensure!(is_right, "{component}, {failure_policy}: {outcome:?}");
        }
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ephemeral_cluster_runs_a_loaded_policy_image() -> Result<()> {
    check_loaded_policy(Cluster::start().agents(0).await?, 0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_server_runs_a_loaded_policy_image() -> Result<()> {
    let dir = tempfile::tempdir()?;
    check_loaded_policy(Cluster::start().agents(0).servers(2).data_dir(dir.path()).await?, 1).await
}

/// Loads a policy's image, and checks that the server with this index enforces the policy.
async fn check_loaded_policy(cluster: Cluster, server: usize) -> Result<()> {
    cluster.load_image(include_bytes!("../../wasm-samples/prebuilt/policy.wasm"), "mine/policy:latest")?;
    let manifest = include_str!("../../wasm-samples/policy.yaml").replace("coracle.local/samples/", "mine/");
    let (definition, policy) = manifest.split_once("\n---\n").unwrap_or_default();
    cluster.apply(definition).await?;
    eventually("the policy to be accepted", || cluster.apply(policy)).await?;

    let pods: Api<Pod> = Api::default_namespaced(cluster.client_of(server));
    eventually("the policy to reject a pod", || async {
        match pods.create(&PostParams::default(), &pod("nginx")?).await {
            Err(kube::Error::Api(status)) if status.code == 403 && status.message.contains("nginx") => Ok(()),
            other => bail!("{other:?}"),
        }
    })
    .await?;
    pods.create(&PostParams::default(), &pod("coracle.local/samples/hello:latest")?).await?;
    cluster.stop().await;
    Ok(())
}
