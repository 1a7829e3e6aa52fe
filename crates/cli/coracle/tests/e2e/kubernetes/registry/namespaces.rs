//! Images pushed under a namespace's prefix are private to it.

use k8s_openapi::api::core::v1::Namespace;

use super::*;

const PRIVATE: &str = "coracle.local/team/app:v1";
const DENIED: &str = "private to namespace";

fn pod_with_policy(name: &str, image: &str, policy: &str) -> String {
    pod(name, image, "").replace("args:", &format!("imagePullPolicy: {policy}, args:"))
}

// Threat model: Private images
#[tokio::test]
async fn cached_image_is_private_to_its_namespace() -> Result<()> {
    let cluster = Cluster::start().await?;
    let (registry, credentials) = registry_of(&CurrentContext::read(&cluster.kubeconfig())?)?;
    let puller = puller_of(&registry)?;
    let progress = Progress::default();
    let id = puller.push_module(CLI.into(), PRIVATE, &credentials, &progress).await?;
    cluster.apply("{apiVersion: v1, kind: Namespace, metadata: {name: team}}").await?;
    let owner = pod("owner", PRIVATE, "").replace("name: owner", "name: owner, namespace: team");
    eventually("the namespace to accept pods", || cluster.apply(&owner)).await?;
    let pods: Api<Pod> = Api::namespaced(cluster.client(), "team");
    eventually("the owner's pod to run", || async {
        ensure!(pods.logs("owner", &LogParams::default()).await?.contains("from-owner"));
        Ok(())
    })
    .await?;

    for (name, image, message) in [
        ("tag", PRIVATE.to_owned(), DENIED),
        ("digest", format!("coracle.local/team/app@{id}"), DENIED),
        ("own", format!("coracle.local/default/app@{id}"), "not found"),
        ("external", format!("127.0.0.1:1/app@{id}"), "failed to reach"),
    ] {
        for policy in ["Always", "IfNotPresent"] {
            let name = format!("{name}-{}", policy.to_lowercase());
            cluster.apply(&pod_with_policy(&name, &image, policy)).await?;
            event(&cluster, &name, "Failed", message).await?;
        }
        let volume = format!("volumes: [{{name: v, image: {{reference: '{image}'}}}}]");
        let mounting = pod(name, "coracle.local/samples/cli", &volume);
        cluster.apply(&mounting.replace("args:", "volumeMounts: [{name: v, mountPath: /v}], args:")).await?;
        event(&cluster, name, "Failed", message).await?;
    }
    for (name, image) in [("never", PRIVATE.to_owned()), ("id", id.to_string())] {
        cluster.apply(&pod_with_policy(name, &image, "Never")).await?;
        waits_for(&cluster, name, "ErrImageNeverPull").await?;
    }

    // A namespace that has the same content can run it.
    let copy = "coracle.local/default/copy:v1";
    ensure!(puller.push_module(CLI.into(), copy, &credentials, &progress).await? == id);
    cluster.apply(&pod("copy", copy, "")).await?;
    wait_for_log(&cluster, "copy", "from-copy").await?;

    // The node's copy serves the namespace that pulled it, but no later one with that name.
    let in_team = |name: &str, image: &str| {
        pod_with_policy(name, image, "Never").replace("metadata: {", "metadata: {namespace: team, ")
    };
    cluster.apply(&in_team("cached", PRIVATE)).await?;
    eventually("the cached image to run", || async {
        ensure!(pods.logs("cached", &LogParams::default()).await?.contains("from-cached"));
        Ok(())
    })
    .await?;

    let namespaces: Api<Namespace> = Api::all(cluster.client());
    namespaces.delete("team", &kube::api::DeleteParams::default()).await?;
    eventually("the namespace to be deleted", || async {
        ensure!(namespaces.get_opt("team").await?.is_none());
        Ok(())
    })
    .await?;
    cluster.apply("{apiVersion: v1, kind: Namespace, metadata: {name: team}}").await?;

    let by_digest = format!("coracle.local/team/app@{id}");
    for (name, image) in [("tag", PRIVATE.to_owned()), ("digest", by_digest), ("id", id.to_string())] {
        let successor = in_team(name, &image);
        eventually("the namespace to accept pods", || cluster.apply(&successor)).await?;
        eventually("the successor to lack the image", || async {
            let status = serde_json::to_value(pods.get(name).await?.status)?;
            let state = &status["containerStatuses"][0]["state"];
            ensure!(state["waiting"]["reason"] == "ErrImageNeverPull", "{name}: {state}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
