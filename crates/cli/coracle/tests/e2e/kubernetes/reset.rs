//! Namespace reset.

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use serde_json::{Value, json};

use crate::harness::Cluster;
use crate::kubernetes::fake_nodes::{wait_for_fields, wait_for_pod_fields};

const CONTENT: &str = "apiVersion: v1
kind: Service
metadata: {name: web, finalizers: [example.com/never]}
spec: {type: NodePort, clusterIP: 10.47.0.77, ports: [{port: 80, nodePort: 30077}]}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: kube-root-ca.crt.old, finalizers: [example.com/never]}}
---
{apiVersion: example.com/v1, kind: Thing, metadata: {name: one}}
---
apiVersion: v1
kind: Pod
metadata: {name: stubborn, annotations: {fake.coracle.dev/stages: '[{stopAfter: 1h}]'}}
spec: {containers: [{name: c, image: any}]}
";

async fn names(cluster: &Cluster, path: &str) -> Result<Vec<Value>> {
    let list = wait_for_fields(cluster, path, &[]).await?;
    Ok(list["items"].as_array().into_iter().flatten().map(|item| item["metadata"]["name"].clone()).collect())
}

#[tokio::test]
async fn namespace_reset_preserves_other_namespaces() -> Result<()> {
    let cluster = Cluster::start().agents(0).fake_nodes(1, "{}").await?;
    let around = "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: things.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: things, kind: Thing}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
---
{apiVersion: v1, kind: Namespace, metadata: {name: default-2}}
---
{apiVersion: v1, kind: Secret, metadata: {name: kept, namespace: default-2}}
";
    cluster.apply(around).await?;
    wait_for_fields(&cluster, "/api/v1/namespaces/default/configmaps/kube-root-ca.crt", &[]).await?;
    // The second round needs the Service's address and port again.
    for _ in 0..2 {
        eventually("the objects to be created", || cluster.apply(CONTENT)).await?;
        wait_for_pod_fields(&cluster, "stubborn", &[("/status/phase", json!("Running"))]).await?;
        cluster.controls().reset_namespace("default").await?;
        for (path, left) in [
            ("/api/v1/namespaces/default/services", &["kubernetes"][..]),
            ("/api/v1/namespaces/default/configmaps", &["kube-root-ca.crt"]),
            ("/api/v1/namespaces/default/serviceaccounts", &["default"]),
            ("/api/v1/namespaces/default/pods", &[]),
            ("/apis/example.com/v1/things", &[]),
            ("/api/v1/namespaces/default-2/secrets", &["kept"]),
        ] {
            let found = names(&cluster, path).await?;
            ensure!(found == left, "{path}: {found:?}");
        }
    }
    for (namespace, why) in [("kube-system", "system namespace"), ("nowhere", "not found")] {
        let refused = cluster.controls().reset_namespace(namespace).await;
        ensure!(refused.as_ref().is_err_and(|error| error.to_string().contains(why)), "{refused:?}");
    }
    Ok(())
}
