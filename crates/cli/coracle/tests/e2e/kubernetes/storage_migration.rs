//! StorageVersionMigrations rewrite stored objects.

use std::time::Duration;

use anyhow::{Result, ensure};
use coracle_store::{KeyRange, Kv as _, RangeRequest};
use coracle_testkit::eventually;
use http::Request;
use k8s_openapi::api::storagemigration::v1::StorageVersionMigration;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::harness::Cluster;

/// More than the controller lists at once.
const OBJECTS: usize = 210;
const TIDES: &str = "/apis/example.com/v1/namespaces/default/tides";

async fn define(cluster: &Cluster, storage: &str) -> Result<()> {
    let versions = ["v1", "v2"].map(|name| {
        json!({"name": name, "served": true, "storage": name == storage, "schema": {"openAPIV3Schema": {"type": "object"}}})
    });
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": {"plural": "tides", "kind": "Tide"}, "versions": versions});
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "tides.example.com"}, "spec": spec});
    cluster.apply(&definition.to_string()).await
}

async fn create_tide(cluster: &Cluster, name: &str) -> Result<()> {
    let tide = json!({"apiVersion": "example.com/v1", "kind": "Tide", "metadata": {"name": name}});
    let request = Request::post(TIDES).header("content-type", "application/json");
    cluster.client().request::<Value>(request.body(tide.to_string().into_bytes())?).await?;
    Ok(())
}

async fn start_migration(cluster: &Cluster, group: &str, plural: &str) -> Result<()> {
    let migration = json!({"apiVersion": "storagemigration.k8s.io/v1", "kind": "StorageVersionMigration",
        "metadata": {"name": plural}, "spec": {"resource": {"group": group, "resource": plural}}});
    cluster.apply(&migration.to_string()).await
}

/// Waits for the outcome of a migration, and returns its message.
async fn outcome(cluster: &Cluster, name: &str, expected: &str) -> Result<String> {
    let migrations: Api<StorageVersionMigration> = Api::all(cluster.client());
    eventually(&format!("migration {name} to be {expected}"), || async {
        let mut conditions =
            migrations.get(name).await?.status.and_then(|status| status.conditions).unwrap_or_default();
        conditions.retain(|condition| condition.status == "True");
        ensure!(conditions.len() == 1 && conditions[0].type_ == expected, "{conditions:?}");
        Ok(conditions.remove(0).message)
    })
    .await
}

/// How many objects are stored as `v1`.
async fn stored_as_v1(cluster: &Cluster) -> Result<usize> {
    let range = RangeRequest::new(KeyRange::prefix("/coracle/registry/example.com/tides/"));
    let stored = cluster.store().await?.range(range).await?.kvs;
    let is_v1 = |value: &[u8]| {
        let text = String::from_utf8_lossy(value);
        text.split_once("example.com/").is_some_and(|(_, version)| version.starts_with("v1"))
    };
    Ok(stored.iter().filter(|kv| is_v1(&kv.value)).count())
}

async fn stored_versions(cluster: &Cluster) -> Result<Value> {
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/tides.example.com";
    let mut definition: Value = cluster.client().request(Request::get(path).body(Vec::new())?).await?;
    Ok(definition["status"]["storedVersions"].take())
}

#[tokio::test]
async fn rewrites_custom_resources_and_updates_stored_versions() -> Result<()> {
    let cluster = Cluster::start().agents(0).etcd_api().await?;
    define(&cluster, "v1").await?;
    eventually("the resource to be served", || create_tide(&cluster, "first")).await?;
    for n in 1..OBJECTS {
        create_tide(&cluster, &format!("t{n}")).await?;
    }
    define(&cluster, "v2").await?;
    ensure!(
        stored_as_v1(&cluster).await? == OBJECTS && stored_versions(&cluster).await? == json!(["v1", "v2"])
    );
    start_migration(&cluster, "example.com", "tides").await?;
    outcome(&cluster, "tides", "Succeeded").await?;
    ensure!(stored_as_v1(&cluster).await? == 0 && stored_versions(&cluster).await? == json!(["v2"]));

    let migrations: Api<StorageVersionMigration> = Api::all(cluster.client());
    let params = PatchParams::default();
    let undone = Patch::Merge(json!({"status": {"conditions": []}}));
    ensure!(migrations.patch_status("tides", &params, &undone).await.is_err());
    let redirected = Patch::Merge(json!({"spec": {"resource": {"resource": "waves"}}}));
    ensure!(migrations.patch("tides", &params, &redirected).await.is_err());
    ensure!(start_migration(&cluster, "Example", "waves").await.is_err());
    start_migration(&cluster, "", "namespaces").await?;
    outcome(&cluster, "namespaces", "Succeeded").await?;
    Ok(())
}

#[tokio::test]
async fn fails_if_the_resource_is_unknown_or_a_rewrite_is_denied() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    define(&cluster, "v1").await?;
    eventually("the resource to be served", || create_tide(&cluster, "first")).await?;
    define(&cluster, "v2").await?;
    let frozen = "apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: frozen}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [example.com], apiVersions: ['*'], resources: [tides], operations: [UPDATE]}]
  validations: [{expression: 'false', message: tides are frozen}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: frozen}
spec: {policyName: frozen, validationActions: [Deny]}";
    cluster.apply(frozen).await?;
    start_migration(&cluster, "example.com", "tides").await?;
    ensure!(outcome(&cluster, "tides", "Failed").await?.contains("tides are frozen"));
    ensure!(stored_versions(&cluster).await? == json!(["v1", "v2"]));

    start_migration(&cluster, "example.com", "waves").await?;
    cluster.controls().advance_clock(Duration::from_secs(61)).await?;
    ensure!(outcome(&cluster, "waves", "Failed").await?.contains("does not exist"));
    Ok(())
}
