//! A cluster with corrupt objects in its store starts, reports them, and can be repaired.

use anyhow::{Result, ensure};
use coracle_store::{Kv as _, Op, PutRequest, TxnRequest};
use coracle_testkit::eventually;
use http::{Method, Request};

use crate::harness::Cluster;

/// Group, resource, namespace and name of objects that the server reads at startup.
const OBJECTS: [(&str, &str, &str, &str); 9] = [
    ("core", "namespaces", "", "kube-public"),
    ("core", "services", "default", "kubernetes"),
    ("core", "persistentvolumeclaims", "default", "data"),
    ("rbac.authorization.k8s.io", "clusterroles", "", "view"),
    ("flowcontrol.apiserver.k8s.io", "flowschemas", "", "catch-all"),
    ("networking.k8s.io", "servicecidrs", "", "kubernetes"),
    ("apiregistration.k8s.io", "apiservices", "", "v1.apps"),
    ("apiextensions.k8s.io", "customresourcedefinitions", "", "lamps.x.test"),
    ("admissionregistration.k8s.io", "mutatingwebhookconfigurations", "", "x"),
];

async fn status(cluster: &Cluster, method: Method, uri: &str) -> Result<u16> {
    let request = Request::builder().method(method).uri(uri).body(kube::client::Body::empty())?;
    Ok(cluster.client().send(request).await?.status().as_u16())
}

#[tokio::test]
async fn server_starts_with_corrupt_objects_and_can_be_repaired() -> Result<()> {
    let mut cluster = Cluster::start().agents(0).etcd_api().await?;
    let store = cluster.store().await?;
    for (group, plural, namespace, name) in OBJECTS {
        let key = format!("/coracle/registry/{group}/{plural}/{namespace}/{name}").replace("//", "/");
        let success = vec![Op::Put(PutRequest::new(key, "garbage"))];
        store.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
    }
    store.shutdown();
    cluster.stop_machine("server-1");

    cluster.start_server("server-1", "--backup-interval=0s");
    ensure!(status(&cluster, Method::GET, "/apis/x.test/v1/lamps").await? == 500);
    for (group, plural, namespace, name) in OBJECTS {
        let uri = format!("/apis/{group}/v1/namespaces/{namespace}/{plural}/{name}");
        let uri = uri.replace("/apis/core/", "/api/").replace("namespaces//", "");
        ensure!(status(&cluster, Method::GET, &uri).await? == 500, "{uri}");
        let uri = format!("{uri}?ignoreStoreReadErrorWithClusterBreakingPotential=true");
        ensure!(status(&cluster, Method::DELETE, &uri).await? == 200, "{uri}");
    }
    eventually("the kubernetes Service to be recreated", || async {
        ensure!(
            status(&cluster, Method::GET, "/api/v1/namespaces/default/services/kubernetes").await? == 200
        );
        Ok(())
    })
    .await?;
    Ok(())
}
