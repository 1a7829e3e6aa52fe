//! User-supplied images: loading, running by name, and rejecting those that cannot run.

use anyhow::{Result, bail, ensure};
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::Api;
use kube::api::{ListParams, LogParams};

use crate::harness::Cluster;

const CLI: &[u8] = include_bytes!(concat!(env!("CORACLE_ROOT"), "wasm-samples/prebuilt/cli.wasm"));

const ALIEN: &str = r#"(module (import "alien" "beam" (func)) (func (export "_start")))"#;

fn pod(name: &str, image: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  restartPolicy: Never
  containers: [{{name: c, image: '{image}', args: ['echo:mine']}}]
"
    )
}

#[tokio::test]
async fn a_loaded_image_runs_without_a_pull_even_as_latest() -> Result<()> {
    let cluster = Cluster::shared();
    let image = format!("{}/tool:latest", cluster.unique_name("mine"));
    cluster.load_image(CLI, &image)?;
    cluster.apply(&pod("mine", &image)).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    eventually("the loaded image to run", || async {
        let log = pods.logs("mine", &LogParams::default()).await?;
        ensure!(log.contains("mine"), "{log}");
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn rejects_and_reports_unsupported_imports() -> Result<()> {
    let cluster = Cluster::shared();
    let image = cluster.unique_name("alien") + ":v1";
    cluster.load_image(&wat::parse_str(ALIEN)?, &image)?;
    cluster.apply(&pod("alien", &image)).await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    let message = eventually("the container to be rejected", || async {
        let pod = pods.get("alien").await?;
        let statuses = pod.status.clone().and_then(|s| s.container_statuses).unwrap_or_default();
        let state = statuses.first().and_then(|c| c.state.clone()).unwrap_or_default();
        let message = state
            .waiting
            .and_then(|w| w.message)
            .or_else(|| state.terminated.and_then(|t| t.message))
            .unwrap_or_default();
        // The message for a compilation in progress names the image too.
        if message.contains("beam") { Ok(message) } else { bail!("{}", serde_json::to_string(&pod.status)?) }
    })
    .await?;
    ensure!(message.contains("alien"), "{message}");
    let events: Api<Event> = Api::default_namespaced(cluster.client());
    eventually("an event that names the import", || async {
        let all = events.list(&ListParams::default()).await?;
        ensure!(all.items.iter().any(|e| e.message.as_deref().is_some_and(|m| m.contains("beam"))));
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn rejects_invalid_wasm() -> Result<()> {
    let cluster = Cluster::shared();
    let refused = cluster.load_image(b"\x7fELF and so on", &(cluster.unique_name("elf") + ":v1"));
    ensure!(refused.is_err(), "a non-WebAssembly file was accepted");
    Ok(())
}
