//! ClusterTrustBundles and PodCertificateRequests, and the volumes that project them into pods.

mod certificates;
mod requests;
mod signer;
mod trust_bundles;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use coracle_testkit::eventually;
use http::{Method, Request};
use serde_json::{Value, json};

use crate::harness::Cluster;

const SIGNER: &str = "example.com/mesh";

/// Sends an object, or a merge patch, as `user`. A name that starts with `system:node:` is a node's.
async fn send_as(cluster: &Cluster, user: &str, method: Method, path: &str, body: &Value) -> Result<Value> {
    let group = if user.starts_with("system:node:") { "system:nodes" } else { "system:authenticated" };
    let kind = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
    let request = Request::builder().method(method).uri(path).header("content-type", kind);
    let request = request.header("impersonate-user", user).header("impersonate-group", group);
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    Ok(cluster.client().request(request.body(body)?).await?)
}

#[track_caller]
fn assert_rejected<T: std::fmt::Debug>(outcome: Result<T>, expected: &str) {
    let error = format!("{outcome:?}");
    assert!(outcome.is_err() && error.contains(expected), "expected {expected}: {error}");
}

/// Lets `user` do everything to `resources`, and `verb` to signers of `example.com`, if given.
async fn grant(cluster: &Cluster, user: &str, resources: &str, verb: Option<&str>) -> Result<()> {
    let group = ["certificates.k8s.io"];
    let rules = json!([{"apiGroups": group, "resources": [resources], "verbs": ["*"]},
        {"apiGroups": group, "resources": ["signers"], "resourceNames": ["example.com/*"], "verbs": [verb.unwrap_or("get")]}]);
    let version = "rbac.authorization.k8s.io/v1";
    let metadata = json!({"name": user});
    let role = json!({"apiVersion": version, "kind": "ClusterRole", "metadata": metadata, "rules": rules});
    let binding = json!({"apiVersion": version, "kind": "ClusterRoleBinding", "metadata": metadata,
        "roleRef": {"kind": "ClusterRole", "name": user}, "subjects": [{"kind": "User", "name": user}]});
    cluster.apply(&format!("{role}\n---\n{binding}")).await?;
    let (resource, subresource) = resources.split_once('/').unwrap_or((resources, ""));
    let review = json!({"spec": {"resourceAttributes":
        {"verb": "get", "group": group[0], "resource": resource, "subresource": subresource}}});
    eventually("the permission", || async {
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        ensure!(send_as(cluster, user, Method::POST, path, &review).await?["status"]["allowed"] == true);
        Ok(())
    })
    .await
}

/// A long-running pod whose volume `identity` has these sources.
fn pod(name: &str, sources: &Value) -> String {
    let container = json!({"name": "c", "image": "busybox", "command": ["sleep", "infinity"],
        "volumeMounts": [{"name": "identity", "mountPath": "/identity"}]});
    let spec = json!({"terminationGracePeriodSeconds": 1, "containers": [container],
        "volumes": [{"name": "identity", "projected": {"sources": sources}}]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string()
}

/// Waits until a pod is ready, and returns the directory of its volume.
async fn volume_of(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    fn find(dir: &Path, wanted: &Path) -> Option<PathBuf> {
        let below = || std::fs::read_dir(dir).ok()?.flatten().find_map(|entry| find(&entry.path(), wanted));
        Some(dir.join(wanted)).filter(|found| found.exists()).or_else(below)
    }
    let uid = cluster.ready_pod(cluster.namespace(), name).await?.metadata.uid.context("no UID")?;
    match find(cluster.data_dir(), &Path::new(&uid).join("kubernetes.io~projected~identity")) {
        Some(dir) => Ok(dir),
        None => bail!("pod {name} has no volume"),
    }
}
