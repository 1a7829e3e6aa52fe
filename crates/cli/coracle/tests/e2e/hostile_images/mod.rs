//! Tests that a tenant's uploads, images and registries harm only that tenant.

pub(crate) mod inputs;

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use coracle_images::media;
use coracle_testkit::eventually;
use serde_json::Value;

use self::inputs::{
    SlowRegistry, Tenant, expanding_layer, memory_hungry_upload, slow_layer, sparse_component,
};
use crate::harness::{Cluster, IGNORE_DISK_USAGE, children_of, peak_memory_mib, send_json};

const DISK_MIB: u64 = 300;

// Threat model: Job memory; Hostile uploads; Hostile layers
#[tokio::test]
async fn untrusted_input_is_processed_within_limits_and_only_while_it_is_needed() -> Result<()> {
    let cluster = Cluster::start().persistent().free_gateway_ports().await?;
    let up = cluster.process();
    let pid = up.pid().as_raw_nonzero().get();
    let attacker = Tenant::create(&cluster, "attacker").await?;

    let before = peak_memory_mib(pid)?;
    let (code, body) = attacker.upload("x?dryRun=All", memory_hungry_upload()).await?;
    ensure!(code == 422 && body.contains("packing exceeded"), "{code}: {body}");
    ensure!(peak_memory_mib(pid)? < before + 100);

    attacker.create_pod("sparse", &attacker.push_image(media::WASM, sparse_component(0)).await?).await?;
    attacker.wait_for_status("sparse", "running").await?;
    let code_bytes = shared_code_bytes(pid)?;
    ensure!((1..4 << 20).contains(&code_bytes), "{code_bytes} bytes of compiled code");

    attacker.create_pod("slow", &attacker.push_image(media::FILES, slow_layer()).await?).await?;
    let wait_for_unpacking = async |expected: usize| {
        let check = || async {
            ensure!(children_of(up, "coracle-compiler\0unpacking\0").len() == expected);
            Ok(())
        };
        eventually(&format!("{expected} processes to unpack"), check).await
    };
    wait_for_unpacking(1).await?;
    send_json(&attacker.client, "DELETE", "/api/v1/namespaces/attacker", &Value::Null).await?;
    // The process would run for longer than this waits.
    wait_for_unpacking(0).await?;

    eventually("the namespace's repositories to be deleted", || async {
        let (code, catalog) = send_json(&attacker.client, "GET", "/v2/_catalog", &Value::Null).await?;
        ensure!(code == 200 && !catalog.contains("attacker/"), "{code}: {catalog}");
        Ok(())
    })
    .await
}

// Threat model: Slow registries
#[tokio::test]
async fn a_slow_registry_does_not_block_the_same_layer_for_others() -> Result<()> {
    let cluster = Cluster::start().persistent().free_gateway_ports().await?;
    let attacker = Tenant::create(&cluster, "attacker").await?;
    let victim = Tenant::create(&cluster, "victim").await?;

    let registry = SlowRegistry::start().await?;
    attacker.create_pod("slow", &registry.image).await?;
    registry.wait_until_stalled().await;
    victim.deploy_site("shop").await?;

    let images = coracle_images::Store::open(Some(&cluster.data_dir().join("images")))?;
    ensure!(images.has_downloads("attacker"));
    send_json(&attacker.client, "DELETE", "/api/v1/namespaces/attacker", &Value::Null).await?;
    eventually("the unfinished download to be deleted", || async {
        ensure!(!images.has_downloads("attacker"));
        Ok(())
    })
    .await
}

// Threat model: Node images
#[tokio::test]
async fn images_leave_disk_space_for_others_and_are_collected() -> Result<()> {
    let Some(builder) = Cluster::start().small_disk(DISK_MIB) else { return Ok(()) };
    let cluster = builder.flags(&IGNORE_DISK_USAGE).await?;
    let attacker = Tenant::create(&cluster, "attacker").await?;
    let victim = Tenant::create(&cluster, "victim").await?;

    let first = attacker.push_image(media::FILES, expanding_layer(40, 1)).await?;
    let second = attacker.push_image(media::FILES, expanding_layer(40, 2)).await?;
    let accepted_mib = attacker.fill_registry().await?;
    ensure!((64..DISK_MIB / 2).contains(&accepted_mib), "{accepted_mib} MiB");

    // The namespace's share of what is left has room for one of the images.
    attacker.create_pod("first", &first).await?;
    attacker.wait_for_status("first", "Succeeded").await?;
    attacker.create_pod("second", &second).await?;
    attacker.wait_for_status("second", "exceed its share of the free disk space").await?;
    victim.deploy_site("shop").await?;

    send_json(&attacker.client, "DELETE", "/api/v1/namespaces/attacker/pods/first", &Value::Null).await?;
    attacker.wait_for_status("second", "Succeeded").await
}

/// The size of the memory files in which a node holds compiled code.
fn shared_code_bytes(pid: i32) -> Result<u64> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten().map(|entry| entry.path());
    let is_code =
        |path: &PathBuf| fs::read_link(path).is_ok_and(|to| to.to_string_lossy().contains("coracle-code"));
    Ok(descriptors.filter(is_code).filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum())
}
