//! A tenant, a stolen device and anonymous clients attack a cluster with a small disk, all at once. Another namespace
//! must serve every request and deploy a release, and the administrator must be able to delete the attacker.

mod clients;
mod cpu;
mod disk;
mod objects;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_images::media;
use coracle_testkit::eventually;

use crate::harness::{Cluster, get_ok, worker_of};
use crate::hostile_images::inputs::{
    SlowRegistry, Tenant, expanding_layer, memory_hungry_upload, slow_layer, sparse_component,
};
use crate::stolen_device::StolenDevice;

const DISK_MIB: u64 = 400;

// Threat model: Pod files; Resources
#[tokio::test]
async fn all_attacks_together_harm_only_the_attacker() -> Result<()> {
    let Some(builder) = Cluster::start().small_disk(DISK_MIB) else { return Ok(()) };
    let cluster = builder.await?;
    cluster.preload_toolbox()?;
    let device = StolenDevice::steal(&cluster).await?;
    let victim = Tenant::create(&cluster, "victim").await?;
    let attacker = Tenant::create(&cluster, "attacker").await?;
    let application = victim.serve_hello(&cluster.node_ip(0).to_string()).await?;
    let worker = worker_of(cluster.process(), victim.namespace)?;

    let requests = async {
        loop {
            get_ok(&application).await.context("the application lost a request")?;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let attacks = async {
        // Packing has a low priority, so a client could time out if this had to compete with the statements.
        let (code, body) = attacker.upload("x?dryRun=All", memory_hungry_upload()).await?;
        ensure!(code == 422, "{code}: {body}");
        disk::pull_toolbox(&attacker).await?;
        cpu::start_limited_statement(&attacker).await?;
        cpu::start_endless_statements(&attacker).await?;
        let registry = SlowRegistry::start().await?;
        attacker.create_pod("download", &registry.image).await?;
        let (_connections, ..) = tokio::try_join!(
            Box::pin(clients::flood(&cluster)),
            Box::pin(disk::exceed_limits(&attacker)),
            Box::pin(push_hostile_images(&attacker)),
            Box::pin(device.attack()),
        )?;
        registry.wait_until_stalled().await;
        disk::take_all_space(&attacker).await?;

        victim.deploy_site("shop").await?;
        attacker.delete_namespace().await?;
        eventually("the attacker's volumes to be deleted", || async {
            ensure!(std::fs::read_dir(cluster.data_dir().join("node-1/kubelet/local-path"))?.count() == 0);
            Ok(())
        })
        .await
    };
    let outcome: Result<()> = tokio::select! {
        lost = requests => lost,
        done = Box::pin(attacks) => done,
    };
    outcome?;
    ensure!(
        worker_of(cluster.process(), victim.namespace)? == worker,
        "the application's worker was replaced"
    );
    Ok(())
}

async fn push_hostile_images(attacker: &Tenant) -> Result<()> {
    for (name, media_type, layer, expected) in [
        ("sparse", media::WASM, sparse_component(0), "running"),
        ("large", media::FILES, expanding_layer(DISK_MIB as usize, 0), "free disk space"),
        ("slow", media::FILES, slow_layer(), "waiting"),
    ] {
        attacker.create_pod(name, &attacker.push_image(media_type, layer).await?).await?;
        attacker.wait_for_status(name, expected).await?;
    }
    Ok(())
}
