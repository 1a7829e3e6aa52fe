//! Consistency across several servers, each with its own API server and store replica.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::api::core::v1::{ConfigMap, Endpoints, Service};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{DeleteParams, DynamicObject, ListParams, PostParams, WatchEvent, WatchParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Api, Client};
use serde_json::json;

use crate::harness::Cluster;

fn map(name: &str) -> Result<ConfigMap> {
    Ok(serde_json::from_value(json!({"metadata": {"name": name}}))?)
}

fn service(name: &str) -> Result<Service> {
    let spec = json!({"type": "NodePort", "ports": [{"port": 80}]});
    Ok(serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec}))?)
}

async fn servers_in_endpoints(client: &Client, expected: usize) -> Result<()> {
    let endpoints: Api<Endpoints> = Api::default_namespaced(client.clone());
    eventually(&format!("{expected} servers behind default/kubernetes"), || async {
        let subsets = endpoints.get("kubernetes").await?.subsets.unwrap_or_default();
        let addresses: usize = subsets.iter().map(|s| s.addresses.as_ref().map_or(0, Vec::len)).sum();
        ensure!(addresses == expected, "found {addresses} addresses");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn writes_are_visible_on_all_servers() -> Result<()> {
    let mut cluster = Cluster::start().separate().servers(3).agents(0).await?;
    let maps = |n: usize| Api::<ConfigMap>::default_namespaced(cluster.client_of(n));
    servers_in_endpoints(&cluster.client_of(1), 3).await?;

    // A watch on one server sees writes to the others in order.
    let version =
        maps(2).list(&ListParams::default()).await?.metadata.resource_version.context("no version")?;
    let mut seen = maps(2).watch(&WatchParams::default(), &version).await?.boxed();
    let mut expected = Vec::new();
    for n in 0..12 {
        let name = format!("m{n}");
        let created = maps(n % 3).create(&PostParams::default(), &map(&name)?).await?;
        // A write is immediately readable on any server.
        let found = maps((n + 1) % 3).get(&name).await?;
        ensure!(found.metadata.uid == created.metadata.uid);
        expected.push(name);
    }
    for name in &expected {
        let event = seen.try_next().await?.context("the watch ended")?;
        let WatchEvent::Added(added) = event else { anyhow::bail!("{event:?}") };
        ensure!(added.metadata.name.as_ref() == Some(name), "got {:?}, expected {name}", added.metadata.name);
    }
    drop(seen);

    // Every server rejects a stale write.
    let with = |mut map: ConfigMap, value: &str| {
        map.data = Some([("k".to_owned(), value.to_owned())].into());
        map
    };
    let old = maps(0).get("m0").await?;
    maps(1).replace("m0", &PostParams::default(), &with(old.clone(), "new")).await?;
    let refused = maps(2).replace("m0", &PostParams::default(), &with(old, "stale")).await;
    ensure!(matches!(&refused, Err(kube::Error::Api(status)) if status.code == 409), "{refused:?}");

    cluster.stop_machine("server-2");
    servers_in_endpoints(&cluster.client_of(2), 2).await?;
    Api::<ConfigMap>::default_namespaced(cluster.client_of(2))
        .create(&PostParams::default(), &map("after")?)
        .await?;
    Ok(())
}

#[tokio::test]
async fn servers_never_allocate_duplicate_addresses() -> Result<()> {
    let cluster = Cluster::start().servers(3).agents(0).await?;
    let services = |n: usize| Api::<Service>::default_namespaced(cluster.client_of(n));
    let creating = (0..60).map(|n| {
        let at = services(n % 3);
        async move { anyhow::Ok(at.create(&PostParams::default(), &service(&format!("s{n}"))?).await?) }
    });
    let created = try_join_all(creating).await?;
    let addresses: BTreeSet<String> =
        created.iter().filter_map(|s| s.spec.as_ref()?.cluster_ip.clone()).collect();
    let ports: BTreeSet<i32> =
        created.iter().filter_map(|s| s.spec.as_ref()?.ports.as_ref()?.first()?.node_port).collect();
    ensure!((addresses.len(), ports.len()) == (60, 60), "{addresses:?} {ports:?}");

    // An address freed on one server can be requested on another; an allocated one cannot.
    let taken = created[0].spec.as_ref().and_then(|s| s.cluster_ip.clone()).context("no address")?;
    let requesting = |name: &str| -> Result<Service> {
        let spec = json!({"clusterIP": taken, "ports": [{"port": 80}]});
        Ok(serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec}))?)
    };
    let refused = services(1).create(&PostParams::default(), &requesting("again")?).await.err();
    let refused = refused.context("an address was allocated twice")?.to_string();
    ensure!(refused.contains("already allocated"), "{refused}");
    services(2).delete("s0", &DeleteParams::default()).await?;
    eventually("the address to be free", || async {
        services(1).create(&PostParams::default(), &requesting("again")?).await?;
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn a_custom_resource_is_served_by_every_server() -> Result<()> {
    let cluster = Cluster::start().servers(3).agents(0).await?;
    let definition: CustomResourceDefinition = serde_json::from_value(json!({
        "metadata": {"name": "boats.example.com"},
        "spec": {
            "group": "example.com",
            "scope": "Namespaced",
            "names": {"plural": "boats", "singular": "boat", "kind": "Boat"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
                "type": "object", "properties": {"spec": {"type": "object", "properties": {"oars": {"type": "integer"}}}}}}}],
        },
    }))?;
    let definitions = |n: usize| Api::<CustomResourceDefinition>::all(cluster.client_of(n));
    definitions(0).create(&PostParams::default(), &definition).await?;
    let boat =
        ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk("example.com", "v1", "Boat"), "boats");
    let boats = |n: usize| Api::<DynamicObject>::default_namespaced_with(cluster.client_of(n), &boat);
    let mut mine = DynamicObject::new("mine", &boat);
    mine.data = json!({"spec": {"oars": 2}});
    eventually("the third server to serve boats", || async {
        boats(2).create(&PostParams::default(), &mine).await?;
        Ok(())
    })
    .await?;
    let found = boats(1).get("mine").await?;
    ensure!(found.data["spec"]["oars"] == 2, "{:?}", found.data);
    definitions(1).delete("boats.example.com", &DeleteParams::default()).await?;
    for n in 0..3 {
        eventually("boats to be deleted", || async {
            ensure!(boats(n).list(&ListParams::default()).await.is_err());
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn in_process_servers_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    let start = || Cluster::start().servers(3).agents(1).data_dir(&data);
    let cluster = start().await?;
    Api::<ConfigMap>::default_namespaced(cluster.client_of(2))
        .create(&PostParams::default(), &map("kept")?)
        .await?;
    cluster.stop().await;
    let cluster = start().await?;
    for n in 0..3 {
        Api::<ConfigMap>::default_namespaced(cluster.client_of(n)).get("kept").await?;
    }
    Ok(())
}
