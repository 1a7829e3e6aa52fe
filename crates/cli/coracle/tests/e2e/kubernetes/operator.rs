//! A typical `kube` operator: a controller that applies owned objects, cleans up with a finalizer, and
//! exposes a reflector.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_testkit::eventually;
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams};
use kube::runtime::controller::Action;
use kube::runtime::finalizer::{Event, finalizer};
use kube::runtime::reflector::{self, ObjectRef};
use kube::runtime::{Controller, WatchStreamExt as _, watcher};
use kube::{Client, Resource as _, ResourceExt as _};
use serde_json::json;

use crate::harness::Cluster;

const FINALIZER: &str = "operator.example/clean";
const OWNED: &str = "role=wish";

#[derive(Debug, thiserror::Error)]
#[error("a reconciliation failed: {0}")]
struct Failed(String);

/// Creates a Secret for each `wish` ConfigMap, with the same name. Cleanup is recorded in another ConfigMap.
async fn reconcile(wish: Arc<ConfigMap>, client: Arc<Client>) -> Result<Action, Failed> {
    let maps: Api<ConfigMap> = Api::default_namespaced((*client).clone());
    let secrets: Api<Secret> = Api::default_namespaced((*client).clone());
    let outcome = finalizer(&maps, FINALIZER, wish, async |event| match event {
        Event::Apply(wish) => {
            let body = json!({"apiVersion": "v1", "kind": "Secret",
                "metadata": {"name": wish.name_any(), "ownerReferences": [wish.controller_owner_ref(&())]},
                "stringData": wish.data});
            let apply = PatchParams::apply("operator").force();
            secrets.patch(&wish.name_any(), &apply, &Patch::Apply(body)).await?;
            Ok(Action::await_change())
        }
        Event::Cleanup(wish) => {
            let note = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "gone"},
                "data": {wish.name_any(): "cleaned"}});
            maps.patch("gone", &PatchParams::apply("operator"), &Patch::Apply(note)).await?;
            Ok::<_, kube::Error>(Action::await_change())
        }
    });
    outcome.await.map_err(|error| Failed(error.to_string()))
}

#[tokio::test]
async fn an_operator_reconciles_and_cleans_up() -> Result<()> {
    let cluster = Cluster::shared();
    let client = cluster.client();
    let maps: Api<ConfigMap> = Api::default_namespaced(client.clone());
    let secrets: Api<Secret> = Api::default_namespaced(client.clone());

    let wishes = watcher::Config::default().labels(OWNED);
    let operator = Controller::new(maps.clone(), wishes.clone())
        .owns(secrets.clone(), watcher::Config::default().streaming_lists())
        .run(reconcile, |_, _, _| Action::requeue(Duration::from_millis(100)), Arc::new(client))
        .for_each(|_| async {});
    let operator = tokio::spawn(operator);
    let (reader, writer) = reflector::store();
    let mirror = watcher(maps.clone(), wishes).default_backoff().reflect(writer).for_each(|_| async {});
    let mirror = tokio::spawn(mirror);
    reader.wait_until_ready().await?;

    let wish = json!({"metadata": {"name": "boat", "labels": {"role": "wish"}}, "data": {"colour": "red"}});
    maps.create(&PostParams::default(), &serde_json::from_value(wish)?).await?;
    let colour = async |wanted: &str| {
        let secret = secrets.get("boat").await?;
        let data = secret.data.unwrap_or_default();
        ensure!(data.get("colour").is_some_and(|value| value.0 == wanted.as_bytes()), "{data:?}");
        Ok(())
    };
    eventually("the Secret", || colour("red")).await?;
    let change = Patch::Merge(json!({"data": {"colour": "blue"}}));
    maps.patch("boat", &PatchParams::default(), &change).await?;
    eventually("the change to be reconciled", || colour("blue")).await?;
    // A deleted owned object is recreated.
    secrets.delete("boat", &DeleteParams::default()).await?;
    eventually("the Secret to be recreated", || colour("blue")).await?;
    eventually("the reflector to observe the object", || async {
        let known = reader.get(&ObjectRef::new("boat").within(cluster.namespace())).context("not found")?;
        ensure!(known.finalizers() == [FINALIZER] && known.data == maps.get("boat").await?.data);
        Ok(())
    })
    .await?;

    maps.delete("boat", &DeleteParams::default()).await?;
    eventually("the wish to be cleaned up", || async {
        ensure!(
            maps.get_opt("boat").await?.is_none() && reader.state().is_empty(),
            "the object still exists"
        );
        Ok(())
    })
    .await?;
    ensure!(maps.get("gone").await?.data.unwrap_or_default()["boat"] == "cleaned");
    eventually("the Secret to be garbage collected", || async {
        ensure!(secrets.get_opt("boat").await?.is_none(), "the Secret is still there");
        Ok(())
    })
    .await?;
    operator.abort();
    mirror.abort();
    Ok(())
}
