//! NetworkPolicies: which clients reach a web server, from the same node and from another.

use anyhow::{Context as _, Result, bail, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::Api;
use kube::api::DeleteParams;

use crate::harness::Cluster;

const WEB: &str = "apiVersion: v1
kind: Namespace
metadata: {name: ops, labels: {team: ops}}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeName: node-1
  containers: [{name: c, image: 'coracle.local/samples/hello:latest', ports: [{containerPort: 8080}]}]
";

/// The client pods: name (also a label), namespace and node.
const CALLERS: [(&str, &str, &str); 3] =
    [("friend", "default", "node-1"), ("stranger", "default", "node-2"), ("visitor", "ops", "node-2")];

const DENY_ALL: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: nobody}
spec: {podSelector: {}, policyTypes: [Ingress]}
";

const FRIENDS: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: friends}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{from: [{podSelector: {matchLabels: {role: friend}}}], ports: [{port: 8080}]}]
";

const VISITORS: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: visitors}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{from: [{namespaceSelector: {matchLabels: {team: ops}}}]}]
";

const STAY: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: stay}
spec: {podSelector: {matchLabels: {role: stranger}}, policyTypes: [Egress]}
";

/// Whether a caller gets a response from the web server at an address.
async fn reaches(cluster: &Cluster, caller: &str, namespace: &str, address: &str) -> Result<bool> {
    let path = format!("/api/v1/namespaces/{namespace}/pods/{caller}:8080/proxy/?url=http://{address}:8080/");
    match cluster.client().request_text(http::Request::get(&path).body(Vec::new())?).await {
        Ok(body) => {
            ensure!(body.contains("web"), "{body}");
            Ok(true)
        }
        Err(error) if format!("{error:?}").contains("failed to fetch") => Ok(false),
        Err(error) => bail!(error),
    }
}

async fn only(cluster: &Cluster, address: &str, allowed: &[&str]) -> Result<()> {
    // Concurrently, since a denied connection takes a while to fail.
    let callers = CALLERS.map(|(caller, namespace, _)| async move {
        eventually(&format!("only {allowed:?} to reach the server"), || async {
            let reaches = reaches(cluster, caller, namespace, address).await?;
            ensure!(reaches == allowed.contains(&caller), "{caller}: {reaches}");
            Ok(())
        })
        .await
    });
    futures::future::try_join_all(callers).await?;
    Ok(())
}

// Threat model: Policy enforcement
#[tokio::test]
async fn policies_control_pod_connectivity() -> Result<()> {
    let cluster = Cluster::start().agents(2).await?;
    cluster.apply(WEB).await?;
    for (name, namespace, node) in CALLERS {
        let pod = format!(
            "apiVersion: v1
kind: Pod
metadata: {{name: {name}, namespace: {namespace}, labels: {{role: {name}}}}}
spec:
  nodeName: {node}
  containers: [{{name: c, image: 'coracle.local/samples/caller:latest', ports: [{{containerPort: 8080}}]}}]
"
        );
        eventually("the pod to be taken", || cluster.apply(&pod)).await?;
    }
    for (name, namespace, _) in CALLERS {
        cluster.ready_pod(namespace, name).await?;
    }
    let web = cluster.ready_pod("default", "web").await?;
    let address = web.status.and_then(|status| status.pod_ip).context("no address")?;
    only(&cluster, &address, &["friend", "stranger", "visitor"]).await?;

    cluster.apply(DENY_ALL).await?;
    only(&cluster, &address, &[]).await?;
    let by_its_node = "/api/v1/namespaces/default/pods/web:8080/proxy/";
    let body = cluster.client().request_text(http::Request::get(by_its_node).body(Vec::new())?).await?;
    ensure!(body.contains("web"), "{body}");
    cluster.apply(FRIENDS).await?;
    only(&cluster, &address, &["friend"]).await?;
    cluster.apply(VISITORS).await?;
    only(&cluster, &address, &["friend", "visitor"]).await?;

    let policies: Api<NetworkPolicy> = Api::default_namespaced(cluster.client());
    cluster.apply(STAY).await?;
    for name in ["nobody", "friends", "visitors"] {
        policies.delete(name, &DeleteParams::default()).await?;
    }
    only(&cluster, &address, &["friend", "visitor"]).await?;
    policies.delete("stay", &DeleteParams::default()).await?;
    only(&cluster, &address, &["friend", "stranger", "visitor"]).await?;
    Ok(())
}
