//! Built-in objects are recreated after deletion.

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use http::Request;
use serde_json::Value;

use crate::harness::Cluster;

#[tokio::test]
async fn recreates_system_objects() -> Result<()> {
    let cluster = Cluster::start().agents(1).await?;
    let client = cluster.client();
    let get = |path: &'static str| {
        let client = client.clone();
        async move { Ok::<Value, anyhow::Error>(client.request(Request::get(path).body(Vec::new())?).await?) }
    };
    let kept = [
        "/api/v1/namespaces/default/services/kubernetes",
        "/api/v1/namespaces/default/endpoints/kubernetes",
        "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes",
        "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication",
        "/api/v1/namespaces/kube-node-lease",
        "/apis/apiregistration.k8s.io/v1/apiservices/v1beta1.metrics.k8s.io",
        "/apis/apiregistration.k8s.io/v1/apiservices/v1.apps",
        "/apis/rbac.authorization.k8s.io/v1/clusterroles/system:aggregated-metrics-reader",
        "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas/service-accounts",
        "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations/workload-low",
    ];
    let mut before = Vec::new();
    for path in kept {
        // Some are created only once the node has registered.
        before.push(eventually(path, || get(path)).await?);
    }
    for path in kept {
        client.request::<Value>(Request::delete(path).body(Vec::new())?).await?;
    }
    for (path, before) in kept.into_iter().zip(before) {
        eventually(path, || async {
            let back = get(path).await?;
            ensure!(back["metadata"]["uid"] != before["metadata"]["uid"], "not deleted yet");
            ensure!(back["spec"] == before["spec"] && back["rules"] == before["rules"], "{back}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
